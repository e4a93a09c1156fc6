"""The Python buyer of the sale. `buyers.py` describes its commands."""

import os
import sys
from contextlib import suppress
from typing import Any

import redis

import leasehold_lock
from databases import connect
from leasehold_lock import Fence, Lost
from sale import guide

POSTGRES_URL = os.environ["POSTGRES_URL"]

locks = leasehold_lock.connect()
databases = {"postgres": connect(POSTGRES_URL), "mariadb": connect(os.environ["MARIADB_URL"])}
client: Any = redis.Redis.from_url(os.environ["REDIS_URL"])


def pause(report: str) -> None:
    print(report, flush=True)
    sys.stdin.readline()


def execute(verb: str, store: str, purchase: str = "", *names: str) -> str:
    if verb == "guide":
        run_guide(store)
        return "done"

    # Whatever the release finds, the outcome stands.
    with suppress(Lost), locks.lock_all(names, ttl=4) as held:
        pause(f"locked {held.token}")

        fences = held.fences() if verb == "fenced" else {}
        if store == "redis":
            outcome = buy_in_redis(purchase, fences.get(names[0]))
        else:
            outcome = buy_in_sql(store, purchase, fences)
    return outcome


def run_guide(example: str) -> None:
    match example:
        case "postgres":
            guide.for_psycopg(locks, databases["postgres"])
        case "django":
            guide.for_django(locks, POSTGRES_URL)
        case "sqlalchemy":
            guide.for_sqlalchemy(locks, POSTGRES_URL)
        case "redis":
            guide.for_redis(locks, client)


def buy_in_sql(store: str, purchase: str, fences: dict[str, Fence]) -> str:
    cursor = databases[store].cursor()
    cursor.execute("BEGIN")
    try:
        for name, fence in fences.items():
            statement = fence.sql(name) if store == "postgres" else fence.mysql(name)
            cursor.execute(statement.sql, statement.parameters)

        cursor.execute("SELECT pieces FROM stock")
        (pieces,) = cursor.fetchone()
        pause("read")
        if pieces == 0:
            return "sold-out"

        cursor.execute("UPDATE stock SET pieces = %s", [pieces - 1])
        cursor.execute("INSERT INTO ledger VALUES (%s)", [purchase])
        cursor.execute("COMMIT")
        return "sold"
    finally:
        cursor.execute("ROLLBACK")


def buy_in_redis(purchase: str, fence: Fence | None) -> str:
    pieces = int(client.eval(*fence.redis_read("stock")) if fence else client.get("stock"))
    pause("read")
    if pieces == 0:
        return "sold-out"

    if fence:
        client.eval(*fence.redis("stock", pieces - 1))
    else:
        client.set("stock", pieces - 1)
    client.rpush("ledger", purchase)
    return "sold"


while line := sys.stdin.readline():
    try:
        print(execute(*line.split()), flush=True)
    except Exception as error:
        if "newer" not in str(error):
            raise
        print("stale", flush=True)
