"""The Python code of the fencing guide."""

from typing import Any

import django
from django.conf import settings
from django.db import connection, models, transaction
from sqlalchemy import create_engine, make_url
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

from leasehold_lock import Locks


def withdraw(database: Any) -> None:
    database.execute("UPDATE account SET balance = balance - 10")


def for_psycopg(locks: Locks, database: Any) -> None:
    with locks.lock("account:7") as held, database.transaction():
        fence = held.fence().sql(held.name)
        database.execute(fence.sql, fence.parameters)
        withdraw(database)


def for_redis(locks: Locks, client: Any) -> None:
    with locks.lock("account:7") as held:
        cents = int(client.eval(*held.fence().redis_read("balance:7")))
        client.eval(*held.fence().redis("balance:7", cents - 10))


def for_django(locks: Locks, url: str) -> None:
    if not settings.configured:
        server = make_url(url)
        address = {"HOST": server.host, "PORT": server.port, "USER": server.username}
        database = {"ENGINE": "django.db.backends.postgresql", "NAME": server.database, **address}
        settings.configure(DATABASES={"default": database})
        django.setup()

    class Account(models.Model):  # type: ignore[misc]
        balance = models.IntegerField()

        class Meta:
            app_label = "bank"
            db_table = "account"

    with locks.lock("account:7") as held, transaction.atomic(durable=True):
        fence = held.fence().sql(held.name)
        with connection.cursor() as cursor:
            cursor.execute(fence.sql, fence.parameters)

        account = Account.objects.get(id=7)
        account.balance -= 10
        account.save()


def for_sqlalchemy(locks: Locks, url: str) -> None:
    engine = create_engine(make_url(url).set(drivername="postgresql+psycopg"))

    class Base(DeclarativeBase):
        pass

    class Account(Base):
        __tablename__ = "account"
        id: Mapped[int] = mapped_column(primary_key=True)
        balance: Mapped[int]

    with locks.lock("account:7") as held, Session(engine) as session, session.begin():
        fence = held.fence().sql(held.name, engine.dialect.paramstyle)
        session.connection().exec_driver_sql(fence.sql, fence.parameters)

        session.get_one(Account, 7).balance -= 10
