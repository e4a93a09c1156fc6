"""On MySQL, a fence rejects an old snapshot, takes none itself, and locks only its own rows."""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import cache, partial
from typing import Any

import pytest
from pymysql.cursors import Cursor, SSCursor
from sqlalchemy import Column, Integer, MetaData, StaticPool, Table, create_engine
from sqlalchemy.orm import Session, registry

from leasehold_lock import Held, InvalidRequest, Locks, Lost
from orms.bank import Bank
from orms.layers import DATABASE_SQL, MYSQL2, Layer
from orms.tellers import LOCK, Teller
from orms.tests.cases import UrlOf, cases
from testkit.conditions import eventually

# The builds belong to no single test, and may have to download their dependencies.
pytestmark = pytest.mark.timeout(func_only=True)


each_stored_token = pytest.mark.parametrize("stored_token", [None, 1, 2])
"""The previous holder has the token 2. If that is stored, its commit leaves the row as it is."""


@pytest.mark.parametrize("form", ["connection", "function"])
@pytest.mark.parametrize("cursor_class", [Cursor, SSCursor])
def test_python_rejects_only_an_old_snapshot(
    url_of: UrlOf, held: Held, form: str, cursor_class: type[Cursor]
) -> None:
    bank = Bank(url_of("mariadb"))
    bank.reset()

    def fence_after_a_read(commit_meanwhile: Callable[[], object]) -> None:
        with closing(bank.connect()) as connection:
            connection.cursorclass = cursor_class
            cursor = connection.cursor()
            cursor.execute("BEGIN")
            cursor.execute("SELECT balance FROM account")
            cursor.fetchall()
            commit_meanwhile()

            target = (connection,) if form == "connection" else ("mysql", cursor.execute)
            held.fence(*target)
            held.fence(*target)

    # The first earlier holder creates the row, and the second changes it.
    for token in (1, 2):
        with pytest.raises(InvalidRequest, match="retry in a new transaction"):
            fence_after_a_read(partial(bank.record_holder, LOCK, token))

    fence_after_a_read(partial(bank.record_holder, "another lock"))

    with pytest.raises(Lost):
        fence_after_a_read(partial(bank.record_holder, LOCK))


@pytest.mark.parametrize("form", ["connection", "function", "session"])
@pytest.mark.parametrize("snapshot_isolation", ["OFF", "ON"])
@pytest.mark.parametrize("has_row", [False, True])
def test_python_leaves_no_snapshot_behind(
    url_of: UrlOf, held: Held, form: str, snapshot_isolation: str, has_row: bool
) -> None:
    bank = Bank(url_of("mariadb"))
    bank.reset()
    if has_row:
        bank.record_holder(LOCK, 1)

    with python_transaction(bank, form, snapshot_isolation) as (target, cursor):
        if form == "session":
            target[0].expire_all()  # comparing a loaded entity would take a snapshot

        held.fence(*target)
        bank.query("UPDATE account SET balance = 50")

        cursor.execute("SELECT balance FROM account")
        assert cursor.fetchone() == (50,)


def test_python_reports_error_1020_as_an_old_snapshot(url_of: UrlOf, held: Held) -> None:
    bank = Bank(url_of("mariadb"))
    bank.reset()

    with python_transaction(bank, "connection", "ON") as (target, cursor):
        cursor.execute("SELECT balance FROM account")
        bank.record_holder(LOCK, 1)

        with pytest.raises(InvalidRequest, match="retry in a new transaction"):
            held.fence(*target)


@pytest.mark.parametrize("form", ["connection", "function", "session"])
def test_python_notices_the_first_commit_of_a_name_during_its_check(
    url_of: UrlOf, held: Held, form: str
) -> None:
    bank = Bank(url_of("mariadb"))
    bank.reset()
    overtaken = overtaken_cursor(
        partial(bank.record_holder, LOCK, held.token - 1), after="SAVEPOINT"
    )

    with python_transaction(bank, form, "OFF", overtaken) as (target, cursor):
        cursor.execute("SELECT balance FROM account")

        with pytest.raises(InvalidRequest, match="retry in a new transaction"):
            held.fence(*target)


@pytest.mark.parametrize("token", [1, 2])
def test_python_refreshes_a_session_after_a_commit_during_its_check(
    url_of: UrlOf, held: Held, token: int
) -> None:
    bank = Bank(url_of("mariadb"))
    bank.reset()
    bank.record_holder(LOCK, 1)

    def withdraw() -> None:
        bank.record_holder(LOCK, token)
        bank.query("UPDATE account SET balance = 50")

    overtaken = overtaken_cursor(withdraw, after="ROLLBACK TO")
    with python_transaction(bank, "session", "OFF", overtaken) as (target, _):
        held.fence(*target)

        assert target[0].get_one(Account, 7).balance == 50


def test_python_locks_a_whole_set_before_a_late_check(url_of: UrlOf, locks: Locks) -> None:
    bank = Bank(url_of("mariadb"))
    bank.reset()
    bank.record_holder("a", 1)

    def create_b() -> None:
        bank.record_holder("b", 1)

    class CheckingCursor(overtaken_cursor(create_b, after="ROLLBACK TO")):  # type: ignore[misc]
        def execute(self, query: str, args: Any = None) -> int:
            count: int = super().execute(query, args)
            if "AS seen" in query:
                with pytest.raises(Exception, match=r"NOWAIT|Lock wait timeout"):
                    bank.query(
                        "SELECT 1 FROM leasehold_fence WHERE resource = 'a' FOR UPDATE NOWAIT"
                    )
            return count

    with (
        locks.lock_all(["a", "b"]) as held,
        python_transaction(bank, "connection", "OFF", CheckingCursor) as (target, _),
    ):
        held.fence(*target)

    assert bank.tokens() == {"a": 1, "b": 1}


def overtaken_cursor(commit: Callable[[], object], *, after: str) -> type[Cursor]:
    """Let a holder that has lost the lock commit after the first statement with this start."""
    commit_once = cache(commit)

    class OvertakenCursor(Cursor):
        def execute(self, query: str, args: Any = None) -> int:
            count = super().execute(query, args)
            if query.startswith(after):
                commit_once()
            return count

    return OvertakenCursor


@pytest.mark.parametrize("form", ["connection", "function", "session"])
def test_python_first_fence_of_a_name_blocks_no_other_name(
    url_of: UrlOf, held: Held, form: str
) -> None:
    bank = Bank(url_of("mariadb"))
    bank.reset()
    bank.query("TRUNCATE leasehold_fence")  # InnoDB would reuse a deleted row

    with python_transaction(bank, form, "OFF") as (target, cursor):
        cursor.execute("SELECT balance FROM account")
        held.fence(*target)

        insert = "INSERT INTO leasehold_fence VALUES ('a', 1, ''), ('z', 1, '')"
        bank.query("SET innodb_lock_wait_timeout = 1", insert)

    assert bank.tokens() == {"a": 1, "z": 1}


@pytest.mark.parametrize("form", ["connection", "function", "session"])
@each_stored_token
def test_python_waits_for_the_previous_holder_after_a_write(
    url_of: UrlOf, held: Held, form: str, stored_token: int | None
) -> None:
    bank = Bank(url_of("mariadb"))
    bank.reset()
    if stored_token:
        bank.record_holder(LOCK, stored_token)
    statement = bank.statement(LOCK, token=2)

    def pay() -> object:
        with python_transaction(bank, form, "OFF") as (target, cursor):
            cursor.execute("INSERT INTO payment VALUES (1)")
            held.fence(*target)

            cursor.execute("SELECT balance FROM account")
            return cursor.fetchone()

    with ThreadPoolExecutor() as threads, closing(bank.connect()) as previous:
        cursor = previous.cursor()
        cursor.execute("BEGIN")
        cursor.execute(statement.sql, statement.parameters)

        balance = threads.submit(pay)
        eventually(bank.has_blocked_statement)
        cursor.execute("UPDATE account SET balance = 50")
        cursor.execute("COMMIT")

    assert balance.result() == (50,)


def test_python_undoes_no_write_of_another_task(url_of: UrlOf, held: Held) -> None:
    bank = Bank(url_of("mariadb"))
    bank.reset()

    async def main(cursor: Cursor) -> None:
        async def execute(statement: str) -> int:
            await asyncio.sleep(0)
            return cursor.execute(statement)

        async def withdraw() -> None:
            for _ in range(10):
                await execute("UPDATE account SET balance = balance - 1")

        await asyncio.gather(held.fence("mysql", execute), withdraw())

    with python_transaction(bank, "function", "OFF") as (_, cursor):
        asyncio.run(main(cursor))
        cursor.execute("COMMIT")

    assert bank.balance() == 90


class Account:
    """An entity of SQLAlchemy."""


registry().map_imperatively(
    Account,
    Table(
        "account", MetaData(), Column("id", Integer, primary_key=True), Column("balance", Integer)
    ),
)


@contextmanager
def python_transaction(
    bank: Bank, form: str, snapshot_isolation: str, cursor_class: type[Cursor] = Cursor
) -> Iterator[tuple[tuple[Any, ...], Cursor]]:
    """Yield the arguments of a fence on MariaDB, and a cursor. A session has an earlier entity."""
    connection = bank.connect()
    connection.cursorclass = cursor_class
    connection.autocommit(False)
    cursor = connection.cursor()

    if bank.query("SHOW VARIABLES LIKE 'innodb_snapshot_isolation'"):
        cursor.execute(f"SET innodb_snapshot_isolation = {snapshot_isolation}")
    elif snapshot_isolation == "ON":
        connection.close()
        pytest.skip("the server lacks innodb_snapshot_isolation")

    engine = create_engine("mysql+pymysql://", creator=lambda: connection, poolclass=StaticPool)
    with closing(connection), Session(engine, expire_on_commit=False) as session:
        account = session.get_one(Account, 7)
        session.commit()

        targets = {"connection": (connection,), "function": ("mysql", cursor.execute)}
        yield targets.get(form, (session,)), cursor
        assert account in session


def test_python_takes_no_snapshot_before_it_has_all_rows(url_of: UrlOf, locks: Locks) -> None:
    bank = Bank(url_of("mariadb"))
    bank.reset()
    statement = bank.statement("b", token=1)

    def read_balance() -> object:
        with locks.lock_all(["a", "b"]) as held, closing(bank.connect()) as connection:
            connection.begin()
            held.fence(connection)

            cursor = connection.cursor()
            cursor.execute("SELECT balance FROM account")
            return cursor.fetchone()

    with ThreadPoolExecutor() as threads, closing(bank.connect()) as previous:
        cursor = previous.cursor()
        cursor.execute("BEGIN")
        cursor.execute(statement.sql, statement.parameters)

        balance = threads.submit(read_balance)
        eventually(bank.has_blocked_statement)
        cursor.execute("UPDATE account SET balance = 50")
        cursor.execute("COMMIT")

    assert balance.result() == (50,)


@pytest.mark.parametrize(
    "case", [(MYSQL2, "mariadb"), (DATABASE_SQL, "mariadb")], ids=["node", "go"]
)
def test_a_read_before_the_fence_fails_only_if_it_is_old(
    command: list[str], bank: Bank, url: str
) -> None:
    statement = bank.statement(LOCK, token=1)

    with closing(Teller(command, url)) as teller, closing(bank.connect()) as previous:
        cursor = previous.cursor()
        cursor.execute("BEGIN")
        cursor.execute(statement.sql, statement.parameters)
        teller.begin("reading")
        eventually(bank.has_blocked_statement)
        cursor.execute("UPDATE account SET balance = 50")
        cursor.execute("COMMIT")

        assert teller.outcome() == "invalid", teller.detail
        assert "retry in a new transaction" in teller.detail
        assert teller.play("reading") == "done", teller.detail

    assert bank.balance() == 40


def is_node_or_go_on_mysql(layer: Layer, server: str) -> bool:
    return layer.language in ("node", "go") and server == "mariadb"


def is_node_function_on_mysql(layer: Layer, server: str) -> bool:
    """Only a connection of Node.js checks after writing. The other layers pass a function."""
    return layer.language == "node" and server == "mariadb" and not layer.checks_after_writing


@contextmanager
def snapshot_isolation(bank: Bank, value: str) -> Iterator[None]:
    if not bank.query("SHOW VARIABLES LIKE 'innodb_snapshot_isolation'"):
        if value == "ON":
            pytest.skip("the server lacks innodb_snapshot_isolation")
        yield
        return

    bank.query(f"SET GLOBAL innodb_snapshot_isolation = {value}")
    try:
        yield
    finally:
        bank.query("SET GLOBAL innodb_snapshot_isolation = DEFAULT")


@cases(is_node_or_go_on_mysql)
@pytest.mark.parametrize("isolation", ["OFF", "ON"])
def test_node_and_go_check_the_snapshot_and_leave_none(
    case: tuple[Layer, str], command: list[str], bank: Bank, url: str, isolation: str
) -> None:
    # Oracle's MySQL has no compound statements, and cannot prepare a savepoint for Go.
    needs_mariadb = is_node_function_on_mysql(*case) or case[0].name == "implicit"
    keeps_snapshot = needs_mariadb and "MariaDB" not in bank.query("SELECT VERSION()")[0][0]
    waiting = "SELECT 1 FROM information_schema.processlist WHERE time > 0 AND info LIKE '%_fence%'"

    with snapshot_isolation(bank, isolation), closing(Teller(command, url)) as teller:
        # The first round creates the row of the fence, and the last has a new and an old one.
        for names in [LOCK], [LOCK], ["a", LOCK]:
            bank.query("UPDATE account SET balance = 100")
            assert teller.play("idle", names) == "idle", teller.detail
            bank.query("UPDATE account SET balance = 50")

            assert teller.play("go on") == "done", teller.detail
            assert bank.balance() == (90 if keeps_snapshot else 40)

        # An earlier holder commits during the fence: after the caller's first read, or before it.
        for scenario, outcome in ("withdrawing", "invalid"), ("example", "done"):
            for has_row in False, True:
                bank.reset()
                if has_row:
                    bank.record_holder(LOCK, 1)
                statement = bank.statement(LOCK, token=2)

                with closing(bank.connect()) as previous:
                    previous.begin()
                    previous.cursor().execute(statement.sql, statement.parameters)
                    teller.begin(scenario)
                    eventually(lambda: bank.query(f"{waiting} AND id <> CONNECTION_ID()"))
                    previous.commit()

                assert teller.outcome() == outcome, teller.detail
                assert outcome == "done" or "retry in a new transaction" in teller.detail


@cases(lambda layer, server: layer.language == "node" and server == "mariadb")
def test_node_undoes_no_statement_that_is_sent_during_a_fence(
    command: list[str], bank: Bank, url: str
) -> None:
    with closing(Teller(command, url)) as teller:
        # The first round creates the fence's row. How the statements interleave varies.
        for _ in range(15):
            bank.query("UPDATE account SET balance = 100")
            assert teller.play("interleaved") == "done", teller.detail
            assert bank.balance() == 50


@cases(is_node_function_on_mysql)
def test_a_function_gets_one_statement_at_a_time(command: list[str], bank: Bank, url: str) -> None:
    with closing(Teller(command, url)) as teller:
        assert teller.play("one at a time") == "done", teller.detail

    assert bank.balance() == 90


@pytest.mark.parametrize(
    "case", [(MYSQL2, "mariadb"), (DATABASE_SQL, "mariadb")], ids=["node", "go"]
)
def test_a_server_without_variables_is_fenced(command: list[str], bank: Bank, url: str) -> None:
    with closing(Teller(command, url)) as teller:
        assert teller.play("without variables") == "done", teller.detail
        assert (bank.balance(), list(bank.tokens())) == (80, [LOCK])

        bank.record_holder(LOCK)
        assert teller.play("without variables") == "stale", teller.detail


@pytest.mark.parametrize(
    "case", [(MYSQL2, "mariadb"), (DATABASE_SQL, "mariadb")], ids=["node", "go"]
)
def test_a_first_fence_after_a_read_locks_no_gap(command: list[str], bank: Bank, url: str) -> None:
    bank.query("TRUNCATE leasehold_fence")

    with closing(Teller(command, url)) as teller:
        assert teller.play("withdrawing") == "idle", teller.detail

        neighbours = "INSERT INTO leasehold_fence VALUES ('a', 1, ''), ('z', 1, '')"
        bank.query("SET innodb_lock_wait_timeout = 5", neighbours)

        assert teller.play("go on") == "done", teller.detail


@pytest.mark.parametrize(
    "case", [(MYSQL2, "mariadb"), (DATABASE_SQL, "mariadb")], ids=["node", "go"]
)
@pytest.mark.parametrize("scenario", ["writing", "writing with a function"])
@each_stored_token
def test_node_and_go_wait_for_the_previous_holder_after_a_write(
    command: list[str], bank: Bank, url: str, scenario: str, stored_token: int | None
) -> None:
    if stored_token:
        bank.record_holder(LOCK, stored_token)
    statement = bank.statement(LOCK, token=2)

    with closing(Teller(command, url)) as teller, closing(bank.connect()) as previous:
        cursor = previous.cursor()
        cursor.execute("BEGIN")
        cursor.execute(statement.sql, statement.parameters)
        teller.begin(scenario)
        eventually(bank.has_blocked_statement)
        cursor.execute("UPDATE account SET balance = 50")
        cursor.execute("COMMIT")

        assert teller.outcome() == "done", teller.detail

    assert bank.balance() == 40
