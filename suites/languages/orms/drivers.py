"""The synchronous drivers."""

import importlib
import sqlite3
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Any

import psycopg

from leasehold_lock import Held, Locks
from orms.server import ADDRESS, DATABASE, NAME, READ, SAVEPOINT_ENDS, URL, WRITE, Undo


def withdraw(database: Any) -> None:
    with closing(database.cursor()) as cursor:
        cursor.execute(READ)
        (balance,) = cursor.fetchone()
        cursor.execute(WRITE.format(balance - 10))


def pay(database: Any, order: int) -> None:
    insert = "INSERT INTO payment VALUES (%s) ON CONFLICT DO NOTHING RETURNING true"
    if database.execute(insert, [order]).fetchone():
        withdraw(database)


class Psycopg:
    """With autocommit, and explicit transactions."""

    def example(self, locks: Locks, withdraw: Callable[[Any], None] = withdraw) -> None:
        with closing(psycopg.connect(URL, autocommit=True)) as database:  # noqa: SIM117
            with locks.lock("account:7") as held, database.transaction():
                held.fence(database)
                withdraw(database)

    def pay(self, locks: Locks, order: int) -> None:
        self.example(locks, lambda database: pay(database, order))

    def outside(self, locks: Locks) -> None:
        with psycopg.connect(URL, autocommit=True) as database, locks.lock("") as held:
            held.fence(database)

    def savepoints(self, locks: Locks) -> None:
        database = psycopg.connect(URL, autocommit=True)
        with database, locks.lock("") as held, database.transaction():
            with database.transaction():
                held.fence(database)
                withdraw(database)

            with suppress(Undo), database.transaction():
                held.fence(database)
                withdraw(database)
                raise Undo


class DbApi:
    """A driver with its default settings, which begins its transactions implicitly."""

    def connect(self, *, autocommit: bool) -> Any:
        raise NotImplementedError

    def fence(self, held: Held, connection: Any) -> None:
        held.fence(connection)

    def example(self, locks: Locks) -> None:
        with locks.lock("") as held, closing(self.connect(autocommit=False)) as connection:
            try:
                self.fence(held, connection)
                withdraw(connection)
                connection.commit()
            finally:
                connection.rollback()

    def outside(self, locks: Locks) -> None:
        with locks.lock("") as held, closing(self.connect(autocommit=True)) as connection:
            self.fence(held, connection)

    def savepoints(self, locks: Locks) -> None:
        """Begin the transaction with a statement, of which the driver may know nothing."""
        with locks.lock("") as held, closing(self.connect(autocommit=True)) as connection:
            cursor = connection.cursor()
            cursor.execute("BEGIN")

            for end in SAVEPOINT_ENDS:
                cursor.execute("SAVEPOINT own")
                self.fence(held, connection)
                withdraw(connection)
                cursor.execute(end)

            cursor.execute("COMMIT")


class ImplicitPsycopg(DbApi):
    def connect(self, *, autocommit: bool) -> Any:
        return psycopg.connect(URL, autocommit=autocommit)


class Psycopg2(DbApi):
    module = "psycopg2"

    def connect(self, *, autocommit: bool) -> Any:
        connection = importlib.import_module(self.module).connect(**ADDRESS, database=NAME)
        connection.autocommit = autocommit
        return connection


class PyMySql(DbApi):
    module = "pymysql"

    def connect(self, *, autocommit: bool) -> Any:
        driver = importlib.import_module(self.module)
        return driver.connect(**ADDRESS, database=NAME, autocommit=autocommit)


class MysqlClient(PyMySql):
    module = "MySQLdb"


class Sqlite(DbApi):
    def connect(self, *, autocommit: bool) -> Any:
        return sqlite3.connect(NAME, isolation_level=None if autocommit else "DEFERRED")


class GeneralForm(DbApi):
    def fence(self, held: Held, connection: Any) -> None:
        held.fence(DATABASE, connection.cursor().execute)


class Pg8000(GeneralForm, Psycopg2):
    module = "pg8000.dbapi"


class GeneralPyMySql(GeneralForm, PyMySql):
    pass


class PreparedPyMySql(PyMySql):
    """MySQL cannot prepare a savepoint."""

    def fence(self, held: Held, connection: Any) -> None:
        def execute(statement: str) -> object:
            with connection.cursor() as cursor:
                cursor.execute("PREPARE own FROM %s", [statement])
                return cursor.execute("EXECUTE own")

        held.fence("mysql", execute)


class GeneralSqlite(GeneralForm, Sqlite):
    pass
