"""The errors of this package. Each is also the built-in error that Python code expects."""

from ._claims import ClaimInfo


class LockError(Exception):
    """The base of all errors of this package."""

    _code: str = ""
    """The `code` of the agent's response, if it has one."""


class Busy(LockError, TimeoutError):
    """The lock was held by others for all of `timeout`."""

    name: str = ""
    """The name of the lock. For `lock_all`, it is the one that was busy, if that is known."""
    holders: tuple[ClaimInfo, ...] = ()
    """Its holders just after the timeout. Empty for a pool, or if they had released it by then."""

    @property
    def holder(self) -> ClaimInfo | None:
        """The first of `holders`."""
        return self.holders[0] if self.holders else None


class Deadlock(LockError):
    """This wait could never end, and was chosen to break the cycle that the message describes.

    The caller's other locks are still held. Leave their blocks, and then retry if you like.
    """


class Lost(LockError):
    """The lock is no longer guaranteed to be held: stop the work that it protects."""

    name: str = ""
    """The name of the lock."""
    reason: str = "other"
    """One word, such as `expired`, `revoked` or `stale`. See `docs/clients/using-locks.md`."""


class NotHeld(LockError, RuntimeError):
    """`release()` was called by a thread or task that has not acquired the lock."""


class Unavailable(LockError, ConnectionError):
    """The store or the agent does not respond: try again later."""


class NoAgent(Unavailable):
    """The agent cannot be started or reached, or it has exited."""


class InvalidRequest(LockError, ValueError):
    """A name, an option or a URL is wrong."""


class PermissionDenied(LockError, PermissionError):
    """The store rejects this user."""


class Unsupported(LockError, NotImplementedError):
    """This store or this version of the agent cannot do that."""
