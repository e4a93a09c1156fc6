"""One of a service's replicas runs the scheduler: `uvicorn fastapi_leader:app`.

Each replica campaigns in a task of its own, so all of them start at once and serve requests.
"""

import asyncio
import logging
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from fastapi import FastAPI

import leasehold_lock

locks = leasehold_lock.connect(os.environ.get("LEASEHOLD_URL", "memory:"))
runs: list[int] = []


async def schedule(token: int) -> None:
    """Run the periodic jobs until this task is cancelled."""
    while True:
        runs.append(token)  # store the token with each write
        await asyncio.sleep(0.05)


async def campaign() -> None:
    """Lead whenever possible. A loss cancels the scheduler, and the replica queues again."""
    while True:
        try:
            async with locks.election("scheduler").lead() as term:
                await schedule(term.token)
        except (leasehold_lock.Lost, leasehold_lock.Unavailable) as error:
            logging.warning("not leading: %s", error)
            await asyncio.sleep(1)


@asynccontextmanager
async def lifespan(_app: FastAPI) -> AsyncIterator[None]:
    task = asyncio.create_task(campaign())
    try:
        yield
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task


app = FastAPI(lifespan=lifespan)
