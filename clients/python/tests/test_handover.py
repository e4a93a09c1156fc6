"""Locks that change hands: detached and resumed, or freed after their agent has died."""

import asyncio
import os
import signal
import threading
import time
from collections.abc import AsyncGenerator, Coroutine

import pytest

import leasehold_lock
from conftest import KINDS, LIMIT, SHORT_TTL, Start, eventually, has_exited
from leasehold_lock import AsyncHeld, InvalidRequest, Locks, Lost, Unsupported

HOUR = 3600


def states(locks: Locks, name: str) -> list[str]:
    return [holder.state for holder in locks.inspect(name).holders]


@pytest.mark.parametrize("kind", KINDS)
def test_a_detached_lock_outlives_its_block_and_is_resumed(
    locks: Locks, name: str, kind: str
) -> None:
    with KINDS[kind](locks, name) as held:
        ticket = held.detach(HOUR)
    assert (held.left, states(locks, name)) == (0, ["detached"])

    with locks.resume(ticket.encode()) as resumed:
        resumed.check(min_left=10)

    assert (resumed.name, resumed.tokens.keys()) == (held.name, held.tokens.keys())
    assert all(resumed.tokens[each] > token for each, token in held.tokens.items())
    assert states(locks, name) == []
    with (
        pytest.raises(Lost, match="expired, was released or revoked") as lost,
        locks.resume(ticket),
    ):
        pytest.fail("a stale ticket was resumed")
    assert lost.value.reason == "store"


def test_a_lock_outlives_its_process_and_its_ttl(start: Start, locks: Locks, name: str) -> None:
    child = start(f"""
        with locks.lock({name!r}, ttl={SHORT_TTL}) as held:
            say(held.detach({HOUR}))
    """)
    ticket = child.line()
    child.says("(end)")

    time.sleep(SHORT_TTL + 0.2)

    assert states(locks, name) == ["detached"]
    assert len(ticket) < 255


def test_a_lock_that_is_not_resumed_expires(locks: Locks, name: str) -> None:
    with locks.lock(name, ttl=SHORT_TTL) as held:
        ticket = held.detach(3)

    with locks.lock(name, timeout=LIMIT) as later:
        with pytest.raises(Lost), locks.resume(ticket):
            pass
        later.check()


def test_the_loss_of_a_resumed_lock_cancels_its_task(locks: Locks, name: str) -> None:
    async def main() -> None:
        async with locks.lock(name, ttl=SHORT_TTL) as held:
            ticket = await held.detach(HOUR)
        async with locks.resume(ticket):
            await asyncio.to_thread(locks.revoke, name)
            await asyncio.sleep(LIMIT)

    with pytest.raises(Lost):
        asyncio.run(main())

    eventually(lambda: not states(locks, name))


def test_a_release_after_a_detach_does_nothing(locks: Locks, name: str) -> None:
    lock = locks.lock(name)
    lock.acquire()
    held = lock.held
    held.detach(HOUR)
    other = threading.Thread(target=lock.owned)
    other.start()
    other.join()

    lock.release()
    held.release()

    assert states(locks, name) == ["detached"]
    with pytest.raises(Lost, match="was detached"):
        held.detach(HOUR)


@pytest.mark.parametrize("is_answered", [False, True])
def test_a_cancelled_resume_keeps_the_ticket_valid(
    locks: Locks, name: str, is_answered: bool
) -> None:
    async def work(ticket: str) -> str:
        async with locks.resume(ticket) as held:
            await held.check()
            return held.name

    async def main() -> str:
        async with locks.lock(name) as held:
            ticket = await held.detach(HOUR)
        await cancel(locks, work(ticket), is_answered)
        return await work(ticket)

    assert asyncio.run(main()) == name


@pytest.mark.parametrize("is_answered", [False, True])
def test_a_cancelled_detach_releases_the_lock(locks: Locks, name: str, is_answered: bool) -> None:
    async def main() -> None:
        async with locks.lock(name) as held:
            await cancel(locks, held.detach(HOUR), is_answered)

    asyncio.run(main())

    eventually(lambda: not states(locks, name))


async def cancel(locks: Locks, call: Coroutine[None, None, str], is_answered: bool) -> None:
    """Cancel a call right after its request, or once its answer is ready to be read."""
    task = asyncio.create_task(call)
    await asyncio.sleep(0)
    if is_answered:
        locks._scope.pool.for_task().poll(LIMIT)
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task


def test_a_block_that_is_closed_during_a_detach_keeps_the_ticket_valid(
    locks: Locks, name: str
) -> None:
    async def block() -> AsyncGenerator[AsyncHeld]:
        async with locks.lock(name) as held:
            yield held

    async def main() -> None:
        holder = block()
        detaching = asyncio.create_task((await anext(holder)).detach(HOUR))
        await asyncio.sleep(0)
        await holder.aclose()
        async with locks.resume(await detaching) as held:
            await held.check()

    asyncio.run(main())


def test_a_refused_detach_keeps_the_hold(url: str, locks: Locks, name: str) -> None:
    lock = locks.lock(name, reentrant=True)
    with lock as held:
        with lock, pytest.raises(InvalidRequest, match="an outer block"):
            held.detach(HOUR)
        for ttl in (0, 25 * HOUR, float("nan")):
            with pytest.raises(InvalidRequest, match="ttl must be"):
                held.detach(ttl)
        held.check()
        ticket = held.detach(HOUR)

    with leasehold_lock.connect(url, fallback="local-unsafe") as other:
        with other.lock(f"{name}:other") as held:
            with pytest.raises(Unsupported, match="fallback"):
                held.detach(HOUR)
            held.check()
        with pytest.raises(Unsupported, match="fallback"), other.resume(ticket):
            pass


@pytest.mark.parametrize("text", ["", "job 7", b"\xff", "\ud800", None])
def test_what_is_no_ticket_is_invalid(locks: Locks, text: str) -> None:
    with pytest.raises(InvalidRequest), locks.resume(text):
        pass


@pytest.mark.parametrize(
    "block",
    [
        "with lock: kill_agent()",
        "asyncio.run(main(kill_agent))",
        "asyncio.run(main(lambda: kill_agent() or asyncio.sleep(60)))",
    ],
)
def test_a_block_that_never_checks_frees_the_locks_of_its_dead_agent(
    start: Start, locks: Locks, name: str, block: str
) -> None:
    child = start(f"""
        lock = locks.lock_all([{name!r}, "{name}:too"], ttl={HOUR})
        def kill_agent():
            signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGURG])
            say("held")
            signal.sigwait([signal.SIGURG])
        async def main(work):
            async with lock:
                if waiting := work():
                    await waiting
        try:
            {block}
        except Lost as error:
            say(error.reason)
    """)
    child.says("held")
    agent = child.agent()
    os.kill(agent, signal.SIGKILL)
    eventually(lambda: has_exited(agent))

    child.kill(signal.SIGURG)

    child.says("agent")
    assert states(locks, name) == states(locks, f"{name}:too") == []
