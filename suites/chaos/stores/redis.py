"""One Redis server, Sentinel, Cluster and Redlock."""

# `Store` documents the methods that these classes override.
# ruff: noqa: D102

import socket
from collections.abc import Sequence
from typing import Any, BinaryIO

from chaos.network import sh, wait_for
from chaos.stores.base import DETECTION_MS, Store, servers

SENTINEL_PORT = 26379


class Redis(Store):
    """One server, which keeps its data when it is killed."""

    programs: Sequence[str] = ("redis-server", "redis-cli")
    port = 6379

    def settings(self, host: str) -> list[str]:
        """Return the lines of a server's configuration."""
        return ["appendonly yes", "appendfsync always", "repl-diskless-sync-delay 0"]

    def start(self, host: str) -> None:
        config = self.folder(host) / "redis.conf"
        if not config.exists():  # Sentinel stores a server's role in this file
            common = [f"dir {config.parent}", "protected-mode no", 'save ""']
            config.write_text("\n".join([*common, *self.settings(host), ""]))
        self.network.spawn(host, "redis-server", config)

    def url(self) -> str:
        return f"redis://{self.addresses()}"

    def is_healthy(self) -> bool:
        return all(self.query(host, "PING") == "PONG" for host in self.hosts)

    def query(self, host: str, command: str, port: int | None = None) -> Any:
        """Send an inline command on a new connection, and return the reply."""
        address = (self.network.address[host], port or self.port)
        with socket.create_connection(address, timeout=1) as server:
            server.sendall(command.encode() + b"\r\n")
            with server.makefile("rb") as replies:
                return _read_reply(replies)

    def linked_replicas(self) -> int:
        """Return how many servers are connected to their primary."""
        states = [self.query(host, "INFO replication") for host in self.hosts]
        return sum("master_link_status:up" in state for state in states)


class Sentinel(Redis):
    """A primary and two replicas, with a sentinel on each host."""

    hosts = servers(3)

    def settings(self, host: str) -> list[str]:
        role = [] if host == "s1" else [f"replicaof {self.network.address['s1']} {self.port}"]
        return super().settings(host) + role

    def start(self, host: str) -> None:
        super().start(host)
        config = self.folder(host) / "sentinel.conf"
        if not config.exists():
            config.write_text(
                f"sentinel monitor main {self.network.address['s1']} {self.port} 2\n"
                f"sentinel down-after-milliseconds main {DETECTION_MS}\n"
                "sentinel failover-timeout main 6000\n"
            )
        self.network.spawn(host, "redis-server", config, "--sentinel")

    def url(self) -> str:
        return f"redis+sentinel://{self.addresses(SENTINEL_PORT)}/main"

    def primaries(self) -> Sequence[str]:
        return [self._agreed_primary(self.hosts)]

    def is_healthy(self) -> bool:
        for host in self.hosts:
            fields = self.query(host, "SENTINEL MASTER main", SENTINEL_PORT)
            view = dict(zip(fields[::2], fields[1::2], strict=True))
            if not view["num-other-sentinels"] == view["num-slaves"] == "2":
                return False
        state = self.query(self.primaries()[0], "INFO replication")
        return bool(state.count("state=online") == 2 and self.linked_replicas() == 2)

    def fail_over(self, failed: str, durable: bool) -> bool:
        def is_replaced() -> bool:
            primary = self._agreed_primary(self.peers(failed))
            if primary == failed:
                return False
            return not durable or "state=online" in self.query(primary, "INFO replication")

        return wait_for("a new primary", is_replaced)

    def _agreed_primary(self, sentinels: Sequence[str]) -> str:
        command = "SENTINEL GET-MASTER-ADDR-BY-NAME main"
        (address,) = {self.query(host, command, SENTINEL_PORT)[0] for host in sentinels}
        return self.host_at(address)


class Cluster(Redis):
    """Three shards, each with one replica."""

    hosts = servers(6)

    def settings(self, host: str) -> list[str]:
        return [
            *super().settings(host),
            "cluster-enabled yes",
            f"cluster-node-timeout {DETECTION_MS}",
            "cluster-require-full-coverage no",
            "cluster-replica-validity-factor 0",
        ]

    def create(self) -> None:
        super().create()
        wait_for("the nodes to start", super().is_healthy)
        nodes = self.addresses().split(",")
        sh("redis-cli", "--cluster", "create", *nodes, "--cluster-replicas", 1, "--cluster-yes")

    def url(self) -> str:
        return f"redis+cluster://{self.addresses()}"

    def primaries(self) -> Sequence[str]:
        return self._primaries_seen_by("s1")

    def is_healthy(self) -> bool:
        return self.linked_replicas() == 3 and all(
            "cluster_state:ok" in self.query(host, "CLUSTER INFO")
            and self.query(host, "CLUSTER NODES").count("slave ") == 3
            and "fail" not in self.query(host, "CLUSTER NODES")
            for host in self.hosts
        )

    def fail_over(self, failed: str, durable: bool) -> bool:
        def is_replaced() -> bool:
            return all(failed not in self._primaries_seen_by(host) for host in self.peers(failed))

        wait_for("a new primary", is_replaced)
        return not durable  # the new primary has no replica until the old one is back

    def _primaries_seen_by(self, host: str) -> list[str]:
        return sorted(self.host_at(shard[2][0]) for shard in self.query(host, "CLUSTER SLOTS"))


class Redlock(Redis):
    """Five independent servers without persistence."""

    hosts = servers(5)
    MAX_TTL = 30

    def settings(self, host: str) -> list[str]:
        return []

    def url(self) -> str:
        return f"redlock://{self.addresses()}?max_ttl={self.MAX_TTL}s"

    def primaries(self) -> Sequence[str]:
        return self.hosts

    def fail_over(self, failed: str, durable: bool) -> bool:
        return True


def _read_reply(replies: BinaryIO) -> Any:
    line = replies.readline().decode()
    kind, rest = line[:1], line[1:-2]
    if kind in ("+", ":"):
        return rest
    if kind == "*":
        return [_read_reply(replies) for _ in range(int(rest))]
    if kind == "$":
        return None if rest == "-1" else replies.read(int(rest) + 2)[:-2].decode(errors="replace")
    raise ConnectionError(f"unexpected reply from Redis: {line!r}")
