"""Supplies the agent with fresh credentials whenever it connects to the store."""

import weakref
from collections.abc import Callable
from math import inf

from ._agent import new_mutex
from ._connection import MAX_POLL_INTERVAL, Call, Connection
from ._errors import LockError, NoAgent
from ._protocol import Message, encode, log, now
from ._threads import start_thread

CredentialProvider = Callable[[], "str | tuple[str] | tuple[str, str]"]
"""Returns a password or token, or a user and a password."""


class Supplier:
    """Calls a provider on a background thread, for as long as its pool has a connection.

    The agent responds to a `credentials` request only when it wants new ones, so one request is
    always pending. It has a connection of its own, `_own`, which closes once all the connections in
    `_served` have ended.
    """

    def __init__(self, provider: CredentialProvider, connect: Callable[[], Connection]) -> None:
        self._provider = provider
        self._connect = connect
        self._mutex = new_mutex()
        self._served: weakref.WeakSet[Connection] = weakref.WeakSet()
        self._own: Connection | None = None
        self._last_failure = ""

    def serve(self, connection: Connection) -> None:
        """Ensure that the agent of this connection can get credentials."""
        with self._mutex:
            self._served.add(connection)
            if self._own:
                self._own.read()  # its agent may have exited
            if self._own and not self._own.ended:
                return
            own = self._own = self._connect()

        start_thread(lambda: self._supply(own))

    def _supply(self, own: Connection) -> None:
        try:
            while not own.ended:
                call = own.send(Call(own, inf), "credentials", self._fetch())
                while not call.is_done:
                    call.until = now() + MAX_POLL_INTERVAL
                    own.wait(call)
                    self.close_if_unused()
                call.result()
        except LockError as error:
            if not isinstance(error, NoAgent):
                log.warning("the agent takes no credentials: %s", error)
        finally:
            own.close()

    def close_if_unused(self) -> None:
        """Stop supplying, unless a connection that may need credentials is still open."""
        with self._mutex:
            if self._own and all(connection.ended for connection in self._served):
                self._own.close()

    def _fetch(self) -> str:
        """Return the fields of a request. Without a password, the agent keeps the last one."""
        try:
            fields = encode({**_fields(self._provider()), "wait": True})
        except Exception as error:
            # A provider that keeps failing in the same way is logged once.
            if repr(error) != self._last_failure:
                log.warning("the credential provider has failed", exc_info=True)
            self._last_failure = repr(error)
            return encode({"wait": True})

        self._last_failure = ""
        return fields


def _fields(result: object) -> Message:
    parts = list(result) if isinstance(result, tuple | list) else [result]
    if len(parts) not in (1, 2) or not all(isinstance(part, str) for part in parts):
        raise TypeError("a credential provider returns a password, or (user, password), as str")
    # The password is the last part, and the user is optional.
    return dict(zip(("password", "user"), reversed(parts), strict=False))
