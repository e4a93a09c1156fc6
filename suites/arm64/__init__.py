"""Tests the shipped arm64 binary and container image on Debian's arm64 kernel, in QEMU.

`cargo xtask test --long arm64` builds the binary, and sets the variables that `conftest.py` reads.
"""
