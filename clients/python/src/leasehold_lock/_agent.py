"""Finds the agent, or starts one. Its connections are Unix sockets."""

from __future__ import annotations

# gevent and eventlet patch `socket`, `threading.RLock` and `os`, but not their C originals.
import _socket
import _thread
import os
import posix
import struct
import sys
import tempfile
import time
import weakref
from collections.abc import Iterator
from contextlib import AbstractContextManager, suppress

from ._errors import NoAgent
from ._program import HOW_TO_INSTALL, find_program

_HAS_ABSTRACT_SOCKETS = sys.platform == "linux"

# While an agent's backlog is full, Linux lets a connection wait. macOS refuses it, as it does for
# an agent that has exited, so it is tried again after each of these pauses, in seconds.
_BACKLOG_PAUSES = () if sys.platform == "linux" else (0.01, 0.02, 0.05, 0.1, 0.2, 0.5)

Address = str | bytes


def new_mutex() -> AbstractContextManager[object]:
    """Return a lock for sections that never wait.

    It is re-entrant, since a signal handler or a finalizer may interrupt its own thread.
    """
    mutex: AbstractContextManager[object] = _thread.RLock()  # type: ignore[attr-defined,unused-ignore]
    return mutex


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

    # No `ResourceWarning`, since a hold may last until its process exits. And no Python code, in
    # which the exception of a signal handler would be ignored.
    __del__ = _socket.socket.close


_sockets: weakref.WeakSet[Socket] = weakref.WeakSet()


def close_inherited() -> None:
    """Close the sockets of a forked child, or its parent's locks would outlive the parent.

    Event loops are not told, since a child shares the epoll of its parent.
    """
    for inherited in list(_sockets):
        inherited.close_inherited()


class Agent:
    """An agent at a path, or one that this process starts and that exits with its last connection.

    Forked children share the agent that their parent started.
    """

    def __init__(self, path: str | None = None) -> None:
        self.path = path
        self._own: Address = b""
        self._user = -1
        self._starting = new_mutex()

    def connect(self) -> tuple[Socket, Address]:
        """Return a new connection, and the address of its agent."""
        try:
            return (_reach(self.path), self.path) if self.path else self._connect_own()
        except OSError as error:
            if not _is_of_system(error):
                raise
            what = f"no agent at {self.path}" if self.path else "the agent cannot be started"
            raise NoAgent(f"{what}: {error}") from error

    def _connect_own(self) -> tuple[Socket, Address]:
        with self._starting:
            # A server may have changed its user after it forked. Its old agent would refuse it.
            if (address := self._own) and self._user == os.geteuid():
                with suppress(ConnectionError, FileNotFoundError):  # it has exited
                    return _trusted(_reach(address)), address
            connection, address = _start()
            self._own, self._user = address, os.geteuid()
            return connection, address

    def forget(self, address: Address) -> None:
        """Start another agent for the next connection, since this one does not answer."""
        with self._starting:
            if self._own == address:
                self._own = b""

    def after_fork(self) -> None:
        """Forget a lock that another thread of the parent may have held."""
        self._starting = new_mutex()


def _is_of_system(error: OSError) -> bool:
    """Tell the error of a system call from that of a signal handler, which is the caller's."""
    return error.errno is not None and not isinstance(error, TimeoutError)


def _start() -> tuple[Socket, Address]:
    """Start an agent that serves a new socket. Return its first connection and its address."""
    program = find_program()
    if not os.path.exists(os.devnull):
        raise NoAgent(f"the agent cannot start without {os.devnull}")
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
        connection = _reach(address)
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
        raise NoAgent(f"{HOW_TO_INSTALL} (there is no {program})") from error
    with suppress(ChildProcessError):  # the application reaps all children itself
        if code := os.waitstatus_to_exitcode(posix.waitpid(child, 0)[1]):
            raise NoAgent(
                f"`{program} agent` exited with code {code}: "
                "is the program older than this package?"
            )


def _inheritable() -> Iterator[int]:
    """Yield the descriptors that the agent must not keep open, such as a web server's port."""
    has_list = os.path.isdir("/dev/fd")
    for descriptor in map(int, os.listdir("/dev/fd")) if has_list else range(1024):
        try:
            if descriptor > 2 and os.get_inheritable(descriptor):
                yield descriptor
        except OSError as error:
            if not _is_of_system(error):
                raise


def _reach(address: Address) -> Socket:
    for pause in _BACKLOG_PAUSES:
        with suppress(ConnectionRefusedError):
            return _reach_once(address)
        time.sleep(pause)
    return _reach_once(address)


def _reach_once(address: Address) -> Socket:
    connection = Socket()
    try:
        connection.connect(address)
    except BaseException:
        connection.close()
        raise
    return connection


def _trusted(connection: Socket) -> Socket:
    """Refuse a socket of another user, who may have taken the name after our agent had exited."""
    if sys.platform == "linux":
        size = struct.calcsize("3i")
        peer = connection.getsockopt(_socket.SOL_SOCKET, _socket.SO_PEERCRED, size)
        if struct.unpack("3i", peer)[1] != os.geteuid():
            connection.close()
            raise ConnectionRefusedError("this agent belongs to another user")
    return connection
