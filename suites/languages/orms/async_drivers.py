"""The drivers for asyncio."""

import importlib
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from typing import Any

import asyncpg
import psycopg

from leasehold_lock import AsyncHeld, Locks
from orms.server import ADDRESS, DATABASE, NAME, READ, SAVEPOINT_ENDS, URL, WRITE, Undo


async def withdraw(connection: Any) -> None:
    balance = await connection.fetchval(READ)
    await connection.execute(WRITE.format(balance - 10))


async def pay(connection: Any, order: int) -> None:
    insert = "INSERT INTO payment VALUES ($1) ON CONFLICT DO NOTHING RETURNING true"
    if await connection.fetchval(insert, order):
        await withdraw(connection)


class Asyncpg:
    _pool: Any = None

    async def pool(self) -> Any:
        # With a new connection for each call, every payment sends the same messages.
        self._pool = self._pool or await asyncpg.create_pool(URL, min_size=0, max_queries=1)
        return self._pool

    async def example(
        self, locks: Locks, withdraw: Callable[[Any], Awaitable[None]] = withdraw
    ) -> None:
        pool = await self.pool()

        async def transact(held: AsyncHeld) -> None:
            async with pool.acquire() as connection, connection.transaction():
                await held.fence(connection)
                await withdraw(connection)

        async with locks.lock("account:7") as held:
            await held.shield(transact(held))  # a loss must not cancel the commit

    async def pay(self, locks: Locks, order: int) -> None:
        await self.example(locks, lambda connection: pay(connection, order))

    async def outside(self, locks: Locks) -> None:
        async with locks.lock("") as held, (await self.pool()).acquire() as connection:
            await held.fence(connection)

    async def savepoints(self, locks: Locks) -> None:
        pool = await self.pool()

        async with locks.lock("") as held, pool.acquire() as connection, connection.transaction():
            async with connection.transaction():
                await held.fence(connection)
                await withdraw(connection)

            with suppress(Undo):
                async with connection.transaction():
                    await held.fence(connection)
                    await withdraw(connection)
                    raise Undo


class AsyncDbApi:
    """A driver with its default settings, which begins its transactions implicitly."""

    async def connect(self, *, autocommit: bool) -> Any:
        raise NotImplementedError

    async def close(self, connection: Any) -> None:
        await connection.close()

    async def fence(self, held: AsyncHeld, connection: Any, cursor: Any) -> None:
        await held.fence(DATABASE, cursor.execute)

    @asynccontextmanager
    async def open(self, *, autocommit: bool) -> AsyncIterator[tuple[Any, Any]]:
        connection = await self.connect(autocommit=autocommit)
        try:
            async with connection.cursor() as cursor:
                yield connection, cursor
        finally:
            await self.close(connection)

    async def withdraw(self, cursor: Any) -> None:
        await cursor.execute(READ)
        (balance,) = await cursor.fetchone()
        await cursor.execute(WRITE.format(balance - 10))

    async def example(self, locks: Locks) -> None:
        async with locks.lock("") as held, self.open(autocommit=False) as (connection, cursor):
            await self.fence(held, connection, cursor)
            await self.withdraw(cursor)
            await connection.commit()

    async def outside(self, locks: Locks) -> None:
        async with locks.lock("") as held, self.open(autocommit=True) as (connection, cursor):
            await self.fence(held, connection, cursor)

    async def savepoints(self, locks: Locks) -> None:
        async with locks.lock("") as held, self.open(autocommit=True) as (connection, cursor):
            await cursor.execute("BEGIN")

            for end in SAVEPOINT_ENDS:
                await cursor.execute("SAVEPOINT own")
                await self.fence(held, connection, cursor)
                await self.withdraw(cursor)
                await cursor.execute(end)

            await cursor.execute("COMMIT")


class AsyncPsycopg(AsyncDbApi):
    async def connect(self, *, autocommit: bool) -> Any:
        return await psycopg.AsyncConnection.connect(URL, autocommit=autocommit)

    async def fence(self, held: AsyncHeld, connection: Any, cursor: Any) -> None:
        await held.fence(connection)


class AioMysql(AsyncDbApi):
    async def connect(self, *, autocommit: bool) -> Any:
        driver = importlib.import_module("aiomysql")
        return await driver.connect(**ADDRESS, db=NAME, autocommit=autocommit)

    async def close(self, connection: Any) -> None:
        await connection.ensure_closed()


class AioSqlite(AsyncDbApi):
    async def connect(self, *, autocommit: bool) -> Any:
        driver = importlib.import_module("aiosqlite")
        return await driver.connect(NAME, isolation_level=None if autocommit else "DEFERRED")
