"""Finds the agent, or starts one."""

import _thread  # gevent and eventlet patch `threading.RLock`, but not its C original
from contextlib import AbstractContextManager, suppress

from ._errors import NoAgent
from ._os import system
from ._os.shared import Address, is_system_error, socket_denied
from ._program import find_program


def new_mutex() -> AbstractContextManager[object]:
    """Return a lock for sections that never wait.

    It is re-entrant, since a signal handler or a finalizer may interrupt its own thread.
    """
    mutex: AbstractContextManager[object] = _thread.RLock()  # type: ignore[attr-defined,unused-ignore]
    return mutex


class Agent:
    """An agent at a path, or one that this process starts and that exits with its last connection.

    Forked children share the agent that their parent started.
    """

    def __init__(self, path: str | None = None) -> None:
        self.path = path
        self._own: Address = b""
        """The address of the agent that this process has started; empty if there is none."""
        self._user = -1
        self._starting = new_mutex()

    def connect(self) -> tuple[system.Socket, Address]:
        """Return a new connection, and the address of its agent."""
        try:
            return (system.connect(self.path), self.path) if self.path else self._connect_own()
        except OSError as error:
            if not is_system_error(error):
                raise
            if self.path and isinstance(error, PermissionError):
                raise socket_denied(self.path, error) from error
            what = f"no agent at {self.path}" if self.path else "the agent cannot be started"
            raise NoAgent(f"{what}: {error}") from error

    def _connect_own(self) -> tuple[system.Socket, Address]:
        with self._starting:
            # A server may have changed its user after it forked. Its old agent would reject it.
            if (address := self._own) and self._user == system.user():
                with suppress(ConnectionError, FileNotFoundError):  # it has exited
                    return system.connect_own(address), address

            connection, address = system.start(find_program())
            # A signal handler can raise after the call, but not between the two assignments, so
            # both fields change or neither.
            self._own, self._user = address, system.user()
            return connection, address

    def forget(self, address: Address) -> None:
        """Start another agent for the next connection, since this one does not respond."""
        with self._starting:
            if self._own == address:
                self._own = b""

    def after_fork(self) -> None:
        """Replace the mutex, which another thread of the parent may have held at the fork."""
        self._starting = new_mutex()
