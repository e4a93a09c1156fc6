"""Runs `held.fence(transaction)`, with or without asyncio.

`_fence_steps` yields the SQL statements, and this module executes them. The result can always be
awaited, so that one method serves synchronous and asynchronous drivers. It is an
`OptionalCoroutine`, which starts its work only when awaited, and causes no warning otherwise.

A caller that discards that result can never await it, so the call raises inside the transaction. A
result that is kept may still be awaited until the hold ends, so it fails only then.
"""

import inspect
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from functools import partial
from types import FrameType
from typing import Any, get_args

from . import _drivers as drivers
from . import _sqlalchemy as sqlalchemy
from ._bytecode import discards_result
from ._coroutines import OptionalCoroutine, close_unused
from ._drivers import Database, Execute, Transaction
from ._errors import InvalidRequest
from ._fence import Fence
from ._fence_results import checked_fence_steps
from ._fence_sql import Steps
from ._fence_steps import fence_steps
from ._hold import Hold

Fences = Mapping[str, Fence]
"""The token and the claim of each lock, by its name."""


def fence_connection(
    hold: Hold, fences: Fences, connection: object, caller: FrameType | None
) -> Awaitable[None]:
    """Fence through a driver or an ORM. A synchronous one has finished when this returns."""
    hold.has_fenced = True

    if drivers.is_async(connection):
        if caller and discards_result(caller, "fence"):
            raise _not_awaited(hold)
        return _must_be_awaited(hold, partial(_fence_async, connection, fences))

    _fence_sync(connection, fences)
    return OptionalCoroutine(_do_nothing)


def fence_with(
    hold: Hold, fences: Fences, database: Any, execute: Execute, caller: FrameType | None
) -> Awaitable[None]:
    """Fence through the caller's function, whose first result shows whether it is asynchronous."""
    if database not in get_args(Database):
        expected = ", ".join(get_args(Database))
        raise InvalidRequest(f"invalid database {database!r}: expected one of {expected}")
    if not callable(execute):
        raise InvalidRequest(f"execute must be a function, got {type(execute).__name__}")

    may_be_shared = drivers.may_be_shared(execute)
    transaction = Transaction(database, execute, reads_rows=False, may_be_shared=may_be_shared)
    steps = checked_fence_steps(transaction, fences, is_repeat=hold.has_fenced)
    hold.has_fenced = True

    pending = _run(steps, execute)
    if pending is None:
        return OptionalCoroutine(_do_nothing)

    if caller and discards_result(caller, "fence"):
        close_unused(pending)
        raise _not_awaited(hold)
    return _must_be_awaited(hold, partial(_run_async, steps, execute, pending))


def require_awaited(hold: Hold) -> None:
    """Raise if the hold has ended with a fence that never ran."""
    if hold.unawaited_fences:
        raise InvalidRequest(
            f"fence() of the lock {hold.name!r} was never awaited, so its transaction was not "
            "protected, and may have been committed: write `await held.fence(...)`"
        )


def _not_awaited(hold: Hold) -> InvalidRequest:
    return InvalidRequest(
        f"fence() of the lock {hold.name!r} is not awaited, so it would not protect this "
        "transaction: write `await held.fence(...)`"
    )


def _must_be_awaited(hold: Hold, run: Callable[[], Coroutine[Any, Any, None]]) -> Awaitable[None]:
    """Count the fence as unawaited until it starts, so that the release can report a mistake."""

    def start() -> Coroutine[Any, Any, None]:
        with hold.connection.mutex:
            hold.unawaited_fences -= 1
        return run()

    with hold.connection.mutex:
        hold.unawaited_fences += 1
    return OptionalCoroutine(start)


def _fence_sync(target: object, fences: Fences) -> None:
    session = sqlalchemy.session_of(target)
    connection = target if session is None else sqlalchemy.connection_of(session)

    transaction = drivers.transaction_of(connection)
    _run(fence_steps(transaction, fences), transaction.execute)

    # This must follow the write, although it may take a snapshot on MySQL. Before it, an earlier
    # holder could commit again with the same token, which leaves no trace in the fence's row.
    if session is not None:
        sqlalchemy.discard_old_data(session)


async def _fence_async(connection: Any, fences: Fences) -> None:
    if drivers.is_async_sqlalchemy(connection):
        # A scoped session returns the current session when it is called.
        current = connection() if callable(connection) else connection
        await current.run_sync(_fence_sync, fences)
        return

    transaction = drivers.transaction_of(connection)
    steps = fence_steps(transaction, fences)
    await _run_async(steps, transaction.execute, _run(steps, transaction.execute))


def _run(
    steps: Steps[object], execute: Execute, result: object = None, error: Exception | None = None
) -> Awaitable[Any] | None:
    """Execute statements until the last one, or until one has to be awaited.

    `result` and `error` are those of the previous statement.
    """
    while True:
        try:
            statement = steps.send(result) if error is None else steps.throw(error)
        except StopIteration:
            return None

        try:
            result = execute(statement)
        except Exception as failure:
            error = failure
        else:
            error = None
            if inspect.isawaitable(result):
                return result


async def _run_async(
    steps: Steps[object], execute: Execute, pending: Awaitable[Any] | None
) -> None:
    while pending is not None:
        result = None
        error = None
        try:
            # An async function may return its driver's coroutine without awaiting it.
            while inspect.iscoroutine(result := await pending):
                pending = result
        except Exception as failure:
            error = failure

        pending = _run(steps, execute, result, error)


async def _do_nothing() -> None:
    """Let the caller await a fence that has already run."""
