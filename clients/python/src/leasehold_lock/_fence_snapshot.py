"""The statements that fail if a MySQL transaction would miss the commit of an earlier holder.

That check reads, and so takes a snapshot if there is none, which would hide later commits from the
application. A rollback to a savepoint drops it, unless the transaction had used InnoDB before.
"""

from collections.abc import Mapping
from typing import cast

from ._fence import MYSQL_LOCK_ROW, MYSQL_SNAPSHOT_CHECK, Fence
from ._fence_sql import Steps, literal, with_values

OLD_SNAPSHOT_ERROR = r"leasehold_old_snapshot|\(1020,|Record has changed since last read"
"""With `innodb_snapshot_isolation`, MariaDB's own error 1020 comes before that of the check."""

_SAVEPOINT_COUNT = (
    "/*!80000 (SELECT variable_value FROM performance_schema.session_status "
    "WHERE variable_name = 'Handler_savepoint') + */ 0"
)
"""A savepoint raises it only if the transaction has used InnoDB. MariaDB skips the comment."""

_IS_UNUSED = "@leasehold_used IS NOT TRUE"
_NULL = "NULL"


def check_snapshot(fences: Mapping[str, Fence], *, reads_rows: bool) -> Steps[None]:
    """Lock the rows and check them. The snapshot stays."""
    rows = _rows(fences, reads_rows=reads_rows)

    # The first check takes a snapshot if there is none, so all earlier holders must have finished.
    for row in rows:
        yield from row.lock_or_create()
    for row in rows:
        yield from row.check(condition="TRUE")


def check_and_drop_snapshot(fences: Mapping[str, Fence], *, reads_rows: bool) -> Steps[None]:
    """Check the rows, after the savepoint `leasehold_snapshot`.

    A rollback should not undo the insert of a row. If the transaction had used InnoDB before,
    MariaDB would release that row's lock, and MySQL would keep a gap lock, which blocks the fences
    of other names. New rows need no check, and so no rollback. A function cannot branch on that,
    so in such a transaction on MySQL, the server skips its statements until the rollback.
    """
    rows = _rows(fences, reads_rows=reads_rows)

    if reads_rows:
        yield from _lock_and_check(rows)
        if all(row.token == _NULL for row in rows):
            return
    else:
        yield f"SET @leasehold_used = {_SAVEPOINT_COUNT}"
        yield "SAVEPOINT leasehold_snapshot"
        yield f"SET @leasehold_used = {_SAVEPOINT_COUNT} > @leasehold_used"
        yield from _lock_and_check(rows, condition=_IS_UNUSED)
    yield "ROLLBACK TO SAVEPOINT leasehold_snapshot"

    # An earlier holder may now create a row that was missing. Its check leaves a snapshot, and the
    # rollback may have unlocked the other rows, so all are locked again.
    if not all(row.token.isdigit() for row in rows):
        yield from _lock_and_check(rows)


def _lock_and_check(rows: list[_Row], condition: str | None = None) -> Steps[None]:
    """Lock or create the rows, and check those that have changed since their last check.

    No plain read may precede the locks. A transaction that has written would keep that snapshot,
    and no check notices a further commit of the holder whose token it shows.
    """
    for row in rows:
        yield from row.lock_or_create(condition)
        yield from row.find_unchecked_token(condition)

    for row in rows:
        if row.token != _NULL:
            yield from row.check(condition=f"{row.token} IS NOT NULL")


def _rows(fences: Mapping[str, Fence], *, reads_rows: bool) -> list[_Row]:
    # A function's results cannot be read, and an unread row makes the next statement of an
    # unbuffered cursor fail. But a variable pins the connection in a proxy, so only a function gets
    # one.
    return [
        _Row(name, fence, None if reads_rows else f"@leasehold_row_{index}")
        for index, (name, fence) in enumerate(fences.items())
    ]


class _Row:
    """The row of one fence. With a variable, the server skips the statements that do not apply."""

    def __init__(self, name: str, fence: Fence, variable: str | None) -> None:
        self.token = _NULL
        """An SQL expression for the token that the last query has found."""
        self._name = name
        self._resource = literal("mysql", name)
        self._fence = fence
        self._variable = variable

        # The empty claim marks a row that this fence has created. But no token is below the first,
        # whose write passes only if the row has its claim.
        self._placeholder = Fence(fence.token - 1, "") if fence.token > 1 else fence

    def lock_or_create(self, condition: str | None = None) -> Steps[None]:
        statement = MYSQL_LOCK_ROW
        if condition:
            query = f"SELECT $1, $2, $3 FROM DUAL WHERE {condition}"
            statement = statement.replace("VALUES ($1, $2, $3)", query)

        yield with_values(statement, "mysql", self._name, self._placeholder)

    def find_unchecked_token(self, condition: str | None) -> Steps[None]:
        """Find the token of a locked row, unless it was checked already or the row is new."""
        is_new = f"claim = _ascii {literal('mysql', self._placeholder.claim)}"
        late = f"IF({is_new} OR token <=> {self.token}, NULL, token)"

        # `MAX` returns a row in any case. Without one, `INTO` would cause a warning.
        into = f" INTO {self._variable}" if self._variable else ""
        where = f"resource = {self._resource} AND {condition or 'TRUE'}"
        token = yield f"SELECT MAX({late}){into} FROM leasehold_fence WHERE {where} FOR UPDATE"

        self.token = self._variable or (_NULL if token is None else str(int(cast("int", token))))

    def check(self, condition: str) -> Steps[None]:
        statement = MYSQL_SNAPSHOT_CHECK.replace("$2", f"{self._fence.token:d}")
        if not self._variable:
            yield statement.replace("$1", self._resource)
            return

        statement = statement.replace("$1", f"{self._resource} AND {condition}")
        statement = statement.replace("SELECT ", "SELECT MAX(", count=1)
        yield statement.replace("\nFROM ", ")\nINTO @leasehold_snapshot_check FROM ")
