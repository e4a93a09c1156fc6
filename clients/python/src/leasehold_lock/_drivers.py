"""Recognizes the connections of database drivers and ORMs, without importing any of them."""

from __future__ import annotations

import sys
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any, Literal

from ._errors import InvalidRequest
from ._protocol import warn_once

Database = Literal["postgres", "mysql", "sqlite"]

Execute = Callable[[str], object]
"""Executes one statement without parameters. It may return an awaitable."""

_DATABASES: dict[str, Database] = {
    "postgresql": "postgres",
    "mysql": "mysql",
    "mariadb": "mysql",
    "sqlite": "sqlite",
}
"""By the names that Django and SQLAlchemy use."""

_PSYCOPG = ("psycopg.Connection", "psycopg2.extensions.connection")
_MYSQL = ("pymysql.connections.Connection", "MySQLdb.connections.Connection")
_DJANGO = (
    "django.db.backends.base.base.BaseDatabaseWrapper",
    "django.utils.connection.ConnectionProxy",
)

_LIBPQ_IN_TRANSACTION = 2

_SEVERAL_BINDS = (
    "fence(session) protects only the session's default bind, but it has others: pass the "
    'connection that you write to, as in session.connection(bind_arguments={"mapper": Account})'
)


@dataclass(frozen=True)
class Transaction:
    """What a fence needs of the caller's transaction."""

    database: Database
    execute: Execute
    is_certain: bool = False
    """Whether the driver says that the next statement runs in a transaction."""


def is_async(connection: object) -> bool:
    """Return whether it is a connection or a session for asyncio."""
    return is_async_sqlalchemy(connection) or _is_instance(
        connection, "psycopg.AsyncConnection", "asyncpg.Connection"
    )


def is_async_sqlalchemy(connection: object) -> bool:
    """Return whether its synchronous counterpart must be used through `run_sync`."""
    kinds = ("AsyncSession", "AsyncConnection", "async_scoped_session")
    return _is_instance(connection, *(f"sqlalchemy.ext.asyncio.{kind}" for kind in kinds))


def transaction_of(connection: Any) -> Transaction:
    """Raise `InvalidRequest` for a pool, and for any other object that is not a connection."""
    if _is_instance(connection, "sqlalchemy.orm.Session", "sqlalchemy.orm.scoped_session"):
        connection = _connection_of_session(connection)

    if _is_instance(connection, "sqlalchemy.engine.Connection"):
        # Ask the driver: SQLAlchemy reports a transaction even at the isolation level AUTOCOMMIT.
        is_certain = _is_in_transaction(connection.connection.driver_connection)
        database = _database_named(connection.dialect.name)
        return Transaction(database, connection.exec_driver_sql, is_certain)

    with_cursor = partial(_execute_with_cursor, connection)
    if _is_instance(connection, *_DJANGO):
        database = _database_named(connection.vendor)
        return Transaction(database, with_cursor, not connection.get_autocommit())

    is_certain = _is_in_transaction(connection)
    if _is_instance(connection, "psycopg.AsyncConnection", "asyncpg.Connection"):
        return Transaction("postgres", connection.execute, is_certain)
    if _is_instance(connection, *_PSYCOPG):
        return Transaction("postgres", with_cursor, is_certain)
    if _is_instance(connection, *_MYSQL):
        return Transaction("mysql", with_cursor, is_certain)
    if _is_instance(connection, "sqlite3.Connection"):
        return Transaction("sqlite", connection.execute, is_certain)

    kind = type(connection)
    raise InvalidRequest(
        f"cannot fence a {kind.__module__}.{kind.__qualname__}: pass the connection or the session "
        "of your transaction, and not a pool. With another driver, name the database and pass a "
        'function that executes SQL, as in fence("postgres", cursor.execute)'
    )


def _connection_of_session(session: Any) -> Any:
    # A scoped session returns the current session when it is called.
    current = session() if callable(session) else session

    # Before SQLAlchemy 2.1, the attribute was private.
    binds = getattr(current, "binds", None) or getattr(current, "_Session__binds", {})
    if any(engine is not current.bind for engine in binds.values()):
        warn_once(_SEVERAL_BINDS)

    return current.connection()


def _is_in_transaction(connection: Any) -> bool:
    """Return whether a transaction is open or begins implicitly. False also means "unknown"."""
    if _is_instance(connection, *_PSYCOPG, "psycopg.AsyncConnection"):
        is_open: bool = connection.info.transaction_status == _LIBPQ_IN_TRANSACTION
        return is_open or not connection.autocommit

    if _is_instance(connection, "asyncpg.Connection"):
        return bool(connection.is_in_transaction())

    # Only autocommit is reliable with these drivers: their flag for an open transaction stays set
    # after a deadlock has rolled it back.
    if _is_instance(connection, *_MYSQL):
        return not connection.get_autocommit()

    if _is_instance(connection, "sqlite3.Connection"):
        has_autocommit = getattr(connection, "autocommit", None) is True  # since Python 3.12
        begins_implicitly = connection.isolation_level is not None and not has_autocommit
        return bool(connection.in_transaction or begins_implicitly)

    return False


def row_count(result: object) -> int:
    """Return how many rows a driver's result reports for a fence's write, or -1 if unknown."""
    if isinstance(result, str):
        return 1 if result == "INSERT 0 1" else -1  # asyncpg returns the server's status

    count = getattr(result, "rowcount", result)
    return count if type(count) is int else -1


def is_lazy_query(result: object) -> bool:
    """Return whether it is an ORM's query that has no result yet."""
    if _is_instance(result, "peewee.BaseQuery"):
        return getattr(result, "_cursor_wrapper", None) is None
    if _is_instance(result, "django.db.models.query.RawQuerySet"):
        return getattr(result, "_result_cache", None) is None

    return _is_instance(result, "peewee.SQL", "sqlalchemy.sql.ClauseElement")


def is_mock(value: object) -> bool:
    """Return whether it is a test double, which is meant to execute nothing."""
    return _is_instance(value, "unittest.mock.NonCallableMock", "mock.NonCallableMock")


def _is_instance(value: object, *classes: str) -> bool:
    """Do what `isinstance` does. A class whose module was never imported has no instances."""
    for path in classes:
        module, _, name = path.rpartition(".")
        kind = getattr(sys.modules.get(module), name, None)

        if isinstance(kind, type) and isinstance(value, kind):
            return True
    return False


def _database_named(name: str) -> Database:
    if name not in _DATABASES:
        raise InvalidRequest(f"cannot fence on {name}: expected {', '.join(_DATABASES)}")
    return _DATABASES[name]


def _execute_with_cursor(connection: Any, statement: str) -> None:
    with connection.cursor() as cursor:
        cursor.execute(statement)
