"""Processes and named pipes on Windows. `unix.py` offers the same functions.

Each process starts in a job, which lists its descendants. A launcher, such as the `python.exe` of a
virtual environment, is frozen and killed together with its child.
"""

import sys

assert sys.platform == "win32"

import _winapi
import asyncio
import ctypes
import subprocess
from asyncio.subprocess import Process
from collections.abc import Callable, Iterator, Sequence
from contextlib import AsyncExitStack, contextmanager, suppress
from ctypes import wintypes
from pathlib import Path
from typing import Any

from .verdicts import LIMIT, LONGEST_LINE, MARK, OnConnection, Streams

AGENT_SEES_A_STOP = False
"""Whether the agent lets the locks of a frozen client expire."""

_kernel, _nt = ctypes.WinDLL("kernel32", use_last_error=True), ctypes.WinDLL("ntdll")
_kernel.CreateJobObjectW.restype = _kernel.OpenProcess.restype = wintypes.HANDLE

_CREATE_SUSPENDED = 4
_JOB_PROCESS_LIST, _JOB_LIMITS, _KILL_ON_JOB_CLOSE = 3, 9, 0x2000


class _Limits(ctypes.Structure):
    """`JOBOBJECT_EXTENDED_LIMIT_INFORMATION` of 64-bit Windows."""

    _fields_ = (
        ("times", ctypes.c_byte * 16),
        ("flags", wintypes.DWORD),
        ("rest", ctypes.c_byte * 124),
    )


class _Members(ctypes.Structure):
    """`JOBOBJECT_BASIC_PROCESS_ID_LIST`."""

    _fields_ = (
        ("assigned", wintypes.DWORD),
        ("count", wintypes.DWORD),
        ("pids", ctypes.c_size_t * 256),
    )


class Job:
    """A process and all its descendants, which are killed when it is closed."""

    def __init__(self, pid: int, mark: str | None = None) -> None:
        """Adopt a process that was created suspended, and let it start."""
        self.pid, self.mark = pid, mark
        self._handle = wintypes.HANDLE(_kernel.CreateJobObjectW(None, None))
        limits = _Limits(flags=_KILL_ON_JOB_CLOSE)
        size = ctypes.sizeof(limits)
        _check(
            _kernel.SetInformationJobObject(self._handle, _JOB_LIMITS, ctypes.byref(limits), size)
        )
        with _opened(pid) as process:
            _check(_kernel.AssignProcessToJobObject(self._handle, process))
            _nt.NtResumeProcess(process)

    def descendants(self) -> dict[int, str]:
        """Return the name of each descendant's program."""
        found = _Members()
        buffer = ctypes.byref(found), ctypes.sizeof(found)
        _check(_kernel.QueryInformationJobObject(self._handle, _JOB_PROCESS_LIST, *buffer, None))
        return {pid: _program(pid) for pid in found.pids[: found.count] if pid != self.pid}

    def close(self) -> None:
        """Kill all its processes."""
        _kernel.TerminateJobObject(self._handle, 1)
        _kernel.CloseHandle(self._handle)


_jobs: dict[int, Job] = {}


def _check(has_succeeded: int) -> None:
    if not has_succeeded:
        raise ctypes.WinError(ctypes.get_last_error())


@contextmanager
def _opened(pid: int) -> Iterator[wintypes.HANDLE]:
    """Open a process. If it has exited, each call on the handle fails."""
    handle = wintypes.HANDLE(_kernel.OpenProcess(_winapi.PROCESS_ALL_ACCESS, False, pid))
    try:
        yield handle
    finally:
        _kernel.CloseHandle(handle)


def _program(pid: int) -> str:
    path, size = ctypes.create_unicode_buffer(1024), wintypes.DWORD(1024)
    with _opened(pid) as process:
        _kernel.QueryFullProcessImageNameW(process, 0, path, ctypes.byref(size))
    return Path(path.value).name.lower()


async def start(command: Sequence[str], env: dict[str, str], stack: AsyncExitStack) -> Process:
    """Start a process on pipes. Closing `stack` kills it and its children."""
    process = await asyncio.create_subprocess_exec(
        *command,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env=env,
        creationflags=_CREATE_SUSPENDED | subprocess.CREATE_NEW_PROCESS_GROUP,
        limit=LONGEST_LINE,
    )
    _jobs[process.pid] = Job(process.pid, env.get(MARK))
    stack.push_async_callback(_kill_job, process)
    return process


async def _kill_job(process: Process) -> None:
    _jobs.pop(process.pid).close()
    assert process.stdin
    process.stdin.close()
    await process.wait()


def _apply(pid: int, function: Callable[..., object], *arguments: object) -> None:
    """Call a function on a process, and on the child for which it may be a launcher."""
    children = _jobs[pid].descendants() if pid in _jobs else {}
    # Spare the client's agent, which scenarios freeze and kill separately, and the console host.
    others = [
        child for child, name in children.items() if not name.startswith(("leasehold", "conhost"))
    ]
    for each in (*others, pid):
        with _opened(each) as process:
            function(process, *arguments)


def kill(pid: int) -> None:
    """Kill a process that may have exited."""
    _apply(pid, _kernel.TerminateProcess, 1)


def thaw(pid: int) -> None:
    """Let a frozen process continue."""
    _apply(pid, _nt.NtResumeProcess)


async def freeze(pid: int) -> None:
    """Suspend a process. Its threads may run on for a moment."""
    _apply(pid, _nt.NtSuspendProcess)
    await asyncio.sleep(0.2)


async def own_agents(mark: str) -> list[int]:
    """Return the agents that were started by the driver whose `MARK` is `mark`."""
    programs = [job.descendants() for job in _jobs.values() if job.mark == mark]
    return [pid for each in programs for pid, name in each.items() if name.startswith("leasehold")]


def address(path: Path) -> str:
    """Return an address for an agent, which is as unique as `path`."""
    return rf"\\.\pipe\{path.parent.name}-{path.name}"


def accepts(address: str) -> bool:
    """Return whether a server listens at an address."""
    with suppress(OSError), open(address, "r+b", buffering=0):
        return True
    return False


async def connect(address: str) -> Streams:
    """Connect to an agent."""
    loop: Any = asyncio.get_running_loop()
    reader = asyncio.StreamReader(LONGEST_LINE)
    connecting = loop.create_pipe_connection(lambda: asyncio.StreamReaderProtocol(reader), address)
    transport, protocol = await asyncio.wait_for(connecting, LIMIT)
    return reader, asyncio.StreamWriter(transport, protocol, reader, loop)


async def listen(address: str, accept: OnConnection) -> Callable[[], None]:
    """Listen as an agent does. Return the function that stops it."""
    loop: Any = asyncio.get_running_loop()
    [server] = await loop.start_serving_pipe(
        lambda: asyncio.StreamReaderProtocol(asyncio.StreamReader(LONGEST_LINE), accept), address
    )
    stop: Callable[[], None] = server.close
    return stop
