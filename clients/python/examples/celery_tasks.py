"""Celery tasks of which one runs at a time: `celery -A celery_tasks worker`.

LEASEHOLD_URL names the store of the locks, and CELERY_BROKER_URL the broker.
"""

import os
import time

from celery import Celery, Task

import leasehold_lock

app = Celery(
    "shop", broker=os.environ.get("CELERY_BROKER_URL"), backend=os.environ.get("CELERY_BROKER_URL")
)
locks = leasehold_lock.connect()  # connects with the first lock, in each worker


@app.task(bind=True, max_retries=None)
def synchronise(task: Task[..., int], account: int) -> int:
    """Synchronise an account. While another worker does that, try again later."""
    with locks.lock(f"account:{account}:synchronise").try_acquire() as held:
        if held is None:
            raise task.retry(countdown=0.2)
        return held.token


@app.task
@locks.lock("report:rebuild").try_acquire()
def rebuild_report() -> bool:
    """Rebuild the report. While another worker does that, the call is skipped, and returns None."""
    return True


@app.task(soft_time_limit=600)
def export(seconds: float) -> None:
    """Export the orders. A time limit raises in the block, which releases the lock."""
    with locks.lock("export"):
        time.sleep(seconds)
