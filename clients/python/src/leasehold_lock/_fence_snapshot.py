"""The statements that fail if a MySQL transaction would miss the commit of an earlier holder.

That check reads, and so takes a snapshot if there is none, which would hide later commits from the
application. A rollback to a savepoint drops it, unless the transaction had used InnoDB before.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import cast

from ._fence import MYSQL_LOCK_ROW, MYSQL_SNAPSHOT_CHECK, Fence
from ._fence_sql import Steps, literal, with_values

OLD_SNAPSHOT_ERROR = r"leasehold_old_snapshot|\(1020,|Record has changed since last read"
"""With `innodb_snapshot_isolation`, MariaDB's own error 1020 comes before that of the check."""

_ROLLBACK = "ROLLBACK TO SAVEPOINT leasehold_snapshot"
_NULL = "NULL"


def check_snapshot(fences: Mapping[str, Fence], *, reads_rows: bool) -> Steps[None]:
    """Lock the rows and check them. The snapshot stays."""
    rows = _rows(fences, reads_rows=reads_rows)

    # The first check takes a snapshot if there is none, so all earlier holders must have finished.
    for row in rows:
        yield from row.lock_or_create()
    for row in rows:
        yield from row.check(condition="TRUE")


def check_and_drop_snapshot(
    fences: Mapping[str, Fence], reread: Callable[[], None] | None, *, reads_rows: bool
) -> Steps[bool]:
    """Check the rows, after the savepoint `leasehold_snapshot`. Return whether `reread` is done.

    A rollback should not undo the insert of a row. If the transaction had used InnoDB before,
    MariaDB would release that row's lock, and MySQL would keep a gap lock, which blocks the fences
    of other names. New rows need no check, and so no rollback, unless there is something to reread.
    """
    rows = _rows(fences, reads_rows=reads_rows)
    can_skip_rollback = reads_rows and not reread
    yield from _lock_or_create(rows) if can_skip_rollback else _lock_existing(rows)

    found = [row for row in rows if row.token != _NULL]
    if not found and can_skip_rollback:
        return False

    for row in found:
        yield from row.check(condition=f"{row.token} IS NOT NULL")

    # A stale holder must get the error of its write.
    if reread and not any(row.has_newer_holder() for row in found):
        reread()
    if found or reread:
        yield _ROLLBACK

    # The rollback unlocks a row that was found only if it also drops the snapshot. Then only
    # the entities that were read again can miss a commit.
    unlocked = rows if reread else [row for row in rows if not row.token.isdigit()]
    return not (yield from _check_late_commits(unlocked))


def _lock_or_create(rows: list[_Row]) -> Steps[None]:
    for row in rows:
        yield from row.lock_or_create()
        yield from row.find_unchecked_token()


def _lock_existing(rows: list[_Row]) -> Steps[None]:
    """Lock the rows without creating any.

    This reads before it waits. So a transaction that has already written keeps a snapshot from
    before that wait, and fails the check if the previous holder was still at work.
    """
    for row in rows:
        yield from row.find()

    # A lock may wait for an earlier holder's commit, which the check's snapshot must include.
    yield _ROLLBACK
    for row in rows:
        if row.token != _NULL:
            yield from row.lock_found()


def _check_late_commits(rows: list[_Row]) -> Steps[bool]:
    """Check the rows that a holder has written since. Return whether there may be any.

    Only here can a snapshot remain, if that holder was still at work when this one got the lock.
    """
    yield from _lock_or_create(rows)

    late = [row for row in rows if row.token != _NULL]
    for row in late:
        yield from row.check(condition=f"{row.token} IS NOT NULL")
    return bool(late)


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

    def find(self) -> Steps[None]:
        """Look for the row without a lock, which would cover a gap if the row is missing."""
        yield from self._query_token("token", "")

    def lock_found(self) -> Steps[None]:
        yield from self._query_token("token", f" AND {self.token} IS NOT NULL FOR UPDATE")

    def lock_or_create(self) -> Steps[None]:
        yield with_values(MYSQL_LOCK_ROW, "mysql", self._name, self._placeholder)

    def find_unchecked_token(self) -> Steps[None]:
        """Find the token of a locked row, unless it was checked already or the row is new."""
        is_new = f"claim = _ascii {literal('mysql', self._placeholder.claim)}"
        late = f"IF({is_new} OR token <=> {self.token}, NULL, token)"
        yield from self._query_token(late, " FOR UPDATE")

    def _query_token(self, value: str, suffix: str) -> Steps[None]:
        # `MAX` returns a row in any case. Without one, `INTO` would cause a warning.
        into = f" INTO {self._variable}" if self._variable else ""
        source = f"FROM leasehold_fence WHERE resource = {self._resource}{suffix}"
        token = yield f"SELECT MAX({value}){into} {source}"

        self.token = self._variable or (_NULL if token is None else str(int(cast("int", token))))

    def has_newer_holder(self) -> bool:
        return self.token.isdigit() and int(self.token) > self._fence.token

    def check(self, condition: str) -> Steps[None]:
        statement = MYSQL_SNAPSHOT_CHECK.replace("$2", f"{self._fence.token:d}")
        if not self._variable:
            yield statement.replace("$1", self._resource)
            return

        statement = statement.replace("$1", f"{self._resource} AND {condition}")
        statement = statement.replace("SELECT ", "SELECT MAX(", count=1)
        yield statement.replace("\nFROM ", ")\nINTO @leasehold_snapshot_check FROM ")
