"""What `connect()` does with a URL that is no string."""

from pathlib import Path
from typing import Any

import pytest
import redis
import redis.asyncio
from django.utils.functional import lazystr

import leasehold_lock
from conformance.ports import free_port
from conftest import redis_server
from leasehold_lock._agent import Agent


class OwnRedis(redis.Redis):
    """An application's subclass."""


@pytest.mark.parametrize("parameter", ["url", "fallback"])
@pytest.mark.parametrize(
    ("kind", "module"),
    [
        (redis.Redis, "redis"),
        (OwnRedis, "redis"),
        (redis.asyncio.Redis, "redis_asyncio"),
        (redis.asyncio.RedisCluster, "redis_asyncio"),
    ],
)
def test_a_redis_client_is_rejected_with_the_remedy(
    url: str, parameter: str, kind: Any, module: str
) -> None:
    client = kind.from_url(url, password="hunter2")

    with pytest.raises(TypeError, match=f"{parameter} must be a URL string") as caught:
        leasehold_lock.connect(**{parameter: client})

    message = str(caught.value)
    assert (f"leasehold_lock.compat.{module}.Lock" in message) == (parameter == "url")
    assert "hunter2" not in message


def test_a_cluster_client_is_rejected_with_the_remedy(tmp_path: Path) -> None:
    options = ["--cluster-enabled", "yes", "--cluster-port", str(free_port())]
    with redis_server(tmp_path, *options) as (url, _), redis.Redis.from_url(url) as node:
        node.cluster("ADDSLOTSRANGE", 0, 16383)
        client: Any = redis.RedisCluster.from_url(url)

        with client, pytest.raises(TypeError, match=r"got RedisCluster.*compat\.redis\.Lock"):
            leasehold_lock.connect(client)


@pytest.mark.parametrize("value", [b"memory:", Path("locks.db"), 6379])
def test_another_type_is_rejected_by_its_name(value: Any) -> None:
    with pytest.raises(TypeError, match=f"url must be a URL string, got {type(value).__name__}$"):
        leasehold_lock.connect(value)


def test_a_lazy_string_can_name_a_file(tmp_path: Path, name: str) -> None:
    file = tmp_path / "locks.db"

    with leasehold_lock.connect(lazystr(f"sqlite:{file}")) as locks, locks.lock(name):
        assert file.exists()


@pytest.mark.parametrize("value", [None, False, b""])
def test_a_false_value_selects_the_default_store(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, name: str, value: Any
) -> None:
    file = tmp_path / "locks.db"
    monkeypatch.setenv("LEASEHOLD_URL", f"sqlite:{file}")

    with leasehold_lock.connect(value, fallback=value) as locks, locks.lock(name):
        assert file.exists()


@pytest.mark.parametrize("value", [None, ""])
def test_a_missing_url_is_an_error(
    monkeypatch: pytest.MonkeyPatch, name: str, value: str | None
) -> None:
    # The agent of an earlier test may still run, with that test's LEASEHOLD_URL.
    monkeypatch.setattr("leasehold_lock._locks.own_agent", Agent())

    with pytest.raises(leasehold_lock.InvalidRequest, match=r"LEASEHOLD_URL.*sqlite:.*memory:"):
        leasehold_lock.connect(value).lock(name).acquire()
