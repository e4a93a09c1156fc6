"""Plays a workload through several contenders at the same time."""

from concurrent.futures import ProcessPoolExecutor
from contextlib import ExitStack
from multiprocessing import get_context
from pathlib import Path
from tempfile import TemporaryDirectory
from time import monotonic

from conformance.processes import redis_server
from testkit.databases import mariadb_server, postgres_server
from testkit.etcd import etcd_server
from traffic.ideal import simulate
from traffic.replay import Replay
from traffic.verdict import IDEAL, POLLED, Round
from traffic.workload import Workload

START_DELAY = 1
SERVERS = {"postgres": postgres_server, "mariadb": mariadb_server, "etcd": etcd_server}


class Stage:
    """Gives each contender its own process and servers, so that it cannot stall another one."""

    def __init__(self, stack: ExitStack, programs: dict[str, str], seed: int) -> None:
        """`programs` has the binary of each contender. Closing `stack` stops the servers."""
        self._stack = stack
        self._programs = programs
        self._seed = seed
        # A process that had to import its modules first could miss the start of its workload.
        self._pool = stack.enter_context(ProcessPoolExecutor(len(programs), get_context("fork")))
        self._urls: dict[tuple[str, str], str] = {}

    def play(self, workload: Workload) -> Round:
        """Return the outcome of each contender, and that of a perfect queue."""
        contenders = [
            name for name in self._programs if name != POLLED or workload.has_polled_rival
        ]
        urls = {name: self._server(workload.store, name) for name in contenders}
        calls = list(workload.calls(self._seed))
        outcomes = {IDEAL: simulate(workload, calls)}

        running = {}
        for name, url in urls.items():
            replay = Replay(workload, monotonic() + START_DELAY, polls=name == POLLED)
            running[name] = self._pool.submit(replay.run, self._programs[name], url, calls)
        return outcomes | {name: future.result() for name, future in running.items()}

    def _server(self, store: str, contender: str) -> str:
        if (store, contender) not in self._urls:
            self._urls[store, contender] = self._start(store)
        return self._urls[store, contender]

    def _start(self, store: str) -> str:
        if store in SERVERS:
            return self._stack.enter_context(SERVERS[store]())
        folder = Path(self._stack.enter_context(TemporaryDirectory()))
        return self._stack.enter_context(redis_server(folder))[0]
