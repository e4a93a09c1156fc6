"""The recipes of the jobs guide, with jobs that are duplicated, retried and killed at random.

The guide's code runs beside a module `exports`. Each attempt of an account appends its ID to that
account's file several times, so that attempts which overlap interleave there.
"""

import json
import os
import random
import re
import signal
import subprocess
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import groupby
from pathlib import Path

import pytest
import redis

from builds import CLIENTS, build_node
from conformance.processes import redis_server
from leasehold_lock import Locks
from sale.stores import SqlStore
from testkit.conditions import eventually
from testkit.databases import postgres_server

GUIDE = (CLIENTS.parent / "docs/guides/jobs.md").read_text()

with_few_and_many_jobs = pytest.mark.parametrize(
    "jobs", [24, pytest.param(200, marks=pytest.mark.long)]
)
"""The first 24 jobs of the plan have each fate."""

LOSE_MUTEX = """
for _, mutex in ipairs(redis.call('KEYS', '*:ticket:*')) do
  if redis.call('GET', KEYS[1]):find(mutex:match(':ticket:(.*)'), 1, true) then
    return redis.call('INCRBY', 'lost mutexes', redis.call('DEL', mutex))
  end
end
"""
"""Deletes the mutex of one job's ticket, as a failover might."""

CELERY_EXPORTS = """
import json, os, pathlib, signal, subprocess, time, uuid

PLAN = json.loads(pathlib.Path("plan.json").read_text())

def write_export(database, account):
    log, attempt = pathlib.Path(f"{account}.log"), uuid.uuid4()
    fate = "succeed" if log.exists() else PLAN[account]["first_attempt"]
    database.execute("INSERT INTO export VALUES (%s)", [account])

    for _ in range(3):
        with log.open("a") as file:
            print(attempt, file=file)
        time.sleep(0.02)

    if fate == "die":
        os.kill(os.getpid(), signal.SIGKILL)
    if fate == "lose":
        subprocess.run(PLAN[account]["lose_mutex"], check=True)
    assert fate != "fail"
"""

CELERY_PRODUCER = """
from exports import PLAN
from jobs import export, queue_export

delay = export.delay
export.delay = lambda *job: [delay(*job) for _ in range(PLAN[job[0]]["deliveries"])]
for account in 2 * list(range(len(PLAN))):
    queue_export(account)
"""

BULLMQ_EXPORTS = """
import { execFileSync } from "node:child_process";
import fs from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

export const PLAN = JSON.parse(fs.readFileSync("plan.json"));

export async function writeExport(client, account) {
  const [log, attempt] = [`${account}.log`, crypto.randomUUID()];
  await client.query("INSERT INTO export VALUES ($1)", [account]);

  for (let step = 0; step < 3; step++) {
    fs.appendFileSync(log, `${attempt}\\n`);
    await sleep(20);
  }

  // A fate is used up only here, since another job may kill the worker during the steps.
  const marker = `${account}.fate`;
  const fate = fs.existsSync(marker) ? "succeed" : PLAN[account].first_attempt;
  fs.writeFileSync(marker, "");

  // This also kills the worker's other jobs, wherever they are.
  if (fate === "die") process.kill(process.pid, "SIGKILL");
  if (fate === "fail") throw new Error("the export has failed");

  const [program, ...args] = PLAN[account].lose_mutex;
  if (fate === "lose") execFileSync(program, args);
}
"""

BULLMQ_PRODUCER = """
import { PLAN } from "./exports.mjs";
import { queue, queueExport } from "./jobs.mjs";

const add = queue.add.bind(queue);
queue.add = async (name, job) => {
  for (let n = 0; n < PLAN[job.account].deliveries; n++) await add(name, job);
};
for (const account of [...PLAN.keys(), ...PLAN.keys()]) await queueExport(account);
await queue.close();
"""

BULLMQ_WORKER = """
import { startWorker } from "./jobs.mjs";

startWorker({ concurrency: 4, lockDuration: 2000, stalledInterval: 1000 });
"""


CELERY_ENQUEUE = "import jobs; jobs.queue_export(7)"

BULLMQ_ENQUEUE = """
import { queue, queueExport } from "./jobs.mjs";

try {
  await queueExport(7);
} finally {
  await queue.close();
}
"""


def recipe(language: str, one_second: int) -> str:
    """Return code of the guide, with a shorter delay between two attempts."""
    (code,) = re.findall(rf"```{language}\n(.*?)```", GUIDE, re.DOTALL)
    return re.sub(r"RETRY_DELAY = \w+", f"RETRY_DELAY = {one_second}", code)


def overlaps(steps: list[str]) -> bool:
    return len(list(groupby(steps))) > len(set(steps))


def test_interleaved_attempts_count_as_an_overlap() -> None:
    assert overlaps(["a", "b", "a"])
    assert not overlaps(["a", "a", "b"])


@pytest.fixture
def database(url: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[SqlStore]:
    with postgres_server() as address:
        monkeypatch.setenv("DATABASE_URL", address)
        monkeypatch.setenv("BROKER_URL", url)
        monkeypatch.setenv("LEASEHOLD_URL", url)

        store = SqlStore(address)
        store.query(recipe("sql", 0), "CREATE TABLE export (account int)")
        yield store


@with_few_and_many_jobs
def test_celery_runs_each_job_once(
    database: SqlStore, locks: Locks, url: str, tmp_path: Path, jobs: int
) -> None:
    (tmp_path / "jobs.py").write_text(recipe("python", one_second=1))
    (tmp_path / "exports.py").write_text(CELERY_EXPORTS)
    producer = [sys.executable, "-c", CELERY_PRODUCER]
    worker = [sys.executable, "-m", "celery", "-A", "jobs", "worker", "--concurrency", "3"]
    worker += ["--loglevel", "CRITICAL", "--without-mingle", "--without-gossip"]

    with redis.Redis.from_url(url) as broker:
        queue_jobs(tmp_path, producer, jobs)
        work_until(
            tmp_path, worker, lambda: not broker.exists("celery", "unacked") and not locks.list()
        )

        assert_each_job_ran_once(tmp_path, database, broker, jobs)


@with_few_and_many_jobs
def test_bullmq_runs_each_job_once(
    database: SqlStore, locks: Locks, url: str, tmp_path: Path, jobs: int
) -> None:
    place = build_node(tmp_path)
    (place / "jobs.mjs").write_text(recipe("js", one_second=1000))
    (place / "exports.mjs").write_text(BULLMQ_EXPORTS)
    (place / "producer.mjs").write_text(BULLMQ_PRODUCER)
    (place / "worker.mjs").write_text(BULLMQ_WORKER)
    unfinished = [f"bull:exports:{state}" for state in ("wait", "active", "delayed")]

    with redis.Redis.from_url(url) as broker:
        queue_jobs(place, ["node", "producer.mjs"], jobs)
        work_until(
            place,
            ["node", "worker.mjs"],
            lambda: not broker.exists(*unfinished) and not locks.list(),
        )

        assert not broker.exists("bull:exports:failed")
        assert_each_job_ran_once(place, database, broker, jobs)


def test_celery_unlocks_a_job_that_it_cannot_queue(tmp_path: Path) -> None:
    (tmp_path / "jobs.py").write_text(recipe("python", one_second=1))
    (tmp_path / "exports.py").write_text("write_export = None")

    enqueue_after_a_failure(tmp_path, [sys.executable, "-c", CELERY_ENQUEUE], "celery")


def test_bullmq_unlocks_a_job_that_it_cannot_queue(tmp_path: Path) -> None:
    place = build_node(tmp_path)
    (place / "jobs.mjs").write_text(recipe("js", one_second=1000))
    (place / "exports.mjs").write_text("export const writeExport = null;")
    (place / "enqueue.mjs").write_text(BULLMQ_ENQUEUE)

    enqueue_after_a_failure(place, ["node", "enqueue.mjs"], "bull:exports:wait")


def enqueue_after_a_failure(place: Path, command: list[str], queue: str) -> None:
    """Assert that a job which the broker has rejected is later queued, and only once."""
    with (
        redis_server(place) as (store_url, _),
        redis_server(place) as (broker_url, _),
        redis.Redis.from_url(broker_url) as broker,
    ):
        settings = os.environ | {"BROKER_URL": broker_url, "LEASEHOLD_URL": store_url}
        enqueue = partial(subprocess.run, command, cwd=place, env=settings)

        broker.config_set("min-replicas-to-write", 1)
        failed = enqueue(capture_output=True, text=True)
        assert failed.returncode != 0
        assert "Not enough good replicas" in failed.stderr

        broker.config_set("min-replicas-to-write", 0)
        for _attempt in range(2):
            enqueue(check=True)
            assert broker.llen(queue) == 1


def queue_jobs(place: Path, producer: list[str], jobs: int) -> None:
    """The producer tries each account twice, and the second try must find its lock held."""
    chance = random.Random(1)
    fates = chance.choices(["succeed", "fail", "die", "lose"], weights=[62, 23, 7, 8], k=jobs)
    lose_mutex = ["redis-cli", "-u", os.environ["LEASEHOLD_URL"], "EVAL", LOSE_MUTEX, "1"]
    plan = [
        {
            "deliveries": chance.randint(1, 3),
            "first_attempt": fate,
            "lose_mutex": [*lose_mutex, f"leasehold:export:{account}"],
        }
        for account, fate in enumerate(fates)
    ]
    (place / "plan.json").write_text(json.dumps(plan))

    subprocess.run(producer, cwd=place, check=True)


def work_until(place: Path, command: list[str], is_finished: Callable[[], bool]) -> None:
    """Run two workers, and replace each that is killed."""

    def start() -> subprocess.Popen[bytes]:
        return subprocess.Popen(command, cwd=place, stdin=subprocess.DEVNULL, process_group=0)

    workers = [start(), start()]
    try:
        while not is_finished():
            assert all(each.poll() in (None, -signal.SIGKILL) for each in workers)
            workers = [each if each.returncode is None else start() for each in workers]
            time.sleep(0.1)
    finally:
        for worker in workers:
            with suppress(ProcessLookupError):
                os.killpg(worker.pid, signal.SIGKILL)
            worker.wait()


def assert_each_job_ran_once(
    place: Path, database: SqlStore, store: redis.Redis, jobs: int
) -> None:
    logs = {account: (place / f"{account}.log").read_text().split() for account in range(jobs)}
    attempts = Counter(len(set(steps)) for steps in logs.values())
    print(f"jobs by their number of attempts: {dict(attempts)}")

    assert [account for account, steps in logs.items() if overlaps(steps)] == []
    assert sorted(database.query("SELECT account FROM export")) == list(range(jobs))
    assert attempts[1] < jobs * 0.8
    assert store.get("lost mutexes")
    assert store.keys("leasehold:export:*") == []

    # A worker that was stopped just now may still have been releasing the mutex of a duplicate.
    eventually(lambda: not store.keys("leasehold:*:ticket:*"))
