"""The same scenarios through every data layer of Python, Node.js, Go and Rust, on its databases."""

import asyncio
import re
import subprocess
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import (
    AsyncExitStack,
    ExitStack,
    asynccontextmanager,
    closing,
    contextmanager,
    suppress,
)
from functools import cache, partial
from typing import Any

import asyncpg
import psycopg
import pytest
from pymysql.cursors import Cursor, SSCursor
from sqlalchemy import Column, Integer, MetaData, StaticPool, Table, create_engine, text
from sqlalchemy.ext.asyncio import async_sessionmaker, create_async_engine
from sqlalchemy.orm import Session, registry

from builds import CLIENTS
from leasehold_lock import Database, Fence, Held, InvalidRequest, Locks, Lost, _protocol
from leasehold_lock._fence_steps import rewrite_on_mysql
from orms.bank import LARGEST_TOKEN, Bank
from orms.layers import (
    DATABASE_SQL,
    IMPLICIT_DATABASE_SQL,
    IMPLICIT_MYSQL2,
    LAYERS,
    MYSQL2,
    PG,
    Layer,
)
from orms.tellers import LOCK, Programs, Teller
from testkit.conditions import eventually
from testkit.databases import mariadb_server, pgbouncer_server, postgres_server

# The builds belong to no single test, and may have to download their dependencies.
pytestmark = pytest.mark.timeout(func_only=True)

ODD_NAME = "it's \"账户\" \\' ? $1 :name %s; -- \U0001f600 42P01"
"""It has quotes, the placeholders of all libraries, and the code of another error."""

IDLE_TIMEOUT = "3s"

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

FUNCTION_WARNING = "the function that was passed to"
"""How each client begins a warning about the function of a fence."""

UrlOf = Callable[[str], str]


def cases(condition: Callable[[Layer, str], bool] = lambda *_: True) -> pytest.MarkDecorator:
    """Run a test for each layer and server that meet a condition."""
    chosen = [
        pytest.param(
            (layer, server),
            id=f"{layer.language}-{layer.name}-{server}",
            marks=[] if server in layer.short_servers else [pytest.mark.long],
        )
        for layer in LAYERS
        for server in layer.servers
        if condition(layer, server)
    ]
    return pytest.mark.parametrize("case", chosen)


@pytest.fixture(scope="module")
def url_of(tmp_path_factory: pytest.TempPathFactory) -> Iterator[UrlOf]:
    """Start each server when it is first used."""
    with ExitStack() as stack:

        @cache
        def url_of(server: str) -> str:
            match server:
                case "postgres":
                    return stack.enter_context(postgres_server())
                case "pgbouncer":
                    return stack.enter_context(pgbouncer_server(url_of("postgres")))
                case "mariadb":
                    return stack.enter_context(mariadb_server())
            return f"sqlite:///{tmp_path_factory.mktemp('sqlite')}/bank"

        yield url_of


@pytest.fixture(scope="module")
def programs(tmp_path_factory: pytest.TempPathFactory) -> Programs:
    return Programs(tmp_path_factory.mktemp("tellers"))


@pytest.fixture
def bank(case: tuple[Layer, str], url_of: UrlOf) -> Bank:
    _, server = case

    bank = Bank(url_of(server))
    bank.reset()
    return bank


@pytest.fixture
def command(case: tuple[Layer, str], programs: Programs, bank: Bank) -> list[str]:
    layer, _ = case
    return programs.command(layer, bank.url)


@pytest.fixture
def held(locks: Locks) -> Iterator[Held]:
    """Hold the lock in this process, which has logged no warning yet."""
    _protocol.warn_once.cache_clear()

    with locks.lock(LOCK) as held:
        yield held


def a_holder_withdraws_in_each_of_its_holds(teller: Teller, bank: Bank) -> None:
    assert teller.play("example") == "done", teller.detail
    first = bank.tokens()[LOCK]

    assert teller.play("example") == "done", teller.detail
    assert (bank.balance(), bank.tokens()[LOCK] > first) == (80, True)


def a_stale_holder_withdraws_nothing(teller: Teller, bank: Bank) -> None:
    bank.record_holder(LOCK)

    assert teller.play("example") == "stale", teller.detail
    assert (bank.balance(), bank.tokens()) == (100, {LOCK: LARGEST_TOKEN})


def a_set_fences_each_name(teller: Teller, bank: Bank) -> None:
    assert teller.play("example", ["b", "a"]) == "done", teller.detail

    tokens = bank.tokens()
    assert (bank.balance(), set(tokens), len(set(tokens.values()))) == (90, {"a", "b"}, 2)


def a_set_is_stale_if_its_last_name_is(teller: Teller, bank: Bank) -> None:
    bank.record_holder("b")

    assert teller.play("example", ["a", "b"]) == "stale", teller.detail
    assert (bank.balance(), bank.tokens()) == (100, {"b": LARGEST_TOKEN})


def a_name_stays_text(teller: Teller, bank: Bank) -> None:
    assert teller.play("example", [ODD_NAME]) == "done", teller.detail
    assert list(bank.tokens()) == [ODD_NAME]

    bank.record_holder(ODD_NAME)
    assert teller.play("example", [ODD_NAME]) == "stale", teller.detail


def a_fence_outside_a_transaction_fails(teller: Teller, _bank: Bank) -> None:
    assert teller.play("outside") == "invalid", teller.detail

    assert "begin one first" in teller.detail


def a_fence_outside_a_transaction_writes_nothing(teller: Teller, bank: Bank) -> None:
    assert teller.play("outside") == "invalid", teller.detail

    assert bank.tokens() == {}


def a_fence_rolls_back_with_its_transaction(teller: Teller, bank: Bank) -> None:
    bank.query("UPDATE account SET balance = 5")

    assert teller.play("example") == "failed", teller.detail
    assert (bank.balance(), bank.tokens()) == (5, {})


def fences_leave_savepoints_alone(teller: Teller, bank: Bank) -> None:
    assert teller.play("savepoints") == "done", teller.detail

    assert (bank.balance(), list(bank.tokens())) == (90, [LOCK])


def a_missing_table_is_named(teller: Teller, bank: Bank) -> None:
    bank.query("DROP TABLE leasehold_fence")

    assert teller.play("example") == "invalid", teller.detail
    assert "the table leasehold_fence" in teller.detail


def a_holder_reads_what_the_previous_one_commits(teller: Teller, bank: Bank) -> None:
    """On MySQL, a snapshot from before the fence would still have the old balance."""
    statement = bank.statement(LOCK, token=1)

    with closing(bank.connect()) as previous:
        cursor = previous.cursor()
        cursor.execute("BEGIN")
        cursor.execute(statement.sql, statement.parameters)

        teller.begin("example")
        eventually(bank.has_blocked_statement)
        cursor.execute("UPDATE account SET balance = 50")
        cursor.execute("COMMIT")

    assert teller.outcome() == "done", teller.detail
    assert bank.balance() == 40


def two_fences_may_run_at_once(teller: Teller, bank: Bank) -> None:
    assert teller.play("concurrent") == "done", teller.detail

    assert (bank.balance(), list(bank.tokens())) == (90, [LOCK])


@cases()
def test_a_layer_plays_every_scenario(
    case: tuple[Layer, str], command: list[str], bank: Bank, url: str, subtests: Any
) -> None:
    play_every_scenario(case, command, bank, url, subtests)


@cases(lambda _layer, server: server == "mariadb")
def test_a_layer_plays_every_scenario_without_checks(
    case: tuple[Layer, str], command: list[str], bank: Bank, url: str, subtests: Any
) -> None:
    with bank.ignoring_checks():
        play_every_scenario(case, command, bank, url, subtests)


def play_every_scenario(
    case: tuple[Layer, str], command: list[str], bank: Bank, url: str, subtests: Any
) -> None:
    layer, server = case
    scenarios = [
        a_holder_withdraws_in_each_of_its_holds,
        a_stale_holder_withdraws_nothing,
        a_set_fences_each_name,
        a_set_is_stale_if_its_last_name_is,
        a_name_stays_text,
        a_fence_outside_a_transaction_fails,
        a_fence_rolls_back_with_its_transaction,
        fences_leave_savepoints_alone,
        a_missing_table_is_named,
    ]
    if not layer.checks_after_writing:
        scenarios.append(a_fence_outside_a_transaction_writes_nothing)
    if server != "sqlite":  # it does not show who waits
        scenarios.append(a_holder_reads_what_the_previous_one_commits)
    if layer.language == "node":
        scenarios.append(two_fences_may_run_at_once)

    with closing(Teller(command, url)) as teller:
        for scenario in scenarios:
            with subtests.test(scenario.__name__):
                bank.reset()
                scenario(teller, bank)

    assert FUNCTION_WARNING not in teller.warnings


@cases(lambda _layer, server: server == "postgres")
def test_privileges_on_columns_are_enough(command: list[str], bank: Bank, url: str) -> None:
    columns = "(resource, token, claim)"
    bank.query(
        "CREATE ROLE clerk LOGIN",
        "GRANT SELECT, UPDATE ON account TO clerk",
        f"GRANT SELECT {columns}, INSERT {columns} ON leasehold_fence TO clerk",
        "GRANT UPDATE (token, claim) ON leasehold_fence TO clerk",
    )
    as_clerk = [argument.replace("//postgres@", "//clerk@") for argument in command]
    assert as_clerk != command

    try:
        with closing(Teller(as_clerk, url)) as teller:
            a_holder_withdraws_in_each_of_its_holds(teller, bank)
            bank.reset()
            a_stale_holder_withdraws_nothing(teller, bank)
    finally:
        bank.query("DROP OWNED BY clerk", "DROP ROLE clerk")


@pytest.fixture(scope="module")
def latin1_url(url_of: UrlOf) -> str:
    url = url_of("postgres")
    Bank(url).query("CREATE DATABASE latin ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0")
    return f"{url.rpartition('/')[0]}/latin"


@cases(lambda layer, server: layer.language != "python" and server == "postgres")
def test_all_languages_share_a_row_in_latin1(
    case: tuple[Layer, str], programs: Programs, latin1_url: str, url: str
) -> None:
    layer, _ = case
    bank = Bank(latin1_url)
    bank.reset()

    with closing(Teller(programs.command(layer, bank.url), url)) as teller:
        assert teller.play("example", ["café"]) == "done", teller.detail
        assert "café" in bank.tokens()

        bank.record_holder("café")
        assert teller.play("example", ["café"]) == "stale", teller.detail

    assert bank.balance() == 90


@pytest.mark.parametrize("name", ["café", "账户"], ids=["encodable", "not-encodable"])
def test_go_also_fences_the_row_of_a_parameter_in_latin1(
    programs: Programs, latin1_url: str, url: str, name: str
) -> None:
    bank = Bank(latin1_url)
    bank.reset()
    as_parameter = name.encode().decode("latin1")

    with closing(Teller(programs.command(DATABASE_SQL, bank.url), url)) as teller:
        assert teller.play("example", [name]) == "done", teller.detail
        assert as_parameter in bank.tokens()

        bank.record_holder(as_parameter)
        assert teller.play("example", [name]) == "stale", teller.detail

    assert bank.balance() == 90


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


@cases(lambda layer, server: layer.language == "node" and server == "postgres")
def test_node_survives_the_idle_timeout(command: list[str], bank: Bank, url: str) -> None:
    setting = "idle_in_transaction_session_timeout"
    idle = "SELECT 1 FROM pg_stat_activity WHERE state = 'idle in transaction'"
    bank.query(f"ALTER ROLE postgres SET {setting} = '{IDLE_TIMEOUT}'")

    with closing(Teller(command, url)) as teller:
        try:
            assert teller.play("idle") == "idle", teller.detail
        finally:
            bank.query(f"ALTER ROLE postgres RESET {setting}")
        eventually(lambda: not bank.query(idle))

        assert teller.play("go on") == "failed", teller.detail
        assert teller.play("example") == "done", teller.detail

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


each_stored_token = pytest.mark.parametrize("stored_token", [None, 1, 2])
"""The previous holder has the token 2. If that is stored, its commit leaves the row as it is."""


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
        pytest.skip("only MariaDB has innodb_snapshot_isolation")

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


@pytest.mark.parametrize("character_set", ["utf8mb4", "utf16"])
def test_python_rejection_without_checks_undoes_only_the_fence_on_mariadb(
    url_of: UrlOf, held: Held, caplog: pytest.LogCaptureFixture, character_set: str
) -> None:
    bank = Bank(url_of("mariadb"))

    with bank.ignoring_checks(), closing(bank.connect()) as connection:
        cursor = connection.cursor()
        cursor.execute(f"SET character_set_connection = {character_set}")
        cursor.execute("BEGIN")
        held.fence("mysql", cursor.execute)
        held.fence("mysql", cursor.execute)
        cursor.execute("UPDATE leasehold_fence SET token = token + 1, claim = 'newer'")

        with pytest.raises(Lost):
            held.fence("mysql", cursor.execute)
        cursor.execute("COMMIT")

        assert bank.tokens()[LOCK] == held.token + 1
    assert FUNCTION_WARNING not in caplog.text


def test_the_guide_tells_whether_mariadb_enforces_checks(url_of: UrlOf) -> None:
    guide = (CLIENTS.parent / "docs/guides/fencing.md").read_text()
    (query,) = re.findall(r"```sql\n(BEGIN;.*?)```", guide, re.DOTALL)
    bank = Bank(url_of("mariadb"))
    bank.reset()

    with pytest.raises(Exception, match="a_newer_holder_has_written"):
        bank.query(*query.splitlines())

    with bank.ignoring_checks():
        before = bank.tokens()
        bank.query(*query.splitlines())
        assert bank.tokens() == before


def test_python_interrupted_rewrite_admits_no_older_holder(url_of: UrlOf) -> None:
    bank = Bank(url_of("mariadb"))
    bank.reset()
    bank.record_holder(LOCK, 8)

    bank.query(next(rewrite_on_mysql(LOCK, Fence(8, "0" * 32))))

    assert bank.tokens() == {LOCK: 7}
    with pytest.raises(Exception, match="a_newer_holder_has_written"):
        bank.record_holder(LOCK, 7)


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


@pytest.mark.parametrize("language", ["node", "go"])
def test_a_program_of_0_4_0_still_fences(language: str, url_of: UrlOf, programs: Programs) -> None:
    urls = [url_of("postgres"), url_of("mariadb")]
    for url in urls:
        Bank(url).query("DROP TABLE IF EXISTS leasehold_fence")

    assert subprocess.run([*programs.compatibility_test(language), *urls]).returncode == 0


def is_node_or_go_on_mysql(layer: Layer, server: str) -> bool:
    return layer.language in ("node", "go") and server == "mariadb"


PREPARING_LAYERS = ("drivers/mysql2-prepared", "libraries/prisma", "implicit")
"""Oracle's MySQL cannot prepare a savepoint, so there these keep the check's snapshot."""


@contextmanager
def snapshot_isolation(bank: Bank, value: str) -> Iterator[None]:
    if not bank.query("SHOW VARIABLES LIKE 'innodb_snapshot_isolation'"):
        if value == "ON":
            pytest.skip("only MariaDB has innodb_snapshot_isolation")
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
    layer, _ = case
    is_mariadb = "MariaDB" in bank.query("SELECT VERSION()")[0][0]
    keeps_snapshot = layer.name in PREPARING_LAYERS and not is_mariadb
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
        for balance in 50, 0:
            assert teller.play("interleaved") == "done", teller.detail
            assert bank.balance() == balance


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
