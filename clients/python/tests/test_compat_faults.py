"""The locks for redis-py under contention, outages and lagging replicas."""

import os
import signal
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import redis
from redis.exceptions import LockNotOwnedError, OutOfMemoryError

import leasehold_lock
from conftest import LIMIT, SHORT_TTL, Start, eventually, has_exited
from drop_in import STYLES, Application, Server, warns_once
from leasehold_lock._protocol import encode
from leasehold_lock.compat import _grants, _waiter
from leasehold_lock.compat.redis import Lock, url_of

DAY = 86_400


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    with Server(tmp_path) as server:
        yield server


@pytest.fixture(params=STYLES)
def app(request: pytest.FixtureRequest, server: Server) -> Iterator[Application]:
    with Application(request.param, server.port) as app:
        yield app


def test_callers_share_one_lock_object(app: Application) -> None:
    lock = app.lock("a", thread_local=False, blocking_timeout=LIMIT)
    fences = []

    def work(_: int) -> None:
        assert app.call(lock.acquire)
        fences.append(lock.fence)
        app.call(lock.release)

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(work, range(60)))

    assert len(fences) == 60
    assert fences == sorted(set(fences))


def test_a_waiter_keeps_its_place_and_the_keys_value(server: Server) -> None:
    holder = Lock(server.admin, "a")
    waiter = Lock(server.admin, "a", blocking_timeout=LIMIT)
    assert holder.acquire()

    with leasehold_lock.connect(url_of(server.admin)) as locks, ThreadPoolExecutor() as threads:
        wait = threads.submit(waiter.acquire)
        eventually(server.count_waiters)
        claim = locks.inspect("a").waiters[0].claim

        time.sleep(1.6)  # the waiter checks for an outage several times

        assert server.admin.get("a") == holder.local.token
        holder.release()
        assert wait.result()
        assert locks.inspect("a").holders[0].claim == claim


def test_a_stale_read_releases_no_lock(server: Server) -> None:
    class ReadsFromReplica(redis.Redis):
        def get(self, name: Any) -> Any:
            return None

    with ReadsFromReplica("127.0.0.1", server.port) as client, Lock(client, "a") as holder:
        assert not Lock(client, "a").acquire(blocking=False)
        assert holder.owned()


def test_an_extended_lock_survives_a_long_outage(server: Server) -> None:
    lock = Lock(server.admin, "a", timeout=SHORT_TTL)
    assert lock.acquire()
    assert lock.extend(600)

    with server.down():
        time.sleep(SHORT_TTL + 0.1)

    assert not Lock(server.admin, "a").acquire(blocking_timeout=2.5)
    assert lock.owned()
    assert lock.extend(600)
    assert server.admin.ttl("a") > 900
    lock.release()
    assert not lock.locked()


@pytest.mark.parametrize(("timeout", "ttl"), [(None, DAY), (600, 600), (7 * DAY, 7 * DAY)])
def test_the_key_needs_no_renewal(server: Server, timeout: int | None, ttl: int) -> None:
    with Lock(server.admin, "a", timeout=timeout):
        assert ttl - LIMIT < server.admin.ttl("a") <= ttl


def test_an_endless_wait_reports_an_outage(app: Application, server: Server) -> None:
    lock = app.lock("a")
    assert app.call(lock.acquire)
    app.call(lock.release)

    with server.full(), pytest.raises(OutOfMemoryError):
        app.call(lock.acquire)
    with server.down(), pytest.raises(redis.ConnectionError):
        app.call(lock.acquire)


def test_a_failed_release_takes_effect_later(app: Application, server: Server) -> None:
    lock = app.lock("a")
    assert app.call(lock.acquire)

    with server.down(), pytest.raises(redis.ConnectionError):
        app.call(lock.release)

    assert not app.call(lock.owned)
    successor = app.lock("a")
    assert app.call(successor.acquire, blocking_timeout=LIMIT)
    app.call(lock.release)
    assert app.call(successor.owned)


@pytest.mark.filterwarnings("ignore:leasehold_lock.compat:RuntimeWarning")
def test_a_token_releases_only_its_own_lock(server: Server) -> None:
    with redis.Redis("127.0.0.1", server.port, db=1) as other_database:
        others = [Lock(other_database, "a"), Lock(server.admin, "b")]
        for lock in (*others, Lock(server.admin, "a")):
            assert lock.acquire(token="job")

        Lock(server.admin, "a").do_release("job")
        with pytest.raises(LockNotOwnedError):
            Lock(server.admin, "a").do_release("job")

        assert not server.admin.exists("a")
        assert all(lock.owned() for lock in others)


def test_a_lock_needs_no_permission_for_eval(server: Server) -> None:
    server.admin.execute_command("ACL", "SETUSER", "default", "-eval")

    with Lock(server.admin, "a", timeout=600) as lock:
        assert lock.extend(60)
        assert not Lock(server.admin, "a").acquire(blocking=False)


@pytest.mark.skipif(sys.platform == "win32", reason="needs SIGSTOP")
def test_an_extended_lock_outlasts_a_stop(server: Server, start: Start) -> None:
    child = start(f"""
        import redis
        from leasehold_lock.compat.redis import Lock
        with Lock(redis.Redis("127.0.0.1", {server.port}), "a", timeout={SHORT_TTL}) as lock:
            lock.extend(600)
            say("extended")
            os.kill(os.getpid(), signal.SIGSTOP)
        say("released")
    """)
    child.says("extended")

    try:
        assert not server.admin.lock("a").acquire(blocking_timeout=SHORT_TTL + 3)
    finally:
        child.kill(signal.SIGCONT)

    child.says("released")
    assert not server.admin.exists("a")


@pytest.mark.skipif(sys.platform == "win32", reason="needs SIGSTOP")
@pytest.mark.parametrize("timeout", [None, 3600])
def test_a_stopped_waiter_gets_a_short_ttl(
    server: Server, start: Start, timeout: int | None
) -> None:
    with Lock(server.admin, "a"):
        child = start(f"""
            import redis
            from leasehold_lock.compat.redis import Lock
            say(Lock(redis.Redis("127.0.0.1", {server.port}), "a", timeout={timeout}).acquire())
            time.sleep(600)
        """)
        eventually(server.count_waiters)
        child.kill(signal.SIGSTOP)
        os.waitpid(child.pid, os.WUNTRACED)

    eventually(lambda: server.admin.ttl("a") > 10)  # the agent has accepted the grant
    assert server.admin.ttl("a") <= 30

    child.kill(signal.SIGCONT)
    child.says("True")
    assert server.admin.ttl("a") > (timeout or DAY) - LIMIT

    agent = child.agent()
    child.kill()
    eventually(lambda: has_exited(agent))
    assert server.admin.exists("a") == (timeout is not None)


@pytest.mark.skipif(sys.platform == "win32", reason="needs SIGSTOP")
def test_a_stop_ends_only_a_grant_that_is_not_taken_up(server: Server, start: Start) -> None:
    with Lock(server.admin, "awaited"):
        child = start(f"""
            import redis
            from leasehold_lock.compat import _waiter
            from leasehold_lock.compat.redis import Lock
            _waiter._INITIAL_TTL = {SHORT_TTL}
            client = redis.Redis("127.0.0.1", {server.port})
            with Lock(client, "held"), Lock(client, "awaited"): say("holds both")
            say("released")
        """)
        eventually(server.count_waiters)
        child.kill(signal.SIGSTOP)
        os.waitpid(child.pid, os.WUNTRACED)

    with Lock(server.admin, "awaited", blocking_timeout=LIMIT):
        assert not server.admin.lock("held").acquire(blocking_timeout=1)
        child.kill(signal.SIGCONT)
        eventually(server.count_waiters)
        assert child.is_silent()

    child.says("holds both")
    child.says("released")


def test_an_outage_may_outlast_the_initial_ttl(
    server: Server, start: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_waiter, "_INITIAL_TTL", SHORT_TTL)
    child = start(f"""
        import redis
        from leasehold_lock.compat import _waiter
        from leasehold_lock.compat.redis import Lock
        _waiter._INITIAL_TTL = {SHORT_TTL}
        say(Lock(redis.Redis("127.0.0.1", {server.port}), "abandoned").acquire())
        time.sleep(600)
    """)
    child.says("True")

    with Application("blocking", server.port) as app:
        kept = app.lock("kept")
        released = app.lock("released")
        assert kept.acquire()
        assert released.acquire()

        with server.down():
            child.kill()
            with pytest.raises(redis.ConnectionError):
                released.release()
            time.sleep(SHORT_TTL + 1)

        eventually(lambda: not server.admin.exists("released", "abandoned"))
        assert kept.owned()
        kept.release()
        assert not kept.locked()


def test_listeners_see_only_real_losses_after_an_outage(
    app: Application, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    outcomes = {}

    class Recorder(leasehold_lock.LockListener):
        def on_ended(self, attempt: leasehold_lock.Attempt) -> None:
            outcomes[attempt.names[0]] = (attempt.outcome, attempt.reason)

    monkeypatch.setattr(_waiter, "_INITIAL_TTL", SHORT_TTL)
    kept = app.lock("kept")
    deleted = app.lock("deleted")
    recorder = Recorder()
    leasehold_lock.add_listener(recorder)
    try:
        assert app.call(kept.acquire)
        assert app.call(deleted.acquire)
    finally:
        leasehold_lock.remove_listener(recorder)

    server.admin.client_pause(round((SHORT_TTL + 0.5) * 1000), all=False)
    time.sleep(SHORT_TTL + 0.5)
    server.admin.delete("deleted")
    app.call(kept.release)
    with pytest.raises(LockNotOwnedError):
        app.call(deleted.release)

    eventually(lambda: len(outcomes) == 2)
    assert outcomes == {"kept": ("released", ""), "deleted": ("lost", "store")}


def test_a_long_awaited_lock_is_extended_after_an_outage(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_waiter, "_INITIAL_TTL", SHORT_TTL)
    monkeypatch.setattr(_waiter, "_MAX_WAITER_TTL", SHORT_TTL)
    server.admin.set("a", "rival", px=round(2 * SHORT_TTL * 1000))

    with Lock(server.admin, "a", timeout=3 * SHORT_TTL) as lock:
        server.admin.client_pause(round((SHORT_TTL + 0.5) * 1000), all=False)
        time.sleep(SHORT_TTL + 0.5)

        assert lock.extend(LIMIT)


def test_a_grant_is_discarded_if_its_long_ttl_is_rejected(
    app: Application, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    def with_unknown_field(fields: Any) -> str:
        return encode(fields).replace("extended_ttl_ms", "unknown")

    monkeypatch.setattr(_grants, "encode", with_unknown_field)
    lock = app.lock("a", thread_local=False)

    # The lock of redis-py takes over, and finds the key free.
    with warns_once("upgrade it"):
        assert app.call(lock.acquire, blocking=False)

    assert not hasattr(lock.local.token, "grant")
    app.call(lock.release)
    assert not server.admin.exists("a")


def test_the_long_ttl_is_renewed(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_waiter, "_INITIAL_TTL", SHORT_TTL)
    monkeypatch.setattr(_waiter, "_MAX_WAITER_TTL", SHORT_TTL)
    monkeypatch.setattr(_waiter, "_MAX_TTL", 2 * SHORT_TTL)

    with Lock(server.admin, "a"):
        server.admin.expire("a", int(SHORT_TTL))

        eventually(lambda: server.admin.ttl("a") > SHORT_TTL + 1)


@pytest.mark.parametrize("style", STYLES)
def test_a_release_obeys_the_socket_timeout(style: str, server: Server) -> None:
    impatient = Application(style, server.port, socket_timeout=0.05)

    with impatient, Application(style, server.port) as app:
        lock = app.lock("a", thread_local=False)
        assert app.call(lock.acquire)
        lock.redis = impatient.client  # only the release gets the short timeout
        server.admin.client_pause(round(LIMIT * 1000), all=False)

        with pytest.raises(redis.TimeoutError):
            app.call(lock.release)

        assert lock.local.token.grant.hold.ending is None, "it has waited for the agent"
        server.admin.client_unpause()
        eventually(lambda: not server.admin.exists("a"))


@pytest.mark.parametrize("timeout", [None, 30])
def test_the_release_of_a_brief_hold_reports_a_loss(
    app: Application, server: Server, timeout: int | None
) -> None:
    lock = app.lock("a", timeout=timeout)
    assert app.call(lock.acquire)
    server.admin.set("a", "rival")

    with pytest.raises(LockNotOwnedError):
        app.call(lock.release)

    assert server.admin.get("a") == b"rival"


@pytest.mark.parametrize("timeout", [30, 600])
def test_a_release_during_a_stall_reports_no_loss(
    app: Application, server: Server, timeout: int
) -> None:
    lock = app.lock("a", timeout=timeout, thread_local=False)
    assert app.call(lock.acquire)
    app.call(lock.release)
    assert app.call(lock.acquire)

    # This outlasts the agent's wait for its release, and keeps the order of the two requests.
    server.admin.client_pause(3000, all=False)
    app.call(lock.release)

    assert not server.admin.exists("a")
