"""The faults, and the code that injects and heals them.

`plan` draws the series of faults, and `Nemesis` (Jepsen's name for a fault injector) carries each
one out. It returns a `Fault` with the times, in seconds, by which the checker judges the clients:
`available` when the store worked again, `healed` when the cause was removed, and `settled` when all
servers were healthy.
"""

import random
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from signal import SIGCONT, SIGSTOP

from chaos.history import Fault
from chaos.monitor import Monitor
from chaos.network import Route, between, now, sleep_until, wait_for
from chaos.promises import DEFAULT_TTL, SHORT_TTL, survivable
from chaos.stores.base import Store
from chaos.stores.redis import Cluster, Redlock, Sentinel

CLIENTS = ("c1", "c2", "c3")

PRIMARY_FAULTS = (
    "isolate-primary",
    "isolate-primary-and-client",
    "split-primary",  # from the other servers, while the clients still reach it
    "mute-primary",  # it receives packets, but its own are dropped
    "deafen-primary",
    "kill-primary",
    "pause-primary",
)
CLIENT_FAULTS = (
    "isolate-client",
    "isolate-all-clients",
    "mute-client",
    "deafen-client",
    "kill-client",
    "pause-client",
    "flap",
    "packet-loss",
    "latency",
)
COMMON_FAULTS = (*PRIMARY_FAULTS, *CLIENT_FAULTS)
QUORUM_FAULTS = (*COMMON_FAULTS, "hide-member", "isolate-follower-and-client")

LOSS_PERCENT = 30
ROUND_TRIP = 0.1
"""The added latency. Holders are promised their locks if twelve fit into a heartbeat interval."""


@dataclass(frozen=True)
class Step:
    """One planned fault."""

    kind: str
    client: str
    duration: float
    seed: int
    """Decides what can only be chosen at injection, such as one of the current primaries."""


def plan(kinds: Sequence[str], seed: str) -> Iterator[Step]:
    """Return an endless series of faults, in which every kind occurs once per round."""
    draw = random.Random(seed)
    # Just under what holders with each TTL must survive, and longer than any lease.
    durations = [survivable(SHORT_TTL), survivable(DEFAULT_TTL), 1.4 * DEFAULT_TTL]
    while True:
        for kind in draw.sample(kinds, len(kinds)):
            duration = draw.choices(durations, weights=[1, 2, 1])[0] * draw.uniform(0.8, 0.95)
            yield Step(kind, draw.choice(CLIENTS), duration, draw.getrandbits(32))


class Nemesis:
    """Injects one fault at a time."""

    def __init__(self, store: Store, durable: bool, restart_client: Callable[[str], None]) -> None:
        self.store, self.network = store, store.network
        self.durable, self.restart_client = durable, restart_client

    def inject(self, step: Step) -> Fault:
        """Cause a fault, heal it, and wait until the store is healthy."""
        primary = random.Random(step.seed).choice(wait_for("a primary", self.store.primaries))
        start = now()
        fault = Fault(step.kind, start, available=start)
        if step.kind in PRIMARY_FAULTS:
            fault.server = primary
            self._fail_primary(step, fault)
        elif step.kind in CLIENT_FAULTS:
            self._fail_clients(step, fault)
        elif step.kind == "restart-majority":
            self._restart_majority(step, fault)
        else:
            self._fail_member(step, fault, primary)
        wait_for("the store to recover", self.store.is_healthy)
        fault.settled = now()
        fault.available = fault.available or fault.settled
        if isinstance(self.store, Redlock) and step.kind in ("kill-primary", "restart-majority"):
            # The manual asks for this pause before the next server fails.
            sleep_until(fault.healed + Redlock.MAX_TTL + DEFAULT_TTL / 3)
        return fault

    def _fail_primary(self, step: Step, fault: Fault) -> None:
        network, primary = self.network, fault.server
        is_replicated_redis = isinstance(self.store, Sentinel | Cluster)
        monitor = Monitor(self.store, primary) if is_replicated_redis else None
        fault.start = now()
        match step.kind:
            case "isolate-primary":
                network.isolate(primary)
            case "isolate-primary-and-client":
                fault.cut_off, fault.split_brain = [step.client], True
                network.isolate(primary, step.client)
            case "split-primary":
                fault.split_brain = True
                network.drop(between([primary], self.store.peers(primary)))
            case "mute-primary":
                network.drop([Route([primary], network.others([primary]))])
            case "deafen-primary":
                network.drop([Route(network.others([primary]), [primary])])
            case "kill-primary":
                network.kill(primary)
            case "pause-primary":
                network.send_signal(primary, SIGSTOP)
        fault.failover = True
        # 0 means that the store stays unavailable until it has recovered: see `inject`.
        fault.available = now() if self.store.fail_over(primary, self.durable) else 0
        replaced = now()
        sleep_until(max(fault.start + step.duration, replaced + 4))
        network.send_signal(primary, SIGCONT)
        self.store.restore(primary, killed=step.kind == "kill-primary")
        fault.healed = now()

        if monitor:
            wait_for("the old primary to step down", self.store.is_healthy)
            fault.served_by_old_primary = monitor.stop(since=replaced)

    def _fail_clients(self, step: Step, fault: Fault) -> None:
        network, client, servers = self.network, step.client, self.store.hosts
        end = fault.start + step.duration
        fault.cut_off = [client]
        match step.kind:
            case "isolate-client":
                network.isolate(client)
            case "isolate-all-clients":
                fault.cut_off = list(CLIENTS)
                network.isolate(*CLIENTS)
            case "mute-client":
                network.drop([Route([client], servers)])
            case "deafen-client":
                network.drop([Route(servers, [client])])
            case "kill-client":  # like a power failure: no packet announces it
                network.isolate(client)
                network.kill(client)
            case "pause-client":
                network.send_signal(client, SIGSTOP)
            case "flap":
                fault.intermittent = True
                self._flap(step, end)
            case "packet-loss":
                fault.cut_off, fault.intermittent = list(CLIENTS), True
                network.drop(between(CLIENTS, servers), LOSS_PERCENT)
            case "latency":
                fault.cut_off = []
                with network.latency(CLIENTS, ROUND_TRIP):
                    sleep_until(end)
        sleep_until(end)
        network.heal()
        network.send_signal(client, SIGCONT)
        if step.kind == "kill-client":
            self.restart_client(client)
        fault.healed = now()

    def _flap(self, step: Step, end: float) -> None:
        draw = random.Random(step.seed)
        while now() < end:
            self.network.isolate(step.client)
            sleep_until(min(end, now() + draw.uniform(0.3, 2)))
            self.network.heal()
            sleep_until(min(end, now() + draw.uniform(0.3, 2)))

    def _fail_member(self, step: Step, fault: Fault, leader: str) -> None:
        draw = random.Random(step.seed + 1)
        if step.kind == "hide-member":
            fault.server = draw.choice(self.store.hosts)
            self.network.drop(between([fault.server], CLIENTS))
        else:
            fault.server, fault.cut_off = draw.choice(self.store.peers(leader)), [step.client]
            self.network.isolate(fault.server, step.client)
        time.sleep(step.duration)
        self.network.heal()
        fault.healed = now()

    def _restart_majority(self, step: Step, fault: Fault) -> None:
        # Only Redlock has this fault. Its restarted servers do not vote for `MAX_TTL` seconds.
        majority = random.Random(step.seed).sample(self.store.hosts, 3)
        fault.server = ",".join(sorted(majority))
        for host in majority:
            self.network.kill(host)
        for host in majority:
            self.store.start(host)
        wait_for("the servers to restart", self.store.is_healthy)
        fault.healed = now()
        fault.available = fault.healed + Redlock.MAX_TTL
