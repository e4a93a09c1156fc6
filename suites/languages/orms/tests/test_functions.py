"""Fences through the caller's function, which may hide results and errors, or roll back."""

from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any

import psycopg
import pytest

from leasehold_lock import Database, Held, InvalidRequest, Locks, Lost
from orms.bank import Bank
from orms.layers import DATABASE_SQL, IMPLICIT_DATABASE_SQL, IMPLICIT_MYSQL2, MYSQL2, PG, Layer
from orms.tellers import LOCK, Teller
from orms.tests.cases import FUNCTION_WARNING, UrlOf, cases

# The builds belong to no single test, and may have to download their dependencies.
pytestmark = pytest.mark.timeout(func_only=True)

NODE_LAYERS_WITH_A_FUNCTION = (
    "/mysql2-prepared",
    "/knex",
    "/typeorm",
    "/sequelize",
    "/drizzle",
    "/kysely",
    "/postgres-js",
    "/prisma",
)


@cases(lambda layer, _server: layer.name.endswith(NODE_LAYERS_WITH_A_FUNCTION))
def test_node_checks_a_function_without_results(
    case: tuple[Layer, str], command: list[str], bank: Bank, url: str
) -> None:
    layer, _ = case

    with closing(Teller(command, url)) as teller:
        # This library fails its transaction after any error, so also after the one for the proof.
        if layer.name.endswith("/postgres-js"):
            assert teller.play("silent") == "failed", teller.detail
            assert bank.balance() == 100

        assert teller.play("silent") == "done", teller.detail
        assert (bank.balance(), list(bank.tokens())) == (90, [LOCK])

        bank.record_holder(LOCK)
        assert teller.play("silent") == "stale", teller.detail

        assert teller.play("catching") == "invalid", teller.detail

    assert bank.balance() == 90


@pytest.mark.parametrize(("server", "database"), [("postgres", "postgres"), ("mariadb", "mysql")])
def test_python_checks_a_function_without_results(
    server: str, database: Database, url_of: UrlOf, locks: Locks
) -> None:
    bank = Bank(url_of(server))
    bank.reset()

    def execute(sql: str) -> object:
        return cursor.execute(sql)

    def silent(sql: str) -> None:
        execute(sql)

    with locks.lock(LOCK) as held, closing(bank.connect()) as connection:
        cursor = connection.cursor()

        for function in (execute, silent, silent):
            bank.reset()
            cursor.execute("BEGIN")
            cursor.execute("UPDATE account SET balance = 90")
            held.fence(database, function)
            cursor.execute("COMMIT")

            assert (bank.balance(), bank.tokens()) == (90, {LOCK: held.token})


def test_python_accepts_a_savepoint_around_each_statement(url_of: UrlOf, locks: Locks) -> None:
    bank = Bank(url_of("postgres"))
    bank.reset()

    def execute(sql: str) -> None:
        with connection.transaction():
            connection.execute(sql)

    with locks.lock(LOCK) as held, psycopg.connect(bank.url, autocommit=True) as connection:
        with pytest.raises(InvalidRequest, match="begin one first"):
            held.fence("postgres", execute)

        with connection.transaction():
            execute("UPDATE account SET balance = 90")
            held.fence("postgres", execute)

        assert (bank.balance(), bank.tokens()) == (90, {LOCK: held.token})


@cases(lambda layer, server: layer.name.endswith("/knex") and server == "postgres")
def test_node_accepts_a_savepoint_around_each_statement(
    command: list[str], bank: Bank, url: str
) -> None:
    with closing(Teller(command, url)) as teller:
        assert teller.play("nesting") == "done", teller.detail
        bank.record_holder(LOCK)
        assert teller.play("nesting") == "stale", teller.detail

    assert bank.balance() == 90


@cases(lambda layer, _server: layer.name.endswith(("/kysely", "/drizzle")))
def test_node_rejects_a_lazy_query(command: list[str], bank: Bank, url: str) -> None:
    with closing(Teller(command, url)) as teller:
        assert teller.play("building") == "invalid", teller.detail

    assert bank.balance() == 100


@pytest.mark.parametrize("scenario", ["lazy", "catching"])
@cases(
    lambda layer, server: layer.name.endswith(("/mysql2-prepared", "/knex")) and server == "mariadb"
)
def test_node_rejects_a_function_that_reports_no_error(
    command: list[str], bank: Bank, url: str, scenario: str
) -> None:
    bank.record_holder(LOCK)

    with closing(Teller(command, url)) as teller:
        assert teller.play(scenario) == "invalid", teller.detail
        assert teller.play(scenario) == "invalid", teller.detail

    assert bank.balance() == 100


def test_python_fences_in_a_pipeline(url_of: UrlOf, held: Held) -> None:
    bank = Bank(url_of("postgres"))
    bank.reset()

    def withdraw() -> None:
        with psycopg.connect(bank.url) as connection, connection.pipeline():
            held.fence("postgres", connection.execute)
            connection.execute("UPDATE account SET balance = balance - 10")

    withdraw()
    bank.record_holder(LOCK)

    # The error is the driver's own if it arrives after the fence has returned.
    with pytest.raises((psycopg.errors.CheckViolation, Lost)):
        withdraw()
    assert bank.balance() == 90


def test_python_rejects_hidden_errors_on_mariadb(url_of: UrlOf, held: Held) -> None:
    bank = Bank(url_of("mariadb"))
    bank.reset()
    bank.record_holder(LOCK)

    def catching(sql: str) -> object:
        with suppress(Exception):
            cursor.execute(sql)
        return cursor

    with closing(bank.connect()) as connection:
        cursor = connection.cursor()
        cursor.execute("BEGIN")
        with pytest.raises(InvalidRequest, match="do not catch its errors"):
            held.fence("mysql", catching)


def test_python_rejects_a_repeated_fence_only_if_stale(url_of: UrlOf, held: Held) -> None:
    bank = Bank(url_of("mariadb"))
    bank.reset()

    def catching(sql: str) -> object:
        with suppress(Exception):
            return cursor.execute(sql)
        return 0

    with closing(bank.connect()) as connection:
        cursor = connection.cursor()
        cursor.execute("BEGIN")
        held.fence("mysql", catching)
        held.fence("mysql", catching)

        cursor.execute("SELECT token FROM leasehold_fence")
        assert cursor.fetchone() == (held.token,)

        cursor.execute("UPDATE leasehold_fence SET token = token + 1, claim = 'newer'")
        with pytest.raises(InvalidRequest, match="do not catch its errors"):
            held.fence("mysql", catching)

        cursor.execute("SELECT token FROM leasehold_fence")
        assert cursor.fetchone() == (held.token + 1,)


def scenario_on(layer: Layer, server: str, scenario: str) -> Any:
    """Return a case that also runs without `--long`, and its scenario."""
    name = f"{layer.language}-{layer.name}-{server}-{scenario}"
    return pytest.param((layer, server), scenario, id=name)


@pytest.mark.parametrize(
    ("case", "scenario"),
    [
        scenario_on(MYSQL2, "mariadb", "rolling back"),
        scenario_on(MYSQL2, "mariadb", "without savepoints"),
        scenario_on(DATABASE_SQL, "mariadb", "without savepoints"),
    ],
)
def test_a_fence_keeps_earlier_writes(
    command: list[str], bank: Bank, url: str, scenario: str
) -> None:
    with closing(Teller(command, url)) as teller:
        assert teller.play(scenario) == "done", teller.detail

    assert (bank.balance(), list(bank.tokens())) == (80, [LOCK])
    assert "rolled back" not in teller.warnings


@pytest.mark.parametrize(
    ("case", "scenario"),
    [
        scenario_on(MYSQL2, "mariadb", "rolling back without savepoints"),
        scenario_on(DATABASE_SQL, "mariadb", "rolling back without savepoints"),
        scenario_on(DATABASE_SQL, "mariadb", "rolling back"),
    ],
)
def test_a_rollback_that_leaves_no_transaction_is_an_error(
    command: list[str], bank: Bank, url: str, scenario: str
) -> None:
    with closing(Teller(command, url)) as teller:
        assert teller.play(scenario) == "invalid", teller.detail

    assert (bank.balance(), bank.tokens()) == (100, {})


@pytest.mark.parametrize(
    ("case", "scenario"),
    [
        scenario_on(PG, "postgres", "nesting and restarting"),
        scenario_on(IMPLICIT_MYSQL2, "mariadb", "rolling back without savepoints"),
        scenario_on(IMPLICIT_DATABASE_SQL, "mariadb", "rolling back without savepoints"),
        scenario_on(IMPLICIT_DATABASE_SQL, "mariadb", "rolling back"),
    ],
)
def test_a_rollback_before_a_new_transaction_gets_a_warning(
    command: list[str], bank: Bank, url: str, scenario: str
) -> None:
    with closing(Teller(command, url)) as teller:
        assert teller.play(scenario) == "done", teller.detail
        assert (bank.balance(), list(bank.tokens())) == (90, [LOCK])

        bank.record_holder(LOCK)
        assert teller.play(scenario) == "stale", teller.detail

    assert teller.warnings.count("rolled back") == 1


def rolling_back(execute: Callable[[str], object], connection: Any) -> Callable[[str], object]:
    def execute_or_roll_back(sql: str) -> object:
        try:
            return execute(sql)
        except Exception:
            connection.rollback()
            raise

    return execute_or_roll_back


@pytest.mark.parametrize(("server", "database"), [("postgres", "postgres"), ("mariadb", "mysql")])
def test_python_accepts_a_function_that_rolls_back(
    server: str, database: Database, url_of: UrlOf, held: Held
) -> None:
    bank = Bank(url_of(server))
    bank.reset()

    with closing(bank.connect()) as connection:
        cursor = connection.cursor()
        cursor.execute("BEGIN")
        cursor.execute("UPDATE account SET balance = 90")
        held.fence(database, rolling_back(cursor.execute, connection))
        cursor.execute("COMMIT")

    assert (bank.balance(), bank.tokens()) == (90, {LOCK: held.token})


@pytest.mark.parametrize(("server", "database"), [("postgres", "postgres"), ("mariadb", "mysql")])
def test_python_rejects_a_rollback_without_results(
    server: str, database: Database, url_of: UrlOf, held: Held
) -> None:
    bank = Bank(url_of(server))
    bank.reset()

    def silent(sql: str) -> None:
        cursor.execute(sql)

    with closing(bank.connect()) as connection:
        cursor = connection.cursor()
        cursor.execute("BEGIN")
        with pytest.raises(InvalidRequest, match="return the cursor or the row count"):
            held.fence(database, rolling_back(silent, connection))

    assert bank.tokens() == {}


def test_python_reports_a_rollback_on_mariadb(
    url_of: UrlOf, held: Held, caplog: pytest.LogCaptureFixture
) -> None:
    bank = Bank(url_of("mariadb"))
    bank.reset()

    def execute(sql: str) -> None:
        if "SAVEPOINT" in sql:
            raise NotImplementedError("Oracle's MySQL cannot prepare a savepoint")
        rolling_back(connection.cursor().execute, connection)(sql)

    with closing(bank.connect()) as connection:
        connection.begin()
        with pytest.raises(InvalidRequest, match="without rolling back"):
            held.fence("mysql", execute)
        assert bank.tokens() == {}

        connection.autocommit(False)
        held.fence("mysql", execute)
        connection.commit()

    assert "rolled back" in caplog.text
    assert bank.tokens() == {LOCK: held.token}


def test_python_reports_a_rollback_on_postgres(
    url_of: UrlOf, held: Held, caplog: pytest.LogCaptureFixture
) -> None:
    bank = Bank(url_of("postgres"))
    bank.reset()

    def nesting(sql: str) -> None:
        connection.execute("SELECT 1")  # without autocommit, this begins a transaction
        with connection.transaction():
            connection.execute(sql)

    with psycopg.connect(bank.url) as connection:
        held.fence("postgres", nesting)
        assert FUNCTION_WARNING not in caplog.text

        held.fence("postgres", rolling_back(nesting, connection))

    assert "rolled back" in caplog.text
    assert bank.tokens() == {LOCK: held.token}
