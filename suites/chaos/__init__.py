"""The network test: real stores and clients in network namespaces, under injected faults.

`README.md` describes it. Read `run.py` first.
"""
