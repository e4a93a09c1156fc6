"""Starts the servers of the suite. `system` has what depends on the operating system."""

from __future__ import annotations

import os
import sys
from asyncio.subprocess import Process
from contextlib import AsyncExitStack
from pathlib import Path

from .ports import free_port
from .verdicts import until

if sys.platform == "win32":
    from . import windows as system
else:
    from . import unix as system

__all__ = ["environment", "start_agent", "start_redis", "system"]


def environment(**variables: str) -> dict[str, str]:
    """Return this process's environment without the settings that choose a store or an agent."""
    chosen = ("LEASEHOLD_AGENT", "LEASEHOLD_FALLBACK", "LEASEHOLD_URL", "LEASEHOLD_URL_FILE")
    return {name: value for name, value in os.environ.items() if name not in chosen} | variables


async def start_redis(place: Path, stack: AsyncExitStack) -> int:
    """Start a Redis server on loopback, and return its port."""
    port = free_port()

    # Redis opens its Unix socket after its port, so the socket shows that the port is its own.
    ready = str(place / "redis")
    options = ["--port", str(port), "--bind", "127.0.0.1", "--unixsocket", ready]
    options += ["--save", "", "--dir", str(place), "--logfile", "log"]
    server = await system.start(["redis-server", *options], environment(), stack)
    await until(
        lambda: server.returncode is not None or system.accepts(ready), "Redis did not start"
    )

    if server.returncode is not None:
        raise RuntimeError(f"Redis did not start:\n{(place / 'log').read_text()}")
    return port


async def start_agent(address: str, stack: AsyncExitStack) -> Process:
    """Start an agent that listens at `address`."""
    program = os.environ.get("LEASEHOLD_PROGRAM", "leasehold")
    agent = await system.start(
        [program, "agent", "--quiet", "--socket", address], environment(), stack
    )
    await until(lambda: system.accepts(address), "the agent did not start")
    return agent
