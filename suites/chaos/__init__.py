"""The network test: real stores and clients in network namespaces, under injected faults.

`docs/internals/testing.md` describes it. Read `run.py` first.
"""
