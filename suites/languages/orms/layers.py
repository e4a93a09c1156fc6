"""The table of data layers."""

from dataclasses import dataclass
from typing import Literal

Language = Literal["python", "node", "go", "rust"]

POSTGRES = ("postgres",)
POOLED = ("postgres", "pgbouncer")
MARIADB = ("mariadb",)
SQLITE = ("sqlite",)


@dataclass(frozen=True)
class Layer:
    language: Language
    name: str
    """What its teller takes as an argument."""
    servers: tuple[str, ...]
    short_servers: tuple[str, ...] = ()
    """The servers on which it also runs without `--long`."""
    checks_after_writing: bool = False
    """Whether it learns from the response to its write that no transaction is open."""


PSYCOPG = Layer("python", "drivers:Psycopg", POOLED, ("pgbouncer",))
ASYNCPG = Layer("python", "async_drivers:Asyncpg", POSTGRES)
DJANGO = Layer("python", "with_django:Django", POOLED + MARIADB + SQLITE, POSTGRES)
ASYNC_DJANGO = Layer("python", "with_django:AsyncDjango", POSTGRES + MARIADB)
ASYNC_SQLALCHEMY = Layer("python", "with_sqlalchemy:WithAsyncSession", POSTGRES + MARIADB + SQLITE)
PG = Layer("node", "drivers/pg", POOLED, POSTGRES)
MYSQL2 = Layer("node", "drivers/mysql2", MARIADB, checks_after_writing=True)
IMPLICIT_MYSQL2 = Layer("node", "drivers/mysql2-implicit", MARIADB, checks_after_writing=True)
DATABASE_SQL = Layer("go", "sql", POSTGRES + MARIADB, POSTGRES + MARIADB)
IMPLICIT_DATABASE_SQL = Layer("go", "implicit", MARIADB)
GORM = Layer("go", "gorm", POSTGRES + MARIADB)
SQLX = Layer("go", "sqlx", POSTGRES + MARIADB)
BUN = Layer("go", "bun", POOLED + MARIADB)
RUST_SQLX = Layer("rust", "sqlx", POSTGRES + MARIADB, POSTGRES + MARIADB)
TOKIO_POSTGRES = Layer("rust", "tokio-postgres", POOLED, POSTGRES)
DIESEL = Layer("rust", "diesel", POSTGRES)
SEA_ORM = Layer("rust", "sea-orm", POSTGRES)

LAYERS = [
    PSYCOPG,
    Layer("python", "drivers:ImplicitPsycopg", POSTGRES),
    Layer("python", "drivers:Psycopg2", POOLED),
    Layer("python", "drivers:PyMySql", MARIADB),
    Layer("python", "drivers:MysqlClient", MARIADB),
    Layer("python", "drivers:Sqlite", SQLITE),
    Layer("python", "drivers:Pg8000", POOLED),
    Layer("python", "drivers:GeneralPyMySql", MARIADB),
    Layer("python", "drivers:PreparedPyMySql", MARIADB),
    Layer("python", "drivers:GeneralSqlite", SQLITE, SQLITE),
    ASYNCPG,
    Layer("python", "async_drivers:AsyncPsycopg", POSTGRES),
    Layer("python", "async_drivers:AioMysql", MARIADB, MARIADB),
    Layer("python", "async_drivers:AioSqlite", SQLITE),
    DJANGO,
    Layer("python", "with_django:SecondAlias", POSTGRES + MARIADB),
    ASYNC_DJANGO,
    Layer("python", "with_sqlalchemy:WithSession", POOLED + MARIADB + SQLITE),
    Layer("python", "with_sqlalchemy:WithConnection", POSTGRES + MARIADB + SQLITE),
    ASYNC_SQLALCHEMY,
    Layer("python", "with_sqlalchemy:WithAsyncConnection", POSTGRES + MARIADB),
    PG,
    MYSQL2,
    IMPLICIT_MYSQL2,
    Layer("node", "drivers/mysql2-prepared", MARIADB, MARIADB),
    Layer("node", "libraries/pg-old", POOLED),
    Layer("node", "libraries/mariadb", MARIADB, checks_after_writing=True),
    Layer("node", "libraries/knex", POOLED + MARIADB),
    Layer("node", "libraries/typeorm", POSTGRES + MARIADB),
    Layer("node", "libraries/sequelize", POSTGRES + MARIADB),
    Layer("node", "libraries/drizzle", POSTGRES + MARIADB),
    Layer("node", "libraries/kysely", POSTGRES + MARIADB),
    Layer("node", "libraries/postgres-js", POSTGRES),
    Layer("node", "libraries/prisma", POSTGRES + MARIADB),
    DATABASE_SQL,
    Layer("go", "sql-unnamed", ("pgbouncer",)),
    Layer("go", "pgx", POSTGRES),
    IMPLICIT_DATABASE_SQL,
    GORM,
    Layer("go", "gorm-translated", POSTGRES + MARIADB),
    SQLX,
    BUN,
    RUST_SQLX,
    TOKIO_POSTGRES,
    Layer("rust", "rusqlite", SQLITE, SQLITE, checks_after_writing=True),
    DIESEL,
    SEA_ORM,
]
