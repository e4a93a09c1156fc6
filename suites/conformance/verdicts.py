"""How a scenario fails or is skipped, how long it waits, and what all modules share."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

LIMIT = 30.0
"""Seconds to wait for something that normally takes milliseconds."""

CLOCK_ERROR = 0.02
"""Seconds by which two timestamps may disagree, since some runtimes have coarse clocks."""

LONGEST_LINE = 1 << 23
"""The longest line that the suite reads from a process or a socket, in bytes."""

MARK = "LEASEHOLD_CONFORMANCE_RUN"
"""The environment variable that identifies the processes of one run, including detached agents."""

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]
OnConnection = Callable[[asyncio.StreamReader, asyncio.StreamWriter], None]
Message = dict[str, Any]


class Failed(Exception):
    """The client breaks a rule."""


class Skipped(Exception):
    """The driver, the store or the operating system cannot run this scenario."""


def expect(condition: object, otherwise: str) -> None:
    """Fail the scenario with the message `otherwise` unless `condition` is true."""
    if not condition:
        raise Failed(otherwise)


async def within[T](future: asyncio.Future[T], otherwise: str, limit: float = LIMIT) -> T:
    """Return the result of `future`, or fail the scenario after `limit` seconds."""
    await asyncio.wait([future], timeout=limit)
    expect(future.done(), f"{otherwise} within {limit:.0f} s")
    return future.result()


async def until(
    condition: Callable[[], Awaitable[object] | object], otherwise: str, limit: float = LIMIT
) -> None:
    """Poll `condition` until it is true, or fail the scenario after `limit` seconds."""
    clock = asyncio.get_running_loop().time
    give_up = clock() + limit
    pause = 0.01
    while True:
        is_last = clock() > give_up
        result = condition()
        if await result if isinstance(result, Awaitable) else result:
            return
        expect(not is_last, f"{otherwise} within {limit:.0f} s")
        await asyncio.sleep(pause)
        pause = min(pause * 2, 0.2)
