"""A client process: one thread per lock, which logs what Leasehold tells it.

Argument: a `Job` as JSON.

The log is the *history* that the checker judges. A `write` event stands for a write to shared data;
the checker decides whether its token would have been accepted. A *probe* briefly takes a lock that
no other client wants, which shows how soon this client can use the store again.
"""

import itertools
import json
import os
import random
import sys
import time
import traceback
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, as_completed
from dataclasses import dataclass
from pathlib import Path

import leasehold_lock
from chaos.history import PERMITS
from chaos.network import now
from chaos.promises import DEFAULT_TTL, SHORT_TTL
from leasehold_lock import Held, Lock, LockError, Locks, Lost

CHECK_INTERVAL = 1.5
PROBE_INTERVAL = 3
BRIEF_HOLDS = Path("/run/brief-holds")
"""While this file exists, no hold lasts 2 s, so that locks can move back from a fallback."""


@dataclass
class Job:
    """What one client process does."""

    client: str
    url: str
    fallback: str | None
    durable: bool
    mutexes_only: bool
    quiet: bool
    """Whether it only keeps a lock, so that no other request reveals a dead connection."""
    seed: int
    history: str


@dataclass
class Task:
    """What one thread does."""

    name: str
    kind: str
    ttl: float
    long_share: float
    """The share of holds that last long enough to need renewals."""


def tasks(job: Job) -> Iterator[Task]:
    """Return the threads of a process."""
    if job.quiet:
        yield Task(f"keep-{job.client}", "mutex", DEFAULT_TTL, long_share=1)
        return
    yield Task(f"probe-{job.client}", "probe", DEFAULT_TTL, long_share=0)
    for kind in ["mutex"] if job.mutexes_only else ["mutex", "semaphore", "rwlock"]:
        yield Task(f"{kind}-{DEFAULT_TTL:.0f}s", kind, DEFAULT_TTL, long_share=0.1)
        yield Task(f"{kind}-{SHORT_TTL:.0f}s", kind, SHORT_TTL, long_share=0.4)


def make_lock(locks: Locks, name: str, mode: str, terms: leasehold_lock.Terms) -> Lock:
    """Return the lock for one of the modes of `history.Hold`."""
    match mode:
        case "permit":
            return locks.semaphore(name, PERMITS, **terms)
        case "read":
            return locks.read_lock(name, **terms)
        case "write":
            return locks.write_lock(name, **terms)
    return locks.lock(name, **terms)


class Worker:
    """Acquires, uses and releases one lock, forever."""

    def __init__(self, job: Job, task: Task, locks: Locks) -> None:
        self.job, self.task, self.locks = job, task, locks
        self.random = random.Random(f"{job.seed} {job.client} {task.name}")
        self.history = os.open(job.history, os.O_WRONLY | os.O_APPEND)

    def run(self) -> None:
        """Work until the process is killed."""
        for turn in itertools.count():
            if self.task.kind == "probe":
                # Changing names reach every shard, and an undelivered release blocks no probe.
                self.use(f"{self.task.name}-{turn % 100}", "probe", 0)
                time.sleep(PROBE_INTERVAL)
                continue
            modes = {"mutex": ["mutex"], "semaphore": ["permit"], "rwlock": ["read", "write"]}
            self.use(self.task.name, self.random.choice(modes[self.task.kind]), self.duration())
            time.sleep(self.random.uniform(0.2, 3))

    def duration(self) -> float:
        """Draw how long the next hold lasts."""
        if BRIEF_HOLDS.exists():
            return self.random.uniform(0.5, 1)
        if self.random.random() >= self.task.long_share:
            return self.random.uniform(1, 4)
        return self.random.uniform(0.5, 1.5) * self.task.ttl

    def use(self, name: str, mode: str, duration: float) -> None:
        """Hold a lock once."""
        self.log("ask", client=self.job.client, lock=name, mode=mode, ttl=self.task.ttl)
        held = self.acquire(name, mode)
        self.log("grant", token=held.token, claim=held.claim)
        end = now() + duration
        while self.check(held) and now() < end:
            # The write follows its check after a delay, so a paused client writes too late.
            time.sleep(max(0, min(CHECK_INTERVAL, end - now())))
            self.log("write")
        noticed = now()
        self.log("release", time=noticed)
        try:
            held.release()
        except Lost as error:
            self.log("lost", time=noticed, reason=error.reason)
        except LockError as error:
            self.log("error", error=repr(error))

    def acquire(self, name: str, mode: str) -> Held:
        """Wait for a lock, and retry after errors."""
        terms = leasehold_lock.Terms(ttl=self.task.ttl, replicas=int(self.job.durable))
        terms["on_lost"] = lambda: None  # without a callback, `left` is not refreshed
        lock = make_lock(self.locks, name, mode, terms)
        while True:
            try:
                lock.acquire()
                held: Held = lock.held
                return held
            except LockError as error:
                self.log("error", error=repr(error))
                time.sleep(0.5)

    def check(self, held: Held) -> bool:
        """Log for how long the lock is guaranteed, and return whether it is held."""
        # The clock is read first, so a pause between the two cannot extend the deadline.
        before, left = now(), held.left
        if left > 0:
            self.log("check", time=before, left=left)
        return left > 0

    def log(self, event: str, **fields: object) -> None:
        """Append one event. A single write keeps it whole beside those of other processes."""
        worker = f"{os.getpid()} {self.task.name}"
        line = json.dumps({"time": now(), "worker": worker, "event": event, **fields})
        os.write(self.history, line.encode() + b"\n")


def main(job: Job) -> None:
    """Run all threads. If one of them fails, the process exits, which fails the run."""
    locks = leasehold_lock.connect(job.url, fallback=job.fallback, label=job.client)
    with locks.lock(f"warm-up-{os.getpid()}", timeout=120):
        pass  # so that the history does not count the start of the agent as a slow recovery
    pool = ThreadPoolExecutor(max_workers=16)
    workers = [pool.submit(Worker(job, task, locks).run) for task in tasks(job)]
    traceback.print_exception(next(as_completed(workers)).exception())
    os._exit(1)


if __name__ == "__main__":
    main(Job(**json.loads(sys.argv[1])))
