"""Agents that a forking worker inherits on Linux, because it is process 1 of a container.

A worker such as RQ forks for each job, and waits only for that child. The job's agent outlives the
child, and would stay as a zombie.
"""

import sys

assert sys.platform != "win32"

import logging
import os
import posix  # gevent and eventlet patch `os.waitpid`
from contextlib import suppress
from pathlib import Path

_ZOMBIE = b" (leasehold-agent) Z "
"""Only an agent that has left its parent has this name, so no other code waits for it."""

_ZOMBIE_WARNING_THRESHOLD = 10


def reap() -> None:
    """Collect the agents that this process has inherited, and that have exited."""
    if sys.platform != "linux":
        return

    with suppress(ChildProcessError):
        if posix.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT):
            for pid in _zombie_agents(os.getpid()):
                posix.waitpid(pid, os.WNOHANG)


def warn_if_parent_collects_zombies() -> None:
    """Name the remedy if only the jobs import this package, so that the worker reaps nothing."""
    if len(_zombie_agents(os.getppid())) >= _ZOMBIE_WARNING_THRESHOLD:
        logging.getLogger("leasehold_lock").warning(
            "each job leaves a zombie agent: import leasehold_lock in the worker before it forks, "
            "or start the container with `leasehold entrypoint --`"
        )


def _zombie_agents(parent: int) -> list[int]:
    children = map(int, _read(f"/proc/{parent}/task/{parent}/children").split())
    return [pid for pid in children if _ZOMBIE in _read(f"/proc/{pid}/stat")]


def _read(path: str) -> bytes:
    try:
        return Path(path).read_bytes()
    except FileNotFoundError, PermissionError, ProcessLookupError:
        return b""


os.register_at_fork(before=reap)
