"""Compatibility tests for detached locks and their tickets.

A change that breaks them breaks users' programs.
"""

import asyncio
from contextlib import suppress

import pytest

from compatibility import HOUR_DELTA
from leasehold_lock import (
    Busy,
    InvalidRequest,
    Locks,
    Lost,
)

STORED_TICKET = (
    "lh1.W1tbIm9yZGVyOjciLCI0Mzc3MDcxMjc3MWZmOTg4MGUyNjAwZGZkZjQ3MWE5"
    "YSIsMTc5ODQyMTQ3Njg0MTE4Nl1dLHsidSI6IjM5ZGQwMzU1In1d.a55a3081"
)
"""A ticket as a job queue may keep it across upgrades, for a lock that no longer exists."""


def test_a_detached_lock_is_resumed(locks: Locks, name: str) -> None:
    with locks.lock(name) as first:
        ticket = first.detach(ttl=HOUR_DELTA)
    assert ticket.startswith("lh1.")
    assert not locks.lock(name).acquire(blocking=False)

    with locks.resume(ticket=ticket) as second:
        assert second.name == name
        assert second.token > first.token
        ticket = second.detach(3600)

    with locks.resume(ticket.encode()) as third:
        third.check()
    assert not locks.lock(name).locked()


def test_a_stored_ticket_is_understood(locks: Locks) -> None:
    with pytest.raises(Lost) as raised, locks.resume(STORED_TICKET):
        pass
    assert raised.value.reason == "store"

    with pytest.raises(InvalidRequest), locks.resume(STORED_TICKET[:-1]):
        pass


def test_a_task_detaches_resumes_and_works_in_a_thread(locks: Locks, name: str) -> None:
    async def main() -> None:
        async with locks.lock(name) as first:
            ticket = await first.detach(ttl=HOUR_DELTA)

        async with locks.resume(ticket) as second:
            assert second.token > first.token
            assert await second.to_thread(int, "ff", base=16) == 255

    asyncio.run(main())


def test_a_ticket_has_one_worker_and_outlasts_a_failure(locks: Locks, name: str) -> None:
    with locks.lock(name) as first:
        ticket = first.detach(3600)

    with suppress(OSError), locks.resume(ticket, keep_on_failure=True):
        with pytest.raises(Busy), locks.resume(ticket):
            pass
        raise OSError

    with locks.resume(ticket, timeout=60, keep_on_failure=True) as retry:
        assert retry.token > first.token
    with pytest.raises(Lost), locks.resume(ticket, timeout=None):
        pass
