"""Starts the servers of all Python tests. `system` has what depends on the operating system."""

import os
import subprocess
import sys
import time
from asyncio.subprocess import Process
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, contextmanager
from pathlib import Path

from .ports import free_port
from .verdicts import LIMIT, until

if sys.platform == "win32":
    from . import windows as system
else:
    from . import unix as system

__all__ = ["environment", "redis_server", "start_agent", "system", "wait_until"]


def environment(**variables: str) -> dict[str, str]:
    """Return this process's environment without the settings that choose a store or an agent."""
    chosen = ("LEASEHOLD_AGENT", "LEASEHOLD_FALLBACK", "LEASEHOLD_URL", "LEASEHOLD_URL_FILE")
    return {name: value for name, value in os.environ.items() if name not in chosen} | variables


@contextmanager
def redis_server(
    place: Path, *options: str, port: int | None = None
) -> Iterator[tuple[str, subprocess.Popen[bytes]]]:
    """Run a Redis server on loopback, by default on a free port. Yield its URL and its process."""
    port = port or free_port()
    log = place / f"redis-{port}.log"
    log.write_text("")
    command = ["redis-server", "--bind", "127.0.0.1", "--port", str(port), "--save", ""]
    command += ["--dir", str(place), "--logfile", log.name, *options]

    # Unlike a connection to the port, the log shows that the port is this server's own.
    def require_ready() -> None:
        if server.poll() is not None:
            raise RuntimeError(f"Redis did not start:\n{log.read_text()}")
        if "Ready to accept" not in log.read_text():
            raise TimeoutError("Redis did not start")

    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.DEVNULL) as server:
        try:
            wait_until(require_ready)
            yield f"redis://127.0.0.1:{port}", server
        finally:
            server.kill()


async def start_agent(address: str, stack: AsyncExitStack) -> Process:
    """Start an agent that listens at `address`."""
    program = os.environ.get("LEASEHOLD_PROGRAM", "leasehold")
    agent = await system.start(
        [program, "agent", "--quiet", "--socket", address], environment(), stack
    )
    await until(lambda: system.accepts(address), "the agent did not start")
    return agent


def wait_until(works: Callable[[], object]) -> None:
    """Call `works` until it raises no error of the operating system."""
    give_up = time.monotonic() + LIMIT
    while True:
        try:
            works()
            return
        except OSError:
            if time.monotonic() > give_up:
                raise
            time.sleep(0.01)
