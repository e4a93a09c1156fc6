"""What `held.fence(transaction)` accepts and rejects. `suites/languages` tries each ORM."""

import asyncio
import gc
import sqlite3
from collections.abc import AsyncIterator, Awaitable, Iterator
from contextlib import asynccontextmanager, closing
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import asyncpg
import pytest
from sqlalchemy import create_engine, text
from sqlalchemy.ext.asyncio import (
    AsyncEngine,
    AsyncSession,
    async_scoped_session,
    async_sessionmaker,
    create_async_engine,
)
from sqlalchemy.orm import scoped_session, sessionmaker

from leasehold_lock import Database, Fence, InvalidRequest, Locks, Lost, _protocol

TABLE = Fence(1, "").sql("").create_table


@pytest.fixture
def file(tmp_path: Path) -> Path:
    return tmp_path / "bank"


@pytest.fixture
def database(file: Path) -> Iterator[sqlite3.Connection]:
    with closing(sqlite3.connect(file)) as connection:
        connection.execute(TABLE)
        yield connection


def fenced(database: sqlite3.Connection) -> list[str]:
    return [name for (name,) in database.execute("SELECT resource FROM leasehold_fence")]


@asynccontextmanager
async def async_engine(file: Path) -> AsyncIterator[AsyncEngine]:
    engine = create_async_engine(f"sqlite+aiosqlite:///{file}")
    try:
        yield engine
    finally:
        await engine.dispose()


def test_a_stale_holder_learns_the_name_and_the_cause(
    locks: Locks, name: str, database: sqlite3.Connection
) -> None:
    with locks.lock_all([f"{name}:a", f"{name}:b"]) as older:
        pass
    with locks.lock(f"{name}:b") as newer, database:
        newer.fence(database)

    with pytest.raises(Lost, match="Resetting fences") as loss, database:
        older.fence(database)

    assert (loss.value.name, loss.value.reason) == (f"{name}:b", "stale")
    assert isinstance(loss.value.__cause__, sqlite3.IntegrityError)


def test_the_longest_name_is_stored_exactly_in_utf_16(locks: Locks) -> None:
    name = "账" + "x" * 509

    with closing(sqlite3.connect(":memory:")) as database, locks.lock(name) as held:
        database.execute("PRAGMA encoding = 'UTF-16'")
        database.execute(TABLE)

        held.fence(database)

        assert fenced(database) == [name]


def test_pools_and_other_objects_are_rejected(
    locks: Locks, name: str, database: sqlite3.Connection
) -> None:
    async def main() -> None:
        pools = [create_engine("sqlite://"), asyncpg.create_pool(min_size=0)]

        async with locks.lock(name) as held:
            for wrong in (*pools, database.cursor(), None, "postgres"):
                with pytest.raises(InvalidRequest, match="not a pool"):
                    await held.fence(wrong)

    asyncio.run(main())


def test_the_general_form_checks_its_arguments(
    locks: Locks, name: str, database: sqlite3.Connection
) -> None:
    with locks.lock(name) as held:
        untyped: Any = held

        with pytest.raises(InvalidRequest, match="postgres, mysql, sqlite"):
            untyped.fence("oracle", database.execute)
        with pytest.raises(InvalidRequest, match="must be a function"):
            untyped.fence("sqlite", None)


def test_another_error_is_passed_on_while_a_loss_is_handled(
    locks: Locks, name: str, database: sqlite3.Connection
) -> None:
    with locks.lock(name) as held:
        with database:
            held.fence(database)
            database.execute("UPDATE leasehold_fence SET token = token + 1")

        try:
            with database:
                held.fence(database)
        except Lost:
            database.execute("PRAGMA query_only = true")
            with pytest.raises(sqlite3.OperationalError, match="readonly"):
                held.fence(database)
        else:
            pytest.fail("the holder is stale")


def test_an_error_that_is_wrapped_without_a_cause_is_found(
    locks: Locks, name: str, database: sqlite3.Connection
) -> None:
    def execute(sql: str) -> None:
        try:
            database.execute(sql)
        except sqlite3.Error:
            raise RuntimeError("the query failed")  # noqa: B904

    with locks.lock(name) as held:
        held.fence("sqlite", execute)
        database.execute("UPDATE leasehold_fence SET token = token + 1")

        with pytest.raises(Lost, match="a newer holder"):
            held.fence("sqlite", execute)


def test_a_drivers_error_from_before_the_fence_is_ignored(
    locks: Locks, name: str, database: sqlite3.Connection
) -> None:
    try:
        database.execute("INSERT INTO leasehold_fence VALUES ('', 0, '')")
    except sqlite3.IntegrityError:
        database.execute("PRAGMA query_only = true")
        with locks.lock(name) as held, pytest.raises(sqlite3.OperationalError, match="readonly"):
            held.fence(database)
    else:
        pytest.fail("the token 0 violates the constraint")


@pytest.mark.parametrize("kind", ["postgres", "mysql", "sqlite"])
def test_a_lazy_function_is_rejected(locks: Locks, name: str, kind: Database) -> None:
    async def without_execute(sql: str) -> object:
        return text(sql)

    async def main() -> None:
        async with locks.lock(name) as held:
            for lazy in (text, text, without_execute):
                with pytest.raises(InvalidRequest, match="execute each statement"):
                    await held.fence(kind, lazy)

    asyncio.run(main())


@pytest.mark.parametrize("kind", ["postgres", "mysql"])
def test_a_mock_is_accepted(locks: Locks, name: str, kind: Database) -> None:
    async def main() -> None:
        async with locks.lock(name) as held:
            for double in (Mock(), AsyncMock(), Mock(return_value=None)):
                await held.fence(kind, double)

                assert double.call_args.args[0].startswith("INSERT")

    asyncio.run(main())


def test_a_reader_cannot_fence(locks: Locks, name: str, database: sqlite3.Connection) -> None:
    with locks.read_lock(name) as held, pytest.raises(InvalidRequest, match="a reader"):
        held.fence(database)

    assert fenced(database) == []


def test_a_fence_without_an_argument_warns_only_for_a_set(
    locks: Locks, name: str, database: sqlite3.Connection, caplog: pytest.LogCaptureFixture
) -> None:
    _protocol.warn_once.cache_clear()

    with locks.lock_all([name]) as one:
        one.fence()
    with locks.lock_all([name, f"{name}:too"]) as both:
        both.fence(database)
        assert "only the first" not in caplog.text

        assert both.fence() == both.fences()[name]
        assert "only the first" in caplog.text


def test_scoped_sessions_are_accepted(
    locks: Locks, name: str, database: sqlite3.Connection, file: Path
) -> None:
    async def main() -> None:
        async with async_engine(file) as engine, locks.lock(f"{name}:async") as held:
            session = async_scoped_session(async_sessionmaker(engine), asyncio.current_task)
            await held.fence(session)
            await session.commit()

    engine = create_engine(f"sqlite:///{file}")
    session = scoped_session(sessionmaker(engine))

    asyncio.run(main())
    with locks.lock(name) as held:
        held.fence(session)
        session.commit()
    engine.dispose()

    assert sorted(fenced(database)) == [name, f"{name}:async"]


def test_an_async_function_may_return_its_coroutine(
    locks: Locks, name: str, database: sqlite3.Connection, file: Path
) -> None:
    async def main() -> None:
        async with async_engine(file) as engine, locks.lock(name) as held, engine.begin() as link:

            async def execute(sql: str) -> object:
                return link.exec_driver_sql(sql)

            await held.fence("sqlite", execute)

    asyncio.run(main())

    assert fenced(database) == [name]


def test_a_synchronous_fence_may_be_awaited_or_not(
    locks: Locks, name: str, database: sqlite3.Connection
) -> None:
    async def main() -> None:
        async with locks.lock(f"{name}:a") as held:
            held.fence(database)
        async with locks.lock(f"{name}:b") as held:
            await held.fence(database)

    asyncio.run(main())

    assert fenced(database) == [f"{name}:a", f"{name}:b"]


@pytest.mark.usefixtures("database")
@pytest.mark.parametrize("ending", ["async with", "with", "release", "release_async"])
def test_a_kept_fence_never_awaited_fails_its_block(
    locks: Locks, name: str, file: Path, ending: str
) -> None:
    lock = locks.lock(name)

    async def forget_to_await(connection: object) -> None:
        match ending:
            case "async with":
                async with lock as held:
                    _ = held.fence(connection)
            case "with":
                with lock as blocking:
                    _ = blocking.fence(connection)
            case "release":
                await lock.acquire_async()
                _ = lock.held.fence(connection)
                await lock.held.release()
            case "release_async":
                await lock.acquire_async()
                _ = lock.held.fence(connection)
                await lock.release_async()

    async def main() -> None:
        async with async_engine(file) as engine, engine.begin() as connection:
            await forget_to_await(connection)

    with pytest.raises(InvalidRequest, match="never awaited"):
        asyncio.run(main())
    assert not locks.inspect(name).holders


@pytest.mark.usefixtures("database")
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_a_kept_general_fence_never_awaited_fails_its_block(
    locks: Locks, name: str, file: Path
) -> None:
    async def main() -> None:
        async with async_engine(file) as engine, engine.begin() as connection:
            with pytest.raises(InvalidRequest, match="never awaited"):
                async with locks.lock(name) as held:
                    _ = held.fence("sqlite", connection.exec_driver_sql)

    asyncio.run(main())
    gc.collect()  # Python's own warning belongs to this test


@pytest.mark.usefixtures("database")
def test_a_kept_fence_never_awaited_masks_no_error(locks: Locks, name: str, file: Path) -> None:
    async def main() -> None:
        async with async_engine(file) as engine, engine.begin() as connection:  # noqa: SIM117
            async with locks.lock(name) as held:
                _ = held.fence(connection)
                raise KeyError

    with pytest.raises(KeyError):
        asyncio.run(main())


def test_a_fence_may_be_awaited_later_or_by_another_task(
    locks: Locks, name: str, database: sqlite3.Connection, file: Path
) -> None:
    lock = locks.lock(name, reentrant=True)

    async def main() -> None:
        async with async_engine(file) as engine, lock as held, engine.begin() as connection:
            later = held.fence(connection)
            async with lock:
                pass
            await later

            await asyncio.gather(held.fence(connection))

    asyncio.run(main())

    assert fenced(database) == [name]


@pytest.mark.usefixtures("database")
def test_a_discarded_fence_is_rejected_with_any_arguments(
    locks: Locks, name: str, file: Path
) -> None:
    rejected = partial(pytest.raises, InvalidRequest, match="is not awaited")

    async def main() -> None:
        async with async_engine(file) as engine, AsyncSession(engine) as session:
            connection = await session.connection()
            lock = locks.lock(name)

            async with lock as held:
                for _ in range(100):  # the interpreter specializes a repeated call
                    with rejected():
                        held.fence(session)
                with rejected():
                    lock.held.fence(await session.connection())
                with rejected():
                    held.fence(connection or session)
                for has_session in (False, True):
                    with rejected():
                        held.fence(session if has_session else connection)
                with rejected():
                    held.fence(*[each for each in (session, None) if each])
                with rejected():
                    (
                        lock.held  # the method is on a later line
                        .fence(session)
                    )  # fmt: skip
                with rejected():
                    held.fence("sqlite", connection.exec_driver_sql)
                with rejected():
                    held.fence("sqlite", lambda sql: session.execute(text(sql)))

    asyncio.run(main())


@pytest.mark.parametrize(
    "how",
    ["gather", "create_task", "wait_for", "task group", "append", "map", "return", "run_sync"],
)
def test_a_fence_that_is_passed_on_is_written(
    locks: Locks, name: str, database: sqlite3.Connection, file: Path, how: str
) -> None:
    async def fence(held: Any, connection: Any) -> None:
        pending: list[Awaitable[None]] = []

        def wrapper() -> Any:
            return held.fence(connection)

        match how:
            case "gather":
                await asyncio.gather(held.fence(connection), asyncio.sleep(0))
            case "create_task":
                await asyncio.create_task(held.fence(connection))
            case "wait_for":
                await asyncio.wait_for(held.fence(connection), 60)
            case "task group":
                async with asyncio.TaskGroup() as group:
                    group.create_task(held.fence(connection))
            case "append":
                pending.append(held.fence(connection))
            case "map":
                pending.extend(map(held.fence, [connection]))
            case "return":
                await wrapper()
            case "run_sync":
                await connection.run_sync(held.fence)

        await asyncio.sleep(0.01)
        for each in pending:
            await each

    async def main() -> None:
        async with async_engine(file) as engine, locks.lock(name) as held, engine.begin() as link:
            await fence(held, link)

    asyncio.run(main())

    assert fenced(database) == [name]


def test_a_cancelled_fence_fails_nothing(
    locks: Locks, name: str, database: sqlite3.Connection, file: Path
) -> None:
    async def fence(held: Any, connection: object) -> None:
        task = asyncio.create_task(held.fence(connection))
        task.cancel()
        await asyncio.wait([task])

        with pytest.raises(TimeoutError):
            await asyncio.wait_for(held.fence(connection), 0)
        await held.fence(connection)

    async def main() -> None:
        async with async_engine(file) as engine, locks.lock(name) as held, engine.begin() as link:
            await fence(held, link)

    asyncio.run(main())

    assert fenced(database) == [name]
