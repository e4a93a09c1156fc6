"""Starts, signals and finds processes. This is the part that depends on the operating system."""

from __future__ import annotations

import asyncio
import os
import signal
import socket
import subprocess
from asyncio.subprocess import Process
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from pathlib import Path

from .verdicts import Skipped, until

LONGEST_LINE = 1 << 23
"""The longest line that the suite reads from a process or a socket, in bytes."""

FREEZE, THAW, KILL = signal.SIGSTOP, signal.SIGCONT, signal.SIGKILL

MARK = "LEASEHOLD_CONFORMANCE_RUN"
"""The environment variable that identifies the processes of one run, including detached agents."""

_HAS_PROC = os.path.exists("/proc/self/environ")


def environment(**variables: str) -> dict[str, str]:
    """Return this process's environment without the settings that choose a store or an agent."""
    chosen = ("LEASEHOLD_AGENT", "LEASEHOLD_FALLBACK", "LEASEHOLD_URL", "LEASEHOLD_URL_FILE")
    return {name: value for name, value in os.environ.items() if name not in chosen} | variables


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
        os.killpg(process.pid, KILL)
    assert process.stdin
    process.stdin.close()
    await process.wait()


def send(pid: int, number: int) -> None:
    """Send a signal to a process that may have exited."""
    with suppress(ProcessLookupError):
        os.kill(pid, number)


async def freeze(pid: int) -> None:
    """Stop a process, and wait for all its threads: on a busy machine, some run on for a while."""
    send(pid, FREEZE)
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
            if (thread / "stat").read_text().rpartition(") ")[2][:1] not in "TtZX":
                return False
    return True


async def start_redis(place: Path, stack: AsyncExitStack) -> int:
    """Start a Redis server on loopback, and return its port."""
    for _ in range(5):  # another process may take the port before the server does
        with socket.socket() as free:
            free.bind(("127.0.0.1", 0))
            port: int = free.getsockname()[1]
        if await _start_redis_at(port, place, stack):
            return port
    raise RuntimeError(f"Redis did not start:\n{(place / 'log').read_text()}")


async def _start_redis_at(port: int, place: Path, stack: AsyncExitStack) -> bool:
    # Redis opens its Unix socket after its port, so the socket shows that the port is its own.
    ready = place / "redis"
    options = ["--port", str(port), "--bind", "127.0.0.1", "--unixsocket", str(ready)]
    options += ["--save", "", "--dir", str(place), "--logfile", "log"]
    server = await start(["redis-server", *options], environment(), stack)
    await until(lambda: server.returncode is not None or _accepts(ready), "Redis did not start")
    return server.returncode is None


async def start_agent(path: Path, stack: AsyncExitStack) -> Process:
    """Start an agent that listens at `path`."""
    program = os.environ.get("LEASEHOLD_PROGRAM", "leasehold")
    agent = await start([program, "agent", "--quiet", "--socket", str(path)], environment(), stack)
    await until(lambda: _accepts(path), "the agent did not start")
    return agent


def _accepts(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX) as probe:
        return probe.connect_ex(str(path)) == 0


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
