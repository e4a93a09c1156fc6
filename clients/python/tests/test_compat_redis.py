"""The lock that takes the place of redis-py's."""

import gc
import math
import os
import signal
import subprocess
import sys
import tarfile
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal
from pathlib import Path
from typing import Any

import fakeredis
import pytest
import redis
from redis.backoff import NoBackoff
from redis.exceptions import LockError, LockNotOwnedError
from redis.retry import Retry

import leasehold_lock
from conformance.ports import free_port
from conftest import LIMIT, SHORT_TTL, Start, eventually, has_exited
from drop_in import STYLES, Application
from leasehold_lock.compat import _grants, _scripts, _waiter
from leasehold_lock.compat.redis import Lock, url_of

Client = redis.Redis


@pytest.fixture
def client(url: str) -> Iterator[Client]:
    with redis.Redis.from_url(url) as client:
        yield client


def test_a_lock_works_where_no_thread_can_be_started(start: Start, name: str) -> None:
    """As in a `__del__` while Python shuts down."""
    child = start(f"""
        import _thread, redis
        from leasehold_lock.compat.redis import Lock
        def refuse(*_): raise RuntimeError("can't create new thread at interpreter shutdown")
        _thread.start_new_thread = refuse
        leasehold_lock.compat._transports._MAX_PRIVATE_CONNECTIONS = 0
        with Lock(redis.Redis.from_url(os.environ["LEASEHOLD_URL"]), {name!r}) as lock:
            say(lock.owned())
        say(lock.locked())
    """)
    child.says("True")
    child.says("False")


def test_a_caller_needs_no_background_thread(start: Start, name: str) -> None:
    child = start(f"""
        import redis
        from leasehold_lock.compat.redis import Lock
        client = redis.Redis.from_url(os.environ["LEASEHOLD_URL"])
        for timeout in [10, 600, None] * 10:
            with Lock(client, {name!r}, timeout=timeout) as lock: assert lock.fence
        say(len(os.listdir("/proc/self/task")))
    """)
    child.says("1")


INTERRUPTED_READS = """
import itertools, redis
from leasehold_lock._connection import Connection
from leasehold_lock.compat.redis import Lock

def interrupt_read(point):
    '''Raise where Python runs signal handlers, while the caller waits for the agent.'''
    points, depth = itertools.count(), 0
    def profile(frame, event, _):
        nonlocal depth
        if frame.f_code is Connection.wait.__code__:
            depth += {"call": 1, "return": -1}.get(event, 0)
        if depth and event in ("call", "c_return") and next(points) == point:
            raise KeyboardInterrupt
    sys.setprofile(profile)

client = redis.Redis.from_url(os.environ["LEASEHOLD_URL"])
for point in itertools.count():
    with Lock(client, NAME, timeout=600, blocking_timeout=30) as lock: assert lock.owned()
    try:
        interrupt_read(point)
        with Lock(client, NAME, timeout=600): pass
        break
    except KeyboardInterrupt: pass
    finally: sys.setprofile(None)
say("done" if point > 20 else point)
"""


def test_an_interrupted_read_leaks_no_lock(start: Start, name: str) -> None:
    child = start(f"NAME = {name!r}" + INTERRUPTED_READS)
    child.says("done", 4 * LIMIT)


def test_old_and_new_locks_exclude_each_other(client: Client, name: str) -> None:
    old, new = client.lock(name), client.lock(name, lock_class=Lock)
    assert old.acquire(blocking=False)
    assert not new.acquire(blocking=False)
    old.release()
    assert new.acquire(blocking=False)
    assert not old.acquire(blocking=False)
    assert new.locked()
    new.release()
    assert not new.locked()


def test_locks_with_a_fall_back_elsewhere_exclude_old_ones(
    url: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LEASEHOLD_FALLBACK", f"postgres://127.0.0.1:{free_port()}/none")
    with redis.Redis.from_url(f"{url}/1") as client, Lock(client, name) as new:
        assert not client.lock(name).acquire(blocking=False)
        assert new.owned()


def test_a_lock_belongs_to_its_thread(client: Client, name: str) -> None:
    lock = Lock(client, name, timeout=600)
    assert lock.acquire()
    assert lock.owned()
    assert lock.fence
    seen = []
    thread = threading.Thread(target=lambda: seen.append(lock.owned()))
    thread.start()
    thread.join()
    assert seen == [False]
    lock.release()
    assert not lock.owned()
    with pytest.raises(LockError):
        lock.release()


def test_a_lock_ends_at_its_timeout_unless_it_is_extended(client: Client, name: str) -> None:
    lock, rival = Lock(client, name, timeout=60), Lock(client, name)
    assert lock.acquire()
    assert lock.extend(SHORT_TTL, replace_ttl=True)
    assert lock.extend(600)
    assert not rival.acquire(blocking_timeout=SHORT_TTL + 0.1)
    lock.timeout = 3
    assert lock.reacquire()
    assert rival.acquire(blocking_timeout=LIMIT)
    for late in (lambda: lock.extend(1), lock.reacquire, lock.release):
        with pytest.raises(LockNotOwnedError):
            late()
    rival.release()


def test_a_forked_child_does_not_own_the_lock_and_a_dead_agent_cannot_extend_it(
    start: Start, url: str, name: str
) -> None:
    child = start(f"""
        import redis
        from leasehold_lock.compat.redis import Lock
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
        lock = Lock(redis.Redis(port={url.split(":")[-1]}), {name!r}, timeout=600)
        lock.acquire()
        if os.fork() == 0: say(lock.owned()); os._exit(0)
        os.wait()
        say(lock.owned())
        signal.sigwait([signal.SIGUSR1])
        try: lock.extend(60)
        except redis.ConnectionError: say("no agent")
    """)
    child.says("False")
    child.says("True")
    os.kill(child.agent(), signal.SIGKILL)
    child.kill(signal.SIGUSR1)
    child.says("no agent")


def test_a_forgotten_lock_stays_held_until_its_timeout(client: Client, name: str) -> None:
    begun = time.monotonic()
    assert Lock(client, name, timeout=1).acquire()
    gc.collect()
    with Lock(client, name, blocking_timeout=LIMIT):
        assert time.monotonic() - begun >= 1


@pytest.mark.parametrize("timeout", [10, 600, None])
def test_a_free_lock_covers_its_timeout_without_setting_the_expiry(
    client: Client, name: str, timeout: int | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    lock = Lock(client, name, timeout=timeout)
    with lock:
        pass
    # A slow machine would make the client check its grant.
    monkeypatch.setattr(_waiter, "_PROMPT_GRANT_LIMIT", math.inf)
    monkeypatch.setattr(_waiter, "_EXPIRY_TOLERANCE", 5.0)
    monkeypatch.setattr(_scripts, "SET_EXPIRY", "return redis.error_reply('one more round trip')")

    began = time.monotonic()
    with lock:
        time_left: Any = client.pttl(name)
        assert time_left / 1000 + time.monotonic() - began > (timeout or 86_399) - 0.01

    assert not client.exists(name)


@pytest.mark.parametrize("timeout", [5, 10, 600])
def test_a_key_never_outlasts_the_timeout(client: Client, name: str, timeout: int) -> None:
    def longest_expiry_ms() -> int:
        expiries: list[Any] = []
        for _ in range(20):
            with Lock(client, name, timeout=timeout):
                expiries.append(client.pttl(name))
        return int(max(expiries))

    with ThreadPoolExecutor() as threads:
        contenders = [threads.submit(longest_expiry_ms) for _ in range(3)]

    assert max(each.result() for each in contenders) <= timeout * 1000


@pytest.mark.parametrize("timeout", [10, 600])
def test_a_brief_hold_whose_key_was_taken_over_is_not_owned(
    client: Client, name: str, timeout: int
) -> None:
    lock = Lock(client, name, timeout=timeout)
    with lock:
        pass
    assert lock.acquire()
    client.set(name, "other")

    with pytest.raises(LockNotOwnedError):
        lock.release()

    assert client.get(name) == b"other"
    assert not lock.acquire(blocking=False)


def test_a_loss_between_two_calls_is_noticed(client: Client, name: str) -> None:
    lock: Any = Lock(client, name, timeout=0.5)
    assert lock.acquire()
    grant = lock.local.token.grant

    eventually(
        lambda: not client.exists(name) and _grants.find_latest(grant.store.url, grant.key) is None
    )

    assert grant.value not in _grants._grants
    with pytest.raises(LockNotOwnedError):
        lock.release()


def test_a_forgotten_lock_returns_its_connection(
    client: Client, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    forgotten: Any = Lock(client, name, timeout=0.5)
    assert forgotten.acquire()
    hold = forgotten.local.token.grant.hold

    def is_over_after_another_lock() -> bool:
        monkeypatch.setattr(_grants, "_next_sweep", 0.0)
        with Lock(client, f"{name}:other"):
            return bool(hold.is_closed)

    eventually(is_over_after_another_lock)

    assert hold.reason == "max_hold"


def test_listeners_see_the_expiry_of_a_forgotten_lock(client: Client, name: str) -> None:
    reasons = []

    class Recorder(leasehold_lock.LockListener):
        def on_ended(self, attempt: leasehold_lock.Attempt) -> None:
            reasons.append(attempt.reason)

    leasehold_lock.add_listener(recorder := Recorder())
    try:
        assert Lock(client, name, timeout=0.5).acquire()
    finally:
        leasehold_lock.remove_listener(recorder)

    eventually(lambda: reasons == ["max_hold"])


def test_a_lock_follows_a_change_of_the_pools_settings(client: Client, name: str) -> None:
    with Lock(client, name):
        pass

    client.connection_pool.connection_kwargs["db"] = 1
    client.connection_pool.disconnect()
    client.connection_pool.reset()

    lock = Lock(client, name)
    with lock:
        assert lock.fence
        assert client.exists(name)


def test_a_name_may_be_bytes_or_a_number(client: Client, name: str) -> None:
    number = int(time.time() * 1e6)
    for key, same in ((name.encode(), name), (number, str(number))):
        with Lock(client, key):
            assert not client.lock(same).acquire(blocking=False)


def test_a_refused_password_is_the_error_of_redis_py(client: Client, url: str, name: str) -> None:
    user = {"enabled": True, "passwords": ["+secret"], "categories": ["+@all"], "keys": ["*"]}
    client.acl_setuser("guest", **user)  # type: ignore[arg-type]
    port = int(url.split(":")[-1])
    for lock_class in (redis.lock.Lock, Lock):
        guest = redis.Redis(
            port=port, username="guest", password="wrong", retry=Retry(NoBackoff(), 0)
        )
        with pytest.raises(redis.AuthenticationError):
            guest.lock(name, lock_class=lock_class).acquire()


def test_a_busy_lock_is_an_error_of_with(client: Client, name: str) -> None:
    with Lock(client, name), pytest.raises(LockError), Lock(client, name, blocking_timeout=0.05):
        pass


def test_a_lost_lock_is_an_error_of_with_unless_it_is_switched_off(
    client: Client, name: str
) -> None:
    with Lock(client, name, timeout=0.3, raise_on_release_error=False):
        time.sleep(0.4)
    with pytest.raises(LockNotOwnedError), Lock(client, name, timeout=0.3):
        time.sleep(0.4)


def test_unreleased_locks_whose_keys_are_deleted_need_no_descriptors(
    start: Start, name: str
) -> None:
    """As celery-once uses them."""
    child = start(f"""
        import redis, resource
        from leasehold_lock.compat.redis import Lock
        resource.setrlimit(resource.RLIMIT_NOFILE, (64, 64))
        client = redis.Redis.from_url(os.environ["LEASEHOLD_URL"])
        for key in [f"{name}:{{number}}" for number in range(100)] * 2:
            assert Lock(client, key, timeout=3600).acquire(blocking=False)
            client.delete(key)
        say("done")
    """)
    child.says("done")


def test_next_holder_does_not_fail_a_release_in_flight(
    url: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The next holder is granted before the thread that has sent its release continues."""
    client = redis.Redis.from_url(url)
    check_during_release = _grants.Grant._check_during_release
    overtaken = []

    async def overtake(grant: _grants.Grant, *arguments: Any) -> bool:
        grant.mark_deleted()
        overtaken.append(grant.hold.reason)
        return await check_during_release(grant, *arguments)

    monkeypatch.setattr(_grants.Grant, "_check_during_release", overtake)
    monkeypatch.setattr(_grants, "_BRIEF_HOLD_LIMIT", LIMIT)

    for _ in range(5):
        with Lock(client, name, timeout=LIMIT):
            pass

    assert set(overtaken) == {""}


def test_only_a_lock_with_a_timeout_outlives_its_process(
    start: Start, client: Client, name: str
) -> None:
    child = start(f"""
        import redis, redis.asyncio
        from leasehold_lock.compat import redis_asyncio
        from leasehold_lock.compat.redis import Lock
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
        client = redis.Redis.from_url(os.environ["LEASEHOLD_URL"])

        for timeout in (None, 3600, 604_800):
            assert Lock(client, f"{name}:{{timeout}}", timeout=timeout).acquire()
        extended = Lock(client, "{name}:extended", timeout=30)
        assert extended.acquire() and extended.extend(600, replace_ttl=True)
        with Lock(client, "{name}:released", timeout=3600):
            pass

        async def main():
            async with redis.asyncio.from_url(os.environ["LEASEHOLD_URL"]) as client:
                assert await redis_asyncio.Lock(client, "{name}:async", timeout=900).acquire()

        asyncio.run(main())
        say("acquired")
        signal.sigwait([signal.SIGUSR1])
    """)
    child.says("acquired")
    agent = child.agent()

    child.kill(signal.SIGUSR1)
    eventually(lambda: has_exited(agent))

    assert not client.exists(f"{name}:None", f"{name}:released")
    for key, timeout in {"3600": 3600, "604800": 604_800, "extended": 600, "async": 900}.items():
        assert timeout - 4 * LIMIT < client.ttl(f"{name}:{key}") <= timeout + LIMIT, key
        assert not Lock(client, f"{name}:{key}").acquire(blocking=False)


def test_the_extend_script_of_redbeat_replaces_the_time(client: Client, name: str) -> None:
    lock: Any = Lock(client, name, timeout=600)
    lock.lua_extend = client.register_script("return redis.call('pexpire', KEYS[1], ARGV[2])")
    lock.acquire()

    lock.extend(3)

    with Lock(client, name, blocking_timeout=LIMIT):
        pass


def test_a_release_after_the_agent_was_killed_deletes_the_key(start: Start, name: str) -> None:
    child = start(f"""
        import redis
        from leasehold_lock.compat.redis import Lock
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
        client = redis.Redis.from_url(os.environ["LEASEHOLD_URL"])
        with Lock(client, {name!r}, timeout=3600) as lock:
            say("in")
            signal.sigwait([signal.SIGUSR1])
        say(lock.locked())
    """)
    child.says("in")
    agent = child.agent()
    os.kill(agent, signal.SIGKILL)
    # A release that reaches a dying agent deletes nothing: the claim may have passed on.
    eventually(lambda: has_exited(agent))
    child.kill(signal.SIGUSR1)
    child.says("False")


@pytest.mark.parametrize(
    "options",
    [
        {"blocking_timeout": -0.01},
        {"blocking_timeout": math.inf},
        {"timeout": Decimal(50)},
        {"timeout": 30 * 86_400},
    ],
    ids=str,
)
def test_it_takes_the_arguments_of_redis_py(client: Client, name: str, options: Any) -> None:
    with Lock(client, name, **options) as lock:
        assert lock.owned()


def test_a_key_of_another_type_is_a_busy_lock(client: Client, name: str) -> None:
    client.hset(name, "field", 1)

    assert not Lock(client, name).acquire(blocking=False)
    client.pexpire(name, 200)
    with Lock(client, name):
        pass


def test_a_token_of_the_caller_gets_a_warning(client: Client, name: str) -> None:
    lock, other = Lock(client, name), Lock(client, name)
    with pytest.warns(RuntimeWarning, match="ignores `token`"):
        lock.acquire(token="job-1")

    other.local.token = b"job-2"
    with pytest.warns(RuntimeWarning, match="another process"), pytest.raises(LockNotOwnedError):
        other.release()

    other.local.token = client.get(name)
    other.release()
    assert not lock.locked()


def test_a_client_of_fakeredis_locks_no_real_server(client: Client, url: str, name: str) -> None:
    fake = fakeredis.FakeRedis.from_url(url)

    assert fake.lock(name, lock_class=Lock).acquire()

    assert not Lock(fake, name).acquire(blocking=False)
    assert not client.exists(name)


def test_django_redis_takes_the_client_class(start: Start, url: str, name: str) -> None:
    child = start(f"""
        from django.conf import settings
        settings.configure(CACHES={{"default": {{
            "BACKEND": "django_redis.cache.RedisCache",
            "LOCATION": {url!r},
            "OPTIONS": {{"REDIS_CLIENT_CLASS": "leasehold_lock.compat.redis.Redis"}},
        }}}})
        from django.core.cache import cache
        with cache.lock({name!r}) as lock: say(lock.fence > 0, lock.locked())
    """)
    child.says("True True")


def test_install_reaches_clients_that_libraries_create(start: Start, url: str, name: str) -> None:
    child = start(f"""
        import redis, redis.asyncio
        from leasehold_lock.compat.redis import install
        client = redis.StrictRedis.from_url({url!r})
        async_client = redis.asyncio.Redis.from_url({url!r})
        install()
        with client.lock({name!r}) as lock: say(lock.fence > 0)
        say(type(redis.RedisCluster.lock(client, "a")).__module__)
        say(type(async_client.lock("a")).__module__)
        say(type(redis.asyncio.RedisCluster.from_url({url!r}).lock("a")).__module__)
        say(type(client.lock("a", lock_class=redis.lock.Lock)).__module__)
    """)

    child.says("True")
    child.says("leasehold_lock.compat.redis")
    child.says("leasehold_lock.compat.redis_asyncio")
    child.says("leasehold_lock.compat.redis_asyncio")
    child.says("redis.lock")


@pytest.mark.filterwarnings("ignore:.*uses redis-py's own lock:RuntimeWarning")
@pytest.mark.parametrize("style", STYLES)
def test_only_invalid_names_get_the_lock_of_redis_py(client: Client, url: str, style: str) -> None:
    invalid = ["", "x" * 513, "é" * 257, "a\n", "a\x85", b"\xff"]
    valid = [" ", "x" * 512, "é" * 256, "a\xa0\u200b", "{}a}", "é".encode()]

    with Application(style, int(url.split(":")[-1])) as app:
        key: Any
        for key in invalid + valid:
            lock = app.lock(key, timeout=600, thread_local=False)

            assert app.call(lock.acquire)
            assert (lock.fence is None) == (key in invalid)
            assert not client.lock(key).acquire(blocking=False)
            assert app.call(lock.extend, 60)
            assert app.call(lock.reacquire)
            assert app.call(lock.owned)
            app.call(lock.release)
            assert not client.exists(key)


def test_invalid_names_get_one_warning(start: Start, url: str) -> None:
    child = start(f"""
        import redis, warnings
        from leasehold_lock.compat.redis import Lock
        with warnings.catch_warnings(record=True, action="always", category=RuntimeWarning) as seen:
            for size in (513, 514):
                with Lock(redis.Redis.from_url({url!r}), "x" * size): pass
        say([warning.filename for warning in seen])
    """)

    child.says("['<string>']")


def test_the_client_of_redis_py_names_the_store() -> None:
    def url(**options: object) -> str:
        return url_of(redis.Redis(**options))  # type: ignore[arg-type]

    assert url() == "redis://localhost:6379/0?prefix="
    assert url(host="::1", db=2, password="a/b") == "redis://:a%2Fb@[::1]:6379/2?prefix="
    secure = url(host="h", username="u", password="p", ssl=True, ssl_ca_certs="/ca.pem")
    assert secure == "rediss://u:p@h:6379/0?prefix=&ca=/ca.pem"
    files = url(host="h", ssl=True, ssl_certfile="/c.pem", ssl_keyfile="/k.pem")
    assert files == "rediss://h:6379/0?prefix=&cert=/c.pem&key=/k.pem"
    assert url(unix_socket_path="/run/r.sock") == "redis+unix:///run/r.sock?db=0&prefix="
    primary = redis.Sentinel([("a", 1), ("b", 2)]).master_for("main", db=3)
    assert url_of(primary) == "redis+sentinel://a:1,b:2/main/3?prefix=&replicas=0"
    login = {"username": "u", "password": "a/b"}
    primary = redis.Sentinel([("::1", 1)], sentinel_kwargs=login).master_for("main")
    names = "sentinel_user=u&sentinel_password=a%2Fb"
    assert url_of(primary) == f"redis+sentinel://[::1]:1/main/0?prefix=&replicas=0&{names}"


DIFFERENT = {
    "the key always expires, since the agent renews it": [
        "test_lock",
        "test_extend_lock_zero_additional_time_replace_ttl_raises_error",
        "test_extend_lock_zero_timeout_without_replace_raises_error",
        "test_reacquire_lock_zero_timeout_keeps_lock",
    ],
    "the agent ends the lock at its timeout, and the key may expire sooner or later": [
        "test_extend_lock",
        "test_extend_lock_float",
        "test_reacquire_lock",
    ],
    "the value of the key names the grant, and cannot be chosen": [
        "test_context_manager",
        "test_default_token_is_random_uuid4",
        "test_lock_token",
        "test_lock_token_thread_local_false",
    ],
    "nothing polls, so the test's clock does not go on": [
        "test_blocking_timeout",
        "test_context_manager_blocking_timeout",
    ],
}
"""The tests of redis-py that fail with this lock, by their reasons."""


@pytest.mark.long
def test_the_tests_of_redis_py_pass(url: str, tmp_path: Path) -> None:
    """Take the tests from the source package of the installed version."""
    package = f"redis=={redis.__version__}"
    options = ["--no-deps", "--no-binary", ":all:", "--no-build-isolation", "--dest", str(tmp_path)]
    subprocess.run([sys.executable, "-m", "pip", "download", *options, package], check=True)
    with tarfile.open(next(tmp_path.glob("*.tar.gz"))) as source:
        source.extractall(tmp_path, filter="data")
    folder = next(tmp_path.glob("redis-*/"))
    (folder / "replace.py").write_text(
        "import redis.lock, redis.client\nfrom leasehold_lock.compat.redis import Lock\n"
        "redis.lock.Lock = redis.client.Lock = Lock\n"
    )
    different = [test for tests in DIFFERENT.values() for test in tests]
    skipped = [f"--deselect=tests/test_lock.py::TestLock::{test}" for test in different]
    command = [sys.executable, "-m", "pytest", "-p", "replace", "tests/test_lock.py", *skipped]
    subprocess.run([*command, f"--redis-url={url}/9"], cwd=folder, check=True)
