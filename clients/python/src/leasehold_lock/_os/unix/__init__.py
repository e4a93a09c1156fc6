"""Linux and macOS: a connection is a Unix socket, and the agent goes into the background."""

import sys

assert sys.platform != "win32"

import functools
import os
import time
from collections.abc import Callable
from urllib.parse import quote

from .launch import start
from .sockets import LoopReader, Socket, Waker, close_inherited, connect, connect_own

__all__ = [
    "PROGRAM",
    "SCRIPTS",
    "LoopReader",
    "Socket",
    "Waker",
    "absolute_url_path",
    "close_inherited",
    "connect",
    "connect_own",
    "now",
    "on_fork",
    "start",
    "user",
]

PROGRAM = "leasehold"

SCRIPTS = ("../../../bin",)
"""Where pip puts the binary, seen from `site-packages`."""

now: Callable[[], float] = functools.partial(
    time.clock_gettime, getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
)
"""Return the seconds of a clock that includes suspend, like the agent's."""


def user() -> int:
    """Return the user as whom this process acts now."""
    return os.geteuid()


def on_fork(step: Callable[[], None]) -> None:
    """Call a function in each forked child."""
    os.register_at_fork(after_in_child=step)


def absolute_url_path(path: str) -> str:
    """Return the path of a `sqlite:` URL, made absolute."""
    return path if path.startswith("/") else f"{quote(os.getcwd())}/{path}"
