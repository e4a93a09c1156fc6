"""The test's own view of the database that a teller uses."""

import re
import sqlite3
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

from leasehold_lock import Fence, SqlFence
from testkit.databases import connect

LARGEST_TOKEN = 2**63 - 1


class Bank:
    """Account 7, the paid orders and the fence's table."""

    def __init__(self, url: str) -> None:
        self.url = url
        self._create_table = self.statement("", 1).create_table
        self.query(
            "CREATE TABLE IF NOT EXISTS account "
            "(id int PRIMARY KEY, balance int CHECK (balance >= 0))",
            "CREATE TABLE IF NOT EXISTS payment (order_id bigint PRIMARY KEY)",
        )

    def connect(self) -> Any:
        """Return a connection in autocommit mode."""
        if self.url.startswith("sqlite"):
            return sqlite3.connect(self.url.removeprefix("sqlite:///"), isolation_level=None)
        return connect(self.url)

    def query(self, *statements: str) -> list[Any]:
        """Return the rows of the last statement."""
        with closing(self.connect()) as connection:
            cursor = connection.cursor()
            for statement in statements:
                cursor.execute(statement)
            return list(cursor) if cursor.description else []

    def reset(self) -> None:
        self.query(
            self._create_table,
            *(f"DELETE FROM {table}" for table in ("leasehold_fence", "account", "payment")),
            "INSERT INTO account VALUES (7, 100)",
        )

    @contextmanager
    def ignoring_checks(self) -> Iterator[None]:
        """Make MariaDB ignore `CHECK`. Oracle's MySQL gets the table that 5.7 would create."""
        is_mariadb = "MariaDB" in self.query("SELECT VERSION()")[0][0]
        create_table = self._create_table

        # The trigger replaces the account's own constraint.
        self.query(
            "DROP TABLE IF EXISTS leasehold_fence",
            "CREATE TRIGGER overdraft BEFORE UPDATE ON account FOR EACH ROW "
            "IF NEW.balance < 0 THEN SIGNAL SQLSTATE '45000'; END IF",
        )
        if is_mariadb:
            self.query("SET GLOBAL check_constraint_checks = OFF")
        else:
            self._create_table = re.sub(r",\s+CONSTRAINT .*", "", create_table)

        try:
            self.reset()
            self.query("INSERT INTO leasehold_fence VALUES ('control', 0, '')")
            yield
        finally:
            self._create_table = create_table
            self.query("DROP TABLE IF EXISTS leasehold_fence", "DROP TRIGGER overdraft")
            if is_mariadb:
                self.query("SET GLOBAL check_constraint_checks = ON")

    def balance(self) -> int:
        return int(self.query("SELECT balance FROM account")[0][0])

    def tokens(self) -> dict[str, int]:
        """Return the newest token of each lock."""
        rows = self.query("SELECT resource, token FROM leasehold_fence")
        return {name if isinstance(name, str) else name.decode(): token for name, token in rows}

    def statement(self, name: str, token: int) -> SqlFence:
        """Return the statement with parameters, which Rust and Java use."""
        fence = Fence(token, "0" * 32)

        if self.url.startswith("mysql"):
            return fence.mysql(name)
        return fence.sql(name, "qmark" if self.url.startswith("sqlite") else "format")

    def record_holder(self, name: str, token: int = LARGEST_TOKEN) -> None:
        statement = self.statement(name, token)

        with closing(self.connect()) as connection:
            connection.cursor().execute(statement.sql, statement.parameters)

    def has_blocked_statement(self) -> bool:
        """Return whether a fence or a commit waits for another transaction."""
        if self.url.startswith("mysql"):
            # A comment may precede the statement.
            fences = "info LIKE '%INSERT INTO leasehold_%' AND id <> CONNECTION_ID()"
            return bool(self.query(f"SELECT 1 FROM information_schema.processlist WHERE {fences}"))
        return bool(self.query("SELECT 1 FROM pg_stat_activity WHERE wait_event_type = 'Lock'"))
