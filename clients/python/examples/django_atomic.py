"""A lock around Django's `atomic()`: `python examples/django_atomic.py DATABASE_FILE`.

The next holder must not read the balance before the commit. `durable=True` raises if an outer
transaction (ATOMIC_REQUESTS) would delay that commit, and with it the release of the lock.
"""

import os
import sys
from concurrent.futures import ThreadPoolExecutor

import django
from django.conf import settings
from django.db import connection, transaction

import leasehold_lock

locks = leasehold_lock.connect(os.environ.get("LEASEHOLD_URL", "memory:"))


def deposit(amount: int) -> None:
    with locks.lock("account:1", timeout=60) as held, transaction.atomic(durable=True):
        with connection.cursor() as cursor:
            (balance,) = cursor.execute("SELECT balance FROM account").fetchone()
            cursor.execute("UPDATE account SET balance = %s", [balance + amount])
        held.check()  # raises Lost, which rolls the transaction back
    connection.close()


if __name__ == "__main__":
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": sys.argv[1]}
    settings.configure(DATABASES={"default": database})
    django.setup()
    connection.cursor().execute("CREATE TABLE account AS SELECT 0 AS balance")
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(deposit, [1] * 40))
    print("balance:", connection.cursor().execute("SELECT balance FROM account").fetchone()[0])
    connection.close()
