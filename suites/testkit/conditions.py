"""Waits for a condition, or skips a test without it."""

import subprocess
import time
from collections.abc import Callable

import pytest

LIMIT = 30.0
"""How many seconds a test waits for something that should happen soon."""


def eventually(condition: Callable[[], object]) -> None:
    """Wait until a condition holds."""
    give_up = time.monotonic() + LIMIT
    while not condition():
        assert time.monotonic() < give_up
        time.sleep(0.01)


def skip_unless_permitted(*command: str) -> None:
    """Skip the test if the system rejects a command, as a chroot or a container may."""
    probe = subprocess.run(command, capture_output=True, text=True)
    if probe.returncode != 0:
        pytest.skip(f"`{' '.join(command)}` fails here: {probe.stderr.strip()}")
