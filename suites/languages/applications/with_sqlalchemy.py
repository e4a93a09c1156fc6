"""SQLAlchemy's session, with and without asyncio."""

import asyncio
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import asynccontextmanager
from typing import Any, override

from sqlalchemy import (
    Engine,
    ForeignKey,
    PickleType,
    create_engine,
    event,
    make_url,
    select,
    update,
)
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    ORMExecuteState,
    Session,
    contains_eager,
    joinedload,
    mapped_column,
    relationship,
    selectinload,
    with_loader_criteria,
)

from applications.layer import Entity, Layer
from applications.shop import DELETED_CUSTOMER, Shop


class Base(DeclarativeBase):
    pass


class Invoice(Base):
    __tablename__ = "invoice"
    id: Mapped[int] = mapped_column(primary_key=True)
    customer_id: Mapped[int] = mapped_column(ForeignKey("customer.id"))
    cents: Mapped[int]
    is_paid: Mapped[bool]
    is_void: Mapped[bool]


class Customer(Base):
    __tablename__ = "customer"
    id: Mapped[int] = mapped_column(primary_key=True)
    balance: Mapped[int]
    is_deleted: Mapped[bool]
    preferences: Mapped[Any] = mapped_column(PickleType)
    invoices: Mapped[list[Invoice]] = relationship(cascade="all", order_by=Invoice.id)


def _hide_deleted(state: ORMExecuteState) -> None:
    """Filter each query, as in SQLAlchemy's recipe for soft deletion."""
    is_query = state.is_select and not state.is_column_load and not state.is_relationship_load
    if is_query and not state.execution_options.get("with_deleted"):
        state.statement = state.statement.options(
            with_loader_criteria(Customer, ~Customer.is_deleted),
            with_loader_criteria(Invoice, ~Invoice.is_void),
        )


class WithSession(Layer):
    begins_implicitly = True
    _session: Session

    def __init__(self, shop: Shop) -> None:
        super().__init__(shop)
        self._engine = self._create_engine(
            {"init_command": shop.session_setup} if shop.session_setup else {}
        )

        @event.listens_for(self._engine, "before_cursor_execute", named=True)
        def observe(statement: str, **_: object) -> None:
            self.on_statement(statement)

    def _create_engine(self, connect_args: dict[str, str]) -> Engine:
        driver = "mysql+pymysql" if self.shop.is_mysql else "postgresql+psycopg"
        url = make_url(self.shop.url).set(drivername=driver)
        return create_engine(url, connect_args=connect_args)

    def _open(self, **options: Any) -> None:
        self._session = self.handle = Session(self._engine, **options)

    async def _call[T](self, work: Callable[[], T]) -> T:
        """Call a function that may send statements."""
        return work()

    @override
    @asynccontextmanager
    async def session(self, options: Sequence[str]) -> AsyncIterator[None]:
        self._open(
            expire_on_commit=not self.is_async and "no expiry on commit" not in options,
            autoflush="no autoflush" not in options,
        )
        if "soft deletion" in options:
            event.listen(self._session, "do_orm_execute", _hide_deleted)

        try:
            yield
        finally:
            await self._call(self._session.close)

    @override
    @asynccontextmanager
    async def transaction(self, *, is_nested: bool) -> AsyncIterator[None]:
        transaction = await self._call(self._session.begin_nested) if is_nested else self._session
        try:
            yield
        except Exception:
            await self._call(transaction.rollback)
            raise
        await self._call(transaction.commit)

    @override
    async def execute(self, sql: str, parameters: Sequence[object] = ()) -> list[Any]:
        def execute() -> list[Any]:
            result = self._session.connection().exec_driver_sql(sql, tuple(parameters))
            return list(result) if result.returns_rows else []

        return await self._call(execute)

    @override
    async def read(self, customers: Sequence[int], variant: str) -> list[Entity]:
        query = select(Customer).where(Customer.id.in_(customers)).order_by(Customer.id)
        query = query.execution_options(with_deleted=DELETED_CUSTOMER in customers)
        unpaid = Customer.invoices.and_(~Invoice.is_paid)

        match variant:
            case "filtered":
                query = query.options(selectinload(unpaid))
            case "joined and filtered":
                query = query.outerjoin(unpaid).options(contains_eager(Customer.invoices))
            case "eager":
                query = query.options(selectinload(Customer.invoices))
            case "joined":
                query = query.options(joinedload(Customer.invoices))
            case "for update":
                query = query.with_for_update()

        return await self._call(lambda: list(self._session.scalars(query).unique()))

    @override
    async def invoices(self, customer: Entity) -> list[Any]:
        return await self._call(lambda: list(customer.invoices))

    @override
    async def save(self, customer: Entity, invoices: Sequence[Any] = ()) -> None:
        return

    @override
    async def add_in_bulk(self, customer: int, *, is_synchronized: bool) -> None:
        write = update(Customer).filter_by(id=customer).values(balance=Customer.balance + 5)
        write = write.execution_options(synchronize_session=is_synchronized and "auto")
        await self._call(lambda: self._session.execute(write))

    @override
    def is_managed(self, customer: Entity) -> bool:
        return customer in self._session

    @override
    async def flush(self) -> None:
        await self._call(self._session.flush)

    @override
    def detach(self, customer: Entity) -> None:
        self._session.expunge(customer)

    @override
    def attach(self, customer: Entity) -> None:
        self._session.add(customer)

    @override
    def close(self) -> None:
        self._engine.dispose()


class WithAsyncSession(WithSession):
    """Its programs read columns directly, which fails if a fence has expired them."""

    is_async = True

    @override
    def _create_engine(self, connect_args: dict[str, str]) -> Engine:
        driver = "mysql+aiomysql" if self.shop.is_mysql else "postgresql+psycopg"
        url = make_url(self.shop.url).set(drivername=driver)

        self._runner = asyncio.Runner()
        self._async_engine = create_async_engine(url, connect_args=connect_args)
        return self._async_engine.sync_engine

    @override
    def _open(self, **options: Any) -> None:
        self.handle = AsyncSession(self._async_engine, **options)
        self._session = self.handle.sync_session

    @override
    async def _call[T](self, work: Callable[[], T]) -> T:
        result: T = await self.handle.run_sync(lambda _: work())
        return result

    @override
    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        return self._runner.run(work)

    @override
    def close(self) -> None:
        with self._runner:
            self.run(self._async_engine.dispose())
