"""A holder with a TTL from "Choosing a TTL" survives that row's outage, even a silent one.

Each holder has its own proxy, and its outage begins at another time before a renewal. The tests are
long ones because the table leaves no time for a stall of the machine.
"""

import re
import socket
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from urllib.parse import urlsplit

import pytest

import leasehold_lock
from conftest import LIMIT, SHORT_TTL
from testkit.databases import postgres_server

pytestmark = pytest.mark.long

PAGE = Path(__file__).parents[3] / "docs/concepts/choosing-a-ttl.md"

PHASES = [0.6 + 0.05 * step for step in range(8)]
"""When the outages begin, as shares of the time from the grant to the first renewal."""


@pytest.fixture(params=["redis", "postgres"])
def store(request: pytest.FixtureRequest, url: str) -> Iterator[str]:
    """Return the URL of a store. A database has the slowest attempt to connect."""
    if request.param == "redis":
        yield url
        return

    with postgres_server() as postgres:
        with leasehold_lock.connect(postgres) as locks, locks.lock("creates the table"):
            pass
        yield postgres


@pytest.mark.parametrize("row", [0, 1, 2])
def test_holders_survive_the_silent_outage_of_a_row(store: str, name: str, row: int) -> None:
    outage, ttl = table()[row]

    assert lost_phases(store, name, outage, ttl) == []


def test_an_outage_of_a_whole_ttl_loses_every_lock(store: str, name: str) -> None:
    assert lost_phases(store, name, outage=SHORT_TTL, ttl=SHORT_TTL) == PHASES


def table() -> list[tuple[int, int]]:
    """Return each row's outage and its TTL for a library, in seconds."""
    rows = re.findall(r"^\| (\d+) s \| (\d+) s \|", PAGE.read_text(), re.MULTILINE)
    return [(int(outage), int(ttl)) for outage, ttl in rows]


def lost_phases(store: str, name: str, outage: float, ttl: float) -> list[float]:
    def is_lost(phase: float) -> bool:
        with silent_proxy(store) as proxy, leasehold_lock.connect(proxy.url) as locks:
            try:
                with locks.lock(f"{name}:{phase}", ttl=ttl, timeout=LIMIT):
                    proxy.outage_start = time.monotonic() + phase * ttl / 3
                    proxy.outage_end = proxy.outage_start + outage
                    time.sleep(phase * ttl / 3 + ttl)  # outlasts every lease from before it
            except leasehold_lock.Lost:
                return True
        return False

    with ThreadPoolExecutor(len(PHASES)) as pool:
        results = list(pool.map(is_lost, PHASES))
    return [phase for phase, lost in zip(PHASES, results, strict=True) if lost]


@contextmanager
def silent_proxy(store: str) -> Iterator[SilentProxy]:
    with ExitStack() as sockets:
        proxy = SilentProxy(store, sockets)
        accepting = threading.Thread(target=proxy.accept)
        accepting.start()
        try:
            yield proxy
        finally:
            proxy.listener.shutdown(socket.SHUT_RDWR)
            accepting.join()


class SilentProxy:
    """Accepts connections in an outage, but only those from after its end ever work again."""

    def __init__(self, store: str, sockets: ExitStack) -> None:
        self._sockets = sockets
        self._store_port = urlsplit(store).port or 0
        self.listener = sockets.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.url = store.replace(f":{self._store_port}", f":{self.listener.getsockname()[1]}")
        self.outage_start = float("inf")
        self.outage_end = float("inf")

    def accept(self) -> None:
        """Forward each new connection until the listener is shut down."""
        with suppress(OSError):
            while True:
                client = self._sockets.enter_context(self.listener.accept()[0])
                server = socket.create_connection(("127.0.0.1", self._store_port))
                self._sockets.enter_context(server)

                for source, target in ((client, server), (server, client)):
                    arguments = (source, target, time.monotonic())
                    threading.Thread(target=self._copy, args=arguments, daemon=True).start()

    def _copy(self, source: socket.socket, target: socket.socket, opened_at: float) -> None:
        with suppress(OSError):
            while data := source.recv(65536):
                if time.monotonic() < self.outage_start or opened_at > self.outage_end:
                    target.sendall(data)

        # The store must free the connection, since it admits only so many.
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)
