"""Runs flows in asyncio: each event loop has one connection, which all its tasks share.

A flow is a generator that yields what it has to wait for: a `Call` to the agent, a future, or a
number of seconds. `_threads.run` runs the same flows by blocking.
"""

import asyncio
import weakref
from _thread import get_ident
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from math import inf
from typing import Any

from ._agent import Agent
from ._connection import MAX_POLL_INTERVAL, Call, Connection
from ._os import system
from ._protocol import Message, now
from ._threads import Flow


async def run_async[T](flow: Flow[T]) -> T:
    """Run a flow in this task."""
    try:
        while True:
            try:
                step = next(flow)
            except StopIteration as end:
                result: T = end.value
                return result

            if isinstance(step, Call):
                await response_future(step)
            elif isinstance(step, Future):
                await asyncio.wrap_future(step)
            else:
                await asyncio.sleep(step)
    except BaseException:
        flow.close()
        raise


def response_future(call: Call) -> asyncio.Future[None]:
    """Return a future that is done when the call is, or when it times out."""
    connection = call.connection
    if isinstance(connection, LoopConnection) and connection.is_current():
        return connection.future(call)
    # The hold was acquired elsewhere, perhaps in a loop that has been closed since.
    return asyncio.get_running_loop().run_in_executor(None, connection.wait, call)


class LoopConnection(Connection):
    """A connection that an event loop reads. Other threads and loops may use its holds."""

    def __init__(self, agent: Agent, hello: Message, on_hello: Callable[[Message], None]) -> None:
        super().__init__(agent, hello, on_hello)
        self.loop = asyncio.get_running_loop()
        self._thread = get_ident()
        self._timer: asyncio.TimerHandle | None = None
        self._planned = inf
        """When the timer is due."""
        self._is_batching = False

        # A loop has no hook for `close()`, but it drops its readers then. Only the loop keeps this
        # bound method alive, so the weak reference calls `_end_waits` when the loop is closed.
        reader = self.read
        self._guard = weakref.ref(reader, self._end_waits)
        self._reader = system.LoopReader(self.loop, self.socket, reader)

    def is_current(self) -> bool:
        """Return whether the caller runs in the loop of this connection."""
        return self._thread == get_ident() and self.loop.is_running()

    def adopt(self) -> None:
        """Note the thread of the running loop: a loop may move between its runs."""
        self._thread = get_ident()

    def in_loop(self, step: Callable[..., object], *arguments: object) -> None:
        """Call a function now if this is the loop's thread, and otherwise soon."""
        if self.is_current():
            step(*arguments)
        else:
            with suppress(RuntimeError):  # the loop is closed
                self.loop.call_soon_threadsafe(step, *arguments)

    def future(self, call: Call) -> asyncio.Future[None]:
        """Return a future for a call, in the loop of this connection."""
        future: asyncio.Future[None] = self.loop.create_future()
        call.waiter = future
        if call.is_done:
            future.set_result(None)
        elif call.until < self._planned:
            self._set_timer(call.until)
        return future

    def _wake(self, waiter: Any) -> None:
        self.in_loop(_resolve, waiter)

    def _flush_soon(self) -> bool:
        """Write the requests of one turn of a busy loop together."""
        if not self.is_current():
            return False
        if not self._is_batching:
            self.loop.call_soon(self._flush_batch, now())
            self._is_batching = True
        return True

    def _flush_batch(self, since: float) -> None:
        self._is_batching = False
        if self.is_ours():
            with self.mutex:
                if (delay := now() - since) > MAX_POLL_INTERVAL:
                    for call in self.calls.values():
                        call.until += delay  # the loop was blocked, not the agent
                self.flush()

    def _flush_later(self) -> None:
        self.in_loop(self._wait_writable)

    def _wait_writable(self) -> None:
        if not self.ended:
            self._reader.wait_writable()

    def catch_up(self) -> None:
        """Read what has arrived, unless the loop does."""
        if not self.loop.is_running():
            self.read()

    def plan(self, when: float) -> None:
        """Let the loop call `tick` by then."""
        if when < self._planned:
            self.in_loop(self._set_timer, when)

    def _set_timer(self, when: float) -> None:
        if when < self._planned and not self.ended:
            # The loop's timers stand still during a suspend, so read the clock regularly.
            delay = min(when - now(), MAX_POLL_INTERVAL)
            old = self._timer
            self._timer = self.loop.call_later(delay, self._on_timer)
            self._planned = min(when, now() + delay)
            if old:
                old.cancel()

    def _on_timer(self) -> None:
        """Refresh the holds that are due, and wake the calls that have timed out.

        One timer serves them all, since most would end long before a timer of their own was due.
        """
        self._planned = inf
        self._timer = None

        when = 0.0  # if a signal handler raises, try again
        try:
            when = self.tick()
            for call in list(self.calls.values()):
                if call.waiter is not None and call.until <= now():
                    _resolve(call.waiter)
                elif call.waiter is not None:
                    when = min(when, call.until)
        finally:
            self._set_timer(when)

    def retire(self) -> None:
        """Close once unused."""
        self._end_waits()
        super().retire()

    def _end_waits(self, _guard: object = None) -> None:
        """Leave the queues if the loop is closed: no task can take a grant any more."""
        if self.loop.is_closed():
            for lease in list(self.leases.values()):
                if not lease.is_granted:
                    lease.abandon()

    def _close_socket(self) -> None:
        if self.loop.is_running():
            self.in_loop(self._unregister)
        else:
            self._unregister()

    def _unregister(self) -> None:
        if self.socket.fileno() >= 0 and not self.loop.is_closed():
            self._reader.stop()
            if self._timer:
                self._timer.cancel()
        self.socket.close()


def _resolve(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
