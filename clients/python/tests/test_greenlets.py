"""Programs under the monkey patches of gevent and eventlet."""

import subprocess
import sys

import pytest

from conftest import LIMIT, Start

PATCHES = {
    "gevent": "from gevent import monkey; monkey.patch_all()",
    "gevent, late": "import leasehold_lock; from gevent import monkey; monkey.patch_all()",
    "eventlet": "import eventlet; eventlet.monkey_patch()",
}

PROGRAM = """
import os, threading, time, leasehold_lock
locks = leasehold_lock.connect("memory:")  # excludes only the clients of one agent
lock, inside, tokens = locks.lock("a", reentrant=True), [], set()

def work():
    with lock as held, lock:
        inside.append(held)
        time.sleep(0.001)
        helper = threading.Thread(target=held.check)
        helper.start()
        held.check()
        helper.join()
        if inside == [held]: tokens.add(held.token)
        inside.remove(held)

greenlets = [threading.Thread(target=work) for _ in range(40)]
for greenlet in greenlets: greenlet.start()
for greenlet in greenlets: greenlet.join()
print(len(tokens), flush=True)

lost = threading.Event()
try:
    with locks.lock("b", on_lost=lost.set) as held:
        if (child := os.fork()) == 0:
            with locks.lock("c", on_lost=print): print(held.left, flush=True)
            os._exit(0)
        os.waitpid(child, 0)
        held.check()
        locks.revoke("b")
        print(lost.wait(30))
except leasehold_lock.Lost as error: print(error.reason)
"""


@pytest.mark.parametrize("patch", PATCHES.values(), ids=PATCHES)
def test_greenlets_take_turns_fork_and_learn_of_a_loss(patch: str) -> None:
    command = [sys.executable, "-W", "ignore", "-c", patch + PROGRAM]

    ended = subprocess.run(command, capture_output=True, text=True, timeout=4 * LIMIT)

    assert ended.stdout.split() == ["40", "0.0", "True", "revoked"], ended.stderr
    assert "Traceback" not in ended.stderr


def test_a_loss_is_reported_after_a_lock_in_the_thread_pool_of_gevent(
    start: Start, name: str
) -> None:
    child = start(f"""
        from gevent import monkey; monkey.patch_all()
        import gevent
        def in_worker():
            with lock as held: time.sleep(0.1); held.check()
        lock = locks.lock({name!r}, on_lost=lambda error: say(error.reason))
        gevent.get_hub().threadpool.spawn(in_worker).get()
        lock.acquire()
        leasehold_lock.connect().revoke({name!r})
        time.sleep(60)
    """)
    child.says("revoked")


def test_a_gevent_timeout_ends_one_wait_of_the_compat_lock(start: Start, name: str) -> None:
    child = start(f"""
        from gevent import monkey; monkey.patch_all()
        import gevent, redis
        from leasehold_lock.compat.redis import Lock
        client = redis.Redis.from_url(os.environ["LEASEHOLD_URL"])
        def take(seconds):
            with gevent.Timeout(seconds, False), Lock(client, {name!r}, timeout=600) as lock:
                return lock.owned()
        with Lock(client, {name!r}, timeout=600):
            waiters = [gevent.spawn(take, seconds) for seconds in [0.2, None] * 12]
            say(*{{each.get() for each in waiters[::2]}})
        say(*{{each.get() for each in waiters[1::2]}}, take(None))
    """)
    child.says("None")
    child.says("True True")
