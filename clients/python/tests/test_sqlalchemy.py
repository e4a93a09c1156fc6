"""What `held.fence(session)` does with the entities that the session has loaded before."""

import asyncio
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any

import pytest
from sqlalchemy import (
    JSON,
    DateTime,
    Engine,
    ForeignKey,
    Numeric,
    PickleType,
    create_engine,
    event,
    func,
    select,
    update,
)
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.ext.mutable import MutableDict
from sqlalchemy.orm import (
    DeclarativeBase,
    Mapped,
    ORMExecuteState,
    Session,
    column_property,
    contains_eager,
    mapped_column,
    query_expression,
    relationship,
    selectinload,
    with_expression,
    with_loader_criteria,
)
from sqlalchemy.orm.attributes import flag_modified

from leasehold_lock import POSTGRES_FENCE_TABLE, Held, InvalidRequest, Locks

WITHDRAW = "UPDATE account SET balance = balance - 10"


class Base(DeclarativeBase):
    pass


class Payment(Base):
    __tablename__ = "payment"
    id: Mapped[int] = mapped_column(primary_key=True)
    account_id: Mapped[int] = mapped_column(ForeignKey("account.id"))
    cents: Mapped[int]


class Account(Base):
    __tablename__ = "account"
    id: Mapped[int] = mapped_column(primary_key=True)
    balance: Mapped[int]
    lottery_number: Mapped[int] = column_property(func.random())
    payments: Mapped[list[Payment]] = relationship(cascade="all", lazy="raise")
    doubled: Mapped[int] = query_expression()


class Wrapping:
    """A value without `==`."""

    def __init__(self, colour: str) -> None:
        self.colour = colour


class Order(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)
    count: Mapped[int] = mapped_column(default=0)
    price: Mapped[Any] = mapped_column(Numeric(10, 2), default=19.99)
    placed: Mapped[datetime] = mapped_column(DateTime, default=datetime.now(UTC))
    details: Mapped[Any] = mapped_column(MutableDict.as_mutable(JSON), default=dict)
    wrapping: Mapped[Wrapping | None] = mapped_column(PickleType)


class Employee(Base):
    __tablename__ = "employee"
    __mapper_args__: Any = {"polymorphic_on": "role", "polymorphic_identity": "employee"}  # noqa: RUF012
    id: Mapped[int] = mapped_column(primary_key=True)
    role: Mapped[str]
    boss_id: Mapped[int | None] = mapped_column(ForeignKey("employee.id"))
    boss: Mapped[Employee | None] = relationship(remote_side="Employee.id", back_populates="staff")
    staff: Mapped[list[Employee]] = relationship(back_populates="boss")


class Manager(Employee):
    __tablename__ = "manager"
    __mapper_args__: Any = {"polymorphic_identity": "manager"}  # noqa: RUF012
    id: Mapped[int] = mapped_column(ForeignKey("employee.id"), primary_key=True)
    budget: Mapped[int]


@pytest.fixture
def engine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Engine]:
    engine = create_engine(f"sqlite:///{tmp_path_factory.mktemp('sqlalchemy')}/bank")
    Base.metadata.create_all(engine)
    commit(engine, POSTGRES_FENCE_TABLE)
    commit(engine, "INSERT INTO account VALUES (7, 100)")
    commit(engine, "INSERT INTO payment VALUES (1, 7, 5)")
    yield engine
    engine.dispose()


@pytest.fixture
def session(engine: Engine) -> Iterator[Session]:
    with Session(engine) as session:
        yield session


@pytest.fixture
def held(locks: Locks, name: str) -> Iterator[Held]:
    with locks.lock(name) as held:
        yield held


def commit(engine: Engine, sql: str) -> None:
    with engine.begin() as connection:
        connection.exec_driver_sql(sql)


def load_with_payments(session: Session) -> Account:
    return session.get_one(Account, 7, options=[selectinload(Account.payments)])


def test_a_clean_entity_is_read_again(engine: Engine, session: Session, held: Held) -> None:
    account = session.get_one(Account, 7)
    commit(engine, WITHDRAW)

    held.fence(session)

    assert account.balance == 90


@pytest.mark.parametrize("expire_on_commit", [True, False])
def test_a_deleted_row_is_no_longer_found(
    engine: Engine, session: Session, held: Held, expire_on_commit: bool
) -> None:
    session.expire_on_commit = expire_on_commit
    payment = session.get_one(Payment, 1)
    commit(engine, "DELETE FROM payment")

    held.fence(session)

    assert session.get(Payment, 1) is None
    assert payment not in session


@pytest.mark.parametrize("sql", [WITHDRAW, "DELETE FROM account"])
def test_a_change_to_an_outdated_entity_is_rejected(
    engine: Engine, session: Session, held: Held, sql: str
) -> None:
    session.get_one(Account, 7).balance -= 10
    commit(engine, sql)

    with pytest.raises(InvalidRequest, match="Account was changed before the fence"):
        held.fence(session)


def test_the_deletion_of_an_outdated_entity_is_rejected(
    engine: Engine, session: Session, held: Held
) -> None:
    session.delete(session.get_one(Payment, 1))
    commit(engine, "UPDATE payment SET cents = 6")

    with pytest.raises(InvalidRequest, match="Payment was changed"):
        held.fence(session)


def test_the_deletion_of_a_current_entity_is_kept(session: Session, held: Held) -> None:
    session.delete(load_with_payments(session))

    held.fence(session)
    session.commit()

    assert (session.get(Account, 7), session.get(Payment, 1)) == (None, None)


def test_a_change_to_a_current_entity_is_kept(session: Session, held: Held) -> None:
    account = session.get_one(Account, 7)
    account.balance -= 10

    held.fence(session)
    session.commit()

    assert account.balance == 90


@pytest.mark.parametrize("expire_on_commit", [True, False])
def test_the_changed_child_of_an_outdated_entity_is_kept(
    engine: Engine, session: Session, held: Held, expire_on_commit: bool
) -> None:
    session.expire_on_commit = expire_on_commit
    account = load_with_payments(session)
    account.payments[0].cents = 6
    commit(engine, WITHDRAW)

    held.fence(session)

    assert account.balance == 90
    assert session.scalars(select(Payment.cents)).all() == [6]


def test_a_new_child_of_an_outdated_entity_is_kept(
    engine: Engine, session: Session, held: Held
) -> None:
    account = load_with_payments(session)
    account.payments.append(Payment(cents=6))
    commit(engine, WITHDRAW)

    held.fence(session)

    assert account.balance == 90
    assert session.scalars(select(Payment.cents)).all() == [5, 6]


def test_an_entity_stays_readable_without_expire_on_commit(engine: Engine, held: Held) -> None:
    with Session(engine, expire_on_commit=False) as session:
        account = session.get_one(Account, 7)
        commit(engine, WITHDRAW)

        held.fence(session)
        session.commit()

    assert account.balance == 90


@pytest.mark.parametrize("is_outdated", [False, True])
def test_only_a_real_change_of_a_rounded_value_is_rejected(
    engine: Engine, held: Held, is_outdated: bool
) -> None:
    with Session(engine, expire_on_commit=False) as session:
        order = Order(details={1: (2, 3)})
        session.add(order)
        session.commit()
        order.count = 5

        if is_outdated:
            commit(engine, "UPDATE orders SET price = 20")
            with pytest.raises(InvalidRequest, match="Order was changed"):
                held.fence(session)
        else:
            held.fence(session)


def test_the_options_of_a_query_still_apply(engine: Engine, session: Session, held: Held) -> None:
    doubled = with_expression(Account.doubled, Account.balance * 2)
    query = select(Account).options(selectinload(Account.payments), doubled)
    account = session.scalars(query).one()
    commit(engine, WITHDRAW)
    commit(engine, "DELETE FROM payment")

    held.fence(session)

    assert (account.payments, account.doubled) == ([], 180)


@pytest.mark.parametrize("is_joined", [False, True])
def test_a_filtered_collection_never_becomes_the_whole_one(
    engine: Engine, session: Session, held: Held, is_joined: bool
) -> None:
    commit(engine, "INSERT INTO payment VALUES (2, 7, 10)")
    large = Account.payments.and_(Payment.cents > 5)
    query = select(Account).options(selectinload(large))
    if is_joined:
        query = select(Account).join(large).options(contains_eager(Account.payments))
    account = session.scalars(query).unique().one()

    with pytest.raises(InvalidRequest, match=r"Account\.payments .* load it after the fence"):
        held.fence(session)

    assert [payment.cents for payment in account.payments] == [10]


def test_a_collection_that_lacks_a_new_member_is_rejected(
    engine: Engine, session: Session, held: Held
) -> None:
    account = load_with_payments(session)
    commit(engine, "INSERT INTO payment VALUES (2, 7, 10)")

    with pytest.raises(InvalidRequest, match="other members"):
        held.fence(session)

    session.rollback()
    held.fence(session)
    assert load_with_payments(session) is account
    assert len(account.payments) == 2


def test_the_default_filter_of_a_session_is_no_change(
    engine: Engine, session: Session, held: Held
) -> None:
    @event.listens_for(session, "do_orm_execute")
    def hide_small_payments(state: ORMExecuteState) -> None:
        if not (state.is_column_load or state.execution_options.get("with_small")):
            criteria = with_loader_criteria(Payment, Payment.cents > 5)
            state.statement = state.statement.options(criteria)

    commit(engine, "INSERT INTO payment VALUES (2, 7, 10)")
    account = load_with_payments(session)
    hidden = session.get_one(Payment, 1, execution_options={"with_small": True})
    hidden.cents = 4

    held.fence(session)

    assert [payment.cents for payment in account.payments] == [10]
    assert hidden.cents == 4


@pytest.mark.parametrize("is_outdated", [False, True])
def test_a_value_without_equality_is_compared_as_stored(
    engine: Engine, session: Session, held: Held, is_outdated: bool
) -> None:
    session.add(Order(id=1, wrapping=Wrapping("red")))
    session.commit()
    order = session.get_one(Order, 1)
    order.count += 1

    if is_outdated:
        with engine.begin() as connection:
            connection.execute(update(Order).values(wrapping=Wrapping("blue")))
        with pytest.raises(InvalidRequest, match="Order was changed"):
            held.fence(session)
    else:
        held.fence(session)
        assert order.count == 1


def test_a_key_in_another_form_is_no_deleted_row(engine: Engine, held: Held) -> None:
    with Session(engine, expire_on_commit=False) as session:
        payment = Payment(id="2", account_id=7, cents=6)
        session.add(payment)
        session.commit()
        payment.cents = 8

        held.fence(session)

        assert payment.cents == 8


def test_subclasses_and_a_reference_to_itself_are_compared(
    engine: Engine, session: Session, held: Held
) -> None:
    session.add_all([Manager(id=1, budget=5), Manager(id=2, budget=5), Employee(id=3, boss_id=1)])
    session.commit()
    employee = session.get_one(Employee, 3)
    boss = employee.boss
    assert isinstance(boss, Manager)
    assert (boss.budget, boss.staff) == (5, [employee])
    commit(engine, "UPDATE manager SET budget = 6")
    commit(engine, "UPDATE employee SET boss_id = 2 WHERE id = 3")

    held.fence(session)

    assert (boss.budget, len(boss.staff)) == (6, 0)
    assert employee.boss is session.get_one(Employee, 2)


def test_the_queries_do_not_grow_with_the_entities(engine: Engine, held: Held) -> None:
    statements = []
    event.listen(engine, "before_cursor_execute", lambda *call: statements.append(call))

    def count_statements_after_adding(count: int) -> int:
        with Session(engine, expire_on_commit=False) as session:
            session.add_all(Manager(budget=1, staff=[Employee()]) for _ in range(count))
            session.add_all(Order(wrapping=Wrapping("red")) for _ in range(count))
            session.commit()
            session.expunge_all()

            managers = select(Manager).options(selectinload(Manager.staff))
            loaded = [*session.scalars(managers), *session.scalars(select(Order))]
            statements.clear()
            held.fence(session)
            assert len(loaded) >= 2 * count
            return len(statements)

    assert count_statements_after_adding(2) == count_statements_after_adding(20)


def test_a_current_value_can_still_be_changed_in_place(session: Session, held: Held) -> None:
    order = Order()
    session.add(order)
    session.commit()
    details = order.details

    held.fence(session)
    details["paid"] = True
    flag_modified(order, "count")
    session.commit()

    assert order.details == {"paid": True}


def test_a_current_collection_can_still_be_added_to(session: Session, held: Held) -> None:
    account = load_with_payments(session)
    payments = account.payments

    held.fence(session)
    payments.append(Payment(cents=6))

    assert session.scalars(select(Payment.account_id)).all() == [7, 7]


def test_an_async_session_needs_no_lazy_load(engine: Engine, held: Held) -> None:
    async def main() -> None:
        async_engine = create_async_engine(engine.url.set(drivername="sqlite+aiosqlite"))
        try:
            async with AsyncSession(async_engine) as session:
                account = await session.run_sync(load_with_payments)
                commit(engine, WITHDRAW)
                commit(engine, "UPDATE payment SET cents = 10")

                await held.fence(session)

                assert account.balance == 90
                assert [payment.cents for payment in account.payments] == [10]
        finally:
            await async_engine.dispose()

    asyncio.run(main())


def test_only_a_session_with_another_bind_is_rejected(engine: Engine, held: Held) -> None:
    with Session(engine, binds={Account: engine}) as session:
        held.fence(session)

    with Session(create_engine("sqlite://"), binds={Account: engine}) as session:
        with pytest.raises(InvalidRequest, match="default bind"):
            held.fence(session)

        held.fence(session.connection(bind_arguments={"mapper": Account}))
