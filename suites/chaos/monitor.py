"""Records which clients an old Redis primary still serves after a failover.

`MONITOR` lists each command that a server runs, with its time and its sender. It leaves out those
that the server rejects, such as all writes on a Cluster node that has lost the majority.
"""

import re
import time
from collections.abc import Iterable
from pathlib import Path

from chaos.network import OBSERVER, now, wait_for
from chaos.stores.base import Store

OUTPUT = Path("/run/monitor.out")
WRITE = re.compile(
    r'(?P<time>[\d.]+) \[\d+ (?P<address>[\d.]+):\d+\] "(SET|EVAL|EVALSHA)".* "leasehold:\w'
)
"""A write to a lock's key. The scripts of a handshake use only keys with a control character."""


class Monitor:
    """Watches one server from the observer, which no fault cuts off."""

    def __init__(self, store: Store, server: str) -> None:
        network = store.network
        self.clients = {network.address[host]: host for host in network.others(store.hosts)}
        OUTPUT.write_text("")
        command = ("redis-cli", "-h", network.address[server], "MONITOR")
        self.process = network.spawn(OBSERVER, *command, stdout=OUTPUT)
        wait_for("the monitor", lambda: OUTPUT.read_bytes().startswith(b"OK"))

    def stop(self, since: float) -> dict[str, tuple[float, float]]:
        """Return the times of each client's first and last write since a moment."""
        self.process.kill()
        self.process.wait()

        offset = time.time() - now()  # Redis reports the wall clock
        with OUTPUT.open() as lines:
            spans = write_spans(lines, since + offset)
        return {
            self.clients[address]: (first - offset, last - offset)
            for address, (first, last) in spans.items()
            if address in self.clients  # not the new primary's replication stream
        }


def write_spans(lines: Iterable[str], since: float) -> dict[str, tuple[float, float]]:
    """Return the times of each address's first and last write in the output of `MONITOR`."""
    spans: dict[str, tuple[float, float]] = {}
    for write in filter(None, map(WRITE.match, lines)):
        address, written = write["address"], float(write["time"])
        if written >= since:
            first, _ = spans.get(address, (written, written))
            spans[address] = (first, written)
    return spans
