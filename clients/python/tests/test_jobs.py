"""Jobs that run in a thread or in a forked child, and those that are cancelled."""

import asyncio
import subprocess
import sys
from unittest.mock import AsyncMock, create_autospec

import pytest
import redis

from conftest import LIMIT, SHORT_TTL, eventually
from leasehold_lock import AsyncHeld, Locks, Lost


def passes_check(held: AsyncHeld, min_left: float = 0) -> bool:
    try:
        _ = held.check(min_left)
    except Lost:
        return False
    return True


def test_a_check_in_a_thread_raises_once_the_hold_is_over(locks: Locks, name: str) -> None:
    async def main() -> None:
        async with locks.lock(name) as held:
            assert await asyncio.to_thread(passes_check, held)
            assert not await asyncio.to_thread(passes_check, held, 3600)
        assert not await asyncio.to_thread(passes_check, held)

        lock = locks.lock(name, ttl=SHORT_TTL)
        await lock.acquire_async()
        revoked = lock.held
        await asyncio.to_thread(locks.revoke, name)
        await asyncio.to_thread(eventually, lambda: not passes_check(revoked))

    asyncio.run(main())


def test_a_check_in_a_thread_is_still_a_coroutine(locks: Locks, name: str) -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        async with locks.lock(name) as held:
            await asyncio.to_thread(
                lambda: asyncio.run_coroutine_threadsafe(held.check(), loop).result()
            )
            await asyncio.to_thread(lambda: asyncio.run(held.check()))
            late = await asyncio.to_thread(held.check)

        with pytest.raises(Lost):
            await late

    asyncio.run(main())

    assert isinstance(create_autospec(AsyncHeld, instance=True).check, AsyncMock)


def test_a_fence_rejects_the_attempt_before_a_retry(locks: Locks, url: str, name: str) -> None:
    with locks.lock(name) as held:
        ticket = held.detach(3600)

    with redis.Redis.from_url(url) as client:
        with locks.resume(ticket) as attempt:
            late_write = attempt.fence().redis(name, "stale")
            attempt.detach(3600)

        with locks.resume(ticket) as retry:
            client.eval(*retry.fence().redis(name, "retried"))
            with pytest.raises(redis.ResponseError, match="STALE"):
                client.eval(*late_write)

        assert client.get(name) == b"retried"


def test_a_cancelled_job_keeps_its_ticket_for_the_retry(locks: Locks, name: str) -> None:
    async def main() -> None:
        async with locks.lock(name) as held:
            ticket = await held.detach(3600)

        with pytest.raises(TimeoutError):
            async with asyncio.timeout(None) as limit, locks.resume(ticket, keep_on_failure=True):
                limit.reschedule(0)
                await asyncio.sleep(LIMIT)

        async with locks.resume(ticket, timeout=None, keep_on_failure=True) as retry:
            assert retry.token > held.token

    asyncio.run(main())

    assert not locks.inspect(name).holders


FORKING_WORKER = """
import ctypes, os, subprocess

PR_SET_CHILD_SUBREAPER = 36
ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
own_child = subprocess.Popen([os.environ["LEASEHOLD_PROGRAM"], "agent", "--invalid"])

def children():
    return open(f"/proc/self/task/{os.getpid()}/children").read().split()

for _ in range(12):
    if not (job := os.fork()):
        import leasehold_lock
        with leasehold_lock.connect("memory:").lock("job"):
            os._exit(0)
    os.waitpid(job, 0)

    for child in children():
        os.waitid(os.P_PID, int(child), os.WEXITED | os.WNOWAIT)

assert own_child.wait() != 0, "its exit code was taken"
print(len(children()))
"""


@pytest.mark.parametrize(("worker_imports", "zombies"), [("leasehold_lock", 1), ("os", 12)])
def test_a_forking_worker_reaps_its_agents_or_gets_a_warning(
    worker_imports: str, zombies: int
) -> None:
    command = [sys.executable, "-c", f"import {worker_imports}{FORKING_WORKER}"]

    worker = subprocess.run(command, capture_output=True, text=True)

    assert worker.stdout == f"{zombies}\n", worker.stderr
    assert ("import leasehold_lock in the worker" in worker.stderr) == (zombies > 1)
