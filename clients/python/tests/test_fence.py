"""What a lock protects refuses the writes of a late holder."""

import re
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest
import redis

from conftest import KINDS
from leasehold_lock import (
    MYSQL_FENCE_TABLE,
    POSTGRES_FENCE_TABLE,
    Fence,
    InvalidRequest,
    Locks,
    _fence,
)
from manual import run_block

ROOT = Path(__file__).parents[3]
RUST = ROOT / "crates/leasehold/src/fence"
GUIDE = "docs/guides/fencing.md"
ORM_GUIDE = "docs/guides/fencing-orms.md"


@pytest.fixture
def fences(locks: Locks, name: str) -> tuple[Fence, Fence]:
    """Return the fence of a holder, and that of its successor."""
    with locks.lock(name) as first:
        pass
    with locks.lock(name) as second:
        assert (second.fence().token, second.fence().claim) == (second.token, second.claim)
    return first.fence(), second.fence()


def test_a_table_refuses_a_late_holder(fences: tuple[Fence, Fence]) -> None:
    database = sqlite3.connect(":memory:")

    def write(fence: Fence) -> None:
        statement = fence.sql("order:123", sqlite3.paramstyle)
        database.execute(statement.create_table)
        with database:
            database.execute(statement.sql, statement.parameters)

    late, newest = fences
    for fence in (late, newest, newest):
        write(fence)
    with pytest.raises(sqlite3.IntegrityError, match="a_newer_holder_has_written"):
        write(late)
    database.close()


def test_the_table_can_be_created_before_any_lock(locks: Locks, name: str) -> None:
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute(POSTGRES_FENCE_TABLE)

        with locks.lock(name) as held, database:
            held.fence(database)

        assert database.execute("SELECT token FROM leasehold_fence").fetchall() == [(held.token,)]


def test_the_guide_reads_a_missing_key_as_zero(locks: Locks, url: str, name: str) -> None:
    examples = re.findall(r"```python\n(.*?)```", (ROOT / GUIDE).read_text(), re.DOTALL)
    (example,) = [each for each in examples if "redis_read" in each]

    with redis.Redis.from_url(url) as client:
        run_block(example.replace("balance:7", name), {"locks": locks, "client": client})

        assert client.get(name) == b"-10"


def test_a_value_in_redis_refuses_a_late_holder(
    url: str, name: str, fences: tuple[Fence, Fence]
) -> None:
    late, newest = fences
    with redis.Redis.from_url(url) as client:
        for value, fence in enumerate((late, newest, newest)):
            client.eval(*fence.redis(f"{name}:stock", value))
        with pytest.raises(redis.ResponseError, match="STALE"):
            client.eval(*late.redis(f"{name}:stock", 7))
        assert client.get(f"{name}:stock") == b"2"


def test_a_fenced_read_shuts_out_an_older_reader(
    url: str, name: str, fences: tuple[Fence, Fence]
) -> None:
    late, newest = fences
    with redis.Redis.from_url(url) as client:
        client.set(name, 1)

        assert [client.eval(*fence.redis_read(name)) for fence in fences] == [b"1", b"1"]

        with pytest.raises(redis.ResponseError, match="STALE"):
            client.eval(*late.redis(name, 0))
        client.eval(*newest.redis(name, 0))


@pytest.mark.parametrize("kind", KINDS)
def test_an_exclusive_holder_fences_without_a_warning(
    locks: Locks, name: str, kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    with KINDS[kind](locks, name) as held, locks.resume(held.detach(600)) as resumed:
        assert held.fences()[name] == held.fence()
        assert resumed.fences()[name] == resumed.fence()

    assert "cannot fence" not in caplog.text


@pytest.mark.parametrize("kind", ["reader", "permit", "downgraded"])
def test_a_shared_holder_cannot_fence(
    locks: Locks, name: str, kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    kinds = {
        "reader": locks.read_lock(name),
        "permit": locks.semaphore(name, 2),
        "downgraded": locks.write_lock(name),
    }
    with kinds[kind] as held:
        if kind == "downgraded":
            held.downgrade()

        with locks.resume(held.detach(600)) as resumed:
            for each in (held, resumed):
                assert each.fence().token == each.token
                with pytest.raises(InvalidRequest, match="cannot fence"):
                    each.fences()

    assert caplog.text.count("cannot fence") == 1


def test_a_fence_travels_as_text(fences: tuple[Fence, Fence]) -> None:
    for fence in fences:
        assert Fence.parse(str(fence)) == fence
    for text in ("", "7", f"0-{'0' * 32}", "7-x", "-1-2", f"{2**63}-{'0' * 32}", f"7-{'0' * 32}\n"):
        with pytest.raises(InvalidRequest):
            Fence.parse(text)


def test_drivers_get_the_parameters_in_their_style() -> None:
    fence = Fence(7, "0" * 32)
    assert "VALUES (%s, %s, %s)" in fence.sql("a").sql
    assert "VALUES (?, ?, ?)" in fence.mysql("a", "qmark").sql
    assert "VALUES ($1, $2, $3)" in fence.sql("a", "numeric_dollar").sql
    with pytest.raises(InvalidRequest, match="numeric_dollar"):
        fence.sql("a", "named")


@pytest.mark.parametrize(
    ("file", "text"),
    [
        ("table.sql", POSTGRES_FENCE_TABLE),
        ("mysql_table.sql", MYSQL_FENCE_TABLE),
        ("mysql_write.sql", Fence(7, "").mysql("a", "qmark").sql),
        ("mysql_lock_row.sql", re.sub(r"\$\d", "?", _fence.MYSQL_LOCK_ROW)),
        ("mysql_snapshot_check.sql", re.sub(r"\$\d", "?", _fence.MYSQL_SNAPSHOT_CHECK)),
        ("write.lua", _fence.REDIS_WRITE),
        ("read.lua", _fence.REDIS_READ),
    ],
)
def test_holders_in_rust_and_python_use_the_same_statements(file: str, text: str) -> None:
    lines = (RUST / file).read_text().splitlines()
    assert text.splitlines() == [line for line in lines if not re.match("--", line)]


def squeeze(code: str) -> str:
    """Remove the layout, and the differences between placeholders."""
    return re.sub(r"\$\d|:'\w+'", "?", "".join(code.split()))


def read_all(*patterns: str) -> str:
    return squeeze("".join(file.read_text() for each in patterns for file in ROOT.glob(each)))


@pytest.mark.parametrize(
    "sources",
    [
        "clients/java/core/src/main/*/dev/leasehold/*.*",
        "clients/node/src/fence.ts",
        "clients/go/fence*.go",
    ],
)
def test_the_other_languages_use_the_same_statements(sources: str) -> None:
    """The writes themselves are compared in `test_fence_cases.py`."""
    code = read_all(sources)
    statements = [POSTGRES_FENCE_TABLE, MYSQL_FENCE_TABLE]
    statements += [_fence.MYSQL_LOCK_ROW, _fence.MYSQL_SNAPSHOT_CHECK]

    # The scripts share all but their last line.
    for script in (_fence.REDIS_READ, _fence.REDIS_WRITE):
        statements += script.rsplit("\n", 1)

    assert [each for each in statements if squeeze(each) not in code] == []


def test_the_guide_has_the_same_statements() -> None:
    for statement in (POSTGRES_FENCE_TABLE, _fence.WRITE, MYSQL_FENCE_TABLE):
        assert squeeze(statement) in read_all(GUIDE)


def as_in_the_manual(code: str) -> str:
    """Remove the tellers' type annotations, and choose PostgreSQL wherever they take a database."""
    code = re.sub(r"(?m)^ *(async )?def .*", lambda line: without_types(line[0]), code)

    for general, for_postgres in {
        "lock.fence(database,": 'lock.fence("postgres",',
        "hold.Fence(database,": "hold.Fence(leasehold.Postgres,",
        "fence(hold, ctx, tx)": "hold.FencePostgres(ctx, tx)",
        "$dialect": "Postgres",
        "$pool": "PgPool",
        "$connection": "PgConnection",
    }.items():
        code = code.replace(general, for_postgres)
    return code


def without_types(signature: str) -> str:
    return re.sub(r": \w+| -> None", "", signature)


@pytest.mark.parametrize(("page", "count"), [(GUIDE, 17), (ORM_GUIDE, 19)])
def test_the_code_of_the_guide_is_what_the_tests_run(page: str, count: int) -> None:
    sources = [
        "suites/languages/sale/rust/guide.rs",
        "crates/leasehold-bench/examples/teller/*.rs",
        "suites/rust-orms/src/*.rs",
        "suites/languages/sale/guide.py",
        "suites/languages/orms/*.py",
        "clients/java/spring-tests/boot-3/src/test/java/bank/*",
        "clients/java/spring-tests/boot-4/src/test/java/sale/Guide.java",
        "clients/node/test/sale/guide.mjs",
        "clients/node/test/orms/*/*.mjs",
        "clients/go/dev/buyer/guide.go",
        "clients/go/dev/teller/*.go",
    ]
    code = "".join(file.read_text() for each in sources for file in ROOT.glob(each))
    tested = squeeze(as_in_the_manual(code))

    pattern = r"```(?:java|python|js|go|rust,no_run|rust,ignore)\n(.*?)```"
    blocks = re.findall(pattern, (ROOT / page).read_text(), re.DOTALL)
    assert len(blocks) >= count
    blocks += re.findall(r"```java\n(@Locked.*?)```", (ROOT / "README.md").read_text(), re.DOTALL)

    without_imports = [re.sub(r"(?m)^use .*", "", block) for block in blocks]
    assert [block for block in without_imports if squeeze(block) not in tested] == []
