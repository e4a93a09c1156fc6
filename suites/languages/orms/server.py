"""The database of the Python teller, and what its layers have in common."""

import os
from typing import Any, cast
from urllib.parse import urlsplit

from leasehold_lock import Database

URL = os.environ["DATABASE_URL"]

_parts = urlsplit(URL)

DATABASE = cast(Database, _parts.scheme)
NAME = _parts.path[1:]
ADDRESS: dict[str, Any] = {"host": _parts.hostname, "port": _parts.port, "user": _parts.username}

# A withdrawal reads and then writes, so that a fence that comes too late loses an update.
READ = "SELECT balance FROM account WHERE id = 7"
WRITE = "UPDATE account SET balance = {} WHERE id = 7"

SAVEPOINT_ENDS = ("RELEASE SAVEPOINT own", "ROLLBACK TO SAVEPOINT own")


class Undo(Exception):
    """Rolls back to a savepoint."""
