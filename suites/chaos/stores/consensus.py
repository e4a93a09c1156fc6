"""etcd and ZooKeeper, each with three members."""

# `Store` documents the methods that these classes override.
# ruff: noqa: D102

import json
import socket
import urllib.request
from abc import abstractmethod
from collections.abc import Sequence
from typing import Any

from chaos.network import wait_for
from chaos.stores.base import DETECTION_MS, Store, servers

ZOOKEEPER_JAR = "/usr/share/java/zookeeper.jar"
LOGGER_JAR = "/usr/share/java/slf4j-simple.jar"


class Ensemble(Store):
    """Servers that elect a leader."""

    hosts = servers(3)

    @abstractmethod
    def leaders(self, members: Sequence[str]) -> list[str]:
        """Return the members that lead. Raise unless all of them serve requests."""

    def primaries(self) -> Sequence[str]:
        return self.leaders(self.hosts)

    def is_healthy(self) -> bool:
        return len(self.primaries()) == 1

    def fail_over(self, failed: str, durable: bool) -> bool:
        return bool(wait_for("a new leader", lambda: self.leaders(self.peers(failed))))


class Etcd(Ensemble):
    """An etcd cluster."""

    programs = ("etcd",)
    port = 2379

    def start(self, host: str) -> None:
        own = f"http://{self.network.address[host]}"
        members = [f"{name}=http://{self.network.address[name]}:2380" for name in self.hosts]
        self.network.spawn(
            host,
            *("etcd", "--name", host, "--data-dir", self.folder(host) / "etcd"),
            *("--initial-cluster", ",".join(members), "--auto-compaction-retention=1"),
            *("--listen-peer-urls", f"{own}:2380", "--initial-advertise-peer-urls", f"{own}:2380"),
            *("--listen-client-urls", f"{own}:2379", "--advertise-client-urls", f"{own}:2379"),
            "--pre-vote",  # the default since 3.5: a member that rejoins causes no election
        )

    def url(self) -> str:
        return f"etcd://{self.addresses()}"

    def leaders(self, members: Sequence[str]) -> list[str]:
        def leads(host: str) -> bool:
            # A write raises unless the member has a quorum. Key and value are "o" in Base64.
            self._post(host, "kv/put", {"key": "bw==", "value": "bw=="})
            status = self._post(host, "maintenance/status", {})
            return bool(status["leader"] == status["header"]["member_id"])

        return list(filter(leads, members))

    def _post(self, host: str, path: str, body: dict[str, str]) -> Any:
        url = f"http://{self.network.address[host]}:{self.port}/v3/{path}"
        with urllib.request.urlopen(url, json.dumps(body).encode(), timeout=0.5) as response:
            return json.load(response)


class ZooKeeper(Ensemble):
    """A ZooKeeper ensemble."""

    programs = ("java", ZOOKEEPER_JAR)
    port = 2181

    def start(self, host: str) -> None:
        folder = self.folder(host)
        (folder / "myid").write_text(host[1:])
        settings = [
            *(f"tickTime={DETECTION_MS // 5}", "syncLimit=5", "initLimit=20"),
            *(f"dataDir={folder}", f"clientPort={self.port}", "maxSessionTimeout=40000"),
            "admin.enableServer=false",
            *(f"server.{name[1:]}={self.network.address[name]}:2888:3888" for name in self.hosts),
        ]
        (folder / "zoo.cfg").write_text("\n".join(settings))
        self.network.spawn(
            host,
            *("java", "-Xmx128m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"),
            *("-XX:-UsePerfData", "-cp", f"{ZOOKEEPER_JAR}:{LOGGER_JAR}"),
            *("org.apache.zookeeper.server.quorum.QuorumPeerMain", folder / "zoo.cfg"),
        )

    def url(self) -> str:
        return f"zookeeper://{self.addresses()}"

    def leaders(self, members: Sequence[str]) -> list[str]:
        return [host for host in members if self._mode(host) == "leader"]

    def _mode(self, host: str) -> str:
        with socket.create_connection((self.network.address[host], self.port), 1) as server:
            server.sendall(b"srvr")
            with server.makefile() as reply:
                return reply.read().split("Mode: ")[1].split()[0]
