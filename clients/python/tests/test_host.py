"""Hosts that lack a part of the system, as small containers do."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import leasehold_lock

JOB = """
import leasehold_lock
with leasehold_lock.connect("memory:").lock("a") as held:
    held.check()
    print("held")
"""


def lock_without(folder: str) -> subprocess.CompletedProcess[str]:
    hide = ["sh", "-c", 'mount -t tmpfs none "$0" && exec "$@"', folder]
    command = ["unshare", "--map-root-user", "--mount", *hide, sys.executable, "-c", JOB]
    source = Path(leasehold_lock.__file__).parents[1]
    return subprocess.run(command, cwd=source, capture_output=True, text=True, timeout=60)


def test_locks_work_without_proc() -> None:
    ended = lock_without("/proc")

    assert (ended.returncode, ended.stdout) == (0, "held\n"), ended.stderr


def test_a_missing_device_is_named() -> None:
    ended = lock_without("/dev")

    assert ended.stderr.endswith("the agent cannot start without /dev/null\n")
    assert "IndexError" not in ended.stderr
