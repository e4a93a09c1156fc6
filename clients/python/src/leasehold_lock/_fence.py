"""The statements and scripts with which a database or Redis rejects a stale holder's writes.

The table `leasehold_fence` has one row per resource, with the token and the claim of the newest
holder that has written. For a Redis value, the key `KEY:fence` has them. The statements and scripts
are copies of those in the Rust library, and a test compares them.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from ._errors import InvalidRequest

POSTGRES_FENCE_TABLE = """CREATE TABLE IF NOT EXISTS leasehold_fence (
  resource text PRIMARY KEY,
  token bigint NOT NULL,
  claim text NOT NULL,
  CONSTRAINT a_newer_holder_has_written CHECK (token > 0)
)"""
"""Creates the table `leasehold_fence` on PostgreSQL or SQLite, unless it exists."""

# A holder may write if its token is larger than the stored one, or if the row has its own token and
# claim. For any other holder, `ELSE 0` stores a token that violates the CHECK constraint, so the
# statement fails with an error.
WRITE = """INSERT INTO leasehold_fence AS newest (resource, token, claim) VALUES ($1, $2, $3)
ON CONFLICT (resource) DO UPDATE SET claim = excluded.claim, token = CASE
  WHEN newest.token < excluded.token \
OR (newest.token = excluded.token AND newest.claim = excluded.claim) THEN excluded.token
  ELSE 0 END"""

MYSQL_FENCE_TABLE = """CREATE TABLE IF NOT EXISTS leasehold_fence (
  resource varbinary(512) PRIMARY KEY,
  token bigint NOT NULL,
  claim char(32) NOT NULL,
  CONSTRAINT a_newer_holder_has_written CHECK (token > 0)
) ENGINE=InnoDB"""
"""Creates the table `leasehold_fence` on MySQL or MariaDB, unless it exists."""

# The same rule. MySQL assigns from left to right, so `claim` comes last: the condition must see the
# stored one.
MYSQL_WRITE = """INSERT INTO leasehold_fence (resource, token, claim) VALUES ($1, $2, $3)
ON DUPLICATE KEY UPDATE
  token = IF(token < VALUES(token) OR (token = VALUES(token) AND claim = VALUES(claim)), \
VALUES(token), 0),
  claim = VALUES(claim)"""

# This also fails if the database ignores the CHECK constraint: for a stale holder, the product
# overflows, and the error quotes the constraint's name, which the statement spells in hex.
# `Fence.mysql` cannot use it, because its callers catch the error for a violated constraint.
MYSQL_GUARDED_WRITE = """INSERT INTO leasehold_fence (resource, token, claim) VALUES ($1, $2, $3)
ON DUPLICATE KEY UPDATE
  token = IF(token < VALUES(token) OR (token = VALUES(token) AND claim = VALUES(claim)), \
VALUES(token),
    LENGTH(CONCAT(_ascii X'615f6e657765725f686f6c6465725f6861735f7772697474656e', token))
      * 9223372036854775807),
  claim = VALUES(claim)"""

# Locks a row without changing it. A new row gets the token before the writer's, so that the write
# itself changes it.
MYSQL_LOCK_ROW = """INSERT INTO leasehold_fence (resource, token, claim) VALUES ($1, $2, $3)
ON DUPLICATE KEY UPDATE token = token"""

# Fails if the transaction's snapshot, which the inner query reads, lacks the commit of an earlier
# holder. The product then overflows, and the error quotes "leasehold_old_snapshot". A stale holder
# passes, and its write fails.
MYSQL_SNAPSHOT_CHECK = """\
SELECT LENGTH(CONCAT(_ascii X'6c65617365686f6c645f6f6c645f736e617073686f74', newest.token))
  * (COALESCE((SELECT seen.token FROM leasehold_fence AS seen WHERE seen.resource = $1), 0) \
<> newest.token AND newest.token <= $2)
  * 9223372036854775807
FROM leasehold_fence AS newest WHERE newest.resource = $1 FOR UPDATE"""

# KEYS[1] is the value, and KEYS[2] has "TOKEN CLAIM" of its newest holder. ARGV has the caller's
# token, its claim, and for a write the new value.
_REDIS_CHECK = """\
local token, newest, claim = ARGV[1], \
string.match(redis.call('GET', KEYS[2]) or '', '^(%d+) (%x+)$')
if newest then
  -- Longer digits are the larger number. Lua's own numbers are not exact above 2^53.
  local is_older = #token < #newest or (#token == #newest and token < newest)
  if is_older or (token == newest and ARGV[2] ~= claim) then
    return redis.error_reply('STALE a newer holder of the lock has written this value')
  end
end
redis.call('SET', KEYS[2], token .. ' ' .. ARGV[2])
"""

REDIS_READ = _REDIS_CHECK + "return redis.call('GET', KEYS[1])"

REDIS_WRITE = _REDIS_CHECK + "return redis.call('SET', KEYS[1], ARGV[3])"

_PLACEHOLDERS: Mapping[str, str | None] = {
    "format": "%s",
    "pyformat": "%s",
    "qmark": "?",
    "numeric_dollar": None,  # as the statements are
}


@dataclass(frozen=True)
class SqlFence:
    """A statement for your own transaction."""

    create_table: str
    """Creates the table `leasehold_fence` if needed. Run it once, outside of the transaction."""
    sql: str
    parameters: tuple[str, int, str]


@dataclass(frozen=True)
class Fence:
    """The token of a hold, and its claim. As text, it travels in the header of a request."""

    token: int
    claim: str
    """It tells two equal tokens apart, which a store that lost its data may issue."""

    def sql(self, resource: str, paramstyle: str = "format") -> SqlFence:
        """Return the statement for rows in PostgreSQL or SQLite.

        `resource` identifies the data; normally use the lock's name. Run it first in the
        transaction that writes: it fails if a newer holder has written. `paramstyle` is that of the
        driver, as in `sqlite3.paramstyle`; for asyncpg, `numeric_dollar`.
        """
        return self._statement(
            resource, POSTGRES_FENCE_TABLE, _with_placeholders(WRITE, paramstyle)
        )

    def mysql(self, resource: str, paramstyle: str = "format") -> SqlFence:
        """Return the statement for MySQL 8.0.16 or newer, and MariaDB.

        It relies on the table's `CHECK` constraint, which a database may ignore.
        `held.fence(connection)` rejects a stale holder there too.
        """
        return self._statement(
            resource, MYSQL_FENCE_TABLE, _with_placeholders(MYSQL_WRITE, paramstyle)
        )

    def _statement(self, resource: str, table: str, write: str) -> SqlFence:
        return SqlFence(table, write, (resource, self.token, self.claim))

    def redis(self, key: str, value: str | bytes | float) -> tuple[Any, ...]:
        """Return the arguments of `eval` of redis-py that set a value.

        It raises `ResponseError` with `STALE` if a newer holder has set it. The newest writer is in
        a key beside it, `KEY:fence`; in a Cluster, give the key a tag, as in `{stock:7}`.
        """
        return REDIS_WRITE, 2, key, f"{key}:fence", str(self.token), self.claim, value

    def redis_read(self, key: str) -> tuple[Any, ...]:
        """Return the arguments of `eval` of redis-py that get a value, and shut out older holders.

        After a plain `GET`, an older holder could still set the value. It fails as `redis` does,
        and returns `None` for a missing key.
        """
        return REDIS_READ, 2, key, f"{key}:fence", str(self.token), self.claim

    def __str__(self) -> str:
        return f"{self.token}-{self.claim}"

    @classmethod
    def parse(cls, text: str) -> Fence:
        """Read a fence that came as text."""
        token, _, claim = text.partition("-")
        # A token is a positive `bigint`, and a claim has 32 hexadecimal digits.
        if not re.fullmatch("[0-9]{1,19}-[0-9a-f]{32}", text) or not 0 < int(token) < 1 << 63:
            raise InvalidRequest(f"{text!r} is not the fence of a lock")
        return cls(int(token), claim)


def _with_placeholders(statement: str, paramstyle: str) -> str:
    if paramstyle not in _PLACEHOLDERS:
        raise InvalidRequest(f"paramstyle must be one of {', '.join(_PLACEHOLDERS)}")
    placeholder = _PLACEHOLDERS[paramstyle]
    if placeholder:
        for number in "123":
            statement = statement.replace(f"${number}", placeholder)
    return statement
