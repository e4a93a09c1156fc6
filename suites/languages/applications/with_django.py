"""Django, at MySQL's own default of `REPEATABLE READ` there."""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Any, override
from urllib.parse import urlsplit

import django
import pymysql
from django.conf import settings
from django.db import connection, connections, models, transaction
from django.db.utils import load_backend

from applications.layer import Entity, Layer
from applications.shop import Shop

pymysql.install_as_MySQLdb()
settings.configure()
django.setup()


class Customer(models.Model):  # type: ignore[misc]
    balance = models.IntegerField()

    class Meta:
        app_label = "shop"
        db_table = "customer"


class Invoice(models.Model):  # type: ignore[misc]
    customer = models.ForeignKey(Customer, models.CASCADE, related_name="invoices")
    cents = models.IntegerField()
    is_paid = models.BooleanField()

    class Meta:
        app_label = "shop"
        db_table = "invoice"


class Django(Layer):
    handle = connection

    def __init__(self, shop: Shop) -> None:
        super().__init__(shop)
        server = urlsplit(shop.url)
        database: dict[str, Any] = {
            "ENGINE": f"django.db.backends.{'mysql' if shop.is_mysql else 'postgresql'}",
            "HOST": server.hostname,
            "PORT": server.port,
            "USER": server.username,
            "NAME": server.path[1:],
        }
        if shop.is_mysql:
            database["OPTIONS"] = {
                "isolation_level": "repeatable read",
                "init_command": shop.session_setup,
            }

        # Django takes its settings only once, but each test has another server.
        completed = connections.configure_settings({"default": database})["default"]
        connections["default"] = load_backend(database["ENGINE"]).DatabaseWrapper(completed)
        connection.ensure_connection()

    @override
    @asynccontextmanager
    async def session(self, options: Sequence[str]) -> AsyncIterator[None]:
        def observe(execute: Callable[..., object], sql: str, *details: object) -> object:
            self.on_statement(sql)
            return execute(sql, *details)

        with connection.execute_wrapper(observe):
            yield

    @override
    @asynccontextmanager
    async def transaction(self, *, is_nested: bool) -> AsyncIterator[None]:
        with transaction.atomic():
            yield

    @override
    async def execute(self, sql: str, parameters: Sequence[object] = ()) -> list[Any]:
        with connection.cursor() as cursor:
            cursor.execute(sql, parameters)
            return list(cursor.fetchall()) if cursor.description else []

    @override
    async def read(self, customers: Sequence[int], variant: str) -> list[Entity]:
        query = Customer.objects.filter(id__in=customers).order_by("id")

        if variant == "for update":
            return list(query.select_for_update() if connection.in_atomic_block else query)
        if "filtered" in variant:
            unpaid = models.Prefetch("invoices", Invoice.objects.filter(is_paid=False))
            return list(query.prefetch_related(unpaid))
        return list(query if variant == "plain" else query.prefetch_related("invoices"))

    @override
    async def invoices(self, customer: Entity) -> list[Any]:
        return list(customer.invoices.all())

    @override
    async def save(self, customer: Entity, invoices: Sequence[Any] = ()) -> None:
        customer.save()
        Invoice.objects.bulk_update(invoices, ["is_paid"])

    @override
    async def add_in_bulk(self, customer: int, *, is_synchronized: bool) -> None:
        Customer.objects.filter(id=customer).update(balance=models.F("balance") + 5)

    @override
    def close(self) -> None:
        connection.close()
