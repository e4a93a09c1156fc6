"""Skips the tests that this machine cannot run."""

import os
from collections.abc import Iterable

import pytest

from chaos import sandbox


def require(programs: Iterable[str]) -> None:
    """Skip unless there are sandboxes and these programs. In CI, fail instead."""
    absent = sandbox.missing(programs)
    reason = sandbox.skip_reason() or (absent and f"not installed: {', '.join(absent)}")
    if reason:
        (pytest.fail if os.environ.get("CI") else pytest.skip)(reason)
    assert sandbox.binary(), "LEASEHOLD_PROGRAM must be the path of the leasehold binary"
