"""The guide's payment is made exactly once, wherever it is interrupted before its retry."""

import re
import time
from collections.abc import Callable, Iterator
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Any

import psycopg
import pytest

from builds import CLIENTS
from leasehold_lock import Locks
from orms import layers
from orms.bank import Bank
from orms.layers import Layer
from orms.relay import Gate, Relay
from orms.tellers import LOCK, Programs, Teller
from testkit.conditions import LIMIT, eventually
from testkit.databases import postgres_server

# The builds belong to no single test, and may have to download their dependencies.
pytestmark = pytest.mark.timeout(func_only=True)

GUIDE = (CLIENTS.parent / "docs/guides/fencing.md").read_text()

ONE_PER_LANGUAGE = [layers.ASYNCPG, layers.PG, layers.DATABASE_SQL, layers.RUST_SQLX]
PAYERS = [layers.PSYCOPG, *ONE_PER_LANGUAGE]

TTL = 4.0
"""In seconds, for an attempt that is to lose its lock."""

CANCEL_DELAY = 0.1
"""For how many seconds a cancellation acts on a payment before that can go on."""

MAX_ATTEMPTS = 5

BLOCK_COMMITS = """
CREATE FUNCTION block() RETURNS trigger LANGUAGE plpgsql
  AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NULL; END';
CREATE CONSTRAINT TRIGGER block AFTER UPDATE ON account INITIALLY DEFERRED
  FOR EACH ROW EXECUTE FUNCTION block()
"""
"""Makes a withdrawal wait inside its commit while the test has an advisory lock."""


@dataclass
class Stage:
    teller: Teller
    relay: Relay
    bank: Bank
    locks: Locks


@dataclass
class Result:
    outcomes: list[str]
    """Of each attempt."""
    payments: int


Fault = Callable[[Stage, Gate], None]


def name_of(value: object) -> str | None:
    return f"{value.language}-{value.name}" if isinstance(value, Layer) else None


def long(*values: object) -> Any:
    return pytest.param(*values, marks=pytest.mark.long)


@pytest.fixture(scope="module")
def programs(tmp_path_factory: pytest.TempPathFactory) -> Programs:
    return Programs(tmp_path_factory.mktemp("tellers"))


@pytest.fixture(scope="module")
def bank() -> Iterator[Bank]:
    with postgres_server() as url:
        bank = Bank(url)
        (create_payment,) = re.findall(r"CREATE TABLE payment .*", GUIDE)
        bank.query("DROP TABLE payment", create_payment, BLOCK_COMMITS)
        yield bank


@pytest.fixture
def stage(layer: Layer, programs: Programs, bank: Bank, locks: Locks, url: str) -> Iterator[Stage]:
    bank.reset()

    with (
        closing(Relay(bank.url)) as relay,
        closing(Teller(programs.command(layer, relay.url), url)) as teller,
    ):
        yield Stage(teller, relay, bank, locks)


def disconnect(_stage: Stage, gate: Gate) -> None:
    gate.disconnects = True
    gate.is_open.set()


def cancel(stage: Stage, gate: Gate) -> None:
    stage.teller.cancel()
    time.sleep(CANCEL_DELAY)
    gate.is_open.set()


def pause(stage: Stage, gate: Gate) -> None:
    """Stop the teller until a rival has had its lock. The message at the gate goes on meanwhile."""
    stage.teller.stop()
    gate.is_open.set()

    with (
        stage.locks.lock(LOCK, timeout=LIMIT) as rival,
        psycopg.connect(stage.bank.url) as database,
    ):
        database.execute("SET lock_timeout = '100ms'")
        with suppress(psycopg.errors.LockNotAvailable):  # the teller has fenced
            rival.fence(database)

    stage.teller.resume()


def steps_of(stage: Stage, scenario: str) -> range:
    """Return the steps from the start of the connection to the response to the commit."""
    gate = stage.relay.watch_next_connection()
    assert stage.teller.play(scenario) == "done", stage.teller.detail

    (commit,) = [step for step in range(0, len(gate.messages), 2) if is_commit(gate.messages[step])]
    return range(commit + 2)


def is_commit(request: bytes) -> bool:
    return b"COMMIT" in request.upper()


def interrupt(stage: Stage, scenario: str, fault: Fault, step: int) -> Result:
    """Interrupt a call at one step, and retry it as the guide says."""
    stage.bank.reset()
    gate = stage.relay.watch_next_connection(stop_at=step)
    stage.teller.begin(scenario, ttl=TTL if fault is pause else 60)
    assert gate.is_reached.wait(LIMIT)

    fault(stage, gate)
    outcomes = [stage.teller.outcome()]
    if outcomes == ["stale"]:
        assert stage.bank.balance() == 100

    while outcomes[-1] != "done":
        assert len(outcomes) < MAX_ATTEMPTS, (outcomes, stage.teller.detail)
        outcomes.append(stage.teller.play(scenario))

    # A transaction that its caller has abandoned may still commit.
    busy = "SELECT FROM pg_stat_activity WHERE xact_start IS NOT NULL AND pid <> pg_backend_pid()"
    eventually(lambda: not stage.bank.query(f"{busy} AND backend_type = 'client backend'"))
    return Result(outcomes, payments=(100 - stage.bank.balance()) // 10)


@pytest.mark.parametrize(
    ("layer", "fault"),
    [
        (layers.ASYNCPG, cancel),
        (layers.DATABASE_SQL, cancel),
        (layers.RUST_SQLX, cancel),
        (layers.PG, disconnect),  # a statement of pg cannot be cancelled
        long(layers.PSYCOPG, cancel),
        *(long(layer, disconnect) for layer in PAYERS if layer is not layers.PG),
        *(long(layer, pause) for layer in PAYERS),
    ],
    ids=name_of,
)
def test_a_payment_is_made_once_after_a_fault_at_any_step(stage: Stage, fault: Fault) -> None:
    steps = steps_of(stage, "pay")

    results = [interrupt(stage, "pay", fault, step) for step in steps]

    print("first outcomes:", [result.outcomes[0] for result in results])
    assert [result.payments for result in results] == [1] * len(steps)
    assert sum(len(result.outcomes) > 1 for result in results) > len(steps) / 2


@pytest.mark.parametrize("layer", ONE_PER_LANGUAGE, ids=name_of)
def test_a_payment_is_made_once_after_a_pause_in_its_commit(stage: Stage) -> None:
    commit = steps_of(stage, "pay")[-2]

    result = interrupt(stage, "pay", pause, commit)

    assert (result.outcomes[0], result.payments) == ("lost", 1)


@pytest.mark.parametrize("layer", ONE_PER_LANGUAGE, ids=name_of)
def test_a_retry_without_a_key_pays_twice(stage: Stage) -> None:
    response_to_commit = steps_of(stage, "example")[-1]

    result = interrupt(stage, "example", disconnect, response_to_commit)

    assert result.payments == 2


@pytest.mark.parametrize(
    "layer",
    [
        layers.ASYNCPG,
        layers.DATABASE_SQL,
        layers.RUST_SQLX,
        long(layers.ASYNC_DJANGO),
        long(layers.ASYNC_SQLALCHEMY),
        long(layers.GORM),
        long(layers.SQLX),
        long(layers.BUN),
        long(layers.TOKIO_POSTGRES),
    ],
    ids=name_of,
)
def test_a_loss_does_not_cancel_the_commit_of_an_example(stage: Stage) -> None:
    assert stage.teller.play("example") == "done", stage.teller.detail

    with stage.bank.connect() as blocker:
        blocker.execute("SELECT pg_advisory_lock(1)")
        stage.teller.begin("example", ttl=TTL)
        eventually(stage.bank.has_blocked_statement)

        stage.locks.revoke(LOCK)
        time.sleep(TTL)
        assert stage.bank.has_blocked_statement()

    assert stage.teller.outcome() == "lost", stage.teller.detail
    eventually(lambda: stage.bank.balance() == 80)
