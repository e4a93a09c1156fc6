"""What the harness needs from a store."""

from abc import ABC, abstractmethod
from collections.abc import Sequence
from pathlib import Path

from chaos.network import Network, wait_for

DETECTION_MS = 2000
"""How long a primary is silent before its failover starts."""


def servers(count: int) -> Sequence[str]:
    """Return the host names s1, s2 and so on."""
    return [f"s{number}" for number in range(1, count + 1)]


class Store(ABC):
    """The servers of one deployment. A method that queries a server raises if it is down."""

    hosts: Sequence[str] = servers(1)
    programs: Sequence[str]
    """What must be installed."""
    port: int

    def __init__(self, network: Network) -> None:
        self.network = network

    def deploy(self) -> None:
        """Start all servers, and wait until the store is healthy."""
        self.create()
        wait_for("the store to start", self.is_healthy)

    def create(self) -> None:
        """Start all servers for the first time."""
        for host in self.hosts:
            self.start(host)

    @abstractmethod
    def start(self, host: str) -> None:
        """Start a server, with its data if it ran before."""

    @abstractmethod
    def url(self) -> str:
        """Return the URL for the clients."""

    def fallback_url(self) -> str | None:
        """Return the URL of the clients' fallback."""
        return None

    def primaries(self) -> Sequence[str]:
        """Return the hosts whose failure interrupts the clients."""
        return self.hosts[:1]

    @abstractmethod
    def is_healthy(self) -> bool:
        """Return whether all servers are up and replicating."""

    def fail_over(self, failed: str, durable: bool) -> bool:
        """Wait until the store grants locks without a primary. Return False if it cannot."""
        return False

    def restore(self, failed: str, killed: bool) -> None:
        """End the failure of a primary."""
        self.network.heal()
        if killed:
            self.start(failed)

    def addresses(self, port: int | None = None) -> str:
        """Return all servers as a URL lists them."""
        return ",".join(f"{self.network.address[host]}:{port or self.port}" for host in self.hosts)

    def host_at(self, address: str) -> str:
        """Return the host that has an IP address."""
        return next(host for host in self.hosts if self.network.address[host] == address)

    def peers(self, host: str) -> list[str]:
        """Return the other servers."""
        return [other for other in self.hosts if other != host]

    def folder(self, host: str) -> Path:
        """Return a host's data directory, which is in memory."""
        folder = Path("/run/data", host)
        folder.mkdir(parents=True, exist_ok=True)
        return folder
