"""The processes of the tests. Each ends with its test."""

import os
import queue
import signal
import subprocess
import sys
import textwrap
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

import leasehold_lock
from conformance.processes import redis_server as redis_server
from conformance.processes import wait_until
from leasehold_lock import Lock, Locks
from testkit.conditions import LIMIT as LIMIT
from testkit.conditions import eventually as eventually
from testkit.conditions import skip_unless_permitted as skip_unless_permitted

pytest_plugins = ["testkit.plugin"]

SHORT_TTL = 5.0
"""The TTL, in seconds, of a lease that a test must both keep and outlast.

Such a lease survives a stall of 2 s. Tests that are not about expiry or renewal use a longer TTL.
"""

BUSY_TIMEOUT = 2.5
"""The timeout, in seconds, of an acquire that must learn from the store that a lock is busy.

If the store responds later, the acquire raises `Unavailable`. A mutex that the same client holds
with the same TTL needs no response, so any timeout will do for it.
"""

PRELUDE = """
import asyncio, ctypes, os, signal, sys, threading, time
import leasehold_lock
from leasehold_lock import Busy, Lost, NoAgent
locks = leasehold_lock.connect()
def say(*words): print(*words, flush=True)
def hold_the_gil(seconds): ctypes.PyDLL(None).usleep(int(seconds * 1e6))
"""

MakeLock = Callable[..., Lock]

KINDS: dict[str, MakeLock] = {
    "mutex": Locks.lock,
    "semaphore": lambda locks, name, **terms: locks.semaphore(name, 2, permits=2, **terms),
    "writer": Locks.write_lock,
    "several": lambda locks, name, **terms: locks.lock_all([name, f"{name}:too"], **terms),
    "election": lambda locks, name, **terms: locks.election(name, **terms).lead(),
}
"""Each kind of lock, so that it has one holder at a time."""


def has_exited(pid: int) -> bool:
    """Return whether a process has closed its files, even if it was not reaped yet."""
    try:
        status = Path(f"/proc/{pid}/status").read_text()
    except OSError:
        return True
    return "State:\tZ" in status and "Threads:\t1\n" in status


class Child:
    """A Python process with `locks` and `say()`."""

    def __init__(self, command: list[str], environment: dict[str, str]) -> None:
        self._mark = f"LEASEHOLD_TEST={uuid.uuid4()}"
        name, value = self._mark.split("=")
        self.process = subprocess.Popen(
            [sys.executable, "-u", *command],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            text=True,
            process_group=0,
            env={**os.environ, name: value, **environment},
        )
        self._lines: queue.SimpleQueue[str] = queue.SimpleQueue()
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def _read(self) -> None:
        assert self.process.stdout
        with self.process.stdout as lines:
            for line in lines:
                self._lines.put(line.rstrip("\n"))
        self._lines.put("(end)")

    @property
    def pid(self) -> int:
        return self.process.pid

    def line(self, limit: float = LIMIT) -> str:
        """Return the next line."""
        return self._lines.get(timeout=limit)

    def says(self, expected: str, limit: float = LIMIT) -> None:
        """Expect this line next."""
        assert self.line(limit) == expected

    def is_silent(self) -> bool:
        """Return whether all lines were read."""
        return self._lines.empty()

    def kill(self, number: int = signal.SIGKILL) -> float:
        """Send a signal. Return the time before it."""
        before = time.monotonic()
        self.process.send_signal(number)
        return before

    def agent(self) -> int:
        """Return the process of the agent that this one has started."""
        for folder in Path("/proc").glob("[0-9]*"):
            try:
                words = (folder / "cmdline").read_bytes().split(b"\0")
                if b"agent" in words and self._mark.encode() in (folder / "environ").read_bytes():
                    return int(folder.name)
            except OSError:
                continue  # it has ended
        raise AssertionError("this process has no agent")

    def end(self) -> None:
        """End the process and its children, also if they are stopped."""
        with suppress(ProcessLookupError):
            os.killpg(self.pid, signal.SIGKILL)
        self.process.wait()
        self._reader.join()


Start = Callable[..., Child]


@pytest.fixture
def name() -> str:
    """Return a name that no other test uses."""
    return f"test:{uuid.uuid4()}"


@pytest.fixture
def start(url: str) -> Iterator[Start]:
    """Start processes that run a text of Python."""
    children: list[Child] = []

    def run(code: str, **environment: str) -> Child:
        command = ["-c", PRELUDE + textwrap.dedent(code)]
        children.append(Child(command, {"LEASEHOLD_URL": url, **environment}))
        return children[-1]

    yield run
    for child in children:
        child.end()


@pytest.fixture
def agent(tmp_path: Path) -> Iterator[str]:
    """Start an agent that several processes share. Return its socket."""
    path = tmp_path / "agent.sock"
    program = os.environ.get("LEASEHOLD_PROGRAM", "leasehold")
    process = subprocess.Popen([program, "agent", "--quiet", "--socket", str(path)])
    try:
        wait_until(lambda: leasehold_lock._os.unix.connect(str(path)).close())
        yield str(path)
    finally:
        process.kill()
        process.wait()
