"""Random sequences of calls give the same results with our locks as with those of redis-py."""

import os
import random
import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, suppress
from functools import partial
from operator import methodcaller
from pathlib import Path
from typing import Any

import pytest
import redis
from redis.exceptions import LockError

from conftest import LIMIT, eventually
from drop_in import STYLES, Application, Server
from leasehold_lock.compat.redis import Lock

pytestmark = pytest.mark.filterwarnings("ignore:leasehold_lock.compat:RuntimeWarning")

SEEDS = [int(seed) for seed in os.environ.get("DROP_IN_SEEDS", "1").split(",")]
THREADS = 3
OPTIONS: list[dict[str, Any]] = [
    {"timeout": 3600},
    {"timeout": 3600, "thread_local": False},
    {"thread_local": False},
]
"""The options of the lock objects, which all have one name."""

RELEASE = methodcaller("release")
TRY_ACQUIRE = methodcaller("acquire", blocking=False)
CALLS = [
    *[TRY_ACQUIRE, RELEASE] * 3,
    methodcaller("acquire", blocking_timeout=0.02),
    methodcaller("owned"),
    methodcaller("locked"),
    methodcaller("extend", 600),
    methodcaller("extend", 900, replace_ttl=True),
    methodcaller("reacquire"),
]

Action = Callable[[Any], object]


class Side:
    """The threads and the lock objects of one class."""

    def __init__(self, app: Application, name: str, lock_class: Any, stack: ExitStack) -> None:
        self.name = name
        self._app = app
        self._locks = [app.lock(name, lock_class=lock_class, **options) for options in OPTIONS]
        self._threads = [stack.enter_context(ThreadPoolExecutor(1)) for _ in range(THREADS)]
        self._failed_releases: list[bytes] = []

    def start(self, thread: int, lock: int, action: Action) -> Future[object]:
        """Begin a call. Its outcome is its result, or the type of its exception."""
        return self._threads[thread].submit(self._call, self._locks[lock], action)

    def _call(self, lock: Any, action: Action) -> object:
        # redis-py initializes the token only for the thread that has created the lock.
        token = self._app.call(lambda: vars(lock.local).setdefault("token", None))
        try:
            return self._app.call(action, lock)
        except redis.RedisError as error:
            if action is RELEASE and isinstance(error, redis.ConnectionError):
                self._failed_releases.append(token)
                self._app.call(setattr, lock.local, "token", None)
            return type(error)

    def finish_releases(self) -> None:
        """Remove a documented difference: our failed release takes effect after the outage."""
        while self._failed_releases:
            with suppress(LockError):
                self._app.call(self._locks[0].do_release, self._failed_releases.pop())


class Scenario:
    """Applies each random step to both sides, and compares their outcomes."""

    def __init__(self, seed: int, server: Server, theirs: Side, ours: Side) -> None:
        self.outcomes: set[object] = set()
        self._random = random.Random(seed)
        self._server = server
        self._sides = (theirs, ours)
        self._thread = 0
        self._lock = 0
        self._job = 0

    def run(self) -> None:
        steps: list[Callable[[], None]] = [
            *[self._call] * 200,
            *[self._acquire_by_token, self._release_by_token, self._delete] * 15,
            *[self._expire, self._wait_for_release] * 4,
            self._wait_for_deletion,
            partial(self._outage, self._server.down),
            partial(self._outage, self._server.full),
        ]
        self._random.shuffle(steps)

        for step in steps:
            step()
            # A waiter that has given up leaves the queue in the background.
            eventually(lambda: not self._server.count_waiters())

    def _call(self) -> None:
        # Mostly the same caller goes on, so that many calls come from the holder.
        if self._random.random() < 0.3:
            self._thread = self._random.randrange(THREADS)
            self._lock = self._random.randrange(len(OPTIONS))
        self._compare(self._start(self._random.choice(CALLS)))

    def _acquire_by_token(self) -> None:
        self._job += 1
        self._compare(self._start(methodcaller("acquire", blocking=False, token=f"{self._job}")))

    def _release_by_token(self) -> None:
        self._compare(self._start(methodcaller("do_release", f"{self._job}")))

    def _delete(self) -> None:
        print("the key is deleted")
        theirs, ours = (self._server.admin.delete(side.name) for side in self._sides)
        assert ours == theirs

    def _take_over(self) -> None:
        self._delete()
        self._compare(self._start(TRY_ACQUIRE))

    def _expire(self) -> None:
        self._lock = self._random.choice([0, 1])  # these have a timeout
        self._take_over()

        # The lock may expire before the call returns, so its outcome depends on the machine.
        for call in self._start(methodcaller("extend", 0.02, replace_ttl=True)):
            call.result()
        eventually(lambda: not self._server.admin.exists(*(side.name for side in self._sides)))

    def _start_waiter(self) -> list[Future[object]]:
        self._take_over()

        thread = (self._thread + 1) % THREADS
        lock = self._random.randrange(len(OPTIONS))
        print(f"thread {thread}, lock {lock}: waits")
        acquire = methodcaller("acquire", blocking_timeout=LIMIT)
        waits = [side.start(thread, lock, acquire) for side in self._sides]

        eventually(self._server.count_waiters)
        return waits

    def _wait_for_release(self) -> None:
        waits = self._start_waiter()
        self._compare(self._start(RELEASE))
        self._compare(waits)

    def _wait_for_deletion(self) -> None:
        waits = self._start_waiter()
        self._delete()
        self._compare(waits)

    def _outage(self, fault: Any) -> None:
        waits = self._start_waiter()

        print(f"Redis is {fault.__name__}")
        with fault():
            self._compare(waits)
            for _ in range(6):
                self._call()

        print("Redis has recovered")
        for side in self._sides:
            side.finish_releases()

        # Until the agent has withdrawn the failed waiter, that waiter can be granted the key.
        theirs, ours = self._sides
        exists = self._server.admin.exists
        eventually(lambda: not self._server.count_waiters())
        eventually(lambda: exists(ours.name) == exists(theirs.name))

    def _start(self, action: Action) -> list[Future[object]]:
        print(f"thread {self._thread}, lock {self._lock}: {action}")
        return [side.start(self._thread, self._lock, action) for side in self._sides]

    def _compare(self, calls: list[Future[object]]) -> None:
        theirs, ours = (call.result() for call in calls)
        print(f"    {theirs}")
        assert ours == theirs, "the outcomes differ"
        self.outcomes.add(ours)


def compare(style: str, seed: int, folder: Path, lock_class: Any = None) -> set[object]:
    print(f"to replay, set DROP_IN_SEEDS={seed}, with redis-py {redis.__version__}")
    with Server(folder) as server, Application(style, server.port) as app, ExitStack() as stack:
        theirs = Side(app, "theirs", None, stack)
        ours = Side(app, "ours", lock_class or app.lock_class, stack)
        scenario = Scenario(seed, server, theirs, ours)
        scenario.run()
        return scenario.outcomes


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("style", STYLES)
def test_random_calls_agree_with_redis_py(style: str, seed: int, tmp_path: Path) -> None:
    outcomes = compare(style, seed, tmp_path)

    assert {True, False, None, LockError, redis.ConnectionError} <= outcomes


def test_a_lock_that_hides_a_loss_is_caught(tmp_path: Path) -> None:
    class Silent(Lock):
        def do_release(self, expected_token: Any) -> None:
            with suppress(LockError):
                super().do_release(expected_token)

    with pytest.raises(AssertionError, match="the outcomes differ"):
        compare("blocking", 1, tmp_path, Silent)


@pytest.mark.long
@pytest.mark.parametrize("package", ["redis==4.6.0", "redis"], ids=["oldest", "newest"])
def test_other_versions_of_redis_py_agree(package: str, tmp_path: Path) -> None:
    pip = [sys.executable, "-m", "pip", "install", "--quiet", "--target", str(tmp_path)]
    subprocess.run([*pip, package], check=True)
    chance = random.Random(os.environ.get("LEASEHOLD_SEED"))
    seeds = ",".join(str(chance.randrange(2**32)) for _ in range(4))

    test = f"{__file__}::{test_random_calls_agree_with_redis_py.__name__}"
    environment = {**os.environ, "PYTHONPATH": str(tmp_path), "DROP_IN_SEEDS": seeds}
    result = subprocess.run([sys.executable, "-m", "pytest", "--tb=short", test], env=environment)

    assert result.returncode == 0
