"""A fence that is not awaited lets its transaction commit nothing."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing
from typing import Any

import asyncpg
import psycopg
import pytest
from sqlalchemy import text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine

from leasehold_lock import InvalidRequest, Locks
from orms.bank import Bank
from orms.layers import MYSQL2, PG
from orms.tellers import LOCK, Teller
from orms.tests.cases import UrlOf

# The builds belong to no single test, and may have to download their dependencies.
pytestmark = pytest.mark.timeout(func_only=True)


@pytest.mark.parametrize("case", [(PG, "postgres"), (MYSQL2, "mariadb")], ids=["pg", "mysql2"])
def test_node_commits_nothing_without_await(command: list[str], bank: Bank, url: str) -> None:
    with closing(Teller(command, url)) as teller:
        assert teller.play("unawaited") == "invalid", teller.detail

    assert "was not awaited" in teller.detail
    assert bank.balance() == 100


@asynccontextmanager
async def async_transaction(driver: str, url: str) -> AsyncIterator[Any]:
    """Yield what a fence takes, and commit unless the block raises."""
    async with AsyncExitStack() as stack:
        if driver == "asyncpg":
            pool = await stack.enter_async_context(asyncpg.create_pool(url, min_size=0))
            async with pool.acquire() as connection, connection.transaction():
                yield connection
        elif driver == "psycopg":
            yield await stack.enter_async_context(await psycopg.AsyncConnection.connect(url))
        else:
            engine = create_async_engine(url.replace("postgres:", "postgresql+asyncpg:"))
            stack.push_async_callback(engine.dispose)
            source = async_sessionmaker(engine) if driver == "AsyncSession" else engine
            yield await stack.enter_async_context(source.begin())


@pytest.mark.parametrize("driver", ["asyncpg", "psycopg", "AsyncSession", "AsyncConnection"])
def test_python_commits_nothing_without_await(url_of: UrlOf, locks: Locks, driver: str) -> None:
    bank = Bank(url_of("postgres"))
    bank.reset()
    update = "UPDATE account SET balance = balance - 10"

    async def withdraw(*, awaits: bool) -> None:
        async with locks.lock(LOCK) as held, async_transaction(driver, bank.url) as transaction:
            await transaction.execute(text(update) if driver.startswith("Async") else update)
            if awaits:
                await held.fence(transaction)
            else:
                held.fence(transaction)

    with pytest.raises(InvalidRequest, match="is not awaited"):
        asyncio.run(withdraw(awaits=False))
    assert bank.balance() == 100

    asyncio.run(withdraw(awaits=True))
    assert (bank.balance(), list(bank.tokens())) == (90, [LOCK])
