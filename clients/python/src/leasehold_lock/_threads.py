"""Runs flows for code that blocks its thread, and watches its holds in the background.

A flow is a generator that yields whatever it has to wait for. `run` waits by blocking, and
`_tasks.run_async` by awaiting, so the logic of each operation is written only once.
"""

import _thread
import sys
import threading
import time
from collections.abc import Callable, Generator
from concurrent.futures import Future
from math import inf
from typing import Any

from ._agent import Agent
from ._connection import MAX_POLL_INTERVAL, Call, Connection
from ._os import system
from ._protocol import Message, now

type Flow[T] = Generator[Call | float | Future[None], None, T]
"""Logic that threads and tasks share. It yields a call or a future to await, or seconds."""


def run[T](flow: Flow[T]) -> T:
    """Run a flow in this thread."""
    try:
        while True:
            step = next(flow)
            if isinstance(step, Call):
                step.connection.wait(step)
            elif isinstance(step, Future):
                step.result()
            else:
                time.sleep(step)
    except StopIteration as end:
        result: T = end.value
        return result
    except BaseException:
        flow.close()
        raise


def start_thread(work: Callable[[], None]) -> None:
    """Start a thread, or under monkey patches a greenlet."""
    # Not `threading.Thread`, which fails if it is a greenlet that ends in a forked child.
    start = _thread.start_new_thread
    monkey = sys.modules.get("gevent.monkey")
    if monkey and monkey.is_anything_patched() and not sys.modules["gevent"].get_hub().main_hub:
        # A greenlet in a worker of gevent's thread pool would stop running when the task ends.
        start = monkey.get_original("_thread", "start_new_thread")
    start(work, ())


class ThreadConnection(Connection):
    """A connection for threads and greenlets.

    At first it serves one hold at a time, whose thread reads the responses itself: that is fastest.
    Once a hold needs watching, or several share it, a background thread reads instead.
    """

    def __init__(self, agent: Agent, hello: Message, on_hello: Callable[[Message], None]) -> None:
        super().__init__(agent, hello, on_hello)
        self._waker: system.Waker | None = None
        self._planned = inf

    def start_reader(self) -> None:
        """Start the background thread, unless it runs."""
        with self.mutex:
            if self.has_reader or self.ended:
                return
        start_thread(self._serve)

    def _serve(self) -> None:
        """Read the connection and run its timer until it ends. This is the background thread."""
        with self.mutex:
            if self._waker or self.ended:
                return  # two threads have started one at once
            waker = self._waker = system.Waker()
            self.has_reader = True
            self._planned = 0.0

        try:
            while not self.ended:
                self._turn(waker)
        finally:
            with self.mutex:
                self.has_reader = False
                self._waker = None
                waker.close()
            self.close()
            self._close_socket()

    def _turn(self, waker: system.Waker) -> None:
        """Read until the time of the next `tick`, which is `_planned`, or call it if it is due."""
        left = self._planned - now()
        if left > 0:
            # A poll's timeout stands still during a suspend, so with holds, read the clock often.
            # Without any, an hour stands for no limit.
            self.poll(min(left, MAX_POLL_INTERVAL if self.leases else 3600), waker)
            self.read()
            if not self.ended:
                waker.clear()
        else:
            self._planned = inf
            self.plan(self.tick())

    def plan(self, when: float) -> None:
        """Let the background thread call `tick` by then."""
        with self.mutex:
            if when < self._planned:
                self._planned = when
                self._wake_reader()

    def _wake_reader(self) -> None:
        if self._waker:
            self._waker.wake()

    def _flush_later(self) -> None:
        self._wake_reader()

    def catch_up(self) -> None:
        """Read what has arrived, unless the background thread does."""
        if not self.has_reader:
            super().catch_up()

    def _sleep(self, call: Call, seconds: float) -> None:
        # A held lock serves as a one-shot event, which `_wake` releases.
        gate = threading.Lock()
        gate.acquire()
        call.waiter = gate
        if not call.is_done:
            gate.acquire(timeout=seconds)

    def _wake(self, waiter: Any) -> None:
        if waiter.locked():
            waiter.release()

    def _close_socket(self) -> None:
        if not self.has_reader:  # else it polls the descriptor, and closes it itself
            self.socket.close()
