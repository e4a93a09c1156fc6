"""SQLAlchemy's sessions and connections, with and without asyncio."""

from contextlib import suppress
from typing import Any

from sqlalchemy import create_engine, make_url, text
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from leasehold_lock import AsyncHeld, Locks
from orms.server import DATABASE, READ, URL, WRITE, Undo

DRIVERS = {"postgres": "postgresql+psycopg", "mysql": "mysql+pymysql", "sqlite": "sqlite"}
ASYNC_DRIVERS = {
    "postgres": "postgresql+asyncpg",
    "mysql": "mysql+aiomysql",
    "sqlite": "sqlite+aiosqlite",
}


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "account"
    id: Mapped[int] = mapped_column(primary_key=True)
    balance: Mapped[int]


def withdraw(handle: Any) -> None:
    balance = handle.scalar(text(READ))
    handle.execute(text(WRITE.format(balance - 10)))


class WithSession:
    def __init__(self) -> None:
        self.engine = create_engine(make_url(URL).set(drivername=DRIVERS[DATABASE]))

    def open(self, engine: Any) -> Any:
        return Session(engine)

    def example(self, locks: Locks) -> None:
        engine = self.engine

        with locks.lock("account:7") as held, Session(engine) as session, session.begin():
            held.fence(session)

            session.get_one(Account, 7).balance -= 10

    def outside(self, locks: Locks) -> None:
        engine = self.engine.execution_options(isolation_level="AUTOCOMMIT")

        with locks.lock("") as held, self.open(engine) as handle, handle.begin():
            held.fence(handle)

    def savepoints(self, locks: Locks) -> None:
        with locks.lock("") as held, self.open(self.engine) as handle, handle.begin():
            with handle.begin_nested():
                held.fence(handle)
                withdraw(handle)

            with suppress(Undo), handle.begin_nested():
                held.fence(handle)
                withdraw(handle)
                raise Undo


class WithConnection(WithSession):
    def open(self, engine: Any) -> Any:
        return engine.connect()

    def example(self, locks: Locks) -> None:
        """Let the fence begin the transaction."""
        with locks.lock("") as held, self.engine.connect() as connection:
            held.fence(connection)
            withdraw(connection)
            connection.commit()


class WithAsyncSession:
    def __init__(self) -> None:
        self.engine = create_async_engine(make_url(URL).set(drivername=ASYNC_DRIVERS[DATABASE]))

    def open(self, engine: Any) -> Any:
        return AsyncSession(engine)

    async def example(self, locks: Locks) -> None:
        engine = self.engine

        async def withdraw(held: AsyncHeld) -> None:
            async with AsyncSession(engine) as session, session.begin():
                await held.fence(session)

                account = await session.get_one(Account, 7)
                account.balance -= 10

        async with locks.lock("account:7") as held:
            await held.shield(withdraw(held))  # a loss must not cancel the commit

    async def outside(self, locks: Locks) -> None:
        engine = self.engine.execution_options(isolation_level="AUTOCOMMIT")

        async with locks.lock("") as held, self.open(engine) as handle, handle.begin():
            await held.fence(handle)

    async def savepoints(self, locks: Locks) -> None:
        async with locks.lock("") as held, self.open(self.engine) as handle, handle.begin():
            async with handle.begin_nested():
                await held.fence(handle)
                await handle.run_sync(withdraw)

            with suppress(Undo):
                async with handle.begin_nested():
                    await held.fence(handle)
                    await handle.run_sync(withdraw)
                    raise Undo


class WithAsyncConnection(WithAsyncSession):
    def open(self, engine: Any) -> Any:
        return engine.connect()

    async def example(self, locks: Locks) -> None:
        """Let the fence begin the transaction."""
        async with locks.lock("") as held, self.engine.connect() as connection:
            await held.fence(connection)
            await connection.run_sync(withdraw)
            await connection.commit()
