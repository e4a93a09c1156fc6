"""Django, whose two aliases are separate connections to one database."""

from contextlib import suppress

import django
from asgiref.sync import sync_to_async
from django.conf import settings
from django.db import connection, connections, models, transaction

from leasehold_lock import AsyncHeld, Locks
from orms.server import ADDRESS, DATABASE, NAME, Undo

BACKEND = {"postgres": "postgresql", "mysql": "mysql", "sqlite": "sqlite3"}[DATABASE]
SERVER = {"ENGINE": f"django.db.backends.{BACKEND}", "NAME": NAME}
SERVER |= {key.upper(): value for key, value in ADDRESS.items()}

settings.configure(DATABASES={"default": SERVER, "shop": dict(SERVER)})
django.setup()


class Account(models.Model):  # type: ignore[misc]
    balance = models.IntegerField()

    class Meta:
        app_label = "bank"
        db_table = "account"


def withdraw(alias: str) -> None:
    account = Account.objects.using(alias).get(id=7)
    account.balance -= 10
    account.save()


class Django:
    alias = "default"

    def example(self, locks: Locks) -> None:
        with locks.lock("account:7") as held, transaction.atomic(durable=True):
            held.fence(connection)

            account = Account.objects.get(id=7)
            account.balance -= 10
            account.save()

    def outside(self, locks: Locks) -> None:
        with locks.lock("") as held:
            held.fence(connection)

    def savepoints(self, locks: Locks) -> None:
        with locks.lock("") as held, transaction.atomic(self.alias):
            with transaction.atomic(self.alias):
                held.fence(connections[self.alias])
                withdraw(self.alias)

            with suppress(Undo), transaction.atomic(self.alias):
                held.fence(connections[self.alias])
                withdraw(self.alias)
                raise Undo


class SecondAlias(Django):
    alias = "shop"

    def example(self, locks: Locks) -> None:
        with locks.lock("account:7") as held, transaction.atomic(using="shop", durable=True):
            held.fence(connections["shop"])

            account = Account.objects.using("shop").get(id=7)
            account.balance -= 10
            account.save()

    def outside(self, locks: Locks) -> None:
        with locks.lock("") as held, transaction.atomic(using="shop", durable=True):
            held.fence(connection)


class AsyncDjango:
    async def example(self, locks: Locks) -> None:
        def withdraw(held: AsyncHeld) -> None:
            with transaction.atomic(durable=True):
                held.fence(connection)

                account = Account.objects.get(id=7)
                account.balance -= 10
                account.save()

        async with locks.lock("account:7") as held:
            await sync_to_async(withdraw)(held)

    async def outside(self, locks: Locks) -> None:
        async with locks.lock("") as held:
            await sync_to_async(lambda: held.fence(connection))()

    async def savepoints(self, locks: Locks) -> None:
        await sync_to_async(Django().savepoints)(locks)
