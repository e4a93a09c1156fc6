"""Each example runs as a user would run it."""

import asyncio
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import httpx
import pytest

from conftest import LIMIT, eventually, redis_server

EXAMPLES = Path(__file__).parents[1] / "examples"


def run(*words: str, **environment: str) -> str:
    """Run an example. Return its output."""
    command = [sys.executable, "-W", "error", *words]
    done = subprocess.run(
        command,
        cwd=EXAMPLES,
        env={**os.environ, **environment},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def test_a_shop_sells_each_piece_once(url: str) -> None:
    assert run("shop.py", url) == "40 buyers came for 25 pieces: 25 sold, 0 left\n"


def test_an_inner_section_has_the_same_hold(url: str) -> None:
    assert run("reentrant.py", url) == "the inner and the outer step were one hold: True\n"


def test_a_django_command_runs_under_its_lock() -> None:
    assert run("django_command.py").startswith("sent, with token ")


def test_code_with_locks_can_be_tested_without_a_server() -> None:
    assert "2 passed" in run("-m", "pytest", "-p", "no:cacheprovider", "test_with_locks.py")


def test_a_request_has_the_lock_of_its_order(monkeypatch: pytest.MonkeyPatch, url: str) -> None:
    monkeypatch.syspath_prepend(EXAMPLES)
    monkeypatch.setenv("LEASEHOLD_URL", url)
    from fastapi_orders import app, locks

    async def main() -> None:
        transport = httpx.ASGITransport(app=app)
        async with httpx.AsyncClient(transport=transport, base_url="http://shop") as client:
            first = (await client.post("/orders/7/pay")).json()
            async with locks.lock("order:7:pay"):
                assert (await client.post("/orders/7/pay")).status_code == 409
            assert (await client.post("/orders/7/pay")).json()["token"] > first["token"]

    asyncio.run(main())


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[dict[str, subprocess.Popen[bytes]]]:
    """Start three independent Redis servers. Return them by their URLs."""
    with ExitStack() as stack:
        yield dict(stack.enter_context(redis_server(tmp_path)) for _ in range(3))


def test_a_lock_on_three_servers_survives_the_loss_of_one(
    servers: dict[str, subprocess.Popen[bytes]],
) -> None:
    hosts = [url.removeprefix("redis://") for url in servers]
    first = int(run("redlock.py", *hosts).split()[-1])
    next(iter(servers.values())).kill()
    assert int(run("redlock.py", *hosts).split()[-1]) > first


@pytest.mark.parametrize("pool", ["prefork", "gevent"])
def test_celery_workers_run_one_task_at_a_time(
    monkeypatch: pytest.MonkeyPatch, url: str, pool: str
) -> None:
    monkeypatch.syspath_prepend(EXAMPLES)
    monkeypatch.setenv("LEASEHOLD_URL", url)
    monkeypatch.setenv("CELERY_BROKER_URL", url)
    options = ["--pool", pool, "--concurrency", "3", "--loglevel", "CRITICAL", "--without-mingle"]
    command = [sys.executable, "-m", "celery", "-A", "celery_tasks", "worker", *options]
    worker = subprocess.Popen(command, cwd=EXAMPLES, stdin=subprocess.DEVNULL)
    try:
        import celery_tasks

        results = [celery_tasks.synchronise.delay(7) for _ in range(6)]
        tokens = [result.get(timeout=60) for result in results]
        assert len(set(tokens)) == 6
        report = celery_tasks.rebuild_report
        assert report.delay().get(timeout=LIMIT) is True
        with celery_tasks.locks.lock("report:rebuild"):
            assert report.delay().get(timeout=LIMIT) is None

        limit = "soft_time_limit" if pool == "prefork" else "time_limit"  # gevent has no soft one
        export = celery_tasks.export.apply_async([600], **{limit: 0.3})
        export.get(timeout=LIMIT, propagate=False)
        assert export.failed()
        with celery_tasks.locks.lock("export", timeout=LIMIT):
            pass
    finally:
        worker.terminate()
        worker.wait(LIMIT)


def test_deposits_in_django_transactions_add_up(tmp_path: Path) -> None:
    assert run("django_atomic.py", str(tmp_path / "bank.db")) == "balance: 40\n"


def test_the_scheduler_of_a_service_runs_only_while_it_leads(
    monkeypatch: pytest.MonkeyPatch, url: str
) -> None:
    monkeypatch.syspath_prepend(EXAMPLES)
    monkeypatch.setenv("LEASEHOLD_URL", url)
    from fastapi_leader import app, locks, runs

    async def main() -> None:
        async with app.router.lifespan_context(app):
            await asyncio.to_thread(eventually, lambda: runs)
            await asyncio.to_thread(locks.revoke, "scheduler")
            async with locks.election("scheduler", timeout=LIMIT).lead() as rival:
                before = len(runs)
                await asyncio.sleep(0.3)
                assert len(runs) == before
            await asyncio.to_thread(eventually, lambda: runs[-1] > rival.token)
        assert await locks.election("scheduler").leader_async() is None

    asyncio.run(main())
