"""Uses of a lock that would leave the work unprotected, and correct ones that resemble them."""

import asyncio
import functools
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from typing import Any

import pytest

from leasehold_lock import Busy, Locks

Function = Callable[..., Any]


def without_wraps(function: Function) -> Function:
    return lambda: function()


def timed(function: Function) -> Function:
    return functools.wraps(function)(without_wraps(function))


def finished_by(finish: Function) -> Callable[[Function], Function]:
    return lambda function: functools.wraps(function)(lambda: finish(function()))


@pytest.mark.parametrize("decorator", [timed, without_wraps])
@pytest.mark.parametrize("min_hold", [0, 600])
def test_a_hidden_async_function_runs_under_the_lock(
    locks: Locks, name: str, decorator: Function, min_hold: int
) -> None:
    @locks.lock(name, min_hold=min_hold, timeout=60)
    @decorator
    async def job() -> list[str]:
        return [holder.state for holder in locks.inspect(name).holders]

    assert asyncio.run(job()) == ["live"]


@pytest.mark.parametrize("decorator", [timed, without_wraps])
def test_a_hidden_async_function_does_not_block_its_loop(
    locks: Locks, name: str, decorator: Function
) -> None:
    steps = []
    has_begun = asyncio.Event()

    @locks.lock(name, timeout=60)
    @decorator
    async def job() -> None:
        steps.append("begin")
        has_begun.set()
        await asyncio.sleep(0.01)
        steps.append("end")

    async def main() -> None:
        first = asyncio.create_task(job())
        await has_begun.wait()
        await asyncio.gather(first, job())

    asyncio.run(main())

    assert steps == ["begin", "end"] * 2


def test_a_hidden_async_function_is_skipped_while_busy(locks: Locks, name: str) -> None:
    @locks.lock(name).try_acquire()
    @timed
    async def job() -> str:
        return "done"

    async def main() -> None:
        async with locks.lock(name):
            assert await job() is None
        assert await job() == "done"

    asyncio.run(main())


def test_another_decorator_may_finish_the_function(locks: Locks, name: str) -> None:
    @locks.lock(name)
    @finished_by(asyncio.run)
    async def job() -> bool:
        return locks.lock(name).locked()

    @locks.lock(name)
    @finished_by(list)
    def rows() -> Iterator[bool]:
        yield locks.lock(name).locked()

    assert (job(), rows()) == (True, [True])


def run_in_thread(coroutine: Any) -> Any:
    with ThreadPoolExecutor(1) as executor:
        return executor.submit(asyncio.run, coroutine).result()


def test_another_decorator_may_finish_the_function_in_a_loop(locks: Locks, name: str) -> None:
    @locks.lock(name)
    @finished_by(run_in_thread)
    async def job() -> bool:
        return locks.lock(name).locked()

    async def main() -> None:
        assert job() is True
        async with locks.lock(name):
            with pytest.raises(Busy, match="would stop that task"):
                job()

    asyncio.run(main())


def test_a_function_may_return_a_coroutine_only_sometimes(locks: Locks, name: str) -> None:
    dispatch: Function = locks.lock(name)(lambda handler: handler())

    async def main() -> None:
        assert await dispatch(lambda: asyncio.sleep(0, "async")) == "async"
        assert dispatch(lambda: "plain") == "plain"

    asyncio.run(main())


def test_a_background_task_runs_under_the_lock_without_await(locks: Locks, name: str) -> None:
    steps = []

    @locks.lock(name, timeout=60)
    @finished_by(asyncio.ensure_future)
    async def job() -> None:
        steps.append("begin")
        await asyncio.sleep(0.01)
        steps.append("end")

    async def main() -> None:
        await asyncio.wait([job(), job()])

    asyncio.run(main())

    assert steps == ["begin", "end"] * 2
    assert not locks.lock(name).locked()


@pytest.mark.parametrize("reentrant", [False, True])
def test_the_first_call_does_not_block_a_task_that_has_the_lock(
    locks: Locks, name: str, reentrant: bool
) -> None:
    lock = locks.lock(name, reentrant=reentrant, timeout=60)

    @lock
    @timed
    async def job() -> str:
        return "done"

    async def main() -> None:
        async with lock:
            call = job()
            if reentrant:
                assert await call == "done"
        if not reentrant:
            assert await call == "done"

    asyncio.run(main())


def test_a_hidden_generator_is_rejected_before_it_runs(locks: Locks, name: str) -> None:
    def generate() -> Iterator[None]:
        yield pytest.fail("it has run")

    async def generate_async() -> AsyncIterator[None]:
        yield pytest.fail("it has run")

    hidden = [contextmanager(generate), asynccontextmanager(generate_async), timed(generate)]
    for function in hidden:
        with pytest.raises(TypeError, match="use `with` inside"):
            locks.lock(name)(function)()


def test_a_function_may_return_a_context_manager(locks: Locks, name: str) -> None:
    @contextmanager
    def open_report() -> Iterator[str]:
        yield "report"

    with locks.lock(name)(lambda: open_report())() as report:
        assert report == "report"


def test_try_acquire_without_as_is_rejected(locks: Locks, name: str) -> None:
    attempt = locks.lock(name).try_acquire()

    async def main() -> None:
        async with attempt:
            pytest.fail("the block has run")

    with pytest.raises(TypeError, match="as held"), attempt:
        pytest.fail("the block has run")
    with pytest.raises(TypeError, match="as held"):
        asyncio.run(main())

    assert not locks.lock(name).locked()


def test_try_acquire_may_pass_its_result_in_any_way(locks: Locks, name: str) -> None:
    attempt = locks.lock(name).try_acquire()
    results: dict[str, object] = {}

    async def main() -> None:
        async with attempt as results["async with"]:
            pass
        async with AsyncExitStack() as stack:
            results["async stack"] = await stack.enter_async_context(attempt)

    with attempt as results["with"]:
        pass
    with ExitStack() as stack:
        results["stack"] = stack.enter_context(attempt)
    asyncio.run(main())

    assert list(map(bool, results.values())) == [True] * 4
