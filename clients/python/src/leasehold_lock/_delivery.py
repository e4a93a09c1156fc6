"""Delivers a listener's event on another thread, since the listener may block.

Passing an event to a thread and waiting for it costs more than the lock. So an event stays on its
event loop if no listener can block. Only our metrics qualify, and our spans if all span processors
batch.
"""

import asyncio
import contextvars
import os
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import cache, partial


class Delivery:
    """One event on its way. It follows the `earlier` event of its attempt."""

    def __init__(self, event: Callable[[], None], earlier: Delivery | None) -> None:
        self._event = event
        self._earlier = earlier
        self._pid = os.getpid()
        self._thread: int | None = None
        self._runners: list[object] = []
        self._is_started = False

        self.done: Future[None] = Future()
        self.done.set_running_or_notify_cancel()  # so that a cancelled task cannot cancel it

    def start(self) -> None:
        """Start it, unless that has happened. The event runs once, even if two threads race."""
        if self._is_started:
            return

        try:
            _start(partial(contextvars.copy_context().run, self._run))
        except RuntimeError:  # the interpreter is exiting, or has no thread left
            self._run()
        self._is_started = True

    def is_pending(self) -> bool:
        """Return whether another thread of this process has yet to finish it."""
        is_elsewhere = self._pid == os.getpid() and self._thread != threading.get_ident()
        return is_elsewhere and not self.done.done()

    def _run(self) -> None:
        # `append` is atomic, so the first entry decides the race without a lock.
        self._runners.append(runner := object())
        if self._runners[0] is not runner:
            return
        self._thread = threading.get_ident()

        try:
            if self._earlier and self._earlier.is_pending():
                self._earlier.done.result()
            self._event()
        finally:
            self.done.set_result(None)


def _start(work: Callable[[], None]) -> None:
    """Run `work` on a pooled or a new thread. Python joins both at exit, so no event is lost."""
    if asyncio._get_running_loop():
        _pool_of(os.getpid()).submit(work)
    else:
        # Outside of an event loop, an event comes here for a loss, which is rare. So it gets a
        # thread of its own: an idle pool would not suit gevent or a forking worker.
        threading.Thread(target=work, name="leasehold-event", daemon=False).start()


@cache
def _pool_of(_pid: int) -> ThreadPoolExecutor:
    """Return a pool that grows only while all its threads are busy, so no event waits for one.

    The process id is the key of the cache, so a forked child gets a new pool.
    """
    return ThreadPoolExecutor(sys.maxsize, thread_name_prefix="leasehold-event")
