"""The code of an agent's error decides what happens, whatever its text says."""

import copy
import pickle
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from conftest import LIMIT
from drop_in import Server, warns_once
from leasehold_lock import InvalidRequest, Unsupported, _protocol
from leasehold_lock._protocol import Message, error_of
from leasehold_lock.compat.redis import Lock


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    with Server(tmp_path) as server:
        yield server


def reword_errors(monkeypatch: pytest.MonkeyPatch) -> threading.Event:
    """Replace the text of the agent's errors. Return an event that the first one sets."""
    has_failed = threading.Event()

    def error_of_reworded(response: Message) -> Exception:
        has_failed.set()
        return error_of({**response, "message": "reworded"})

    monkeypatch.setattr(_protocol, "error_of", error_of_reworded)
    return has_failed


def test_a_key_of_another_type_is_waited_for(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    has_failed = reword_errors(monkeypatch)
    server.admin.hset("a", "field", 1)
    lock = Lock(server.admin, "a", blocking_timeout=LIMIT)

    assert not lock.acquire(blocking=False)
    assert has_failed.is_set()

    # The lock of redis-py, which replaces an agent that cannot connect, has no fence.
    server.admin.delete("a")
    assert lock.acquire()
    assert lock.fence
    lock.release()


def test_a_missing_permission_bypasses_the_agent(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    reword_errors(monkeypatch)
    server.admin.execute_command("ACL SETUSER", "app", "on", ">secret", "~a", "+@all")
    client = redis.Redis("127.0.0.1", server.port, username="app", password="secret")

    with client, warns_once("the ACL denies"):
        assert Lock(client, "a").acquire(blocking=False)


def test_a_login_without_a_password_bypasses_the_agent(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    class OwnLogin(redis.Connection):
        def connect(self) -> None:
            self.password = "secret"
            super().connect()  # type: ignore[no-untyped-call]

    reword_errors(monkeypatch)
    server.admin.config_set("requirepass", "secret")
    pool = redis.ConnectionPool(connection_class=OwnLogin, host="127.0.0.1", port=server.port)

    with redis.Redis.from_pool(pool) as client, warns_once("cannot log in"):
        assert Lock(client, "a").acquire(blocking=False)


@pytest.mark.parametrize("code", ["unknown_field", "unknown_op"])
def test_a_request_of_a_later_version_is_unsupported(code: str) -> None:
    error = error_of({"error": "config", "message": "reworded", "code": code})

    assert type(error) is Unsupported
    assert str(error).endswith("upgrade it (reworded)")


def test_an_unknown_code_keeps_the_kind_of_the_error() -> None:
    text = "unknown field `members`"

    error = error_of({"error": "config", "message": text, "code": "of_a_later_agent"})

    assert (type(error), str(error)) == (InvalidRequest, text)


@pytest.mark.parametrize(
    ("kind", "code"), [("config", "wrong_key_type"), ("permission", "no_permission")]
)
def test_a_copy_of_an_error_keeps_its_code(kind: str, code: str) -> None:
    error = error_of({"error": kind, "message": "reworded", "code": code})

    for other in (copy.copy(error), pickle.loads(pickle.dumps(error))):
        assert (type(other), other.args, other._code) == (type(error), ("reworded",), code)
