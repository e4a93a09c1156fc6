"""Locks as a program uses them: `with`, `try_acquire`, decorators, options, errors."""

import asyncio
import math
import pickle
import threading
import time
from pathlib import Path
from typing import Any

import pytest

import leasehold_lock
from conformance.ports import free_port
from conftest import LIMIT, Start, eventually, redis_server
from leasehold_lock import Busy, InvalidRequest, Lock, Locks, Lost, Unavailable


def is_free(locks: Locks, name: str) -> bool:
    with locks.lock(name).try_acquire() as held:
        return held is not None


def test_each_grant_has_a_larger_token(locks: Locks, name: str) -> None:
    with locks.lock(name) as first:
        first.check()
        assert 0 < first.left <= 30
    assert first.left == 0
    with pytest.raises(Lost):
        first.check()
    with locks.lock(name) as second:
        assert second.token > first.token


def test_a_lock_that_is_held_is_busy_for_the_whole_timeout(locks: Locks, name: str) -> None:
    with locks.lock(name):
        begun = time.monotonic()
        with pytest.raises(TimeoutError) as caught, locks.lock(name, timeout=0.2):
            pass
        assert time.monotonic() - begun >= 0.2
    assert isinstance(caught.value, Busy)
    assert name in str(caught.value)


def test_try_acquire_gives_none_if_the_lock_is_held(locks: Locks, name: str) -> None:
    with locks.lock(name).try_acquire() as held:
        assert held
        assert not is_free(locks, name)
    assert is_free(locks, name)


def test_try_acquire_without_with_is_an_error_and_no_lock(locks: Locks, name: str) -> None:
    with pytest.raises(TypeError, match="with lock"):
        if locks.lock(name).try_acquire():
            pass


def test_a_body_that_raises_releases_the_lock(locks: Locks, name: str) -> None:
    with pytest.raises(ZeroDivisionError), locks.lock(name):
        raise ZeroDivisionError
    assert is_free(locks, name)


def test_a_decorated_function_runs_under_the_lock(locks: Locks, name: str) -> None:
    @locks.lock(name)
    def work(number: int) -> tuple[int, bool]:
        return number, is_free(locks, name)

    assert work(7) == (7, False)
    assert work.__name__ == "work"
    assert is_free(locks, name)


def test_a_generator_cannot_be_decorated(locks: Locks, name: str) -> None:
    with pytest.raises(TypeError, match="generator"):

        @locks.lock(name)
        def work():  # type: ignore[no-untyped-def]
            yield 1


def test_work_that_comes_after_a_decorated_call_gets_one_warning(
    locks: Locks, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    rows = locks.lock(name)(lambda: (row for row in (1, 2)))

    for _ in range(2):
        assert list(rows()) == [1, 2]

    assert caplog.text.count("runs without the lock") == 1


def test_threads_sharing_a_lock_exclude_each_other(locks: Locks, name: str) -> None:
    lock = locks.lock(name)
    inside, most, passes = 0, 0, 0

    def work() -> None:
        nonlocal inside, most, passes
        for _ in range(20):
            with lock as held:
                inside += 1
                most, passes = max(most, inside), passes + 1
                held.check()
                inside -= 1

    threads = [threading.Thread(target=work) for _ in range(12)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert (most, passes) == (1, 240)


def test_a_reentrant_lock_is_one_hold_for_its_thread_alone(locks: Locks, name: str) -> None:
    def take(**terms: float) -> int:
        with locks.lock(name, reentrant=True, **terms) as held:  # type: ignore[arg-type]
            return held.token

    def take_from_another_thread() -> list[bool]:
        busy = []

        def work() -> None:
            with pytest.raises(Busy):
                take(timeout=0)
            busy.append(True)

        thread = threading.Thread(target=work)
        thread.start()
        thread.join()
        return busy

    with locks.lock(name, reentrant=True) as outer:
        assert take() == outer.token
        outer.check()  # the inner section has not released it
        assert take_from_another_thread() == [True]
    assert is_free(locks, name)


def test_a_reentrant_lock_of_another_kind_is_an_error(locks: Locks, name: str) -> None:
    both = locks.lock_all([name, "other"], reentrant=True)
    pairs = [
        (locks.read_lock(name, reentrant=True), locks.write_lock(name, reentrant=True)),
        (
            locks.semaphore(name, 5, reentrant=True),
            locks.semaphore(name, 5, permits=5, reentrant=True),
        ),
        (both, locks.lock(name, reentrant=True)),
        (locks.lock(name, reentrant=True), both),
    ]
    for outer, inner in pairs:
        with outer, outer as held:
            with pytest.raises(InvalidRequest, match="another kind"), inner:
                pass
            held.check()
    with both, locks.lock(f"{name}, other", reentrant=True, timeout=LIMIT) as held:
        assert not held.tokens


def test_threads_share_one_try_and_its_lock_is_free_afterwards(locks: Locks, name: str) -> None:
    once = locks.lock(name).try_acquire()
    errors, passes = [], []

    def work() -> None:
        try:
            for _ in range(40):
                with once as held:
                    passes.append(held is not None)
                    time.sleep(0.001)
        except BaseException as error:
            errors.append(error)

    threads = [threading.Thread(target=work) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert not errors
    assert set(passes) == {True, False}
    assert is_free(locks, name)


def test_a_block_may_end_in_another_thread(locks: Locks, name: str) -> None:
    lock = locks.lock(name)
    lock.__enter__()
    thread = threading.Thread(target=lock.__exit__, args=(None, None, None))
    thread.start()
    thread.join()
    assert is_free(locks, name)


def test_a_lock_with_too_little_time_left_fails_its_check(locks: Locks, name: str) -> None:
    with locks.lock(name) as held:
        held.check(min_left=0.1)
        with pytest.raises(Lost):
            held.check(min_left=60)


@pytest.mark.parametrize(
    "name", ['it\'s "quoted" \\ %s {}', "訂單:123:付款", "order 🧾", "a" * 512, "?#&/*"]
)
def test_any_printable_name_is_a_name(locks: Locks, name: str) -> None:
    with locks.lock(name) as held:
        assert held.token
        assert not is_free(locks, name)


@pytest.mark.parametrize("name", ["", "two\nlines", "nul\0", "\ud800", "a" * 513, "a" * 2_000_000])
def test_an_illegal_name_is_an_error_and_harms_no_other_lock(locks: Locks, name: str) -> None:
    with locks.lock("legal"):
        with pytest.raises(ValueError), locks.lock(name):  # noqa: PT011
            pass
        assert not is_free(locks, "legal")
    assert is_free(locks, "legal")


@pytest.mark.parametrize(
    "terms", [{"ttl": 0.1}, {"ttl": -1}, {"ttl": 90_000}, {"timeout": math.nan}, {"ttl": "30"}]
)
def test_an_option_out_of_its_limits_is_an_error(locks: Locks, terms: dict[str, float]) -> None:
    with pytest.raises(InvalidRequest), locks.lock("a", **terms):  # type: ignore[arg-type]
        pass


def test_replicas_auto_points_to_the_url(locks: Locks) -> None:
    terms: Any = {"replicas": "auto"}

    with pytest.raises(InvalidRequest, match="in the URL"), locks.lock("a", **terms):
        pass


def test_an_unknown_option_is_an_error(locks: Locks) -> None:
    with pytest.raises(TypeError, match="colour"):
        locks.lock("a", colour=1)  # type: ignore[call-arg]


def test_a_store_that_is_down_is_a_connection_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(leasehold_lock._flows, "FIRST_CONTACT_TIMEOUT", 0.3)
    with (
        pytest.raises(ConnectionError) as caught,
        leasehold_lock.connect(f"redis://127.0.0.1:{free_port()}").lock("a"),
    ):
        pass
    assert isinstance(caught.value, Unavailable)


def test_a_candidate_waits_for_a_store_that_has_never_responded(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    monkeypatch.setattr(leasehold_lock._flows, "FIRST_CONTACT_TIMEOUT", 0.3)
    port = free_port()
    election = leasehold_lock.connect(f"redis://127.0.0.1:{port}?recovery=off").election("a")

    async def lead() -> int:
        async with election.lead() as term:
            return term.token

    async def main() -> None:
        candidate = asyncio.create_task(lead())
        await asyncio.to_thread(eventually, lambda: "has never responded" in caplog.text)

        with redis_server(tmp_path, port=port):
            assert await asyncio.wait_for(candidate, LIMIT)

    asyncio.run(main())


def test_a_url_that_is_wrong_is_a_value_error() -> None:
    with pytest.raises(ValueError, match="URL"), leasehold_lock.connect("nonsense").lock("a"):
        pass


def test_empty_settings_mean_the_defaults(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    url = f"sqlite:{tmp_path}/locks.db"
    monkeypatch.setenv("LEASEHOLD_URL", url)

    with leasehold_lock.connect("", fallback="").lock(name), pytest.raises(Busy):
        leasehold_lock.connect(url).lock(name, timeout=0).__enter__()

    assert not caplog.text


@pytest.mark.parametrize("url", ["sqlite:locks.db", "SQLite:locks.db", " sqlite:locks.db\n"])
def test_a_relative_file_is_that_of_the_callers_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str, url: str
) -> None:
    folder = tmp_path / "100% é?"
    folder.mkdir()
    monkeypatch.chdir(folder)
    with leasehold_lock.connect(url) as locks, locks.lock(name):
        assert (folder / "locks.db").exists()
        whole = leasehold_lock.connect(f"sqlite:{tmp_path}/100%25 é%3f/locks.db")
        assert not is_free(whole, name)


def test_locks_can_be_sent_to_another_process(locks: Locks, name: str) -> None:
    with locks.lock(name):
        assert not is_free(pickle.loads(pickle.dumps(locks)), name)
    with (lock := locks.lock(name)):
        assert not pickle.loads(pickle.dumps(lock)).acquire(blocking=False)
        assert pickle.loads(pickle.dumps(locks.election(name))).leader()


def test_a_lock_ends_after_max_hold(locks: Locks, name: str) -> None:
    with pytest.raises(Lost), locks.lock(name, max_hold=0.3) as held:
        while True:
            held.check()
            time.sleep(0.01)
    assert is_free(locks, name)


def test_a_lock_that_is_not_checked_ends_after_its_silence(locks: Locks, name: str) -> None:
    with pytest.raises(Lost), locks.lock(name, ttl=0.5, silence=0.6) as held:
        with locks.lock(name):
            pass
        held.check()


def test_an_operator_can_take_a_lock_away(locks: Locks, name: str) -> None:
    with pytest.raises(Lost), locks.lock(name) as held:
        assert locks.revoke(name) == 1
        while True:
            held.check()


def test_list_shows_the_process_that_holds_the_lock(start: Start, url: str, name: str) -> None:
    child = start(f"""
        locks = leasehold_lock.connect(label="10.0.0.7:8080")
        with locks.lock({name!r}) as held:
            say(held.token)
            time.sleep(60)
    """)
    token = int(child.line())
    with leasehold_lock.connect(url) as locks:
        deadline = time.monotonic() + LIMIT  # Redis has the names of clients after a second
        while not (holder := locks.inspect(name).holders[0]).label:
            assert time.monotonic() < deadline
            time.sleep(0.05)
        assert (holder.pid, holder.label, holder.program) == (child.pid, "10.0.0.7:8080", "python")
        assert holder.token in (None, token)
        assert name in [lock.name for lock in locks.list()]


def test_a_lock_describes_itself(locks: Locks, name: str) -> None:
    lock: Lock = locks.lock(name)
    assert name in repr(lock)
    with lock as held:
        assert f"token={held.token}" in repr(held)
