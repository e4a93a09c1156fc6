"""Rotated passwords and TLS opt-outs."""

import asyncio
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import redis

import leasehold_lock
from conformance.ports import free_port
from conformance.processes import wait_until
from conftest import LIMIT, eventually, redis_server
from leasehold_lock.compat.redis import Lock, url_of


class Vault(redis.CredentialProvider):
    """Has the password of the user `app`."""

    def __init__(self, url: str) -> None:
        self.admin = redis.Redis.from_url(url)
        self.url, self.password = url, ""
        self.rotate("first")

    def get_credentials(self) -> tuple[str, str]:
        return "app", self.password

    def rotate(self, password: str) -> None:
        rules = ("on", "resetpass", f">{password}", "~*", "&*", "+@all")
        self.admin.execute_command("ACL", "SETUSER", "app", *rules)  # type: ignore[no-untyped-call]
        self.password = password
        self.admin.client_kill_filter(user="app")

    def has_clients(self) -> bool:
        return any(client["user"] == "app" for client in self.admin.client_list())


@pytest.fixture
def vault(tmp_path: Path) -> Iterator[Vault]:
    with redis_server(tmp_path) as (url, _):
        vault = Vault(url)
        yield vault
        vault.admin.close()


def test_a_hold_outlasts_a_rotated_password(vault: Vault) -> None:
    locks = leasehold_lock.connect(vault.url, credentials=vault.get_credentials)
    with locks, locks.lock("a", ttl=60):
        vault.rotate("second/@%")
        eventually(vault.has_clients)

    eventually(lambda: not vault.admin.exists("leasehold:a"))


def test_a_task_outlasts_a_rotated_password(vault: Vault) -> None:
    async def hold() -> None:
        url = vault.url.replace("//", "//app@")
        with leasehold_lock.connect(url, credentials=lambda: vault.password) as locks:
            async with locks.lock("a", ttl=60):
                vault.rotate("second")
                eventually(vault.has_clients)

    asyncio.run(hold())


def test_the_credential_provider_of_redis_py_is_asked_again(vault: Vault) -> None:
    with redis.Redis.from_url(vault.url, credential_provider=vault) as client:
        lock = Lock(client, "a", timeout=60)
        assert lock.acquire()
        vault.rotate("second")
        eventually(vault.has_clients)
        lock.release()


def test_new_passwords_of_redis_py_open_no_connections(vault: Vault) -> None:
    admin: Any = vault.admin
    with redis.Redis.from_url(vault.url, credential_provider=vault) as client:
        for number in range(20):
            vault.password = f"token-{number}"
            admin.execute_command("ACL SETUSER", "app", f">{vault.password}")
            lock = Lock(client, "a")
            with lock:
                assert lock.fence

        assert sum(each["user"] == "app" for each in admin.client_list()) < 10
        assert "//app:token-19@" in url_of(client)


def test_a_provider_that_fails_is_logged_and_asked_again(
    vault: Vault, caplog: pytest.LogCaptureFixture
) -> None:
    def provider() -> tuple[str, str]:
        if "the vault is sealed" not in caplog.text:
            raise OSError("the vault is sealed")
        return vault.get_credentials()

    locks = leasehold_lock.connect(vault.url, credentials=provider)
    with locks, locks.lock("a", timeout=LIMIT):
        assert vault.has_clients()


def test_a_written_tls_opt_out_is_honoured_with_a_warning(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout k"
    made = f"openssl req -x509 {key} -out c -subj /CN=other -days 1"
    subprocess.run(made.split(), cwd=tmp_path, check=True, capture_output=True)
    port = free_port()
    with redis_server(tmp_path) as (url, _), redis.Redis.from_url(url) as admin:
        files = ("tls-cert-file", str(tmp_path / "c"), "tls-key-file", str(tmp_path / "k"))
        admin.config_set(*files, "tls-auth-clients", "no", "tls-port", port)
        wait_until(lambda: socket.create_connection(("127.0.0.1", port)).close())

        with redis.Redis("127.0.0.1", port, ssl=True, ssl_cert_reqs="none") as client:
            lock = Lock(client, "a")
            assert lock.acquire()
            lock.release()

    assert "certificate is not verified" in caplog.text


def test_only_what_the_application_wrote_is_an_opt_out() -> None:
    assert url_of(redis.Redis(ssl=True)).endswith("prefix=")
    client = redis.Redis.from_url("rediss://h?ssl_check_hostname=false")
    assert url_of(client).endswith("prefix=&ssl_check_hostname=false")
