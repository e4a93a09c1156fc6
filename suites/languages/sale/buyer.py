"""The Python buyer of the sale. `buyers.py` describes its commands."""

import os
import sys
from contextlib import suppress
from typing import Any

import redis

import leasehold_lock
from leasehold_lock import Fence, Held, Lost
from sale import guide
from testkit.databases import connect

locks = leasehold_lock.connect()
databases = {name: connect(os.environ[f"{name.upper()}_URL"]) for name in ("postgres", "mariadb")}
client: Any = redis.Redis.from_url(os.environ["REDIS_URL"])


def pause(report: str) -> None:
    print(report, flush=True)
    sys.stdin.readline()


def execute(verb: str, store: str, purchase: str = "", *names: str) -> str:
    if verb == "guide":
        guide.for_redis(locks, client)
        return "done"

    # Whatever the release finds, the outcome stands. Inside the block, only a fence raises `Lost`.
    outcome = "stale"
    with suppress(Lost), locks.lock_all(names, ttl=4) as held:
        pause(f"locked {held.token}")

        fenced = held if verb == "fenced" else None
        if store == "redis":
            outcome = buy_in_redis(purchase, fenced.fence() if fenced else None)
        else:
            outcome = buy_in_sql(store, purchase, fenced)
    return outcome


def buy_in_sql(store: str, purchase: str, held: Held | None) -> str:
    cursor = databases[store].cursor()
    cursor.execute("BEGIN")
    try:
        if held:
            held.fence(databases[store])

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
