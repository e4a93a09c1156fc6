"""Which clients of redis-py get our lock, and that all others get a working lock of redis-py."""

import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock, patch

import pytest
import redis
from kombu.transport.redis import PrefixedStrictRedis
from opentelemetry.instrumentation.redis import RedisInstrumentor

from conformance.ports import free_port
from conformance.processes import wait_until
from conftest import eventually, redis_server
from drop_in import STYLES, Application, Server, warns_once
from leasehold_lock.compat import _waiter
from leasehold_lock.compat.redis import Lock

NAME = "shop:order"


class Wrapper:
    """Only forwards."""

    def __init__(self, client: Any) -> None:
        self.client = client

    def __getattr__(self, name: str) -> Any:
        return getattr(self.client, name)


class PrefixingWrapper(Wrapper):
    prefix = "tenant:"

    def set(self, name: str, *arguments: Any, **options: Any) -> Any:
        return self.client.set(self.prefix + name, *arguments, **options)

    def get(self, name: str) -> Any:
        return self.client.get(self.prefix + name)

    def evalsha(self, sha: str, count: int, name: str, *arguments: Any) -> Any:
        return self.client.evalsha(sha, count, self.prefix + name, *arguments)


@pytest.fixture
def server(tmp_path: Path) -> Iterator[Server]:
    with Server(tmp_path) as server:
        yield server


@pytest.fixture(params=STYLES)
def app(request: pytest.FixtureRequest, server: Server) -> Iterator[Application]:
    with Application(request.param, server.port) as app:
        yield app


def use_lock(app: Application, client: Any) -> int | None:
    """Check each method of the lock, and that it excludes redis-py's. Return its fence."""
    lock = app.lock_class(client, NAME, timeout=30, thread_local=False)
    rival = app.lock_class.__base__(client, NAME, thread_local=False)

    assert app.call(lock.acquire, blocking=False)
    fence: int | None = lock.fence
    assert not app.call(rival.acquire, blocking=False)
    assert app.call(lock.extend, 60)
    assert app.call(lock.reacquire)
    is_owned = app.call(lock.owned)
    app.call(lock.release)

    assert app.call(rival.acquire, blocking=False)
    assert not app.call(lock.acquire, blocking=False)
    assert is_owned == app.call(rival.owned)  # false with Kombu, which leaves `GET` unchanged
    app.call(rival.release)
    return fence


def test_the_key_prefix_of_celery_admits_one_holder(server: Server) -> None:
    kind: Any = PrefixedStrictRedis
    client = kind("127.0.0.1", server.port, global_keyprefix="celery:")

    with client, Application("blocking", server.port) as app, warns_once("changes its keys"):
        assert use_lock(app, client) is None

    assert server.admin.keys() == []


def test_a_prefix_that_scripts_lack_admits_one_holder(server: Server) -> None:
    class OldKombu(PrefixingWrapper):
        def evalsha(self, *arguments: Any) -> Any:
            return self.client.evalsha(*arguments)

    assert server.admin.lock(f"tenant:{NAME}").acquire()

    with warns_once("changes its keys"):
        assert not Lock(OldKombu(server.admin), NAME).acquire(blocking=False)


def test_a_prefix_may_appear_later(app: Application) -> None:
    client = PrefixingWrapper(app.client)
    client.prefix = ""
    assert use_lock(app, client)

    client.prefix = "tenant:"

    with warns_once("changes its keys"):
        assert use_lock(app, client) is None


@pytest.mark.parametrize("style", STYLES)
@pytest.mark.parametrize("is_single", [True, False])
def test_a_selected_database_admits_one_holder(style: str, is_single: bool, server: Server) -> None:
    with Application(style, server.port, single_connection_client=is_single) as app:
        app.call(app.client.select, 1)

        with warns_once("another database"):
            assert use_lock(app, app.client) is None

        assert app.call(app.client.client_info)["db"] == 1


@pytest.mark.parametrize("style", STYLES)
def test_a_client_that_shards_its_keys_admits_one_holder(
    style: str, server: Server, tmp_path_factory: pytest.TempPathFactory
) -> None:
    with (
        Server(tmp_path_factory.mktemp("shard")) as other,
        Application(style, other.port) as shard,
        Application(style, server.port) as app,
    ):
        app.client.execute_command = shard.client.execute_command

        with warns_once("another database"):
            assert use_lock(app, app.client) is None

        app.call(shard.client.connection_pool.disconnect)


def test_a_token_of_redis_pys_lock_passes_to_another_object(server: Server) -> None:
    client = PrefixingWrapper(server.admin)
    with warns_once("changes its keys"):
        assert Lock(client, NAME).acquire(token="job")

    Lock(client, NAME).do_release("job")

    assert server.admin.keys() == []


def test_clients_that_only_forward_keep_their_fence(app: Application, server: Server) -> None:
    base: Any = type(app.client)

    def forward(client: Any, *arguments: Any, **options: Any) -> Any:
        return base.execute_command(client, *arguments, **options)

    plain = type("Plain", (base,), {})
    tracing = type("Tracing", (base,), {"execute_command": forward})

    assert use_lock(app, Wrapper(app.client))
    for kind in (plain, tracing):
        assert use_lock(app, kind(connection_pool=app.client.connection_pool))
    assert server.admin.keys("shop:*") == []


@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_opentelemetry_keeps_the_fence(app: Application) -> None:
    instrumentor: Any = RedisInstrumentor()
    instrumentor.instrument()

    try:
        assert hasattr(app.client.execute_command, "__wrapped__")
        assert use_lock(app, app.client)
    finally:
        instrumentor.uninstrument()


def test_a_pipeline_queues_the_commands(app: Application, server: Server) -> None:
    pipeline = app.client.pipeline()
    lock = pipeline.lock(NAME, lock_class=app.lock_class, thread_local=False)

    with warns_once("pipeline"):
        assert app.call(lock.acquire)
        app.call(lock.release)

    assert server.admin.keys() == []
    assert app.call(pipeline.execute) == [True, 1]


def test_a_mock_works_and_leaves_real_locks_alone(server: Server) -> None:
    with warns_once("mock"):
        for client in (MagicMock(), MagicMock(spec=redis.Redis)):
            lock = Lock(client, NAME)
            with lock:
                assert lock.fence is None
        with patch.object(server.admin, "set", return_value=None):
            assert not Lock(server.admin, NAME).acquire(blocking=False)

    with Lock(server.admin, NAME, timeout=600) as real:
        assert real.extend(1)
        assert server.admin.ttl(NAME) > 300


@pytest.mark.parametrize("style", STYLES)
@pytest.mark.parametrize(
    "rules",
    ["~shop:* +@all", "~shop:* ~\x01* +@connection +@scripting +set +get +del +pttl +pexpire"],
)
def test_a_narrow_acl_gets_a_warning_with_its_remedy(
    server: Server, style: str, rules: str
) -> None:
    remedy = "~\x01* &\x01* +@read +@write +@scripting +@connection +@pubsub +time"
    for user, granted in (("narrow", rules), ("wide", f"{rules} {remedy}")):
        server.admin.execute_command("ACL SETUSER", user, "on", ">secret", *granted.split())

    narrow = Application(style, server.port, username="narrow", password="secret")
    with narrow, warns_once(r'"~\x01*"'):
        assert use_lock(narrow, narrow.client) is None

    with Application(style, server.port, username="wide", password="secret") as wide:
        assert use_lock(wide, wide.client)


def test_an_outdated_password_stays_an_error(server: Server) -> None:
    server.admin.execute_command("ACL SETUSER", "app", "on", ">old", "~*", "+@all")

    with redis.Redis("127.0.0.1", server.port, username="app", password="old") as client:
        assert client.ping()
        server.admin.execute_command("ACL SETUSER", "app", "resetpass", ">new")

        with pytest.raises(redis.AuthenticationError):
            Lock(client, NAME).acquire()


def test_an_outage_stays_an_error_for_a_wrapper(app: Application, server: Server) -> None:
    client = Wrapper(app.client)

    with server.down(), pytest.raises(redis.ConnectionError):
        use_lock(app, client)

    assert use_lock(app, client)


def test_a_connection_may_take_its_own_route(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    class Tunnel(redis.Connection):
        def _connect(self) -> socket.socket:
            return socket.create_connection(("127.0.0.1", server.port))

    monkeypatch.setattr(_waiter, "_RECONNECT_TIMEOUT", 0.0)
    pool = redis.ConnectionPool(connection_class=Tunnel, host="127.0.0.1", port=free_port())

    with redis.Redis.from_pool(pool) as client, warns_once("cannot connect"):
        assert Lock(client, NAME).acquire(blocking=False)

    assert server.admin.exists(NAME)


@pytest.fixture
def tls_port(server: Server, tmp_path: Path) -> int:
    command = (
        "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout key "
        "-out cert -subj /CN=test -addext subjectAltName=IP:127.0.0.1"
    )
    subprocess.run(command.split(), cwd=tmp_path, check=True, capture_output=True)

    port = free_port()
    files = ("tls-cert-file", str(tmp_path / "cert"), "tls-key-file", str(tmp_path / "key"))
    server.admin.config_set(*files, "tls-auth-clients", "no", "tls-port", port)
    wait_until(lambda: socket.create_connection(("127.0.0.1", port)).close())
    return port


@pytest.mark.parametrize("style", STYLES)
def test_a_ca_may_be_a_path(style: str, tls_port: int, tmp_path: Path) -> None:
    with Application(style, tls_port, ssl=True, ssl_ca_certs=tmp_path / "cert") as app:
        assert use_lock(app, app.client)


@pytest.mark.parametrize("style", STYLES)
def test_a_ca_as_text_gets_the_lock_of_redis_py(style: str, tls_port: int, tmp_path: Path) -> None:
    text = (tmp_path / "cert").read_text()

    with Application(style, tls_port, ssl=True, ssl_ca_data=text) as app, warns_once("TLS"):
        assert use_lock(app, app.client) is None


def test_a_cluster_client_owns_its_locks_on_every_node(tmp_path: Path) -> None:
    with ExitStack() as stack:
        nodes: list[Any] = []
        for slots in ((0, 8191), (8192, 16383)):
            bus, config = free_port(), f"nodes-{slots[0]}.conf"
            options = ["--cluster-enabled", "yes", "--cluster-port", str(bus)]
            server = redis_server(tmp_path, *options, "--cluster-config-file", config)
            url, _ = stack.enter_context(server)
            node = stack.enter_context(redis.Redis.from_url(url))
            node.cluster("ADDSLOTSRANGE", *slots)
            for other in nodes:
                other.cluster("MEET", "127.0.0.1", url.rpartition(":")[2], bus)
            nodes.append(node)

        eventually(lambda: all(node.cluster("INFO")["cluster_state"] == "ok" for node in nodes))
        client: Any = stack.enter_context(redis.RedisCluster.from_url(url))

        for number in range(20):
            lock = Lock(client, f"k{number}", timeout=(30, 600)[number % 2])
            with lock:
                assert lock.fence
