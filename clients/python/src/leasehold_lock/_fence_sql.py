"""What all steps of a fence use: their type, SQL literals, and the search of a driver's errors."""

import re
from collections.abc import Generator
from itertools import batched

from ._drivers import Database
from ._errors import LockError
from ._fence import Fence

_SQLITE_MAX_ARGUMENTS = 100

type Steps[T] = Generator[str, object, T]
"""Yields each statement to execute. If that fails, the error is thrown into the generator."""

Handled = BaseException | None
"""The error that the caller was handling when it called the fence, as in a retry.

Python makes it the `__context__` of every new error, although it says nothing about this fence.
"""


def succeeds(statement: str) -> Steps[bool]:
    """Execute a statement, and return whether it raised no error."""
    try:
        yield statement
    except Exception:
        return False
    return True


def with_values(template: str, database: Database, name: str, fence: Fence) -> str:
    claim = literal(database, fence.claim)
    if database == "mysql":
        claim = f"_ascii {claim}"  # the column may have a wide character set

    return template.replace("$1, $2, $3", f"{literal(database, name)}, {fence.token:d}, {claim}")


def literal(database: Database, text: str) -> str:
    """Spell a text in digits, so that nothing in it can pass for a quote or a placeholder."""
    match database:
        case "postgres":
            return f"convert_from(decode('{text.encode().hex()}', 'hex'), 'UTF8')"
        case "mysql":
            return f"X'{text.encode().hex()}'"
        case "sqlite":
            # A blob would be read in the database's encoding, which may be UTF-16.
            points = (str(ord(character)) for character in text)
            calls = batched(points, _SQLITE_MAX_ARGUMENTS, strict=False)
            return " || ".join(f"char({', '.join(each)})" for each in calls) or "''"


def mentions(error: BaseException, pattern: str, handled: Handled) -> bool:
    """Search the messages and codes of an error and of those that an ORM has wrapped in it."""
    chain = [error]
    for each in chain:  # this also visits what is appended
        for wrapped in (each.__cause__, each.__context__):
            is_earlier = wrapped is handled or isinstance(wrapped, LockError)
            if wrapped is not None and not is_earlier and wrapped not in chain:
                chain.append(wrapped)

    return any(
        re.search(pattern, f"{each} {getattr(each, 'sqlstate', '')} {getattr(each, 'pgcode', '')}")
        for each in chain
    )
