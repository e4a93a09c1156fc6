"""Finds the agent, or starts one. Its connections are Unix sockets."""

from __future__ import annotations

import os
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import weakref

from ._errors import NoAgent
from ._program import HOW_TO_INSTALL, find_program

_HAS_ABSTRACT_SOCKETS = sys.platform == "linux"


class Agent:
    """An agent at a path, or one that this process starts and that ends with its last connection.

    Forked children share the agent that their parent started.
    """

    def __init__(self, path: str | None = None) -> None:
        self._path = path
        self._own: str | bytes = b""
        self._user = -1
        self._starting = threading.RLock()  # a signal handler may interrupt its own thread's start

    def connect(self, dead: str | bytes = b"") -> socket.socket:
        """Connect, but not to the agent at the address `dead`, which does not answer."""
        if self._path:
            try:
                return _reach(self._path)
            except OSError as error:
                raise NoAgent(f"no agent at {self._path}: {error}") from error
        with self._starting:
            # A server may have changed its user after it forked. Its old agent would refuse it.
            if self._own not in (b"", dead) and self._user == os.geteuid():
                try:
                    return _trusted(_reach(self._own))
                except OSError:
                    pass  # it has ended
            try:
                self._own, self._user = _start(), os.geteuid()
                return _trusted(_reach(self._own))
            except OSError as error:
                raise NoAgent(f"the agent cannot be started: {error}") from error

    def after_fork(self) -> None:
        """Forget a lock that another thread of the parent may have held."""
        self._starting = threading.RLock()


def _start() -> str | bytes:
    """Start an agent that serves a new socket. Return its address."""
    program = find_program()
    with socket.socket(socket.AF_UNIX) as listener:
        # In a child that another thread forks now, it would go on to accept connections.
        _inherited.add(listener)
        if _HAS_ABSTRACT_SOCKETS:
            listener.bind("")  # Linux chooses a free name, which ends with the socket
        else:
            # The agent removes the folder, which only this user can enter.
            listener.bind(os.path.join(tempfile.mkdtemp(prefix="leasehold-"), "agent"))
        listener.listen(1024)
        # The agent goes into the background by itself: it is no child of this process, whose own
        # `os.wait()` would find it, and Ctrl-C does not reach it.
        command = [program, "agent", "--detach"]
        try:
            started = subprocess.run(command, stdin=listener.fileno(), stdout=subprocess.DEVNULL)
        except FileNotFoundError as error:
            if error.filename == os.devnull:
                raise NoAgent(f"the agent cannot start without {os.devnull}") from error
            raise NoAgent(f"{HOW_TO_INSTALL} (there is no {program})") from error
        if started.returncode != 0:
            raise NoAgent(
                f"`{program} agent` ended with code {started.returncode}: "
                "is the program older than this package?"
            )
        address: str | bytes = listener.getsockname()
        return address


_inherited: weakref.WeakSet[socket.socket] = weakref.WeakSet()
"""The sockets that a forked child inherits, and closes."""


def _reach(address: str | bytes) -> socket.socket:
    connection = socket.socket(socket.AF_UNIX)
    _inherited.add(connection)
    try:
        connection.connect(address)
    except BaseException:
        connection.close()
        raise
    return connection


def _trusted(connection: socket.socket) -> socket.socket:
    """Refuse a socket of another user, who may have taken the name after our agent had ended."""
    if sys.platform == "linux":
        peer = connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, struct.calcsize("3i"))
        if struct.unpack("3i", peer)[1] != os.geteuid():
            connection.close()
            raise ConnectionRefusedError("this agent belongs to another user")
    return connection


def close_inherited() -> None:
    """Close the sockets that a forked child inherits.

    Otherwise its parent's locks would outlive the parent. Event loops are not told, since a child
    shares the epoll of its parent.
    """
    for inherited in list(_inherited):
        inherited.close()
