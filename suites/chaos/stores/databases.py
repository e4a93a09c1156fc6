"""PostgreSQL and MariaDB in several deployments, and Redis with a PostgreSQL fallback."""

# `Store` documents the methods that these classes override.
# ruff: noqa: D102

import shutil
import time
from collections.abc import Sequence
from functools import partial
from glob import glob
from pathlib import Path

from chaos.network import SUBNET, Network, sh, wait_for
from chaos.stores.base import DETECTION_MS, Store, servers
from chaos.stores.redis import Redis

POSTGRES_BIN = max(glob("/usr/lib/postgresql/*/bin"), default="/usr/lib/postgresql/bin")
AS_POSTGRES = ("setpriv", "--reuid=postgres", "--regid=postgres", "--clear-groups")
AS_MYSQL = ("setpriv", "--reuid=mysql", "--regid=mysql", "--clear-groups")
"""Runs a Galera node without root: the rsync daemon that copies data to a node rejects root."""


class Postgres(Store):
    """One PostgreSQL server."""

    programs: Sequence[str] = (f"{POSTGRES_BIN}/postgres",)
    port = 5432

    def create(self) -> None:
        host = self.hosts[0]
        folder = self.empty_folder(host)
        sh(*_tool("initdb"), "--no-sync", "--auth=trust", "--wal-segsize=1", folder)
        rules = [f"host {database} all {SUBNET}0/24 trust\n" for database in ("all", "replication")]
        (folder / "pg_hba.conf").write_text("".join(rules))
        self.start(host)
        wait_for("PostgreSQL to start", lambda: self.sql(host, "SELECT 1"))

    def start(self, host: str) -> None:
        folder = self.folder(host)
        (folder / "postmaster.pid").unlink(missing_ok=True)
        self.network.spawn(
            host,
            *(*_tool("postgres"), "-D", folder, "-h", "*", "-k", "", "-B", "16MB"),
            *("-c", "dynamic_shared_memory_type=mmap", "-c", "wal_keep_size=32MB"),
        )

    def url(self) -> str:
        return f"postgres://postgres@{self.addresses()}/postgres"

    def is_healthy(self) -> bool:
        return self.sql(self.hosts[0], "SELECT 1") == "1"

    def sql(self, host: str, *statements: str) -> str:
        """Run statements, and return their rows."""
        commands = [f"--command={statement}" for statement in statements]
        return sh(*_tool("psql"), "-XAt", "-h", self.network.address[host], *commands)

    def empty_folder(self, host: str) -> Path:
        """Delete a host's data, and return its data directory."""
        shutil.rmtree(self.folder(host))
        folder = self.folder(host)
        folder.chmod(0o700)
        shutil.chown(folder, "postgres")
        return folder


class PgBouncer(Postgres):
    """PostgreSQL behind PgBouncer in transaction mode, on one host."""

    programs = (*Postgres.programs, "pgbouncer")

    def create(self) -> None:
        super().create()
        config = self.folder("s1") / "pgbouncer.ini"
        config.write_text(
            f"[databases]\npostgres = host={self.network.address['s1']} user=postgres\n"
            "[pgbouncer]\nlisten_addr = *\nunix_socket_dir =\nauth_type = any\n"
            "pool_mode = transaction\ndefault_pool_size = 8\n"
        )
        self.network.spawn("s1", *AS_POSTGRES, "pgbouncer", config)

    def url(self) -> str:
        return f"postgres://postgres@{self.addresses(6432)}/postgres"

    def is_healthy(self) -> bool:
        return sh(*_tool("psql"), "-XAtc", "SELECT 1", self.url()) == "1"


class PostgresPair(Postgres):
    """A primary and a synchronous standby, both in the URL. The harness promotes the standby."""

    hosts = servers(2)
    primary = "s1"

    def create(self) -> None:
        super().create()
        self._add_standby("s2")

    def primaries(self) -> Sequence[str]:
        return [self.primary]

    def is_healthy(self) -> bool:
        return self.sql(self.primary, "SELECT sync_state FROM pg_stat_replication") == "sync"

    def fail_over(self, failed: str, durable: bool) -> bool:
        time.sleep(DETECTION_MS / 1000)
        (self.primary,) = self.peers(failed)
        # The new primary has no standby, so its commits must not wait for one.
        self._require_standbys("")
        self.sql(self.primary, "SELECT pg_promote()")
        return True

    def restore(self, failed: str, killed: bool) -> None:
        self.network.kill(failed)
        self.network.heal()  # first, or the new standby would block all commits
        self._add_standby(failed)

    def _add_standby(self, host: str) -> None:
        source, folder = self.network.address[self.primary], self.empty_folder(host)
        sh(*_tool("pg_basebackup"), "--no-sync", "-R", "-c", "fast", "-h", source, "-D", folder)
        self.start(host)
        state = "SELECT state FROM pg_stat_replication"
        wait_for("the standby", lambda: self.sql(self.primary, state) == "streaming")
        self._require_standbys("*")

    def _require_standbys(self, names: str) -> None:
        change = f"ALTER SYSTEM SET synchronous_standby_names = '{names}'"
        self.sql(self.primary, change, "SELECT pg_reload_conf()")


class MovingAddress(PostgresPair):
    """A PostgreSQL pair behind one virtual IP, which moves to the promoted standby."""

    ADDRESS = f"{SUBNET}250"

    def create(self) -> None:
        super().create()
        self.network.move_address(self.ADDRESS, None, self.primary)

    def url(self) -> str:
        return f"postgres://postgres@{self.ADDRESS}/postgres"

    def fail_over(self, failed: str, durable: bool) -> bool:
        super().fail_over(failed, durable)
        self.network.move_address(self.ADDRESS, failed, self.primary)
        return True


class AsyncPostgresPair(PostgresPair):
    """A primary and an asynchronous standby, both in the URL."""

    def is_healthy(self) -> bool:
        return self.sql(self.primary, "SELECT sync_state FROM pg_stat_replication") == "async"

    def lock_names(self, host: str) -> set[str]:
        """Return the names that have a row on a server."""
        return set(self.sql(host, "SELECT name FROM leasehold.lock").splitlines())

    def _require_standbys(self, names: str) -> None:
        """No commit waits for a standby, which is PostgreSQL's default."""


class MariaDb(Store):
    """One MariaDB server."""

    programs = ("mariadbd", "mariadb", "mariadb-install-db")
    port = 3306

    def create(self) -> None:
        sh("mariadb-install-db", *self._options("s1"), "--skip-test-db", timeout=300)
        self.start("s1")

    def start(self, host: str) -> None:
        access = ("--skip-grant-tables", "--skip-name-resolve", f"--socket=/run/{host}.sock")
        self.network.spawn(host, "mariadbd", *self._options(host), *access)

    def url(self) -> str:
        return f"mysql://root@{self.addresses()}/leasehold"

    def is_healthy(self) -> bool:
        return self.sql("s1", "CREATE DATABASE IF NOT EXISTS leasehold; SELECT 1") == "1"

    def sql(self, host: str, statements: str) -> str:
        """Run statements, and return their rows."""
        return sh("mariadb", "--no-defaults", "-h", self.network.address[host], "-Ne", statements)

    def _options(self, host: str) -> list[str]:
        folders = [f"--datadir={self.folder(host)}", "--tmpdir=/run"]
        return ["--no-defaults", "--user=root", *folders, "--innodb-log-file-size=8M"]


class MariaDbPair(MariaDb):
    """A primary and an asynchronous replica behind one virtual IP, which moves in a failover."""

    ADDRESS = f"{SUBNET}250"

    hosts = servers(2)

    def create(self) -> None:
        sh("mariadb-install-db", *super()._options("s1"), "--skip-test-db", timeout=300)
        shutil.copytree(self.folder("s1"), self.folder("s2"), dirs_exist_ok=True)
        for host in self.hosts:
            self.start(host)
        wait_for("MariaDB to start", lambda: all(self.sql(host, "SELECT 1") for host in self.hosts))

        source = f"master_host = '{self.network.address['s1']}', master_user = 'root'"
        self.sql("s2", f"SET GLOBAL read_only = 1; CHANGE MASTER TO {source}; START REPLICA")
        self.sql("s1", "CREATE DATABASE leasehold")
        self.network.move_address(self.ADDRESS, None, "s1")

    def url(self) -> str:
        return f"mysql://root@{self.ADDRESS}/leasehold"

    def is_healthy(self) -> bool:
        return self.sql("s2", "SHOW DATABASES LIKE 'leasehold'") == "leasehold"

    def fail_over(self, failed: str, durable: bool) -> bool:
        time.sleep(DETECTION_MS / 1000)
        (replica,) = self.peers(failed)
        self.sql(replica, "STOP REPLICA; RESET REPLICA ALL; SET GLOBAL read_only = 0")
        self.network.move_address(self.ADDRESS, failed, replica)
        return True

    def lock_names(self, host: str) -> set[str]:
        """Return the names that have a row on a server."""
        return set(self.sql(host, "SELECT name FROM leasehold.leasehold_lock").splitlines())

    def _options(self, host: str) -> list[str]:
        server_id = self.hosts.index(host) + 1
        replication = [f"--server-id={server_id}", "--log-bin=log", "--sync-binlog=1"]
        return [*super()._options(host), *replication]


class Galera(Store):
    """Three Galera nodes, of which one is the writer and has the virtual IP of the clients."""

    ADDRESS = f"{SUBNET}250"
    PROVIDER = "/usr/lib/galera/libgalera_smm.so"

    hosts = servers(3)
    programs = (*MariaDb.programs, PROVIDER, "rsync", "lsof")
    port = 3306
    writer = "s1"

    def create(self) -> None:
        install = ("mariadb-install-db", *self._options("s1"), "--skip-test-db")
        sh(*AS_MYSQL, *install, timeout=300)
        self._spawn("s1", "--wsrep-new-cluster")
        wait_for("the first node", lambda: self._is_synced("s1", size=1))
        self.sql("s1", "CREATE DATABASE leasehold")
        for size, host in enumerate(self.peers("s1"), start=2):
            self._spawn(host)
            wait_for("a node to join", partial(self._is_synced, host, size))
        self.network.move_address(self.ADDRESS, None, self.writer)

    def start(self, host: str) -> None:
        # A node blocks its own writes while it sends its data, so the writer must not be the donor.
        (donor,) = (peer for peer in self.peers(host) if peer != self.writer)
        self._spawn(host, f"--wsrep-sst-donor={donor}")

    def url(self) -> str:
        return f"mysql://root@{self.ADDRESS}/leasehold"

    def primaries(self) -> Sequence[str]:
        return [self.writer]

    def is_healthy(self) -> bool:
        return all(self._is_synced(host, size=3) for host in self.hosts)

    def fail_over(self, failed: str, durable: bool) -> bool:
        self.writer = self.peers(failed)[0]
        wait_for("a cluster of the other nodes", lambda: self._is_synced(self.writer, size=2))
        self.network.move_address(self.ADDRESS, failed, self.writer)
        return True

    def restore(self, failed: str, killed: bool) -> None:
        self.network.kill(failed)
        self.network.heal()
        self.start(failed)

    def sql(self, host: str, statement: str) -> str:
        """Run a statement, and return its rows."""
        return sh("mariadb", "--no-defaults", "-h", self.network.address[host], "-Ne", statement)

    def _is_synced(self, host: str, size: int) -> bool:
        rows = self.sql(host, "SHOW STATUS LIKE 'wsrep%'").splitlines()
        expected = {
            f"wsrep_cluster_size\t{size}",
            "wsrep_cluster_status\tPrimary",
            "wsrep_local_state_comment\tSynced",
        }
        return expected <= set(rows)

    def _spawn(self, host: str, *options: str) -> None:
        self.network.spawn(
            host,
            *(*AS_MYSQL, "mariadbd", *self._options(host), *options),
            *("--skip-grant-tables", "--skip-name-resolve", f"--socket={self.folder(host)}/socket"),
            *("--binlog-format=ROW", "--innodb-autoinc-lock-mode=2"),
            *("--wsrep-on=ON", f"--wsrep-provider={self.PROVIDER}"),
            f"--wsrep-cluster-address=gcomm://{self.addresses(4567)}",
            *(f"--wsrep-node-name={host}", f"--wsrep-node-address={self.network.address[host]}"),
            "--wsrep-provider-options=gcache.size=16M",
        )

    def _options(self, host: str) -> list[str]:
        folder = self.folder(host)
        (folder / "data").mkdir(exist_ok=True)
        for path in (folder, folder / "data"):
            shutil.chown(path, "mysql")
        folders = [f"--datadir={folder}/data", f"--tmpdir={folder}"]
        sizes = ["--innodb-log-file-size=8M", "--innodb-buffer-pool-size=32M"]
        return ["--no-defaults", *folders, *sizes]


class Fallback(Redis):
    """Redis on s1, which the faults hit, and PostgreSQL on s2."""

    hosts = servers(2)
    programs = (*Redis.programs, *Postgres.programs)

    def __init__(self, network: Network) -> None:
        super().__init__(network)
        self.database = Postgres(network)
        self.database.hosts = ["s2"]

    def create(self) -> None:
        self.start("s1")
        self.database.create()

    def url(self) -> str:
        return f"redis://{self.network.address['s1']}"

    def fallback_url(self) -> str:
        return self.database.url()

    def is_healthy(self) -> bool:
        return bool(self.query("s1", "PING") == "PONG")

    def is_on_redis(self) -> bool:
        """Return whether Redis has one of the workload's locks with the short TTL."""
        return bool(self.query("s1", "KEYS *-6s*"))


def _tool(name: str) -> list[str]:
    return [*AS_POSTGRES, f"{POSTGRES_BIN}/{name}"]
