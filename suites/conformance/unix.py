"""Processes and sockets on Linux and macOS. `windows.py` offers the same functions."""

import sys

assert sys.platform != "win32"

import asyncio
import os
import signal
import socket
import subprocess
from asyncio.subprocess import Process
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack, suppress
from pathlib import Path

from .verdicts import LONGEST_LINE, MARK, OnConnection, Skipped, Streams, until

AGENT_SEES_A_STOP = sys.platform == "linux"
"""Whether the agent lets the locks of a frozen client expire."""

_HAS_PROC = os.path.exists("/proc/self/environ")


async def start(command: Sequence[str], env: dict[str, str], stack: AsyncExitStack) -> Process:
    """Start a process on pipes. Closing `stack` kills it and its children."""
    process = await asyncio.create_subprocess_exec(
        *command,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env=env,
        process_group=0,
        limit=LONGEST_LINE,
    )
    stack.push_async_callback(_kill_group, process)
    return process


async def _kill_group(process: Process) -> None:
    with suppress(ProcessLookupError, PermissionError):  # macOS refuses a group of zombies
        os.killpg(process.pid, signal.SIGKILL)
    assert process.stdin
    process.stdin.close()
    await process.wait()


def kill(pid: int) -> None:
    """Kill a process that may have exited."""
    _send(pid, signal.SIGKILL)


def thaw(pid: int) -> None:
    """Let a frozen process continue."""
    _send(pid, signal.SIGCONT)


def _send(pid: int, number: int) -> None:
    with suppress(ProcessLookupError):
        os.kill(pid, number)


async def freeze(pid: int) -> None:
    """Stop a process, and wait for all its threads: on a busy machine, some run on for a while."""
    _send(pid, signal.SIGSTOP)
    if not _HAS_PROC:
        await asyncio.sleep(0.5)
    await until(lambda: _is_stopped(pid), "the process did not stop")


def _is_stopped(pid: int) -> bool:
    try:
        threads = list(Path(f"/proc/{pid}/task").iterdir())
    except OSError:
        return True
    for thread in threads:
        with suppress(OSError):  # the thread has exited
            # The state follows the program's name: stopped (T, t), or exited (Z, X).
            if (thread / "stat").read_text().rpartition(") ")[2][:1] not in "TtZX":
                return False
    return True


async def own_agents(mark: str) -> list[int]:
    """Return the agents that were started by the driver whose `MARK` is `mark`."""
    return await asyncio.to_thread(_own_agents, f"{MARK}={mark}".encode())


def _own_agents(variable: bytes) -> list[int]:
    if not _HAS_PROC:
        raise Skipped("finding a client's own agent needs /proc")
    return [
        int(pid)
        for pid in os.listdir("/proc")
        if pid.isdigit()
        and _words(pid, "cmdline")[1:2] == [b"agent"]
        and variable in _words(pid, "environ")
    ]


def _words(pid: str, file: str) -> list[bytes]:
    try:
        with open(f"/proc/{pid}/{file}", "rb", buffering=0) as words:
            return words.read().split(b"\0")
    except OSError:
        return []  # it has exited, or belongs to another user


def address(path: Path) -> str:
    """Return an address for an agent, which is as unique as `path`."""
    return str(path)


def accepts(address: str) -> bool:
    """Return whether a server listens at an address."""
    with socket.socket(socket.AF_UNIX) as probe:
        return probe.connect_ex(address) == 0


async def connect(address: str) -> Streams:
    """Connect to an agent."""
    return await asyncio.open_unix_connection(address, limit=LONGEST_LINE)


async def listen(address: str, accept: OnConnection) -> Callable[[], None]:
    """Listen as an agent does. Return the function that stops it."""
    return (await asyncio.start_unix_server(accept, address, limit=LONGEST_LINE)).close
