"""Adds to the number in a file under a lock: `count.py WAY FILE WORKERS TURNS [--own-locks]`.

WAY is `threads`, `proactor`, `selector` or `processes`. It prints `ready`, and starts after a line
of input. With `--own-locks`, the workers do not exclude each other.
"""

import asyncio
import multiprocessing
import sys
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from functools import partial
from pathlib import Path

import leasehold_lock


def write(file: Path, number: int) -> None:
    """Overwrite the number in place, so that no reader finds the file empty."""
    with file.open("r+") as text:
        text.write(f"{number:8}")


def count(file: Path, turns: int, lock: leasehold_lock.Lock) -> None:
    """Count in this thread."""
    for _ in range(turns):
        with lock as held:
            number = int(file.read_text())
            time.sleep(0.002)  # so that a second holder would lose an update
            held.check()
            write(file, number + 1)


async def count_in_tasks(file: Path, turns: int, locks: list[leasehold_lock.Lock]) -> None:
    """Count in one task per lock."""

    async def work(lock: leasehold_lock.Lock) -> None:
        for _ in range(turns):
            async with lock as held:
                number = int(await asyncio.to_thread(file.read_text))
                await asyncio.sleep(0.002)
                await held.check()
                write(file, number + 1)

    await asyncio.gather(*map(work, locks))


def main(way: str, file: Path, workers: int, turns: int) -> None:
    """Count in one of the ways."""
    store = leasehold_lock.connect()
    locks = [
        store.lock(f"own{n}" if "--own-locks" in sys.argv else "counter") for n in range(workers)
    ]
    input("ready\n")
    if way in ("proactor", "selector"):
        new_loop = asyncio.SelectorEventLoop if way == "selector" else None
        with asyncio.Runner(loop_factory=new_loop) as runner:
            runner.run(count_in_tasks(file, turns, locks))
        return
    spawn = multiprocessing.get_context("spawn")
    with (
        ThreadPoolExecutor(workers)
        if way == "threads"
        else ProcessPoolExecutor(workers, spawn) as pool
    ):
        list(pool.map(partial(count, file, turns), locks))


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]), int(sys.argv[3]), int(sys.argv[4]))
