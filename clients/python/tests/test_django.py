"""A lock inside Django's `atomic()`. `suites/languages` tries the fence."""

import asyncio
import time
import unittest
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import django
import pytest
from django import test
from django.conf import settings
from django.db import connection, connections, transaction

import leasehold_lock
from conftest import BUSY_TIMEOUT, KINDS
from leasehold_lock import POSTGRES_FENCE_TABLE, Busy, InvalidRequest, Locks, Lost, _django


@pytest.fixture(scope="module", autouse=True)
def _databases(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    folder = tmp_path_factory.mktemp("django")
    databases = {
        alias: {"ENGINE": "django.db.backends.sqlite3", "NAME": folder / alias}
        for alias in ("default", "shop")
    }
    settings.configure(DATABASES=databases)
    django.setup()

    for alias in databases:
        execute("CREATE TABLE account AS SELECT 100 AS balance", alias)
    execute(POSTGRES_FENCE_TABLE)
    yield
    connections.close_all()


def execute(sql: str, alias: str = "default") -> None:
    with connections[alias].cursor() as cursor:
        cursor.execute(sql)


def withdraw(alias: str = "default") -> None:
    execute("UPDATE account SET balance = balance - 10", alias)


def is_held(locks: Locks, name: str) -> bool:
    return bool(locks.inspect(name).holders)


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("is_rolled_back", [False, True])
def test_a_write_keeps_the_lock_until_the_transaction_ends(
    locks: Locks, name: str, kind: str, is_rolled_back: bool
) -> None:
    with transaction.atomic():
        with KINDS[kind](locks, name):
            withdraw()

        assert is_held(locks, name)
        transaction.set_rollback(is_rolled_back)

    assert not is_held(locks, name)
    assert len(connection.execute_wrappers) == 1  # only the permanent one


def test_an_error_frees_the_lock_only_after_the_rollback(locks: Locks, name: str) -> None:
    with pytest.raises(KeyError), transaction.atomic():
        try:
            with transaction.atomic(), locks.lock(name):
                withdraw()
                raise KeyError
        finally:
            assert is_held(locks, name)

    assert not is_held(locks, name)


def test_a_release_through_the_handle_waits_for_the_commit(locks: Locks, name: str) -> None:
    lock = locks.lock(name)

    with transaction.atomic():
        for _ in range(2):
            assert lock.acquire()
            withdraw()
            lock.held.release()

        assert is_held(locks, name)

    assert not is_held(locks, name)
    assert lock.held is None


def test_a_closed_connection_frees_the_lock(locks: Locks, name: str) -> None:
    with transaction.atomic():
        with locks.lock(name):
            withdraw()
        connection.close()

    assert not is_held(locks, name)


def test_the_lock_is_free_before_the_callbacks_of_the_commit(locks: Locks, name: str) -> None:
    seen = []

    with transaction.atomic():
        transaction.on_commit(lambda: seen.append(is_held(locks, name)))
        with locks.lock(name):
            withdraw()

    assert seen == [False]


def test_the_lock_waits_for_each_database_that_it_wrote_to(locks: Locks, name: str) -> None:
    with transaction.atomic("shop"):
        with transaction.atomic(), locks.lock(name):
            withdraw()
            withdraw("shop")

        assert is_held(locks, name)

    assert not is_held(locks, name)


def test_the_same_transaction_re_enters_the_lock(locks: Locks, url: str, name: str) -> None:
    with transaction.atomic():
        with locks.lock(name) as first:
            withdraw()
        with leasehold_lock.connect(url) as other, other.lock(name).try_acquire() as second:
            assert second == first

        assert is_held(locks, name)

    assert not is_held(locks, name)


def test_a_re_entered_lock_may_outlast_the_transaction(locks: Locks, name: str) -> None:
    lock = locks.lock(name)

    with transaction.atomic():
        with lock:
            withdraw()
        lock.acquire()

    lock.held.check()
    lock.release()
    assert not is_held(locks, name)


def test_an_open_block_or_a_cooldown_is_not_re_entered(locks: Locks, name: str) -> None:
    lock = locks.lock(name, min_hold=600)

    with transaction.atomic():
        with lock:
            withdraw()
            assert not lock.acquire(blocking=False)

        assert not lock.acquire(blocking=False)


def test_max_hold_limits_each_block_but_not_the_transaction(locks: Locks, name: str) -> None:
    with transaction.atomic():
        with locks.lock(name, max_hold=2.5):
            withdraw()
        time.sleep(3)

        with locks.lock(name, max_hold=10) as held:
            assert 2.5 < held.left <= 10
        with locks.lock(name) as held:
            assert held.left > 10


def test_a_later_block_sets_its_min_hold(locks: Locks, name: str) -> None:
    with transaction.atomic():
        with locks.lock(name):
            withdraw()
        with locks.lock(name, min_hold=600):
            withdraw()

    assert not locks.lock(name).acquire(blocking=False)


def test_a_later_block_waits_only_for_the_cooldown(locks: Locks, name: str) -> None:
    began = time.monotonic()

    with transaction.atomic():
        for _ in range(2):
            with locks.lock(name, min_hold=0.3, timeout=10):
                withdraw()

    assert time.monotonic() - began >= 0.3


def test_a_free_permit_is_taken_during_the_cooldown_of_another(locks: Locks, name: str) -> None:
    with transaction.atomic():
        for _ in range(2):
            with locks.semaphore(name, 2, min_hold=60):
                withdraw()

        assert len(locks.inspect(name).holders) == 2


@pytest.mark.parametrize("count", [None, 2])
def test_a_free_member_is_taken_during_the_cooldown_of_another(
    locks: Locks, name: str, count: int | None
) -> None:
    members: set[str | None] = set()

    with transaction.atomic():
        for _ in range(3):
            with locks.pool(name, range(6), count=count, min_hold=20) as held:
                withdraw()
                members.update(held.members or [held.member])

    assert len(members) == 3 * (count or 1)


def test_a_member_that_becomes_free_ends_the_wait_for_a_cooldown(locks: Locks, name: str) -> None:
    with transaction.atomic():
        with locks.lock(f"{name}:1", min_hold=2):
            pass

        members = []
        for _ in range(2):
            with locks.pool(name, range(2), min_hold=20) as held:
                withdraw()
                members.append(held.member)

    assert sorted(members) == ["0", "1"]


def test_a_pool_with_other_members_is_not_rejected(locks: Locks, name: str) -> None:
    with transaction.atomic():
        with locks.pool(name, [0]):
            withdraw()

        with locks.pool(name, [0, 1]) as held:
            assert held.member == "1"


def test_each_kept_permit_is_re_entered(locks: Locks, name: str) -> None:
    semaphore = locks.semaphore(name, 2, timeout=0)

    with transaction.atomic():
        for _ in range(3):
            with semaphore, semaphore:
                withdraw()

    assert not is_held(locks, name)


def test_a_task_cannot_wait_for_the_transaction_around_its_loop(locks: Locks, name: str) -> None:
    async def enter() -> None:
        async with locks.lock(name, timeout=10):
            pass

    with transaction.atomic():
        asyncio.run(enter())
        with locks.lock(name):
            withdraw()

        with pytest.raises(InvalidRequest, match="around this event loop"):
            asyncio.run(enter())

    asyncio.run(enter())


def test_a_kept_lock_cannot_be_taken_as_another_kind(locks: Locks, name: str) -> None:
    with transaction.atomic():
        with locks.lock(name):
            withdraw()

        with pytest.raises(InvalidRequest, match="outside of atomic"):
            locks.lock_all([name, f"{name}:too"]).acquire()
        with locks.lock_all([f"{name}:a", f"{name}:b"]):
            pass


def test_a_loss_inside_the_block_still_raises(locks: Locks, name: str) -> None:
    with pytest.raises(Lost), transaction.atomic(), locks.lock(name, max_hold=2.5):
        withdraw()
        time.sleep(3)


def test_a_transaction_that_only_reads_keeps_waiting(
    locks: Locks, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_django, "ACQUIRE_TIMEOUT", 0.0)
    busy = locks.lock(f"{name}:busy", max_hold=BUSY_TIMEOUT)
    with transaction.atomic():
        withdraw()  # an earlier transaction does not count

    with transaction.atomic():
        execute("SELECT 'waiting for update' FROM account -- not for update")
        busy.acquire()
        assert locks.lock(busy.name).acquire()  # waits until `max_hold` is over


@pytest.mark.parametrize(
    "statement",
    [
        "UPDATE account SET balance = 1",
        "SELECT * FROM account FOR UPDATE",
        "SELECT * FROM account FOR NO KEY UPDATE OF account",
        "SELECT * FROM account LOCK IN SHARE MODE",
    ],
)
def test_a_transaction_with_a_row_lock_gives_up(
    locks: Locks, name: str, statement: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_django, "ACQUIRE_TIMEOUT", 0.0)
    locks.lock(name).acquire()

    def view() -> None:
        """Run on a new connection, which no acquire has seen."""
        with closing(connection), transaction.atomic():
            with connection.execute_wrapper(lambda *_: None):  # SQLite has no locking reads
                execute(statement)

            assert not locks.lock(name).acquire(timeout=0.01)
            locks.lock(name).acquire()

    with ThreadPoolExecutor() as threads, pytest.raises(Busy, match="may be in a deadlock"):
        threads.submit(view).result()


@pytest.mark.parametrize(
    "query",
    [
        "SELECT balance FROM account",
        "/* view */ select 'UPDATE'",
        "WITH rich AS (SELECT * FROM account) SELECT * FROM rich",
    ],
)
def test_a_block_that_only_reads_releases_at_once(locks: Locks, name: str, query: str) -> None:
    with transaction.atomic():
        withdraw()
        with locks.lock(name), transaction.atomic():
            execute(query)
        withdraw()

        assert not is_held(locks, name)


def test_a_write_behind_a_subquery_keeps_the_lock(locks: Locks, name: str) -> None:
    with transaction.atomic():
        with locks.lock(name):
            execute("WITH fee AS (SELECT 1)\nUPDATE account SET balance = 1")

        assert is_held(locks, name)


def test_a_fenced_block_releases_at_once(locks: Locks, name: str) -> None:
    with transaction.atomic():
        with locks.lock(name) as held:
            held.fence(connection)
            withdraw()

        assert not is_held(locks, name)


def test_a_write_to_another_database_keeps_no_lock(locks: Locks, name: str) -> None:
    with transaction.atomic():
        with locks.lock(name):
            withdraw("shop")

        assert not is_held(locks, name)


def test_a_block_that_has_written_can_detach(locks: Locks, name: str) -> None:
    with transaction.atomic(), locks.lock(name) as held:
        withdraw()
        ticket = held.detach(600)

    with transaction.atomic():
        with locks.resume(ticket):
            withdraw()

        assert is_held(locks, name)

    assert not is_held(locks, name)


def test_the_application_keeps_its_own_wrappers(locks: Locks, name: str) -> None:
    lock = locks.lock(name)

    with transaction.atomic():
        with connection.execute_wrapper(lambda *_: pytest.fail("it has been removed")):
            lock.acquire()
        withdraw()
        lock.release()

        assert is_held(locks, name)


def test_a_test_case_of_django_releases_at_once(locks: Locks, name: str) -> None:
    class Withdrawal(test.TestCase):  # type: ignore[misc]
        def test_view(self) -> None:
            with transaction.atomic(), locks.lock(name):
                withdraw()

            assert not is_held(locks, name)

    result = unittest.TestSuite([Withdrawal("test_view")]).run(unittest.TestResult())

    assert (result.testsRun, result.errors, result.failures) == (1, [], [])
