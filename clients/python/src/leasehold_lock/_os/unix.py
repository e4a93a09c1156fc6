"""Linux and macOS: a connection is a Unix socket, and the agent goes into the background."""

from __future__ import annotations

import sys

assert sys.platform != "win32"

# gevent and eventlet patch `socket` and `os`, but not their C originals.
import _socket
import asyncio
import functools
import os
import posix
import select
import struct
import tempfile
import time
import weakref
from collections.abc import Callable, Iterator
from contextlib import suppress
from urllib.parse import quote

from .._errors import NoAgent
from . import orphans
from .shared import Address, exited, is_system_error, not_executable, not_installed

PROGRAM = "leasehold"

SCRIPTS = ("../../../bin",)
"""Where pip puts the binary, seen from `site-packages`."""

_HAS_ABSTRACT_SOCKETS = sys.platform == "linux"

# While an agent's backlog is full, Linux lets a connection wait. macOS rejects it, as it does for
# an agent that has exited, so it is tried again after each of these delays, in seconds.
_BACKLOG_RETRY_DELAYS = () if sys.platform == "linux" else (0.01, 0.02, 0.05, 0.1, 0.2, 0.5)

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


class Socket(_socket.socket):
    """A Unix socket that a forked child closes."""

    def __init__(self) -> None:
        super().__init__(_socket.AF_UNIX)
        self.setblocking(True)  # whatever `setdefaulttimeout` says
        self._inode: int | None = os.fstat(self.fileno()).st_ino
        _sockets.add(self)

    def close_inherited(self) -> None:
        """In a forked child, put a dead socket in the place of the parent's.

        The descriptor stays valid, since a greenlet that survived the fork may be polling it.
        """
        inode, self._inode = self._inode, None
        if inode is None or self.fileno() < 0:
            return

        try:
            is_ours = os.fstat(self.fileno()).st_ino == inode
        except OSError:
            is_ours = False
        if not is_ours:
            self.detach()  # the child has closed it, and may use the number for another file
            return

        try:
            dead, peer = _socket.socketpair()
        except OSError:
            self.close()
            return
        os.dup2(dead.fileno(), self.fileno(), inheritable=False)
        dead.close()
        peer.close()

    def poll(self, seconds: float, is_writing: bool, waker: Waker | None = None) -> None:
        """Wait until the socket is ready, or the waker is woken. Greenlets run meanwhile."""
        own = self.fileno()
        if own < 0:
            return

        if hasattr(select, "poll"):
            poll = select.poll()
            poll.register(own, select.POLLIN | select.POLLOUT if is_writing else select.POLLIN)
            if waker:
                poll.register(waker.receiver.fileno(), select.POLLIN)
            poll.poll(seconds * 1000)
        else:
            readers = [own, waker.receiver.fileno()] if waker else [own]
            _select(readers, [own] if is_writing else [], seconds)

    def hang_up(self) -> None:
        """End the connection. Unlike `close`, this wakes other threads, and affects forks."""
        with suppress(OSError):
            self.shutdown(_socket.SHUT_RDWR)

    # This replaces the finalizer that gives a `ResourceWarning`, since a hold may last until its
    # process exits. It is a C function: in a finalizer written in Python, a signal handler could
    # run, and its exception would be ignored.
    __del__ = _socket.socket.close


_sockets: weakref.WeakSet[Socket] = weakref.WeakSet()


def close_inherited() -> None:
    """Close the sockets of a forked child, or its parent's locks would outlive the parent.

    Event loops are not notified, since a child shares the epoll of its parent.
    """
    for inherited in list(_sockets):
        inherited.close_inherited()


def _select(readers: list[int], writers: list[int], seconds: float) -> None:
    """Wait under eventlet, which removes `poll`, and allows one reader of a descriptor."""
    try:
        select.select(readers, writers, [], seconds)
    except RuntimeError as error:
        if "simultaneous" not in str(error):
            raise
        time.sleep(0.001)


class Waker:
    """Wakes the thread that polls a socket."""

    def __init__(self) -> None:
        self._sender, self.receiver = _socket.socketpair()
        self._sender.setblocking(False)
        self.receiver.setblocking(False)

    def wake(self) -> None:
        """End the current `poll`, or else the next."""
        with suppress(BlockingIOError):
            self._sender.send(b"!")

    def clear(self) -> None:
        """Discard pending wake-ups."""
        with suppress(BlockingIOError):
            self.receiver.recv(4096)

    def close(self) -> None:
        """Free its descriptors."""
        self._sender.close()
        self.receiver.close()


class LoopReader:
    """Calls `read` when a socket is readable. Only the loop keeps `read`, until it is closed."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, socket: Socket, read: Callable[[], None]
    ) -> None:
        self._loop = loop
        self._descriptor = socket.fileno()
        self._read = weakref.ref(read)
        loop.add_reader(self._descriptor, read)

    def wait_writable(self) -> None:
        """Also call `read` once when the socket is writable."""
        self._loop.add_writer(self._descriptor, self._on_writable)

    def _on_writable(self) -> None:
        self._loop.remove_writer(self._descriptor)
        if read := self._read():
            read()

    def stop(self) -> None:
        """Let go of the socket, before it is closed."""
        self._loop.remove_reader(self._descriptor)
        self._loop.remove_writer(self._descriptor)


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
        connection = reach(address)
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


def reach(address: Address) -> Socket:
    """Connect to an agent, and return a non-blocking socket."""
    for delay in _BACKLOG_RETRY_DELAYS:
        with suppress(ConnectionRefusedError):
            return _reach_once(address)
        time.sleep(delay)
    return _reach_once(address)


def _reach_once(address: Address) -> Socket:
    connection = Socket()
    try:
        connection.connect(address)
        connection.setblocking(False)
    except BaseException:
        connection.close()
        raise
    return connection


def reach_own(address: Address) -> Socket:
    """Reject a socket of another user, who may have taken the name after our agent had exited."""
    connection = reach(address)
    if sys.platform == "linux":
        size = struct.calcsize("3i")
        peer = connection.getsockopt(_socket.SOL_SOCKET, _socket.SO_PEERCRED, size)
        if struct.unpack("3i", peer)[1] != os.geteuid():
            connection.close()
            raise ConnectionRefusedError("this agent belongs to another user")
    return connection
