"""Starts an agent, which goes into the background."""

import sys

assert sys.platform != "win32"

import os
import posix  # gevent and eventlet patch `os`, but not its C original
import tempfile
from collections.abc import Iterator
from contextlib import suppress

from ..._errors import NoAgent
from ..shared import Address, exited, is_system_error, not_executable, not_installed
from . import orphans
from .sockets import Socket, connect

_HAS_ABSTRACT_SOCKETS = sys.platform == "linux"


def start(program: str) -> tuple[Socket, Address]:
    """Start an agent that serves a new socket. Return its first connection and its address."""
    if not os.path.exists(os.devnull):
        raise NoAgent(f"the agent cannot start without {os.devnull}")
    orphans.warn_if_parent_collects_zombies()

    listener = Socket()
    try:
        if _HAS_ABSTRACT_SOCKETS:
            listener.bind("")  # Linux chooses a free name, which ends with the socket
        else:
            # The agent removes the folder, which only this user can enter.
            listener.bind(os.path.join(tempfile.mkdtemp(prefix="leasehold-"), "agent"))
        listener.listen(1024)
        address: Address = listener.getsockname()

        # Connect first: if this call is interrupted, the agent sees its last connection close.
        connection = connect(address)
        try:
            _spawn(program, listener.fileno())
        except BaseException:
            connection.close()
            raise
        return connection, address
    finally:
        listener.close()


def _spawn(program: str, listener: int) -> None:
    """Run the agent until it has gone into the background.

    Then it is no child of this process, whose own `os.wait()` would find it. This avoids
    `subprocess`, which under gevent runs the fork hooks and lets other greenlets start agents too.
    """
    actions: list[tuple[object, ...]] = [
        (os.POSIX_SPAWN_DUP2, listener, 0),
        (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0),
        *((os.POSIX_SPAWN_CLOSE, descriptor) for descriptor in _inheritable()),
    ]
    command = [program, "agent", "--detach"]

    try:
        child = posix.posix_spawnp(program, command, os.environ, file_actions=actions)
    except FileNotFoundError as error:
        raise not_installed(program) from error
    except PermissionError as error:
        raise not_executable(program) from error

    with suppress(ChildProcessError):  # the application reaps all children itself
        if code := os.waitstatus_to_exitcode(posix.waitpid(child, 0)[1]):
            raise exited(program, code)


def _inheritable() -> Iterator[int]:
    """Yield the descriptors that the agent must not keep open, such as a web server's port."""
    has_list = os.path.isdir("/dev/fd")
    for descriptor in map(int, os.listdir("/dev/fd")) if has_list else range(1024):
        try:
            if descriptor > 2 and os.get_inheritable(descriptor):
                yield descriptor
        except OSError as error:
            if not is_system_error(error):
                raise
