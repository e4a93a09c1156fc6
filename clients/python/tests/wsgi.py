"""A web service that has used a lock before its server forks the workers."""

import os
import time
from collections.abc import Callable, Iterable

import leasehold_lock

locks = leasehold_lock.connect()
with locks.lock("preload"):
    pass


def app(environ: dict[str, str], start_response: Callable[..., object]) -> Iterable[bytes]:
    with locks.lock("wsgi", timeout=30) as held:
        os.mkdir("inside")  # fails if another request is here
        time.sleep(0.002)
        held.check()
        os.rmdir("inside")
        start_response("200 OK", [("Content-Type", "text/plain")])
        return [f"{os.getpid()} {held.token}".encode()]
