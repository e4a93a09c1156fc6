"""The database of the generated programs, and the other connection that commits between steps."""

import pickle
from typing import Any

import psycopg
import pymysql

from leasehold_lock import MYSQL_FENCE_TABLE, POSTGRES_FENCE_TABLE, Held
from testkit.databases import connect

CUSTOMERS = (1, 2, 3)
"""The first has a void invoice, the second has preferences, and the third is soft-deleted."""

DELETED_CUSTOMER = 3

LISTED_CUSTOMERS = range(10, 16)
"""Those that a loop lists."""

WRITES = {
    "deposits": "UPDATE customer SET balance = balance + 1000 WHERE id = {0}",
    "bills": "INSERT INTO invoice VALUES ({0}00 + {1}, {0}, 400, FALSE, FALSE)",
    "pays": "UPDATE invoice SET is_paid = TRUE WHERE id = {0}02",
    "cancels": "DELETE FROM invoice WHERE id = {0}02",
}
"""What another connection can do, given a customer and a number that is unique in the run."""

_TABLES = ("leasehold_fence", "customer", "invoice")

_RESETS_PER_VACUUM = 200

_MYSQL_LOCK_TIMEOUT = 1205


class Preferences:
    """A value without `==`, which a column stores by pickling it."""


class Shop:
    """Customers with a paid and an unpaid invoice each."""

    def __init__(self, url: str, *, has_snapshot_isolation: bool = False) -> None:
        self.url = url
        self.is_mysql = url.startswith("mysql")
        self.session_setup: str | None = None
        """What the program's connection runs first, if the server has that setting."""

        self._connection = connect(url)
        self._cursor = self._connection.cursor()
        self._writes = self._resets = 0

        # The program stands still while this connection works, so a wait would never end.
        no_wait = "innodb_lock_wait_timeout = 0" if self.is_mysql else "lock_timeout = '1ms'"
        self._execute(f"SET {no_wait}")
        self._create_tables()

        if self.is_mysql and self._cursor.execute("SHOW VARIABLES LIKE 'innodb_snapshot_isol%'"):
            self.session_setup = f"SET innodb_snapshot_isolation = {has_snapshot_isolation}"

    def _create_tables(self) -> None:
        blob = "blob" if self.is_mysql else "bytea"
        self._execute(
            MYSQL_FENCE_TABLE if self.is_mysql else POSTGRES_FENCE_TABLE,
            "CREATE TABLE IF NOT EXISTS customer "
            f"(id int PRIMARY KEY, balance int, is_deleted boolean, preferences {blob})",
            "CREATE TABLE IF NOT EXISTS invoice "
            "(id int PRIMARY KEY, customer_id int, cents int, is_paid boolean, is_void boolean)",
            "CREATE INDEX IF NOT EXISTS by_customer ON invoice (customer_id)",
        )

        # The locks of a background vacuum would look like those of the program.
        if not self.is_mysql:
            self._execute(
                *(f"ALTER TABLE {each} SET (autovacuum_enabled = off)" for each in _TABLES)
            )

    def reset(self) -> None:
        pickled = pickle.dumps(Preferences()).hex()
        preferences = f"X'{pickled}'" if self.is_mysql else f"decode('{pickled}', 'hex')"

        customers = []
        invoices = ["(103, 1, 80, FALSE, TRUE)"]
        for each in (*CUSTOMERS, *LISTED_CUSTOMERS):
            stored = preferences if each % 2 == 0 else "NULL"
            customers.append(f"({each}, 0, {each == DELETED_CUSTOMER}, {stored})")
            invoices.append(f"({each}01, {each}, 20, TRUE, FALSE)")
            invoices.append(f"({each}02, {each}, 40, FALSE, FALSE)")

        self._resets += 1
        if self._resets % _RESETS_PER_VACUUM == 0 and not self.is_mysql:
            self._execute(f"VACUUM {', '.join(_TABLES)}")

        self._writes = 0
        self._execute(
            *(f"DELETE FROM {table}" for table in _TABLES),
            f"INSERT INTO customer VALUES {', '.join(customers)}",
            f"INSERT INTO invoice VALUES {', '.join(invoices)}",
        )

    def commit(self, write: str, customer: int, held: Held | None = None) -> bool:
        """Commit one of `WRITES`, fenced if it holds a lock. Return false if a row is locked."""
        self._writes += 1
        self._execute("BEGIN")
        try:
            if held:
                held.fence(self._connection)
            self._execute(WRITES[write].format(customer, 10 + self._writes), "COMMIT")
        except (psycopg.errors.LockNotAvailable, pymysql.OperationalError) as error:
            self._execute("ROLLBACK")
            if self.is_mysql and error.args[0] != _MYSQL_LOCK_TIMEOUT:
                raise
            return False
        return True

    def rows(self) -> frozenset[tuple[Any, ...]]:
        self._execute("SELECT 'customer', id, balance FROM customer")
        customers = self._cursor.fetchall()

        self._execute("SELECT 'invoice', id, is_paid FROM invoice")
        return frozenset([*customers, *self._cursor.fetchall()])

    def close(self) -> None:
        self._connection.close()

    def _execute(self, *statements: str) -> None:
        for statement in statements:
            self._cursor.execute(statement)
