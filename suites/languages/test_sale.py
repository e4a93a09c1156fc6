"""Buyers in five languages sell one stock while their lock fails. Only fences keep it right."""

import os
import re
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

from builds import CLIENTS
from conformance.processes import redis_server
from leasehold_lock._program import find_program
from sale.buyers import LANGUAGES, Buyer, build
from sale.scenarios import Fault, Overlap, Sale
from sale.stores import LockServer, RedisStore, SqlStore
from testkit.databases import mariadb_server, postgres_server

# The builds belong to no single test, and may have to download their dependencies.
pytestmark = pytest.mark.timeout(func_only=True)

GUIDE = (CLIENTS.parent / "docs/guides/fencing.md").read_text()

STORES = ["postgres", "mariadb", "redis"]

Commands = dict[str, list[str]]
Stores = dict[str, SqlStore | RedisStore]


@pytest.fixture(scope="module")
def commands(tmp_path_factory: pytest.TempPathFactory) -> Commands:
    return build(tmp_path_factory.mktemp("buyers"))


@pytest.fixture(scope="module")
def stores(url: str) -> Iterator[Stores]:
    with postgres_server() as postgres, mariadb_server() as mariadb:
        yield {
            "postgres": SqlStore(postgres),
            "mariadb": SqlStore(mariadb),
            "redis": RedisStore(url),
        }


@pytest.fixture
def postgres(stores: Stores) -> SqlStore:
    store = SqlStore(stores["postgres"].url)
    store.reset(pieces=100)
    return store


@pytest.fixture(scope="module")
def lock_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LockServer]:
    with ExitStack() as stack:
        yield LockServer(tmp_path_factory.mktemp("locks"), stack)


def addresses(stores: Stores) -> dict[str, str]:
    return {f"{name.upper()}_URL": store.url for name, store in stores.items()}


@contextmanager
def start_buyers(commands: Commands, stores: Stores, **locks: str) -> Iterator[list[Buyer]]:
    with ExitStack() as stack:
        yield [
            stack.enter_context(closing(Buyer(each, commands[each], addresses(stores) | locks)))
            for each in LANGUAGES
        ]


@pytest.fixture(scope="module")
def buyers(commands: Commands, stores: Stores, lock_server: LockServer) -> Iterator[list[Buyer]]:
    with start_buyers(commands, stores, LEASEHOLD_URL=lock_server.url) as buyers:
        yield buyers


def plan(buyers: list[Buyer], form: str) -> list[Overlap]:
    """Let each buyer lose its lock before and after its fence. Only flushes are quick."""

    def for_each_buyer(fault: Fault) -> list[Overlap]:
        return [
            Overlap(old, buyers[number - 1], fault, is_after_fence)
            for number, old in enumerate(buyers)
            for is_after_fence in (False, True)
        ]

    stops, failovers = for_each_buyer("stop"), for_each_buyer("failover")
    if form == "short":
        stops, failovers = stops[:1], failovers[-1:]

    return for_each_buyer("flush") + stops + failovers


@pytest.mark.parametrize("mode", ["fenced", "unfenced"])
@pytest.mark.parametrize(
    ("store", "form"),
    [("postgres", "short")]
    + [pytest.param(store, "long", marks=pytest.mark.long) for store in STORES],
)
def test_only_an_unfenced_sale_oversells(
    buyers: list[Buyer], stores: Stores, lock_server: LockServer, store: str, mode: str, form: str
) -> None:
    pieces = 50 if form == "short" else 1000
    stores[store].reset(pieces)
    sale = Sale(lock_server, store, is_fenced=mode == "fenced")

    for overlap in plan(buyers, form):
        outcomes = sale.play(overlap)

        if mode == "fenced" and (store == "redis" or not overlap.is_after_fence):
            assert outcomes == {overlap.old: "stale", overlap.new: "sold"}, overlap.old.language
    sale.sell_out(buyers, flushes=pieces // 10)

    ledger = stores[store].ledger()
    print(f"{store}, {mode}: {len(ledger)} sold of {pieces}")
    if mode == "fenced":
        assert len(ledger) == pieces
        assert sorted(sale.reported) == sorted(ledger)
    else:
        assert len(ledger) > pieces


@pytest.mark.parametrize("language", LANGUAGES)
def test_mariadb_rejects_a_stale_buyer(buyers: list[Buyer], stores: Stores, language: str) -> None:
    buyer, store = buyers[LANGUAGES.index(language)], stores["mariadb"]
    store.reset(pieces=2)

    for purchase, outcome in (("first", "sold"), ("second", "stale")):
        buyer.acquire(f"fenced mariadb {purchase} stock")

        assert (buyer.finish(), store.ledger()) == (outcome, ["first"])
        store.record_newer_holder()


def test_tokens_above_2_to_the_53_are_stored_exactly(
    commands: Commands, stores: Stores, tmp_path: Path
) -> None:
    fallback = stores["postgres"].url
    with (
        redis_server(tmp_path) as (url, _),
        start_buyers(commands, stores, LEASEHOLD_URL=url, LEASEHOLD_FALLBACK=fallback) as buyers,
    ):
        for name, store in stores.items():
            store.reset(pieces=1000)

            for buyer in buyers:
                buy_with_odd_token(buyer, name)
                assert store.newest_token() == buyer.token > 2**53, (buyer.language, name)


def buy_with_odd_token(buyer: Buyer, store: str) -> None:
    """Above 2^53, a double would round such a token."""
    while True:
        buyer.acquire(f"fenced {store} large stock")
        assert buyer.finish() == "sold"

        if buyer.token % 2:
            return


def test_all_languages_fence_a_set_in_one_order(buyers: list[Buyer], postgres: SqlStore) -> None:
    # A locale, numbers and UTF-16 would each give another order than UTF-8 does.
    names = ["10", "9", "B", "a", "it's", "\uff5e", "\U0001f600"]
    postgres.query("ALTER TABLE leasehold_fence ADD position serial")

    for buyer in buyers:
        postgres.query("DELETE FROM leasehold_fence")
        buyer.acquire(f"fenced postgres set {' '.join(reversed(names))}")
        assert buyer.finish() == "sold"

        fenced = postgres.query("SELECT resource FROM leasehold_fence ORDER BY position")
        tokens = postgres.query("SELECT DISTINCT token FROM leasehold_fence")
        assert (fenced, len(tokens)) == (names, len(names)), buyer.language


def test_node_rejects_unsuitable_connections(commands: Commands, stores: Stores) -> None:
    for store in stores.values():
        store.reset(pieces=0)
    script = Path(commands["Node.js"][-1]).with_name("mistakes.mjs")

    assert subprocess.run(["node", script], env=os.environ | addresses(stores)).returncode == 0


@pytest.mark.parametrize(
    ("language", "example"),
    # `orms/tests` runs the SQL examples of the other languages.
    [(language, "redis") for language in LANGUAGES] + [("Spring", "postgres")],
)
def test_the_guide_withdraws_unless_its_holder_is_stale(
    buyers: list[Buyer], stores: Stores, language: str, example: str
) -> None:
    buyer = buyers[LANGUAGES.index(language)]
    store = stores[example]
    store.reset(pieces=0)

    for outcome in ("done", "stale"):
        buyer.send(f"guide {example}")

        assert (buyer.finish(), store.balance()) == (outcome, 90)
        store.record_newer_holder()


def run_shell_recipe(postgres: SqlStore, lock_server: LockServer, name: str = "account:7") -> int:
    (recipe,) = re.findall(r"```bash\n(.*?)```", GUIDE, re.DOTALL)
    path = f"{Path(find_program()).parent}:{os.environ['PATH']}"
    settings = {"PATH": path, "DATABASE_URL": postgres.url, "LEASEHOLD_URL": lock_server.url}

    script = recipe.replace("account:7", name)
    return subprocess.run(["bash", "-c", script], env=os.environ | settings).returncode


def test_the_shell_recipe_rejects_a_stale_holder_until_a_reset(
    postgres: SqlStore, lock_server: LockServer
) -> None:
    _, create_table, *_, reset = re.findall(r"```sql\n(.*?)```", GUIDE, re.DOTALL)
    postgres.query("DROP TABLE leasehold_fence", create_table)
    assert (run_shell_recipe(postgres, lock_server), postgres.balance()) == (0, 90)

    postgres.record_newer_holder()
    assert (run_shell_recipe(postgres, lock_server), postgres.balance()) == (3, 90)

    postgres.query(reset)
    assert (run_shell_recipe(postgres, lock_server), postgres.balance()) == (0, 80)


def test_the_shell_recipe_fences_the_true_name_in_latin1(
    postgres: SqlStore, lock_server: LockServer
) -> None:
    postgres.query("CREATE DATABASE latin ENCODING 'LATIN1' LOCALE 'C' TEMPLATE template0")
    latin = SqlStore(f"{postgres.url.rpartition('/')[0]}/latin")
    latin.reset(pieces=100)

    assert run_shell_recipe(latin, lock_server, "café") == 0

    assert latin.query("SELECT resource FROM leasehold_fence") == ["café"]
