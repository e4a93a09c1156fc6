"""The public listener for attempts and holds, and the events that it receives."""

import asyncio
from collections.abc import Callable, Generator
from concurrent.futures import Future
from functools import partial
from typing import Literal

from . import _errors as errors
from ._connection import Call
from ._delivery import Delivery
from ._protocol import Message, log, now


class Attempt:
    """One attempt to acquire or resume a lock, and the hold that it becomes.

    All events of an attempt get the same object, so it can be the key of a listener's state.
    """

    names: tuple[str, ...] = ()
    """The name of each lock. For `resume`, the names and the kind are known only from the grant.

    For a pool, it is the pool's name until the grant, and then the full name of each member.
    """
    kind: Literal["mutex", "semaphore", "read", "write"] | None = None
    token: int | None = None
    """The fencing token of the first lock, from the grant on."""
    outcome = ""
    """`granted` or the cause of the failure, and at last `released`, `lost` or `detached`."""
    reason = ""
    """After a loss, the value of `Lost.reason`."""
    wait_time = 0.0
    """The seconds from the start of the attempt to its grant or failure."""
    hold_time = 0.0
    """The seconds from the grant to the release, the detach or the discovery of the loss."""
    release_time: float | None = None
    """The seconds that the release took, if the store has confirmed it."""


class LockListener:
    """Observes all locks of this process. Override some methods, and call `add_listener`.

    Each attempt ends in `on_acquired` or `on_failed`, and each hold in `on_ended`. Re-entering a
    lock causes no event. The methods should return quickly, since the caller waits for them. A
    loss, and in asyncio each event but `on_attempt` and `on_enter`, is reported in another
    thread, so that it delays no other lock. Exceptions are logged.
    """

    def on_attempt(self, attempt: Attempt) -> None:
        """Observe the start of an attempt, in the caller's thread or task."""

    def on_acquired(self, attempt: Attempt) -> None:
        """Observe a grant."""

    def on_failed(self, attempt: Attempt) -> None:
        """Observe the end of an attempt without a grant."""

    def on_ended(self, attempt: Attempt) -> None:
        """Observe the end of a hold, on any thread."""

    def on_enter(self, attempt: Attempt) -> Callable[[], object] | None:
        """Observe the start of a `with` block, and return a function to call at its end, if any."""
        return None

    def _may_block(self, attempt: Attempt) -> bool:
        """Return whether the next event of this attempt must stay off the event loop."""
        return True


listeners: list[LockListener] = []


def add_listener(listener: LockListener) -> None:
    """Report all attempts that begin from now on, of all clients, to a listener."""
    if not isinstance(listener, LockListener):
        raise TypeError(f"expected an instance of LockListener, got {listener!r}")
    listeners.append(listener)


def remove_listener(listener: LockListener) -> None:
    """Report no new attempts to a listener. It still gets the events of earlier ones."""
    listeners[:] = [each for each in listeners if each is not listener]


_CAUSES = (
    (errors.Unavailable, "unavailable"),
    (errors.InvalidRequest, "config"),
    (errors.PermissionDenied, "permission"),
    (errors.Unsupported, "unsupported"),
    (errors.Lost, "lost"),
    (errors.Deadlock, "deadlock"),
    (GeneratorExit | KeyboardInterrupt | SystemExit, "cancelled"),
)
"""The cause of a failure, by its error.

A cancelled task or greenlet closes its flow, a generator, which then sees `GeneratorExit`.
"""


class Report:
    """Reports one attempt to the listeners that were registered when it began.

    Listeners may block, so some events are handed to another thread as a `Delivery`: each loss,
    and each event that occurs on an event loop. All later events of the attempt then take that
    way too, which keeps their order.
    """

    _delivery: Delivery | None = None
    """The last event that went to another thread."""

    def __init__(self, request: Message) -> None:
        self._listeners = tuple(listeners)
        wait_ms = request.get("wait_ms", 0 if "ticket" in request else None)
        self._busy_outcome = "held" if wait_ms == 0 else "timeout"
        self._attempt = Attempt()
        self._describe(request)
        self._began = self.granted = now()
        # Its only key is "winner", which the first call of `end` sets.
        self._first_end: dict[str, object] = {}

    def begin(self) -> None:
        """Report the start of the attempt."""
        self._emit("on_attempt")

    def fail(self, error: BaseException | None) -> None:
        """Report the error of the attempt, or with `None` that the lock was busy."""
        cause = next((word for kind, word in _CAUSES if isinstance(error, kind)), "other")
        self._attempt.outcome = self._busy_outcome if error is None else cause
        self._attempt.wait_time = now() - self._began
        self._dispatch(partial(self._emit, "on_failed"))

    def grant(self, response: Message, name: str) -> None:
        """Report the grant of the hold with this name."""
        attempt = self._attempt
        self.granted = now()
        attempt.outcome = "granted"
        attempt.wait_time = self.granted - self._began
        attempt.token = int(response["token"])
        if not attempt.names:
            self._describe(response)
        elif "member" in response:
            attempt.names = (name,)
        elif "members" in response:
            attempt.names = tuple(sorted(response["tokens"]))
        self._dispatch(partial(self._emit, "on_acquired"))

    def enter(self) -> Callable[[], None]:
        """Report the start of a block. Return the function that reports its end."""
        exits = [_call(each, "on_enter", self._attempt) for each in self._listeners]

        def leave() -> None:
            while exits:
                if function := exits.pop():
                    _call(function, "__call__")

        return leave

    def end(self, ending: Call | None, loss: str) -> None:
        """Report the end of the hold. Only the first call does, even if two threads race.

        `ending` is the request that released or detached the hold, and `loss` the reason if it
        was lost.
        """
        if self._first_end:
            return

        event = partial(self._end, ending, loss, now())
        delivery = Delivery(event, self._delivery) if loss or self._needs_thread() else None

        # A release and a loss may race. A mutex could deadlock, since a signal handler or a
        # finalizer may end a hold in the thread that has it. `setdefault` is atomic: it picks the
        # winner, and in the same step gives the loser's `flush` the delivery to wait for.
        own = delivery or object()
        if self._first_end.setdefault("winner", own) is not own:
            return

        if delivery:
            delivery.start()
        else:
            event()

    def _end(self, ending: Call | None, loss: str, when: float) -> None:
        attempt = self._attempt
        response = (ending and ending.response) or {}
        attempt.hold_time = (ending.sent if ending else when) - self.granted

        if "ticket" in response:
            attempt.outcome = "detached"
        elif loss:
            attempt.outcome = "lost"
            attempt.reason = loss
        else:
            attempt.outcome = "released"
            # `for_ms` is 0 if the hold was lost. A warning means that the store did not confirm.
            if ending and response.get("for_ms") and not response.get("warnings"):
                attempt.release_time = when - ending.sent

        self._emit("on_ended")

    def _dispatch(self, event: Callable[[], None]) -> None:
        """Keep the listeners off an event loop, which may have losses to announce."""
        if self._needs_thread():
            delivery = Delivery(event, self._delivery)
            delivery.start()
            self._delivery = delivery
        else:
            event()

    def _needs_thread(self) -> bool:
        return self._delivery is not None or self._may_block_loop()

    def _may_block_loop(self) -> bool:
        is_in_loop = asyncio._get_running_loop() is not None
        return is_in_loop and any(each._may_block(self._attempt) for each in self._listeners)

    def flush(self) -> Generator[Future[None]]:
        """Wait until the listeners have seen all events so far.

        This yields the future to wait for, so that blocking and asyncio callers can share it.
        """
        last = self._first_end.get("winner", self._delivery)
        if isinstance(last, Delivery) and last.is_pending():
            last.start()  # an interrupt may have kept `end` from it
            yield last.done

    def _describe(self, message: Message) -> None:
        if "ticket" in message:
            return  # a resume names no lock, so only its grant describes it
        attempt = self._attempt
        attempt.names = tuple(message.get("names") or (message["name"],))
        if "shared" in message:
            attempt.kind = "read" if message["shared"] else "write"
        else:
            attempt.kind = "semaphore" if "permits" in message else "mutex"

    def _emit(self, event: str) -> None:
        remaining = iter(self._listeners)
        try:
            for listener in remaining:
                _call(listener, event, self._attempt)
        finally:
            for listener in remaining:  # after an interrupt
                _call(listener, event, self._attempt)


def _call(target: object, method: str, *arguments: object) -> object:
    try:
        return getattr(target, method)(*arguments)
    except Exception:
        log.exception("a lock listener failed")
        return None
