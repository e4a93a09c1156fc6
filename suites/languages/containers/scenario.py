"""Ends a program in a container, and measures how soon a waiter outside gets its lock."""

import ctypes
import os
import select
import signal
import statistics
import subprocess
import time
import uuid
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Literal, NamedTuple

import leasehold_lock
from leasehold_lock import Locks
from leasehold_lock._program import find_program
from testkit.conditions import eventually, skip_unless_permitted

Ending = Literal["sigterm", "crash", "sigkill"]

ENDINGS: list[Ending] = ["sigterm", "crash", "sigkill"]

LONG_RUNS = 100

WELL_BEFORE_TTL = 15.0
"""In seconds. The programs use the default TTL of 30 s, and renew every 10 s."""

_NAMESPACES = ["unshare", "--map-root-user", "--pid", "--kill-child", "--mount-proc"]

# The checkout may be on a mount of its own, or under /tmp. Then /tmp is only made read-only.
_MAKE_READ_ONLY = """
for folder in /tmp /var/tmp /dev/shm; do
    [ -d $folder ] || continue
    case "$PWD $*" in
        *$folder/*) mount --rbind $folder $folder; mount -o remount,bind,ro $folder ;;
        *) mount -t tmpfs -o ro,noexec none $folder ;;
    esac
done
mount -o remount,bind,ro /
[ ! -w / ] && [ ! -w /tmp ] || exit 99
export HOME=/nonexistent TMPDIR=/nonexistent
exec "$@"
"""


def check_each_ending_once(command: list[str], url: str) -> None:
    """Assert that the lock is not left to expire. One of the runs has a writable root."""
    with leasehold_lock.connect(url) as locks:
        for ending in ENDINGS:
            times = _hand_off(command, url, locks, ending, is_read_only=ending != "crash")

            assert times.since_cause < WELL_BEFORE_TTL, ending


def check_many_runs(
    command: list[str], url: str, ending: Ending, *, counts_from_exit: bool = False
) -> None:
    """Assert that each hand-off takes under a second. Every other run has a read-only root.

    `counts_from_exit` is for a program that keeps working under its lock for a while after SIGTERM.
    """
    with leasehold_lock.connect(url) as locks:
        times = [
            _hand_off(command, url, locks, ending, is_read_only=run % 2 == 0)
            for run in range(LONG_RUNS)
        ]

    delays = [run.since_exit if counts_from_exit else run.since_cause for run in times]
    print(f"{len(delays)} runs: median {statistics.median(delays):.3f} s, max {max(delays):.3f} s")
    assert max(delays) < 1.0


class _HandOffTimes(NamedTuple):
    """The seconds until the waiter had the lock."""

    since_cause: float
    """From the signal, or from the input that causes the crash."""
    since_exit: float


def _hand_off(
    command: list[str], url: str, locks: Locks, ending: Ending, *, is_read_only: bool
) -> _HandOffTimes:
    name = f"test:{uuid.uuid4()}"

    def wait_for_lock() -> float:
        with locks.lock(name, timeout=60):
            return time.monotonic()

    with (
        ThreadPoolExecutor(1) as pool,
        _container([*command, name], url, is_read_only=is_read_only) as container,
    ):
        granted = pool.submit(wait_for_lock)
        eventually(lambda: locks.inspect(name).waiters)
        program = _pidfd_open(_first_child(_first_child(container.pid)))

        started = time.monotonic()
        expected_code = _end(container, ending)
        select.select([program], [], [])
        exited = time.monotonic()
        os.close(program)

        assert container.wait() == expected_code
        return _HandOffTimes(granted.result() - started, granted.result() - exited)


def _pidfd_open(pid: int) -> int:
    """Call the C library, since a Python built for old kernels has no `os.pidfd_open`."""
    descriptor: int = ctypes.CDLL(None, use_errno=True).pidfd_open(pid, 0)
    assert descriptor >= 0, os.strerror(ctypes.get_errno())
    return descriptor


@contextmanager
def _container(
    command: list[str], url: str, *, is_read_only: bool
) -> Iterator[subprocess.Popen[str]]:
    """Start the program, and wait until it holds its lock."""
    skip_unless_permitted(*_NAMESPACES, "true")
    setup = ["sh", "-ec", _MAKE_READ_ONLY, "sh"] if is_read_only else []
    init = [find_program(), "entrypoint", "--"]

    with subprocess.Popen(
        [*_NAMESPACES, *setup, *init, *command],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        # The client must get the binary's path from the entrypoint.
        env={**os.environ, "LEASEHOLD_URL": url, "LEASEHOLD_PROGRAM": ""},
    ) as container:
        try:
            assert container.stdout
            assert container.stdout.readline() == "held\n"
            yield container
        finally:
            container.kill()


def _end(container: subprocess.Popen[str], ending: Ending) -> int:
    """End the program. Return the exit code that the container must have."""
    init = _first_child(container.pid)

    if ending == "sigterm":
        os.kill(init, signal.SIGTERM)
        return 128 + signal.SIGTERM

    if ending == "sigkill":
        os.kill(_first_child(init), signal.SIGKILL)
        return 128 + signal.SIGKILL

    print(file=container.stdin, flush=True)
    return 1


def _first_child(pid: int) -> int:
    return int(Path(f"/proc/{pid}/task/{pid}/children").read_text().split()[0])
