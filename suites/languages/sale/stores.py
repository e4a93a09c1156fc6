"""The stores that have the stock and the ledger, and the Redis server that has the lock."""

from contextlib import ExitStack
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import redis

from conformance.processes import redis_server
from leasehold_lock import Fence
from testkit.conditions import eventually
from testkit.databases import connect

LARGEST_TOKEN = 2**63 - 1


class SqlStore:
    def __init__(self, url: str) -> None:
        self.url = url

    def query(self, *statements: str) -> list[Any]:
        """Return the first column of the last result."""
        with connect(self.url) as connection, connection.cursor() as cursor:
            for statement in statements:
                cursor.execute(statement)
            return [row[0] for row in cursor] if cursor.description else []

    def reset(self, pieces: int) -> None:
        fence = Fence(1, "")
        statement = fence.sql("") if self.url.startswith("postgres") else fence.mysql("")
        self.query(
            "DROP TABLE IF EXISTS stock, ledger, account, leasehold_fence",
            f"CREATE TABLE stock AS SELECT {pieces} AS pieces",
            "CREATE TABLE ledger (purchase text)",
            "CREATE TABLE account AS SELECT 7 AS id, 100 AS balance",
            statement.create_table,
        )

    def ledger(self) -> list[str]:
        return self.query("SELECT purchase FROM ledger")

    def balance(self) -> int:
        return int(self.query("SELECT balance FROM account")[0])

    def newest_token(self) -> int:
        return int(self.query("SELECT token FROM leasehold_fence")[0])

    def record_newer_holder(self) -> None:
        self.query(f"UPDATE leasehold_fence SET token = {LARGEST_TOKEN}")


class RedisStore:
    def __init__(self, url: str) -> None:
        self.url = url

    def call(self, *command: object) -> Any:
        client: Any = redis.Redis.from_url(self.url, decode_responses=True)
        with client:
            return client.execute_command(*command)

    def reset(self, pieces: int) -> None:
        self.call("FLUSHALL")
        self.call("MSET", "stock", pieces, "balance:7", 100)

    def ledger(self) -> list[str]:
        return list(self.call("LRANGE", "ledger", 0, -1))

    def balance(self) -> int:
        return int(self.call("GET", "balance:7"))

    def newest_token(self) -> int:
        return int(self.call("GET", "stock:fence").split()[0])

    def record_newer_holder(self) -> None:
        self.call("SET", "balance:7:fence", f"{LARGEST_TOKEN} 0")


class LockServer:
    """A Redis primary whose replica takes over its address, as in a managed service."""

    def __init__(self, place: Path, stack: ExitStack) -> None:
        self._place, self._stack = place, stack
        url, self._process = stack.enter_context(redis_server(place))
        # The sale needs stale holders, whose locks a recovery would restore.
        self.url = f"{url}?recovery=off"
        self._primary = RedisStore(url)
        self._port = urlsplit(url).port

    def flush(self) -> None:
        self._primary.call("FLUSHALL")

    def start_lagging_replica(self) -> None:
        """Start a replica that has all data so far, and gets no more."""
        url, self._replica_process = self._stack.enter_context(redis_server(self._place))
        self._replica = RedisStore(url)

        self._primary.call("CONFIG", "SET", "repl-diskless-sync-delay", 0)
        self._replica.call("REPLICAOF", "127.0.0.1", self._port)
        eventually(lambda: self._replica.call("INFO")["master_link_status"] == "up")
        self._replica.call("REPLICAOF", "NO", "ONE")

    def fail_over(self) -> None:
        self._process.kill()
        self._process.wait()

        self._replica.call("CONFIG", "SET", "port", self._port)
        self._process = self._replica_process
