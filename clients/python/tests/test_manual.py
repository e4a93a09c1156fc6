"""The Python examples of the manual. Each page has a process, since some change global state.

`suites/languages` runs the jobs guide, the fencing guide and the page on production.
"""

import re
from pathlib import Path
from textwrap import dedent

import psycopg
import redis

from conformance.ports import free_port
from conftest import LIMIT, Start, redis_server
from leasehold_lock import POSTGRES_FENCE_TABLE
from manual import blocks
from testkit.databases import postgres_server

TESTS = Path(__file__).parent
DOCS = TESTS.parents[2] / "docs"


def read(path: str) -> str:
    return (DOCS / path).read_text()


def for_server(page: str, url: str) -> str:
    page = page.replace("redis://localhost", url)
    return re.sub(r"\btimeout=5\b", f"timeout={LIMIT}", page)  # for a slow machine


def run(start: Start, url: str, page: str, *, before: str = "", after: str = "") -> None:
    """Run a page's examples between two scripts. The second finds their output in `printed`."""
    script = [
        f"sys.path.append({str(TESTS)!r}); import manual",
        "del leasehold_lock, locks, threading",  # the page must define these itself
        dedent(before),
        f"printed = manual.run_page({for_server(page, url)!r}, globals())",
        dedent(after),
        "say('done')",
    ]
    start("\n".join(script)).says("done", 4 * LIMIT)


def test_the_readme_runs(start: Start, url: str) -> None:
    run(start, url, read("../clients/python/README.md"))


def test_the_function_of_the_main_readme_is_fenced(start: Start, url: str) -> None:
    after = """
        import pytest

        withdraw(7, 10)

        with psycopg.connect(shop) as newer_holder:
            newer_holder.execute("UPDATE leasehold_fence SET token = token * 2")
        with pytest.raises(leasehold_lock.Lost):
            withdraw(7, 10)
    """

    with postgres_server() as shop, psycopg.connect(shop, autocommit=True) as database:
        database.execute(POSTGRES_FENCE_TABLE)
        database.execute("CREATE TABLE account AS SELECT 7 AS id, 100 AS balance")
        page = read("../README.md").replace("dbname=shop", shop)

        run(start, url, page, before=f"shop = {shop!r}", after=after)

        assert database.execute("SELECT balance FROM account").fetchall() == [(90,)]


def test_the_python_page_runs(start: Start, url: str) -> None:
    before = """
        from django.conf import settings
        database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
        settings.configure(DATABASES={"default": database})
    """
    after = "assert not printed, printed"

    run(start, url, read("clients/python.md"), before=before, after=after)


def test_the_page_on_redis_py_runs(start: Start, url: str) -> None:
    after = """
        assert printed[-1].startswith("the fencing token is"), printed
        assert len(printed) == 1, printed
    """

    run(start, url, read("clients/redis-py.md"), after=after)


def test_set_nx_and_leasehold_hold_the_same_key(start: Start, tmp_path: Path) -> None:
    page = read("concepts/from-setnx-or-redisson.md")
    # This repeats both examples, and competes for the lock during each payment.
    after = """
        key, taken = "order:123:pay", []
        other = leasehold_lock.connect(store + "?prefix=")

        def pay(order):
            with other.lock(key).try_acquire() as held:
                taken.append((held, client.set(key, "other", nx=True)))

        for block in manual.blocks(page, "python"):
            manual.run_block(block, globals())
            assert not client.exists(key)
        assert taken == [(None, None)] * 2, taken
    """

    with redis_server(tmp_path) as (url, _):
        before = f"store = {url!r}; page = {for_server(page, url)!r}"
        run(start, url, page, before=before, after=after)


def test_the_quick_start_runs(start: Start, url: str) -> None:
    after = "assert printed[-1].startswith('paid, with token'), printed"

    run(start, url, read("getting-started/quick-start.md"), after=after)


def test_the_page_on_using_locks_runs(start: Start, url: str) -> None:
    before = f"import leasehold_lock; locks = leasehold_lock.connect({url!r})"
    after = "assert printed[-1].startswith('import stopped:'), printed"

    run(start, url, read("clients/using-locks.md"), before=before, after=after)


def test_the_deploying_page_runs(start: Start, url: str, agent: str) -> None:
    run(start, url, read("guides/deploying.md").replace("/run/leasehold/agent.sock", agent))


def test_the_credentials_provider_logs_in(start: Start, tmp_path: Path) -> None:
    secret = tmp_path / "password"
    secret.write_text("first\n")

    with redis_server(tmp_path) as (url, _), redis.Redis.from_url(url) as admin:
        for rules in ("app on >first ~* &* +@all", "default off"):
            admin.execute_command("ACL", "SETUSER", *rules.split())

        page = read("stores/connecting.md").replace("/run/secrets/redis-password", str(secret))
        page = page.replace("redis://app@localhost", url.replace("//", "//app@"))
        run(start, url, page, after="with locks.lock('report'): pass")


def test_the_telemetry_page_exports_a_loss_and_a_trace(start: Start, url: str) -> None:
    port = free_port()
    page = read("operations/telemetry.md").replace("(9465)", f"({port}, '127.0.0.1')")
    before = """
        from opentelemetry import trace
        from opentelemetry.sdk.trace import TracerProvider
        from opentelemetry.sdk.trace.export import SimpleSpanProcessor, in_memory_span_exporter

        exporter = in_memory_span_exporter.InMemorySpanExporter()
        trace.set_tracer_provider(TracerProvider())
        trace.get_tracer_provider().add_span_processor(SimpleSpanProcessor(exporter))
    """
    after = f"""
        import http.client, re

        scraper = http.client.HTTPConnection("127.0.0.1", {port})
        scraper.request("GET", "/metrics")
        scraped = scraper.getresponse().read().decode()
        assert re.search('(?m)^leasehold_losses_total.*cause="revoked".* 1.0$', scraped), scraped

        wait, charge, hold, checkout = exporter.get_finished_spans()[-4:]
        assert (wait.name, hold.name) == ("leasehold.acquire", "leasehold.hold")
        assert wait.parent == hold.parent == checkout.context
        assert charge.parent == hold.context
    """

    run(start, url, page, before=before, after=after)


def test_the_alert_is_the_one_that_prometheus_tests() -> None:
    rule = blocks(read("getting-started/production.md"), "yaml")[0]

    assert rule in re.sub(r"(?m)^ *#.*\n", "", read("operations/alerts.yml"))
