"""Runs a program on a layer, and records its results and what the checks need to know about it."""

import re
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from applications.layer import Entity, Layer
from applications.programs import LOOP_CUSTOMER, Program, Step
from applications.shop import CUSTOMERS, LISTED_CUSTOMERS
from leasehold_lock import Fence, Locks

type Fencing = Callable[[Interpreter, Any], Awaitable[None]]
"""Fences the interpreter's transaction for a hold."""

_WRITE = re.compile(r"UPDATE (`|\"|)(customer|invoice)")
_ROW_LOCK = re.compile(r"^(INSERT|UPDATE)|FOR UPDATE")


async def fence_with_call(interpreter: Interpreter, held: Any) -> None:
    await held.fence(interpreter.layer.handle)


async def fence_with_statement(interpreter: Interpreter, held: Any) -> None:
    """Send the plain statement. A control has no hold, so it makes a fence up."""
    fence = held.fence() if held else Fence(2**62, "0" * 32)
    name = lock_name(interpreter.locked[-1])
    statement = fence.mysql(name) if interpreter.layer.shop.is_mysql else fence.sql(name)
    await interpreter.layer.execute(statement.sql, statement.parameters)


def lock_name(customer: int) -> str:
    return f"customer:{customer}"


@dataclass(frozen=True)
class Setup:
    """How a program is run. The defaults give its control."""

    locks: Locks | None = None
    fencing: Fencing = fence_with_statement
    iterations: int = 2
    has_bystanders: bool = True
    """Whether the steps of other connections run."""
    before_grant: Callable[[int], None] | None = None
    """Gets the customer of the first lock, just before it is acquired."""
    failing_step: int | None = None
    """The number of a step that raises instead of running."""


@dataclass
class Facts:
    """What a program has done that the named exceptions depend on."""

    committed_after_kept_snapshot: bool = False
    """Another connection has committed after a fence that followed a lock or compared entities."""
    fenced_after_own_bulk_write: bool = False
    fenced_with_filtered_collection: bool = False
    wrote_without_fence: bool = False
    wrote_from_unmanaged_entity: bool = False
    """It has changed an entity that it read before the fence, and that no fence could refresh."""


@dataclass
class Outcome:
    results: list[object] = field(default_factory=list)
    rows: frozenset[tuple[Any, ...]] = frozenset()
    error: Exception | None = None
    steps: int = 0
    """How many steps have begun, where a commit counts as a step."""
    statements: int = 0
    facts: Facts = field(default_factory=Facts)


class _Rollback(Exception):
    """Ends a transaction that its program rolls back."""


class _InjectedFailure(Exception):
    """Stops a control at the step at which the program has failed."""


class Interpreter:
    """One run of one program. It skips a step that makes no sense where it stands."""

    def __init__(self, layer: Layer, setup: Setup) -> None:
        self.layer = layer
        self.entities: dict[int, Entity] = {}
        """The program's variables: the entity that it has last read for each customer."""
        self.locked: list[int] = []

        self._setup = setup
        self._outcome = Outcome()
        self._facts = self._outcome.facts
        self._holds: list[Any] = []
        self._depth = 0
        self._loop_customer = CUSTOMERS[0]
        self._first_locked: int | None = None

        self._seen: set[int] = set()
        self._filtered: set[int] = set()
        self._written_in_bulk: set[int] = set()

        self._has_row_lock = self._keeps_snapshot = self._has_own_snapshot = False
        self._keeps_entities = False
        """Whether entities stay loaded after a commit."""
        self._is_fencing = False
        self._is_fenced = self._has_fenced = False
        """Whether the first lock is fenced in this transaction, and whether it ever was."""
        self._is_entity_current = False
        """Whether the entity of the first lock was read after a fence, or was managed at one."""

    def run(self, program: Program) -> Outcome:
        self._keeps_entities = self.layer.is_async or "no expiry on commit" in program.options
        self.layer.on_statement = self._on_statement
        self.layer.run(self._run_program(program))

        self._outcome.rows = self.layer.shop.rows()
        return self._outcome

    async def _run_program(self, program: Program) -> None:
        async with self.layer.session(program.options):
            try:
                await self._run_steps(program.steps)
            except Exception as error:
                self._outcome.error = error

    def _on_statement(self, sql: str) -> None:
        self._outcome.statements += 1
        if self._depth or self.layer.begins_implicitly:
            if _ROW_LOCK.search(sql):
                self._has_row_lock = True
            elif sql.startswith("SELECT") and not self._is_fencing:
                self._has_own_snapshot = self.layer.shop.is_mysql
        if _WRITE.match(sql) and not self._is_fenced:
            self._facts.wrote_without_fence = True

    async def _run_steps(self, steps: Sequence[Step]) -> None:
        for step in steps:
            self._begin_step()
            customer = self._loop_customer if step.customer == LOOP_CUSTOMER else step.customer
            await getattr(self, f"_{step.kind}")(step, customer)

    def _begin_step(self) -> None:
        self._outcome.steps += 1
        if self._outcome.steps == self._setup.failing_step:
            raise _InjectedFailure

    async def _transaction(self, step: Step, _: int) -> None:
        was_fenced = self._is_fenced
        is_nested = self._depth > 0

        self._depth += 1
        with suppress(_Rollback):
            async with self.layer.transaction(is_nested=is_nested):
                await self._run_steps(step.body)
                self._begin_step()
                if step.variant == "rollback":
                    raise _Rollback
        self._depth -= 1

        if step.variant == "rollback":
            self._is_fenced = was_fenced
        if not is_nested:
            self._is_fenced = self._keeps_snapshot = False
            self._has_row_lock = self._has_own_snapshot = False

        if step.variant == "rollback":
            await self._reload_after_rollback()

    async def _reload_after_rollback(self) -> None:
        """Load what the rollback has expired, which asyncio cannot do on demand."""
        if self.layer.is_async:
            for customer, entity in self.entities.items():
                if self.layer.is_managed(entity):
                    await self.layer.read([customer], "plain")

    async def _lock(self, step: Step, customer: int) -> None:
        if customer in self.locked:
            await self._run_steps(step.body)
            return

        if self._first_locked is None:
            self._first_locked = customer
            if self._setup.before_grant:
                self._setup.before_grant(customer)

        async def work(held: Any) -> None:
            self.locked.append(customer)
            self._holds.append(held)
            try:
                await self._run_steps(step.body)
            finally:
                self.locked.pop()
                self._holds.pop()

        if self._setup.locks:
            await self._hold(self._setup.locks.lock(lock_name(customer)), step.variant, work)
        else:
            await work(None)

    async def _hold(self, lock: Any, variant: str, work: Callable[[Any], Awaitable[None]]) -> None:
        async def call() -> None:
            await work(lock.held)

        match variant, self.layer.is_async:
            case "decorator", True:
                await lock(call)()
            case "decorator", False:
                lock(lambda: self.layer.run(call()))()
            case _, True:
                async with lock as held:
                    await work(held)
            case _:
                with lock as held:
                    await work(held)

    async def _loop(self, step: Step, _: int) -> None:
        customers = LISTED_CUSTOMERS[: self._setup.iterations]
        await self._load(customers, step.variant)

        for self._loop_customer in customers:
            await self._run_steps(step.body)

    async def _fence(self, *_: object) -> None:
        if not (self.locked and self._depth):
            return

        managed = {key for key, entity in self.entities.items() if self.layer.is_managed(entity)}
        self._facts.fenced_after_own_bulk_write |= bool(managed & self._written_in_bulk)
        self._facts.fenced_with_filtered_collection |= bool(managed & self._filtered)
        self._keeps_snapshot |= self._has_row_lock or (bool(managed) and self._keeps_entities)

        self._is_fencing = True
        await self._setup.fencing(self, self._holds[-1])
        self._is_fencing = False

        if self.locked[-1] == self._first_locked:
            self._is_fenced = self._has_fenced = True
            self._is_entity_current |= self._first_locked in managed

    async def _read(self, step: Step, customer: int) -> None:
        await self._load([customer], step.variant)

    async def _load(self, customers: Sequence[int], variant: str) -> None:
        self._seen.update(customers)
        if "filtered" in variant:
            self._filtered.update(customers)

        entities = await self.layer.read(customers, variant)
        for customer, entity in zip(customers, entities, strict=True):
            if customer == self._first_locked and entity is not self.entities.get(customer):
                self._is_entity_current = self._has_fenced
            self.entities[customer] = entity
            self._outcome.results.append((customer, entity.balance))

    async def _entity(self, customer: int) -> Entity:
        if customer not in self.entities:
            await self._load([customer], "plain")
        return self.entities[customer]

    async def _invoices(self, customer: int) -> list[Any]:
        entity = await self._entity(customer)
        return sorted(await self.layer.invoices(entity), key=lambda invoice: invoice.id)

    async def _count(self, _: Step, customer: int) -> None:
        self._seen.add(customer)
        query = "SELECT COUNT(*) FROM invoice WHERE customer_id = %s AND NOT is_paid"
        self._outcome.results.append((await self.layer.execute(query, [customer]))[0][0])

    async def _use(self, _: Step, customer: int) -> None:
        invoices = [(each.id, bool(each.is_paid)) for each in await self._invoices(customer)]
        self._outcome.results.append((self.entities[customer].balance, invoices))

    async def _change(self, _: Step, customer: int) -> None:
        entity = await self._entity(customer)
        self._note_use_of_old_entity(customer)

        entity.balance += 1
        await self.layer.save(entity)

    async def _charge(self, _: Step, customer: int) -> None:
        """Collect the unpaid invoices. After a filtered read, all that were loaded are unpaid."""
        invoices = await self._invoices(customer)
        entity = self.entities[customer]
        self._note_use_of_old_entity(customer)

        due = [each for each in invoices if customer in self._filtered or not each.is_paid]
        for invoice in due:
            entity.balance -= invoice.cents
            invoice.is_paid = True
        await self.layer.save(entity, due)

    def _note_use_of_old_entity(self, customer: int) -> None:
        is_old = customer == self._first_locked and not self._is_entity_current
        if is_old and not self.layer.is_managed(self.entities[customer]):
            self._facts.wrote_from_unmanaged_entity = True

    async def _flush(self, *_: object) -> None:
        await self.layer.flush()

    async def _bulk(self, step: Step, customer: int) -> None:
        self._seen.add(customer)
        is_synchronized = step.variant == "synchronized"
        entity = self.entities.get(customer)
        if entity is not None and not (is_synchronized and self.layer.is_managed(entity)):
            self._written_in_bulk.add(customer)
        await self.layer.add_in_bulk(customer, is_synchronized=is_synchronized)

    async def _detach(self, _: Step, customer: int) -> None:
        if customer in self.entities and self.layer.is_managed(self.entities[customer]):
            self.layer.detach(self.entities[customer])

    async def _attach(self, _: Step, customer: int) -> None:
        if customer in self.entities:
            if self._has_fenced:
                self._note_use_of_old_entity(customer)
            self.layer.attach(self.entities[customer])

    async def _other(self, step: Step, customer: int) -> None:
        """Let a connection without the lock commit, unless the program has read those rows."""
        # On MySQL, the program's first plain read has in effect read all rows.
        has_read = customer in self._seen or self._has_own_snapshot
        if self._setup.has_bystanders and not has_read:
            self._outcome.results.append(self.layer.shop.commit(step.variant, customer))
            self._facts.committed_after_kept_snapshot |= self._keeps_snapshot
