"""What becomes of the agent's connections to the store when a client is closed."""

import asyncio
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

import leasehold_lock
from conftest import eventually, redis_server

IDLE_TIMEOUT = 10
"""The seconds for which the agent keeps the connections of a client that was not closed."""


class Store:
    """A server that only one test uses."""

    def __init__(self, url: str, admin: redis.Redis) -> None:
        self.url = f"{url}?recovery=off"
        self._admin = admin

    def connections(self) -> set[str]:
        clients: Any = self._admin.client_list()
        return {each["id"] for each in clients if each["cmd"] != "client|list"}

    def expect_prompt_disconnect(self) -> None:
        began = time.monotonic()
        eventually(lambda: not self.connections())
        assert time.monotonic() - began < IDLE_TIMEOUT / 2


@pytest.fixture
def store(tmp_path: Path) -> Iterator[Store]:
    with redis_server(tmp_path) as (url, _), redis.Redis.from_url(url) as admin:
        yield Store(url, admin)


def use(locks: leasehold_lock.Locks) -> None:
    with locks.lock("a"):
        pass


def test_close_disconnects_threads_and_loops(store: Store, agent: str) -> None:
    async def use_in_task() -> None:
        async with locks.lock("a"):
            assert store.connections()

    with leasehold_lock.connect(store.url, agent=agent) as locks:
        use(locks)
        asyncio.run(use_in_task())

    store.expect_prompt_disconnect()


def test_close_waits_for_a_hold(store: Store, agent: str) -> None:
    locks = leasehold_lock.connect(store.url, agent=agent)

    with locks.lock("a") as held:
        locks.close()
        time.sleep(0.5)
        held.check()

    store.expect_prompt_disconnect()


def test_close_spares_an_equal_client(store: Store, agent: str) -> None:
    with leasehold_lock.connect(store.url, agent=agent) as other:
        use(other)
        with leasehold_lock.connect(store.url, agent=agent) as locks:
            use(locks)
        connections = store.connections()

        time.sleep(0.5)
        use(other)

        assert connections <= store.connections()


def test_a_dropped_client_leaves_its_connections_to_the_next(store: Store, agent: str) -> None:
    use(leasehold_lock.connect(store.url, agent=agent))
    connections = store.connections()

    time.sleep(0.5)

    assert connections
    assert connections <= store.connections()


def test_a_closed_client_with_a_fallback_leaves_its_state_to_the_next(
    store: Store, agent: str
) -> None:
    with leasehold_lock.connect(store.url, fallback="local-unsafe", agent=agent) as locks:
        use(locks)
    connections = store.connections()

    time.sleep(0.5)

    assert connections
    assert connections <= store.connections()


def test_a_client_for_each_request_rarely_reconnects(store: Store, agent: str) -> None:
    connections = set()

    for _ in range(100):
        with leasehold_lock.connect(store.url, agent=agent) as locks, locks.lock("a"):
            connections |= store.connections()

    assert len(connections) < 50
