"""Compatibility tests for connections, credentials and errors.

A change that breaks them breaks users' programs.
"""

import pickle
import socket
from pathlib import Path

import pytest
import redis

from compatibility import HOUR, is_free
from conftest import LIMIT, redis_server
from leasehold_lock import (
    Busy,
    InvalidRequest,
    LockError,
    Locks,
    Lost,
    NoAgent,
    PermissionDenied,
    Unavailable,
    Unsupported,
    connect,
)


def test_connect(agent: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    with connect(url="sqlite:locks.db", fallback="none", label=None, agent=agent) as locks:
        assert isinstance(locks, Locks)
        monkeypatch.setenv("LEASEHOLD_URL", f"sqlite:{tmp_path}/locks.db")
        monkeypatch.setenv("LEASEHOLD_FALLBACK", "none")
        monkeypatch.setenv("LEASEHOLD_AGENT", agent)
        with locks.lock("a", ttl=HOUR):
            for other in (connect(), pickle.loads(pickle.dumps(locks))):
                assert not is_free(other.lock("a"))
                other.close()

    monkeypatch.setenv("LEASEHOLD_AGENT", str(tmp_path / "no.sock"))
    with pytest.raises(NoAgent), connect() as locks:
        locks.list()


def test_a_provider_supplies_the_credentials(tmp_path: Path) -> None:
    with redis_server(tmp_path) as (url, _), redis.Redis.from_url(url) as server:
        server.config_set("requirepass", "secret")

        for provider in (lambda: "secret", lambda: ("default", "secret")):
            with connect(url, credentials=provider) as locks, locks.lock("a") as held:
                assert held.token > 0


def test_errors(url: str) -> None:
    for error, base in [
        (Busy, TimeoutError),
        (InvalidRequest, ValueError),
        (Lost, Exception),
        (NoAgent, Unavailable),
        (PermissionDenied, PermissionError),
        (Unavailable, ConnectionError),
        (Unsupported, NotImplementedError),
    ]:
        assert issubclass(error, LockError)
        assert issubclass(error, base)

    with connect("memory:") as locks:
        for lock in (locks.lock(""), locks.lock("a", ttl=0.001)):
            with pytest.raises(InvalidRequest):
                is_free(lock)
        for lock in (locks.lock("a", replicas=1), locks.lock("a", fsync=True)):
            with pytest.raises(Unsupported):
                is_free(lock)
    with pytest.raises(PermissionDenied), connect(url.replace("//", "//nobody:wrong@")) as locks:
        locks.list()


def test_a_store_that_is_down() -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"redis://127.0.0.1:{closed.getsockname()[1]}"
        with pytest.raises(Unavailable), connect(url) as locks:
            is_free(locks.lock("a"))
        with connect(url, fallback="local-unsafe") as locks, locks.lock("a", timeout=LIMIT) as held:
            assert held.token > 0
