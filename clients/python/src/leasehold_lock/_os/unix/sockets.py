"""The Unix sockets that connect to an agent, and the ways to wait for them."""

import sys

assert sys.platform != "win32"

# gevent and eventlet patch `socket`, but not its C original.
import _socket
import asyncio
import os
import select
import struct
import time
import weakref
from collections.abc import Callable
from contextlib import suppress

from ..shared import Address

# While an agent's backlog is full, Linux lets a connection wait. macOS rejects it, as it does for
# an agent that has exited, so it is tried again after each of these delays, in seconds.
_BACKLOG_RETRY_DELAYS = () if sys.platform == "linux" else (0.01, 0.02, 0.05, 0.1, 0.2, 0.5)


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


def connect(address: Address) -> Socket:
    """Connect to an agent, and return a non-blocking socket."""
    for delay in _BACKLOG_RETRY_DELAYS:
        with suppress(ConnectionRefusedError):
            return _connect_once(address)
        time.sleep(delay)
    return _connect_once(address)


def _connect_once(address: Address) -> Socket:
    connection = Socket()
    try:
        connection.connect(address)
        connection.setblocking(False)
    except BaseException:
        connection.close()
        raise
    return connection


def connect_own(address: Address) -> Socket:
    """Reject a socket of another user, who may have taken the name after our agent had exited."""
    connection = connect(address)
    if sys.platform == "linux":
        size = struct.calcsize("3i")
        peer = connection.getsockopt(_socket.SOL_SOCKET, _socket.SO_PEERCRED, size)
        if struct.unpack("3i", peer)[1] != os.geteuid():
            connection.close()
            raise ConnectionRefusedError("this agent belongs to another user")
    return connection
