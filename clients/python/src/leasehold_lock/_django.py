"""Keeps a lock until the end of a Django transaction in which its block has written.

Released before the commit, the lock would let the next holder read the old data.
"""

import asyncio
import re
import sys
import weakref
from collections.abc import Callable, Iterator
from functools import cache
from importlib import import_module
from typing import Any

from ._errors import InvalidRequest
from ._flows import names
from ._held import release
from ._hold import Hold
from ._pool import Pool
from ._protocol import Message
from ._section import thread_owner

ACQUIRE_TIMEOUT = 30.0
"""How many seconds a transaction that has written or locked a row waits without a timeout.

The lock's holder may keep it until its commit, and wait for a row or a lock of this transaction.
Neither the database nor the store sees that cycle, so both would otherwise wait forever.
"""

_OTHER_KIND = (
    "this transaction keeps {!r} until its commit, as another kind of lock or in another set: "
    "take the locks outside of atomic()"
)
_KEPT_BY_CALLER = (
    "the transaction around this event loop keeps {!r} until its commit, so `async with` would "
    "wait forever: use `with`, or take the lock outside of atomic()"
)

_open: set[OuterTransaction] = set()
"""The transactions of all threads. Django hides a thread's connections from its event loop."""

_COMMENT = re.compile(r"/\*.*?\*/|--[^\n]*", re.DOTALL)
_READ = re.compile(r"[\s(]*(SELECT|SHOW|SET|SAVEPOINT|RELEASE|ROLLBACK)\b", re.IGNORECASE)
_READ_WITH_SUBQUERIES = re.compile(
    r"\s*WITH\b(?!.*\b(INSERT|UPDATE|DELETE|MERGE)\b)", re.IGNORECASE | re.DOTALL
)
_STRING_OR_COMMENT = re.compile(rf"'[^']*'|{_COMMENT.pattern}", re.DOTALL)
_LOCKING_CLAUSE = re.compile(
    r"\b(FOR\s+(NO\s+)?(KEY\s+)?(UPDATE|SHARE)|LOCK\s+IN\s+SHARE\s+MODE)\b", re.IGNORECASE
)


def open_transactions() -> list[OuterTransaction]:
    """Return the transactions of this thread, one for each database with an open `atomic()`."""
    return [_transaction_of(each) for each in observe_connections() if _will_end(each)]


def observe_connections() -> list[Any]:
    """Return the connections of this thread. From now on, these and all new ones are observed.

    A transaction may lock rows before its first acquire. Asking the database for them instead would
    take a snapshot before the wait.
    """
    handler = getattr(sys.modules.get("django.db"), "connections", None)
    if handler is None or sys.modules["django"].VERSION < (4, 2):
        return []

    _observe_new_connections()
    if not sys.modules["django.conf"].settings.configured:
        return []

    connections: list[Any] = handler.all(initialized_only=True)
    for connection in connections:
        _observe(connection)
    return connections


@cache
def _observe_new_connections() -> None:
    import_module("django.db.backends.signals").connection_created.connect(_observe)


def _observe(connection: Any, **_signal: object) -> None:
    # Django removes the application's wrappers from the end of this list.
    if _note_row_locks not in connection.execute_wrappers:
        connection.execute_wrappers.insert(0, _note_row_locks)


def _note_row_locks(
    execute: Callable[..., object], sql: object, parameters: object, many: bool, context: Any
) -> object:
    """Execute a statement, as one of the connection's `execute_wrappers`."""
    connection = context["connection"]
    if _will_end(connection):
        transaction = _transaction_of(connection)
        transaction.has_locked_rows = transaction.has_locked_rows or _locks_rows(sql)
    return execute(sql, parameters, many, context)


def reject_if_kept(pool: Pool, kind: Message) -> None:
    """Raise if a task would wait for a transaction that cannot end before its event loop does."""
    for transaction in _open.copy():
        if transaction.blocked_thread is not thread_owner():
            continue
        for name, hold, _ in transaction.due_holds(pool, kind):
            if hold.is_live() and hold.is_exclusive():
                raise InvalidRequest(_KEPT_BY_CALLER.format(name))


def _will_end(connection: Any) -> bool:
    """Return whether a transaction is open that Django itself commits or rolls back."""
    if not connection.in_atomic_block or not connection.commit_on_exit:
        return False
    # A `TestCase` never commits, so the lock would stay held for the rest of the test.
    return not any(block._from_testcase for block in connection.atomic_blocks)


def _transaction_of(connection: Any) -> OuterTransaction:
    for wrapper in connection.execute_wrappers:
        if isinstance(wrapper, OuterTransaction):
            return wrapper

    transaction = OuterTransaction(connection.execute_wrappers)
    connection.execute_wrappers.insert(0, transaction)
    _open.add(transaction)
    _call_at_end(connection, transaction.end)
    return transaction


def _call_at_end(connection: Any, function: Callable[[], None]) -> None:
    """Call a function after the commit or the rollback."""

    def on_commit() -> None:
        finalizer()

    # Django has no hook for a rollback, but it drops the callbacks for the commit then.
    finalizer = weakref.finalize(on_commit, function)
    finalizer.atexit = False

    # Unlike with `on_commit`, it belongs to no savepoint, and precedes the application's callbacks,
    # which may fail or need the lock.
    connection.run_on_commit.insert(0, (set(), on_commit, False))


class OuterTransaction:
    """The locks that were acquired in one transaction. Django passes it each statement."""

    def __init__(self, wrappers: list[object]) -> None:
        self._wrappers = wrappers
        self._watched: dict[Hold, Message] = {}
        """The kind of each hold that has not written yet."""
        self._kept: list[Hold] = []
        self._kept_by_name: dict[object, dict[Hold, Message]] = {}
        self.has_locked_rows = False
        """Whether it has sent a write or a locking read."""
        self.blocked_thread = None if asyncio._get_running_loop() else thread_owner()
        """The thread in which an event loop can only run inside of this transaction."""

    def watch(self, hold: Hold, kind: Message) -> None:
        """Keep a hold until the transaction ends, if it writes before its release."""
        self._watched[hold] = kind

    def __call__(self, execute: Callable[..., object], sql: object, *details: object) -> object:
        """Execute a statement, as one of the connection's `execute_wrappers`."""
        # A fence makes the next holder wait for the commit by itself.
        self._watched = {
            hold: kind
            for hold, kind in self._watched.items()
            if hold.is_live() and not hold.has_fenced
        }

        if self._watched and not _is_read(sql):
            while self._watched:
                self._keep(*self._watched.popitem())
        return execute(sql, *details)

    def _keep(self, hold: Hold, kind: Message) -> None:
        self._kept.append(hold)
        hold.enter_transaction()

        # A ticket serves only once, so a resumed lock is not entered again.
        if "ticket" not in kind:
            for name in names(kind):
                self._kept_by_name.setdefault(_identify(hold.pool, name), {})[hold] = kind

    def find_kept(self, pool: Pool, kind: Message, until: float) -> Hold | None:
        """Return the hold that a new block must re-enter, if its cooldown is over by `until`."""
        due = [each for each in self.due_holds(pool, kind) if each[1].cooldown_end <= until]
        usable = [hold for _, hold, other in due if other == kind and not hold.is_downgraded]
        # A pool with other members may have a free one.
        if due and not usable and "members" not in kind:
            raise InvalidRequest(_OTHER_KIND.format(due[0][0]))

        return min(usable, key=lambda hold: hold.cooldown_end, default=None)

    def due_holds(self, pool: Pool, kind: Message) -> Iterator[tuple[str, Hold, Message]]:
        """Yield the name, the hold and the kind of each ended block that shares a name."""
        if "ticket" in kind:
            return

        for name in names(kind):
            for hold, kept_kind in self._kept_by_name.get(_identify(pool, name), {}).items():
                if hold.is_release_due:
                    yield name, hold, kept_kind

    def end(self) -> None:
        """Perform the releases that have waited for this transaction."""
        self._wrappers.remove(self)
        _open.discard(self)
        due = [hold for hold in self._kept if hold.leave_transaction()]

        try:
            for hold in due:
                release(hold)
        except BaseException:
            for hold in due:
                hold.abandon()
            raise


def _identify(pool: Pool, name: str) -> object:
    """Return a key for a lock that is equal for all clients of its store."""
    return pool.agent.path, pool.hello.get("url"), name


def _locks_rows(sql: object) -> bool:
    """Return whether a statement looks like a write or a locking read."""
    return not _is_read(sql) or bool(_LOCKING_CLAUSE.search(_STRING_OR_COMMENT.sub(" ", str(sql))))


def _is_read(sql: object) -> bool:
    """Return whether a statement looks like one that writes nothing."""
    if not isinstance(sql, str):
        return False

    statement = _COMMENT.sub(" ", sql)
    return bool(_READ.match(statement) or _READ_WITH_SUBQUERIES.match(statement))
