"""One run on one topology, inside a sandbox: starts a store and its clients, and injects faults.

Arguments: the topology, the output folder, the seconds, the seed, the rate of the background load,
and optionally kinds of faults.

A *topology* is a deployment of a store. The *background load* is `leasehold verify`. Each client
has a busy process, which takes many locks, and a quiet one, which only keeps one lock.
"""

import json
import subprocess
import sys
import time
from dataclasses import asdict
from pathlib import Path

from chaos import background, history
from chaos.faults import CLIENTS, Nemesis, plan
from chaos.network import Network, now, sleep_until, wait_for
from chaos.stores.databases import Fallback
from chaos.topologies import TOPOLOGIES
from chaos.workload import BRIEF_HOLDS, Job

WARM_UP = 3
CALM = 8
"""The shortest time between two faults, in seconds."""
MOVE_BACK_TIMEOUT = 240
"""Covers the last long hold, a dead client's access lease, and two attempts a minute apart."""
FAILOVER_ALLOWANCE = 8
"""A fault is skipped unless it and this many more seconds fit into the rest of the run."""


class Run:
    """A store, its clients and their history."""

    def __init__(self, name: str, folder: Path, seed: int) -> None:
        self.name, self.folder, self.seed = name, folder, seed
        self.topology = TOPOLOGIES[name]
        self.network = Network([*self.topology.store.hosts, *CLIENTS, background.HOST], folder)
        self.store = self.topology.store(self.network)
        self.url = self.store.url() + self.topology.url_options
        self.processes: dict[str, list[subprocess.Popen[bytes]]] = {}
        self.verify: background.Verify | None = None

    def start(self, background_rate: int) -> None:
        """Start the store and the clients, and wait until each client has had a lock."""
        events = self.folder / history.EVENTS
        events.write_text("")
        (self.folder / history.FAULTS).write_text("")
        (self.folder / background.REPORT).unlink(missing_ok=True)
        self.store.deploy()
        for client in CLIENTS:
            self.start_client(client)
        # A client's first acquire gives up after 10 s, so no fault may come before it.
        # Each client has a thread `probe-CLIENT`, and this text is in the JSON line of its grants.
        grants = [f'probe-{client}", "event": "grant"' for client in CLIENTS]
        wait_for("the first grants", lambda: all(grant in events.read_text() for grant in grants))
        if self.topology.has_background_load:
            self.verify = background.Verify(self.network, self.url, background_rate, self.seed)
            wait_for("the background load", self.verify.has_workers)

    def start_client(self, client: str) -> None:
        """Start the busy and the quiet process of a client."""
        self.processes[client] = []
        for quiet in (False, True):
            job = Job(
                client=client,
                url=self.url,
                fallback=self.store.fallback_url(),
                durable=self.topology.durable,
                mutexes_only=self.topology.mutexes_only,
                quiet=quiet,
                seed=self.seed,
                history=str(self.folder / history.EVENTS),
            )
            command = (sys.executable, "-m", "chaos.workload", json.dumps(asdict(job)))
            self.processes[client].append(self.network.spawn(client, *command))

    def inject_faults(self, kinds: list[str], seconds: float) -> None:
        """Inject faults until the time is up."""
        end = now() + seconds
        nemesis = Nemesis(self.store, self.topology.durable, self.start_client)
        time.sleep(WARM_UP)
        for step in plan(kinds or self.topology.faults, f"{self.seed} {self.name}"):
            if now() + 2 * FAILOVER_ALLOWANCE > end:
                break
            if now() + step.duration + FAILOVER_ALLOWANCE > end:
                continue
            self.check_clients()
            fault = nemesis.inject(step)
            with (self.folder / history.FAULTS).open("a") as faults:
                print(json.dumps(asdict(fault)), file=faults)
            # Pause for 1 to 1.5 times `CALM`, as the step's seed decides.
            sleep_until(min(end, now() + CALM * (1 + step.seed % 100 / 200)))
            self.await_redis(end)
        sleep_until(end)
        self.check_clients()
        if self.verify:
            self.verify.stop(self.folder)

    def await_redis(self, end: float) -> None:
        """Let locks move back from a fallback, or the next fault would hit an unused server."""
        store = self.store
        if not isinstance(store, Fallback) or store.is_on_redis():
            return
        BRIEF_HOLDS.touch()
        what = "the locks to move back to Redis"
        wait_for(what, lambda: now() > end or store.is_on_redis(), MOVE_BACK_TIMEOUT)
        BRIEF_HOLDS.unlink()
        sleep_until(min(end, now() + CALM))

    def check_clients(self) -> None:
        """Raise if a client has crashed, since an idle client would break no promise."""
        for client, processes in self.processes.items():
            if any(process.poll() is not None for process in processes):
                raise RuntimeError(f"a client has exited: see {client}.log")
        if self.verify:
            self.verify.check_running()


if __name__ == "__main__":
    name, folder, seconds, seed, rate, *kinds = sys.argv[1:]
    run = Run(name, Path(folder), int(seed))
    run.start(int(rate))
    run.inject_faults(kinds, float(seconds))
