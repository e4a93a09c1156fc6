"""The servers, the tellers and the lock that all tests of the data layers share."""

from collections.abc import Iterator
from contextlib import ExitStack
from functools import cache

import pytest

from leasehold_lock import Held, Locks, _protocol
from orms.bank import Bank
from orms.layers import Layer
from orms.tellers import LOCK, Programs
from orms.tests.cases import UrlOf
from testkit.databases import mariadb_server, pgbouncer_server, postgres_server


@pytest.fixture(scope="session")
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


@pytest.fixture(scope="session")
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
