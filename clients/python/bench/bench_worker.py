"""Takes locks with Leasehold or redis-py for `cargo xtask bench`.

The protocol is described in crates/leasehold-bench/src/comparisons/workers.rs.
"""

import asyncio
import json
import sys
import time
from collections.abc import Callable
from functools import cache, partial
from typing import Any

import redis
import redis.asyncio

import leasehold_lock
from leasehold_lock.compat.redis import Lock

Holds = list[tuple[int, int, int]]
LockFactory = Callable[[str], Any]


def main() -> None:
    """Respond to each request. A single caller blocks, and several are asyncio tasks."""
    print(f"redis-py {redis.__version__}", flush=True)
    loop = asyncio.new_event_loop()

    for line in sys.stdin:
        contender, url, millis, *names = line.split()
        is_async = len(names) > 1
        lock = _connect(contender, url, is_async=is_async)
        end = time.monotonic_ns() + int(millis) * 1_000_000

        if is_async:
            tasks = [loop.create_task(_cycle_async(lock, name, end)) for name in names]
            callers = loop.run_until_complete(asyncio.gather(*tasks))
        else:
            callers = [_cycle(lock, names[0], end)]
        print(json.dumps(callers), flush=True)


@cache
def _connect(contender: str, url: str, *, is_async: bool) -> LockFactory:
    if contender == "leasehold":
        return leasehold_lock.connect(url).lock
    if contender == "drop-in":
        return partial(redis.Redis.from_url(url).lock, timeout=30, lock_class=Lock)
    if is_async:
        return partial(redis.asyncio.Redis.from_url(url).lock, timeout=30)
    return partial(redis.Redis.from_url(url).lock, timeout=30)


def _cycle(lock: LockFactory, name: str, end: int) -> Holds:
    holds = []
    while (requested := time.monotonic_ns()) < end:
        with lock(name):
            holds.append((requested, time.monotonic_ns(), time.monotonic_ns()))
    return holds


async def _cycle_async(lock: LockFactory, name: str, end: int) -> Holds:
    holds = []
    while (requested := time.monotonic_ns()) < end:
        async with lock(name):
            holds.append((requested, time.monotonic_ns(), time.monotonic_ns()))
    return holds


if __name__ == "__main__":
    main()
