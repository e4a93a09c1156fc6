"""Generated programs must pass the checks of `applications/checks.py` on each layer and server.

To replay a failure, run the long test with `LEASEHOLD_SEED` set to its seed. To try another
checkout of the client, add `-o "pythonpath=. .. CHECKOUT/clients/python/src"`.
"""

import os
import random
import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import cache
from typing import Any

import pytest

import leasehold_lock
from applications.checks import EXCEPTIONS, Checker
from applications.drivers import Driver
from applications.interpreter import Fencing, Interpreter, fence_with_call, fence_with_statement
from applications.layer import Layer
from applications.programs import Program, Step, generate, shrink
from applications.shop import Shop
from applications.with_django import Django
from applications.with_sqlalchemy import WithAsyncSession, WithSession
from builds import CLIENTS
from testkit.databases import mariadb_server, postgres_server

SERVERS = ("postgres", "mariadb", "mariadb-snapshot-isolation")

PROGRAMS: dict[type[Layer], int] = {Driver: 20, Django: 12, WithSession: 30, WithAsyncSession: 12}
"""How many programs each layer runs on each server."""

LONG_FACTOR = 40

CheckerOf = Callable[[type[Layer], str, Fencing], Checker]

each_layer = pytest.mark.parametrize("layer", PROGRAMS, ids=lambda layer: layer.__name__)
each_server = pytest.mark.parametrize("server", SERVERS)


@pytest.fixture(scope="module")
def url_of() -> Iterator[Callable[[str], str]]:
    """Start each server when it is first used."""
    servers = {"postgres": postgres_server, "mariadb": mariadb_server}

    with ExitStack() as stack:
        yield cache(lambda name: stack.enter_context(servers[name]()))


@pytest.fixture
def checker_of(url_of: Callable[[str], str]) -> Iterator[CheckerOf]:
    with ExitStack() as stack:

        def checker_of(layer: type[Layer], server: str, fencing: Fencing) -> Checker:
            name, _, setting = server.partition("-")
            shop = Shop(url_of(name), has_snapshot_isolation=bool(setting))
            stack.enter_context(closing(shop))
            if setting and not shop.session_setup:
                pytest.skip("the server lacks innodb_snapshot_isolation")

            locks = stack.enter_context(leasehold_lock.connect("memory:"))
            return Checker(stack.enter_context(closing(layer(shop))), locks, fencing)

        yield checker_of


def first_failure(checker: Checker, seeds: range) -> str | None:
    return next(filter(None, map(checker.find_failure, seeds)), None)


def require_no_failure(checker: Checker, seeds: range) -> None:
    if failure := first_failure(checker, seeds):
        pytest.fail(failure, pytrace=False)

    # Programs that break by themselves, or that no earlier holder precedes, would prove nothing.
    print(dict(checker.tally))
    assert checker.tally["controls that finish"] > len(seeds) * 0.8
    assert checker.tally["earlier holders"] > len(seeds) * 0.5
    assert checker.tally["loops"] > 0


@each_server
@each_layer
def test_programs_come_to_no_harm_and_lose_no_update(
    checker_of: CheckerOf, layer: type[Layer], server: str
) -> None:
    first = SERVERS.index(server) * PROGRAMS[layer]

    checker = checker_of(layer, server, fence_with_call)

    require_no_failure(checker, range(first, first + PROGRAMS[layer]))


@pytest.mark.long
@each_server
@each_layer
def test_many_new_programs_pass_too(checker_of: CheckerOf, layer: type[Layer], server: str) -> None:
    first = int(os.environ.get("LEASEHOLD_SEED") or random.getrandbits(48))

    checker = checker_of(layer, server, fence_with_call)

    require_no_failure(checker, range(first, first + PROGRAMS[layer] * LONG_FACTOR))


async def fence_and_take_a_snapshot(interpreter: Interpreter, held: Any) -> None:
    await fence_with_call(interpreter, held)
    await interpreter.layer.execute("SELECT COUNT(*) FROM leasehold_fence")


async def fence_and_reject_entities(interpreter: Interpreter, held: Any) -> None:
    await fence_with_call(interpreter, held)
    if interpreter.entities:
        raise leasehold_lock.InvalidRequest("other members")


async def fence_and_query_each_entity(interpreter: Interpreter, held: Any) -> None:
    await fence_with_call(interpreter, held)
    for _ in interpreter.entities:
        await interpreter.layer.execute("SELECT 1")


@pytest.mark.parametrize(
    ("layer", "server", "fencing", "symptom"),
    [
        (Driver, "mariadb", fence_and_take_a_snapshot, "other results"),
        (Driver, "postgres", fence_and_reject_entities, "rejection"),
        (Driver, "postgres", fence_and_query_each_entity, "superlinear statements"),
        (WithSession, "postgres", fence_with_statement, "lost update"),
    ],
)
def test_the_checks_find_a_faulty_fence(
    checker_of: CheckerOf, layer: type[Layer], server: str, fencing: Fencing, symptom: str
) -> None:
    checker = checker_of(layer, server, fencing)

    failure = first_failure(checker, range(100))

    assert re.match(rf"seed \d+: {symptom}\n", failure or ""), failure


def test_a_program_shrinks_to_the_steps_that_matter() -> None:
    def has_fence(program: Program) -> bool:
        return any(step.kind == "fence" for step in program.walk())

    for seed in range(20):
        shortest = shrink(generate(seed), has_fence)

        assert (shortest.steps, shortest.options) == ((Step("fence"),), ())


def test_the_manual_lists_the_same_exceptions() -> None:
    guide = (CLIENTS.parent / "docs/guides/fencing.md").read_text()
    section = guide.partition("\n### Exceptions\n")[2].partition("\n#")[0]

    assert re.findall(r"^- \*\*(.+?)\.\*\*", section, re.MULTILINE) == list(EXCEPTIONS)
