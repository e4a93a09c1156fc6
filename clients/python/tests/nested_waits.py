"""The ways in which a Python program waits inside of a hold, for the conformance driver.

Each way acquires `nest.outer`, and waits for the inner lock in `nest.take`. It passes a function
that ends the outer hold from elsewhere.
"""

import asyncio
import contextvars
import threading
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Generator
from concurrent.futures import Future
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from typing import Any

from leasehold_lock import AsyncHeld, Held, Lock


class Nest:
    """One block, and its steps as futures that threads and tasks can share."""

    def __init__(self, outer: Lock) -> None:
        self.outer = outer
        self.entered: Future[Callable[[], Any]] = Future()
        self.inner: Future[Lock] = Future()
        self.ended: Future[None] = Future()

    def start_thread(self, way: Callable[[Nest], None]) -> None:
        def run() -> None:
            with self._reporting():
                way(self)

        threading.Thread(target=run, daemon=True).start()

    def start_task(self, way: Callable[[Nest], Coroutine[Any, Any, None]]) -> None:
        async def run() -> None:
            with self._reporting():
                await way(self)

        self._task = asyncio.create_task(run())

    @contextmanager
    def _reporting(self) -> Generator[None]:
        try:
            yield
        except Exception as error:
            (self.ended if self.entered.done() else self.entered).set_exception(error)
        else:
            self.ended.set_result(None)

    def take(self, release: Callable[[], object] = lambda: None) -> None:
        self.entered.set_result(release)
        with self.inner.result():
            pass

    async def take_async(self, release: Callable[[], Awaitable[object]]) -> None:
        self.entered.set_result(release)
        async with await asyncio.wrap_future(self.inner):
            pass


@contextmanager
def wrapped(lock: Lock) -> Generator[Held]:
    with lock as held:
        yield held


@asynccontextmanager
async def wrapped_async(lock: Lock) -> AsyncGenerator[AsyncHeld]:
    async with lock as held:
        yield held


def with_block(nest: Nest) -> None:
    with nest.outer:
        nest.take()


def decorator(nest: Nest) -> None:
    nest.outer(nest.take)()


def context_manager(nest: Nest) -> None:
    with wrapped(nest.outer):
        nest.take()


def stopped_loop(nest: Nest) -> None:
    """One task uses a plain `with` around an `await`, and another then blocks their loop."""

    async def main() -> None:
        has_entered = asyncio.Event()

        async def hold() -> None:
            with nest.outer:
                has_entered.set()
                await asyncio.Event().wait()

        holder = asyncio.create_task(hold())
        await has_entered.wait()
        nest.take()
        holder.cancel()

    asyncio.run(main())


def handle(nest: Nest) -> None:
    nest.outer.acquire()
    held = nest.outer.held
    try:
        nest.take(held.release)
    finally:
        held.release()


def exit_stack(nest: Nest) -> None:
    with ExitStack() as stack:
        stack.enter_context(nest.outer)
        nest.take(stack.close)


def context_manager_on_exit_stack(nest: Nest) -> None:
    with ExitStack() as stack:
        stack.enter_context(wrapped(nest.outer))
        nest.take(stack.close)


def generator(nest: Nest) -> None:
    def rows() -> Generator[None]:
        with nest.outer:
            yield

    stream = rows()
    next(stream)
    nest.take(stream.close)


def pooled_thread(nest: Nest) -> None:
    """Like FastAPI, a pool's thread enters a dependency, and then serves another request."""
    dependency = wrapped(nest.outer)
    contextvars.Context().run(dependency.__enter__)
    contextvars.Context().run(nest.take, lambda: dependency.__exit__(None, None, None))


async def async_with(nest: Nest) -> None:
    async with nest.outer as held:
        await nest.take_async(held.release)


async def async_context_manager(nest: Nest) -> None:
    async with wrapped_async(nest.outer) as held:
        await nest.take_async(held.release)


async def async_exit_stack(nest: Nest) -> None:
    async with AsyncExitStack() as stack:
        await stack.enter_async_context(wrapped_async(nest.outer))
        await nest.take_async(stack.aclose)


async def async_handle(nest: Nest) -> None:
    await nest.outer.acquire_async()
    held = nest.outer.held
    try:
        await nest.take_async(held.release)
    finally:
        await held.release()


async def task_group(nest: Nest) -> None:
    """The block goes on beside its child, which has even begun on the block's own stack."""
    may_end = asyncio.Event()

    async def end() -> None:
        may_end.set()

    async with asyncio.TaskGroup() as group, nest.outer:
        group.create_task(nest.take_async(end), eager_start=True)
        await may_end.wait()


async def to_thread(nest: Nest) -> None:
    """The block waits for its thread, or else for another event."""
    ended = asyncio.get_running_loop().create_future()

    async def end() -> None:
        ended.set_result(None)

    async with nest.outer:
        thread = asyncio.create_task(asyncio.to_thread(nest.take, end))
        await asyncio.wait([thread, ended], return_when=asyncio.FIRST_COMPLETED)
    await thread


BLOCKING: dict[str, tuple[str, Callable[[Nest], None]]] = {
    "with": ("certain", with_block),
    "decorator": ("certain", decorator),
    "contextmanager": ("certain", context_manager),
    "stopped_loop": ("certain", stopped_loop),
    "acquire": ("likely", handle),
    "ExitStack": ("likely", exit_stack),
    "contextmanager_on_ExitStack": ("likely", context_manager_on_exit_stack),
    "generator": ("likely", generator),
    "pooled_thread": ("unrelated", pooled_thread),
}

ASYNCHRONOUS: dict[str, tuple[str, Callable[[Nest], Coroutine[Any, Any, None]]]] = {
    "async_with": ("late", async_with),
    "asynccontextmanager": ("late", async_context_manager),
    "AsyncExitStack": ("likely", async_exit_stack),
    "acquire_async": ("likely", async_handle),
    "TaskGroup": ("likely", task_group),
    "to_thread": ("likely", to_thread),
}
