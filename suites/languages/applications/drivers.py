"""PyMySQL and psycopg, whose entities are plain copies of rows."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any, override

from applications.layer import Entity, Layer
from applications.shop import Shop
from testkit.databases import connect


class Driver(Layer):
    def __init__(self, shop: Shop) -> None:
        super().__init__(shop)
        self.handle = connect(shop.url)
        self._savepoints = 0

        if shop.session_setup:
            self.handle.query(shop.session_setup)

        if shop.is_mysql:
            self.handle.cursorclass = self._observed(self.handle.cursorclass)
        else:
            self.handle.cursor_factory = self._observed(self.handle.cursor_factory)

    def _observed(self, cursor_class: Any) -> type:
        def execute(cursor: object, sql: str, *parameters: object) -> object:
            self.on_statement(sql)
            return cursor_class.execute(cursor, sql, *parameters)

        return type("ObservedCursor", (cursor_class,), {"execute": execute})

    @override
    @asynccontextmanager
    async def session(self, options: Sequence[str]) -> AsyncIterator[None]:
        self.begins_implicitly = "explicit begin" not in options
        set_autocommit = (
            self.handle.autocommit if self.shop.is_mysql else self.handle.set_autocommit
        )
        set_autocommit(not self.begins_implicitly)
        try:
            yield
        finally:
            self.handle.rollback()

    @override
    @asynccontextmanager
    async def transaction(self, *, is_nested: bool) -> AsyncIterator[None]:
        commit, rollback = "COMMIT", "ROLLBACK"
        if is_nested:
            self._savepoints += 1
            savepoint = f"SAVEPOINT own_{self._savepoints}"
            commit, rollback = f"RELEASE {savepoint}", f"ROLLBACK TO {savepoint}"
            await self.execute(savepoint)
        elif not self.begins_implicitly:
            await self.execute("BEGIN")

        try:
            yield
        except Exception:
            await self.execute(rollback)
            raise
        await self.execute(commit)

    @override
    async def execute(self, sql: str, parameters: Sequence[object] = ()) -> list[Any]:
        with self.handle.cursor() as cursor:
            cursor.execute(sql, parameters)
            return list(cursor.fetchall()) if cursor.description else []

    @override
    async def read(self, customers: Sequence[int], variant: str) -> list[Entity]:
        ids = ", ".join(map(str, customers))
        query = f"SELECT id, balance FROM customer WHERE id IN ({ids}) ORDER BY id"
        rows = await self.execute(f"{query} FOR UPDATE" if variant == "for update" else query)
        entities = [SimpleNamespace(id=row[0], balance=row[1], invoices=None) for row in rows]

        if variant not in ("plain", "for update"):
            condition = "NOT is_paid" if "filtered" in variant else "TRUE"
            for entity in entities:
                entity.invoices = await self._read_invoices(entity, condition)
        return entities

    @override
    async def invoices(self, customer: Entity) -> list[Any]:
        if customer.invoices is None:
            return await self._read_invoices(customer, "TRUE")
        return list(customer.invoices)

    async def _read_invoices(self, customer: Entity, condition: str) -> list[Any]:
        query = f"SELECT id, cents, is_paid FROM invoice WHERE customer_id = %s AND {condition}"
        rows = await self.execute(query, [customer.id])
        return [SimpleNamespace(id=row[0], cents=row[1], is_paid=row[2]) for row in rows]

    @override
    async def save(self, customer: Entity, invoices: Sequence[Any] = ()) -> None:
        write = "UPDATE customer SET balance = %s WHERE id = %s"
        await self.execute(write, [customer.balance, customer.id])

        for each in invoices:
            write = "UPDATE invoice SET is_paid = %s WHERE id = %s"
            await self.execute(write, [each.is_paid, each.id])

    @override
    async def add_in_bulk(self, customer: int, *, is_synchronized: bool) -> None:
        await self.execute("UPDATE customer SET balance = balance + 5 WHERE id = %s", [customer])

    @override
    def close(self) -> None:
        self.handle.close()
