"""Faults that need exact timing, each as a script that raises if Leasehold misbehaves.

A scenario runs in a sandbox, and this process is its client. Arguments: the log folder, the
scenario, the store, and the scenario's own. `tests/test_scenarios.py` lists them.

The `Stage` is a scenario's store and network. This process runs on the host `OBSERVER`, the servers
on s1, s2 and so on, and a second client on c1. `held.left` is the seconds for which a lock is
still guaranteed.
"""

import itertools
import logging
import os
import shutil
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import leasehold_lock
from chaos.network import OBSERVER, Network, between, now, sh, sleep_until, wait_for
from chaos.promises import DEFAULT_TTL, survivable
from chaos.stores.base import Store
from chaos.stores.consensus import Etcd, ZooKeeper
from chaos.stores.databases import (
    AsyncPostgresPair,
    Fallback,
    MariaDb,
    MariaDbPair,
    PgBouncer,
    Postgres,
)
from chaos.stores.redis import SENTINEL_PORT, Cluster, Redis, Redlock, Sentinel
from chaos.workload import make_lock
from leasehold_lock import Held, Lock, LockError, Locks, Lost, Terms

STORES: dict[str, type[Store]] = {
    "redis": Redis,
    "sentinel": Sentinel,
    "sentinel-durable": Sentinel,
    "cluster": Cluster,
    "cluster-durable": Cluster,
    "redlock": Redlock,
    "etcd": Etcd,
    "zookeeper": ZooKeeper,
    "postgres": Postgres,
    "pgbouncer": PgBouncer,
    "mariadb": MariaDb,
    "fallback": Fallback,
}
ASYNC_DATABASES: dict[str, type[Store]] = {
    "postgres-async": AsyncPostgresPair,
    "mariadb-async": MariaDbPair,
}
"""Only `database_failover` runs on these, since their clients behave as on a single server."""
ALL_STORES = STORES | ASYNC_DATABASES

MODES = ["mutex", "permit", "read", "write"]
LONG_LEASE = Terms(ttl=60, on_lost=lambda: None)

PROTECTIONS = {
    "recovery": "?replicas=0",
    "replicas": "?recovery=off",
    "none": "?replicas=0&recovery=off",
}
"""For each protection against a loss of data on Redis, the URL options that leave only that one."""


class Stage:
    """A running store, and the spare host c1."""

    def __init__(self, name: str, logs: Path) -> None:
        self.network = Network([*ALL_STORES[name].hosts, "c1"], logs)
        self.store = ALL_STORES[name](self.network)
        self.lock_options = Terms(replicas=int(name.endswith("-durable")), on_lost=lambda: None)
        self._labels = itertools.count()
        self.store.deploy()

    def client(self, query: str = "") -> Locks:
        """Return a new client. Without a label of its own, it would share a connection."""
        fallback, label = self.store.fallback_url(), str(next(self._labels))
        return leasehold_lock.connect(self.store.url() + query, fallback=fallback, label=label)

    def cut_off(self, host: str = OBSERVER) -> None:
        """Drop all packets between a host and the servers."""
        self.network.drop(between([host], self.store.hosts))

    def run_on_c1(self, script: str) -> None:
        """Start a script on c1, where `locks` is a client and `mark(NAME)` reports progress."""
        prelude = (
            "import leasehold_lock, os, time\n"
            f"locks = leasehold_lock.connect({self.store.url()!r})\n"
            "mark = lambda name: open(f'/run/{name}', 'w').close()\n"
        )
        self.network.spawn("c1", sys.executable, "-c", prelude + script)


def acquire(lock: Lock) -> Held:
    """Wait for a lock, and return its hold."""
    assert lock.acquire(timeout=60), f"{lock} stayed busy"
    held: Held = lock.held
    return held


def outage_after_wait(stage: Stage) -> None:
    """Check that locks which were waited for survive 15 s of outage from their first moment."""
    modes = ["mutex"] if isinstance(stage.store, Redlock) else MODES
    first, second = stage.client(), stage.client()
    # For each mode that `second` asks for, a lock with which `first` makes it wait.
    blocking = {
        "mutex": first.lock("mutex", **stage.lock_options),
        "permit": first.semaphore("permit", 2, permits=2, **stage.lock_options),
        "read": first.write_lock("read", **stage.lock_options),
        "write": first.read_lock("write", **stage.lock_options),
    }
    blockers = [acquire(blocking[mode]) for mode in modes]
    with ThreadPoolExecutor(2 * len(modes)) as pool:
        waits = [
            pool.submit(acquire, make_lock(second, mode, mode, stage.lock_options))
            for mode in modes
        ]
        wait_for("the queues", lambda: all(first.inspect(mode).waiters for mode in modes))
        time.sleep(2.3)  # just after a heartbeat, so that the next one cannot renew the grant
        list(pool.map(Held.release, blockers))
        holds = [wait.result() for wait in waits]

    stage.cut_off()
    time.sleep(15)
    stage.network.heal()
    time.sleep(17)  # past the first lease

    lost = [held.name for held in holds if not held.left]
    assert not lost, f"lost: {lost}"


def durable_failover(stage: Stage, mode: str) -> None:
    """Check that a new primary never confirms a durable grant that only the old one has.

    This client is cut off with the primary, while c1 takes the locks on the other side. Around the
    heal it asks for them too, so that some grants are unconfirmed when it changes servers.
    """
    names = [f"job-{number}" for number in range(60)]
    locks, network = stage.client(), stage.network
    acquire(make_lock(locks, "warm-up", mode, stage.lock_options)).release()
    old_side = ["s1", OBSERVER]
    network.drop(between(old_side, network.others(old_side)))
    call = {"mutex": "lock(name", "permit": "semaphore(name, 2, permits=2"}
    stage.run_on_c1(
        f"taken = [locks.{call.get(mode, 'write_lock(name')}, replicas=1) for name in {names}]\n"
        "for lock in taken: assert lock.acquire(timeout=60)\n"
        "mark('holding')\n"
        "while not os.path.exists('/run/done'): time.sleep(0.2)\n"
        "for lock in taken: lock.held.check()\n"
        "mark('still-holding')\n"
    )
    wait_for("c1 to take the locks", Path("/run/holding").exists)

    def is_granted(name: str) -> bool:
        with suppress(LockError):
            return make_lock(locks, name, mode, stage.lock_options).acquire(timeout=5)
        return False

    with ThreadPoolExecutor(len(names) + 1) as pool:
        attempts = []
        for index, name in enumerate(names):
            attempts.append(pool.submit(is_granted, name))
            time.sleep(0.05)
            if index == 5:
                pool.submit(network.heal)
    Path("/run/done").touch()
    wait_for("c1 to confirm its locks", Path("/run/still-holding").exists, 30)

    granted = sum(attempt.result() for attempt in attempts)
    assert not granted, f"{granted} locks had two holders"


def try_acquire(lock: Lock) -> Held | None:
    """Return the hold, unless the lock is busy or its store is unavailable."""
    with suppress(LockError):
        if lock.acquire(blocking=False):
            held: Held = lock.held
            return held
    return None


def check_after_loss(rival: Locks, holds: list[Held], is_control: bool) -> None:
    """Check that every hold has survived a loss of data. In a control, one must have a rival."""
    new = acquire(rival.lock("{b}new"))
    overlaps = [held.name for held in holds if held.left and try_acquire(rival.lock(held.name))]
    if is_control:
        assert overlaps, "the control found no second holder"
        return

    assert not overlaps, f"two holders: {overlaps}"
    assert all(held.token < new.token for held in holds), "a token did not increase"
    for held in holds:
        held.check()


def empty_restart(stage: Stage, protection: str) -> None:
    """Check that a server that restarts without its data gives no lock a second holder."""
    query = PROTECTIONS[protection]
    locks = stage.client(query)
    holds = [acquire(make_lock(locks, mode, mode, LONG_LEASE)) for mode in MODES]

    stage.network.kill("s1")
    shutil.rmtree(stage.store.folder("s1"))
    stage.store.start("s1")

    check_after_loss(stage.client(query), holds, is_control=protection == "none")


def crash_with_lag(stage: Stage, protection: str) -> None:
    """Check that a crash of the primary gives no lock a second holder.

    The replicas miss the primary's last writes, and with them the locks that it granted meanwhile.
    """
    store, network = stage.store, stage.network
    assert isinstance(store, Redis)
    query = PROTECTIONS[protection]
    locks = stage.client(query)

    # The hash tag of these names keeps them on the first shard of a Cluster.
    early = [acquire(make_lock(locks, f"{{b}}early-{mode}", mode, LONG_LEASE)) for mode in MODES]
    assert store.query("s1", "KEYS *early-mutex"), "the locks are not on s1"
    network.drop(between(["s1"], store.peers("s1")))
    with ThreadPoolExecutor(len(MODES)) as pool:
        attempts = [make_lock(locks, f"{{b}}late-{mode}", mode, LONG_LEASE) for mode in MODES]
        late = [held for held in pool.map(try_acquire, attempts) if held]
    assert late or protection == "replicas", "the replicas have missed no lock"
    network.kill("s1")
    store.fail_over("s1", durable=False)

    check_after_loss(stage.client(query), early + late, is_control=protection == "none")


def take_locks_with_lag(stage: Stage, query: str) -> list[Held]:
    """Take locks that the standby has, that it lacks, and one that it shows with an old holder."""
    store = stage.store
    assert isinstance(store, AsyncPostgresPair | MariaDbPair)
    locks, terms = stage.client(query), stage.lock_options

    predecessor = acquire(stage.client(query).lock("handed-over", **terms))
    early = [acquire(make_lock(locks, f"early-{mode}", mode, terms)) for mode in MODES]
    names = {held.name for held in [predecessor, *early]}
    wait_for("the standby to have the locks", lambda: names <= store.lock_names("s2"))

    stage.network.drop(between(["s1"], ["s2"]))
    predecessor.release()
    successor = acquire(locks.lock("handed-over", **terms))
    late = [acquire(make_lock(locks, f"late-{mode}", mode, terms)) for mode in MODES]
    missed = store.lock_names("s1") - store.lock_names("s2")
    assert {held.name for held in late} <= missed, f"the standby has missed only {missed}"
    return [*early, successor, *late]


def database_failover(stage: Stage, outcome: str) -> None:
    """Check that running holders keep their locks if a standby that lacks them is promoted.

    Each lock has two rivals: one is queued when the primary dies, and one connects afterwards.
    """
    query = "?recovery=off" if outcome == "control" else ""
    holds = take_locks_with_lag(stage, query)
    names = [held.name for held in holds]
    queued = stage.client(query)

    # No holder restores this token, which is the largest that the old primary issues.
    last = acquire(queued.lock("released"))
    last.release()

    def take_once(locks: Locks, name: str) -> int:
        with locks.lock(name, timeout=120) as held:
            return held.token

    with ThreadPoolExecutor(2 * len(names) + 1) as pool:
        rivals = {pool.submit(take_once, queued, name): name for name in names}
        wait_for("the queues", lambda: all(queued.inspect(name).waiters for name in names))

        # Like a power failure: no packet announces it.
        stage.network.drop(between(["s1"], [OBSERVER, "s2"]))
        stage.network.kill("s1")
        crashed = now()
        stage.store.fail_over("s1", durable=False)

        newcomer = stage.client(query)
        rivals |= {pool.submit(take_once, newcomer, name): name for name in names}
        free = pool.submit(take_once, newcomer, "free")
        sleep_until(crashed + DEFAULT_TTL + 1)  # past every lease of the old primary

        overlaps = sorted({name for rival, name in rivals.items() if rival.done()})
        lost = [held.name for held in holds if not held.left]
        has_resumed = free.done()
        for held in holds:
            with suppress(Lost):
                held.release()
        tokens = [rival.result() for rival in [*rivals, free]]

    assert has_resumed, "the new primary did not grant a free lock"
    if outcome == "control":
        assert overlaps, "the control found no second holder"
        return

    assert not overlaps, f"two holders: {overlaps}"
    assert not lost, f"lost: {lost}"
    assert min(tokens) > last.token, "a token did not increase"


def isolated_primary(stage: Stage, outcome: str) -> None:
    """Check that a primary which is cut off together with this client grants no lock."""
    store, network = stage.store, stage.network
    assert isinstance(store, Redis)
    locks = stage.client("?replicas=0" if outcome == "control" else "")
    acquire(locks.lock("{b}warm-up")).release()
    assert store.query("s1", "WAIT 0 0"), "the primary has no replica"

    old_side = ["s1", OBSERVER]
    network.drop(between(old_side, network.others(old_side)))
    # The primary then lists no replica, as after its repl-timeout.
    store.query("s1", "CLIENT KILL TYPE replica")

    granted, end = [], now() + 10
    for number, mode in enumerate(itertools.cycle(MODES)):
        if held := try_acquire(make_lock(locks, f"{{b}}job-{number}", mode, LONG_LEASE)):
            granted.append(held.name)
        if now() > end:
            break
        time.sleep(0.2)
    if outcome != "control":
        assert not granted, f"granted without a replica: {granted}"

    name = [*granted, "{b}job-0"][0]
    stage.run_on_c1(f"assert locks.lock({name!r}).acquire(timeout=60)\nmark('held')")
    wait_for("c1 to take the lock", Path("/run/held").exists)
    assert granted or outcome != "control", "the control found no second holder"


def reservation_with_lag(stage: Stage, outcome: str) -> None:
    """Check that a lock without a process survives a crash right after its grant."""
    store, network = stage.store, stage.network
    assert isinstance(store, Redis)
    url = store.url() + ("?replicas=0" if outcome == "control" else "")
    acquire(stage.client().lock("{b}warm-up")).release()
    links = between(["s1"], store.peers("s1"))
    command = ["acquire", "{b}order", "--url", url, "--ttl", "5m", "--wait", "30s"]

    # The replicas lag for a second, unless the reservation is made before that. The control's
    # reservation needs no replica, so they lag however long it takes.
    network.drop(links)
    with ThreadPoolExecutor(1) as pool:
        reservation = pool.submit(sh, os.environ["LEASEHOLD_PROGRAM"], *command)
        time.sleep(1)
        if outcome != "control" and not reservation.done():
            network.heal()
        reservation.result()
    network.drop(links)
    network.kill("s1")
    store.fail_over("s1", durable=False)

    rival = stage.client()
    acquire(rival.lock("{b}new"))
    is_lost = try_acquire(rival.lock("{b}order")) is not None
    assert is_lost == (outcome == "control"), f"the reservation is lost: {is_lost}"


def planned_failover(stage: Stage, mode: str, protection: str) -> None:
    """Check that the new primary has every lock that was granted around `SENTINEL FAILOVER`."""
    store = stage.store
    assert isinstance(store, Sentinel)
    names = [f"job-{number}" for number in range(40)]
    # A recovery would restore the locks that the old primary has granted.
    first, second = stage.client(PROTECTIONS[protection]), stage.client(PROTECTIONS[protection])
    (old_primary,) = store.primaries()
    acquire(first.lock("warm-up")).release()

    with ThreadPoolExecutor(len(names)) as pool:
        waits = []
        for index, name in enumerate(names):
            waits.append(pool.submit(acquire, make_lock(first, name, mode, stage.lock_options)))
            time.sleep(0.1)
            if index == 10:
                store.query("s2", "SENTINEL FAILOVER main", SENTINEL_PORT)
    store.fail_over(old_primary, durable=False)
    time.sleep(2)  # until both clients have polled the sentinels

    twice = [name for name in names if second.lock(name).acquire(blocking=False)]
    assert not twice, f"two holders: {twice}"
    for wait in waits:
        wait.result().release()


def abandoned_sessions(stage: Stage) -> None:
    """Check that a minute after some partitions, the server has no connections left over."""
    grants = [0] * 4

    def work(index: int, lock: Lock) -> None:
        while True:
            with suppress(LockError), lock:
                grants[index] += 1
            time.sleep(0.5)

    def connections() -> int:
        return stage.network.connections("s1", stage.store.port)

    for index in range(len(grants)):
        lock = stage.client().lock(f"job-{index}", ttl=6)
        threading.Thread(target=work, args=(index, lock), daemon=True).start()
    wait_for("the first grants", lambda: min(grants) > 3)
    before = connections()

    for _ in range(5):
        stage.cut_off()
        time.sleep(9)
        stage.network.heal()
        served = list(grants)
        wait_for(
            "new grants",
            lambda: all(map(int.__gt__, grants, served, strict=True)),  # noqa: B023
            30,
        )
    # Each client may have opened one more connection that it still uses.
    print(f"{before} connections before the partitions, and {connections()} after")
    wait_for("the server to drop them", lambda: connections() <= before + len(grants), 75)


def late_acquire(stage: Stage, ending: str) -> None:
    """Check that an acquire which was given up in a partition takes no lock after the heal.

    Even for a closed socket, the kernel would retransmit the request after about 13 and 26 s.
    """
    stage.run_on_c1(
        "with locks.lock('job'): pass\n"
        "time.sleep(0.5)\n"
        "mark('connected')\n"
        "while not os.path.exists('/run/cut'): time.sleep(0.01)\n"
        "mark('asking')\n"
        "try: locks.lock('job').acquire(timeout=3)\n"
        "except leasehold_lock.Unavailable: pass\n"
        "time.sleep(600)\n"
    )
    other = stage.client().lock("job")
    wait_for("c1 to connect", Path("/run/connected").exists)
    stage.cut_off("c1")
    Path("/run/cut").touch()
    wait_for("c1 to ask", Path("/run/asking").exists)
    asked = now()
    if ending == "killed":
        time.sleep(0.3)
        stage.network.kill("c1")

    sleep_until(asked + 15)
    stage.network.heal()
    sleep_until(asked + 33)

    assert other.acquire(timeout=5), "the lock was granted to a client that had left"


def cluster_failover(stage: Stage, failure: str) -> None:
    """Check that clients find a new Cluster primary in time to keep their locks."""
    store, ttl = stage.store, 12
    assert isinstance(store, Cluster)
    names = (f"job-{number}-" for number in itertools.count())
    # Each of twelve clients holds one lock on s1, the primary that will fail.
    holds = []
    for _ in range(12):
        locks = stage.client()
        for name in names:  # until one lives on s1
            held = acquire(locks.lock(name, ttl=ttl, on_lost=lambda: None))
            if store.query("s1", f"KEYS *{name}*"):
                break
            held.release()
        holds.append(held)
        time.sleep(0.8)  # spreads the clients over any period at which they read the slot map
    time.sleep(3)

    start = now()
    if failure == "killed":
        stage.network.kill("s1")
    else:
        stage.network.drop(between(["s1"], [OBSERVER, *store.peers("s1")]))
    store.fail_over("s1", durable=False)
    outage = now() - start
    time.sleep(ttl + 2)

    assert outage < survivable(ttl), f"Redis took {outage:.1f} s to fail over, which is too long"
    lost = sum(not held.left for held in holds)
    assert not lost, f"{lost} of {len(holds)} locks were lost in an outage of {outage:.1f} s"


def distant_store(stage: Stage) -> None:
    """Check that a lock is granted, renewed and handed over at a round trip of 300 ms."""
    options = ["--url", stage.store.url(), "--wait", "0s"]
    options += ["--replicas", "1"] if stage.lock_options["replicas"] else []
    options += ["--fallback", url] if (url := stage.store.fallback_url()) else []
    with stage.network.latency([OBSERVER], 0.3), ThreadPoolExecutor(1) as pool:
        sh(os.environ["LEASEHOLD_PROGRAM"], "run", "once", *options, "--", "true")
        first = acquire(stage.client().lock("job", **stage.lock_options))
        wait = pool.submit(acquire, stage.client().lock("job", **stage.lock_options))
        time.sleep(32)
        assert not wait.done(), wait.exception() or "two holders"
        first.release()
        second = wait.result()
        assert second.token > first.token
        second.release()


SCENARIOS: dict[str, Callable[..., None]] = {
    scenario.__name__: scenario
    for scenario in (
        outage_after_wait,
        durable_failover,
        empty_restart,
        crash_with_lag,
        database_failover,
        isolated_primary,
        reservation_with_lag,
        planned_failover,
        abandoned_sessions,
        late_acquire,
        cluster_failover,
        distant_store,
    )
}

if __name__ == "__main__":
    logging.basicConfig(format="%(relativeCreated)6d ms: %(message)s")
    logs, scenario, store_name, *arguments = sys.argv[1:]
    SCENARIOS[scenario](Stage(store_name, Path(logs)), *arguments)
