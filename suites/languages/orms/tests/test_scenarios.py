"""The same scenarios through every data layer of Python, Node.js, Go and Rust, on its databases."""

from contextlib import closing
from typing import Any

import pytest

from orms.bank import LARGEST_TOKEN, Bank
from orms.layers import DATABASE_SQL, Layer
from orms.tellers import LOCK, Programs, Teller
from orms.tests.cases import FUNCTION_WARNING, UrlOf, cases
from testkit.conditions import eventually

# The builds belong to no single test, and may have to download their dependencies.
pytestmark = pytest.mark.timeout(func_only=True)

ODD_NAME = "it's \"账户\" \\' ? $1 :name %s; -- \U0001f600 42P01"
"""It has quotes, the placeholders of all libraries, and the code of another error."""

IDLE_TIMEOUT = "3s"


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
