"""A web service that changes each order under its lock: `uvicorn fastapi_orders:app`."""

import os

from fastapi import FastAPI, HTTPException

import leasehold_lock

app = FastAPI()
locks = leasehold_lock.connect(os.environ.get("LEASEHOLD_URL", "memory:"))


@app.post("/orders/{order}/pay")
async def pay(order: int) -> dict[str, int]:
    """Pay an order. If the lock is lost, the request is cancelled, and answers with an error."""
    try:
        async with locks.lock(f"order:{order}:pay", timeout=2) as held:
            # Begin your transaction with `await held.fence(connection)`, and run it in
            # held.shield. Record the order in it, since a retry may follow its commit.
            return {"order": order, "token": held.token}
    except leasehold_lock.Busy as error:
        raise HTTPException(409, "the order is being paid") from error
