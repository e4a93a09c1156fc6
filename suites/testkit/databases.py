"""The SQL servers of the tests."""

import os
import shutil
import signal
import subprocess
import tempfile
import textwrap
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import psycopg
import pymysql
import pytest

from conformance.ports import free_port
from conformance.processes import wait_until


def connect(url: str) -> Any:
    """Return a DB-API connection in autocommit mode."""
    server = urlsplit(url)
    assert server.port

    try:
        if server.scheme == "postgres":
            return psycopg.connect(url, autocommit=True)
        return pymysql.connect(
            host=server.hostname,
            port=server.port,
            user=server.username,
            database=server.path[1:],
            autocommit=True,
            ssl_disabled=True,  # loading the root certificates would take longer than most queries
        )
    except (psycopg.OperationalError, pymysql.OperationalError) as error:
        raise ConnectionError(url) from error


@contextmanager
def postgres_server() -> Iterator[str]:
    """Start a PostgreSQL server, and return its URL."""
    installed = list(Path("/usr/lib/postgresql").glob("*/bin"))
    if not installed:
        pytest.skip("PostgreSQL is not installed")

    programs, port = max(installed), free_port()
    url = f"postgres://postgres@127.0.0.1:{port}/postgres"
    user = "postgres" if os.geteuid() == 0 else None

    with tempfile.TemporaryDirectory() as folder:
        if user:
            shutil.chown(folder, user)
        install = [
            f"{programs}/initdb",
            "-A",
            "trust",
            "-N",
            "-E",
            "UTF8",
            "-U",
            "postgres",
            "data",
        ]
        subprocess.run(install, user=user, cwd=folder, check=True, stdout=subprocess.DEVNULL)

        address = ["-p", str(port), "-h", "127.0.0.1", "-k", folder]
        serve = [f"{programs}/postgres", "-D", "data", "-F", *address]
        server = subprocess.Popen(serve, user=user, cwd=folder, stderr=subprocess.DEVNULL)
        yield from _serve(server, url)


@contextmanager
def pgbouncer_server(postgres_url: str) -> Iterator[str]:
    """Start PgBouncer in transaction mode, in front of a server. Return its URL."""
    port = free_port()
    user = "postgres" if os.geteuid() == 0 else None
    settings = f"""
        [databases]
        postgres = host=127.0.0.1 port={urlsplit(postgres_url).port} user=postgres
        [pgbouncer]
        listen_addr = 127.0.0.1
        listen_port = {port}
        unix_socket_dir =
        auth_type = any
        pool_mode = transaction
    """

    with tempfile.TemporaryDirectory() as folder:
        if user:
            shutil.chown(folder, user)
        Path(folder, "pgbouncer.ini").write_text(textwrap.dedent(settings))

        serve = ["pgbouncer", "--quiet", "pgbouncer.ini"]
        server = subprocess.Popen(serve, user=user, cwd=folder)
        yield from _serve(server, f"postgres://postgres@127.0.0.1:{port}/postgres", signal.SIGKILL)


@contextmanager
def mariadb_server() -> Iterator[str]:
    """Start MariaDB, or the MySQL in LEASEHOLD_MYSQL_SERVER. Return an empty database's URL."""
    port = free_port()
    mysqld = os.environ.get("LEASEHOLD_MYSQL_SERVER")

    with tempfile.TemporaryDirectory() as folder:
        options = ["--no-defaults", f"--datadir={folder}/data", f"--tmpdir={folder}"]
        options.append("--innodb-flush-log-at-trx-commit=0")
        if os.geteuid() == 0:
            options.append("--user=root")

        if mysqld:
            Path(folder, "init.sql").write_text("CREATE DATABASE IF NOT EXISTS test;\n")
            options += [f"--init-file={folder}/init.sql", "--skip-log-bin", "--mysqlx=OFF"]
            install = [mysqld, *options, "--initialize-insecure"]
        else:
            options.append("--innodb-log-file-size=16M")
            install = ["mariadb-install-db", *options, "--auth-root-authentication-method=normal"]
        subprocess.run(install, check=True, stdout=subprocess.DEVNULL)

        address = ["--socket=s", "--bind-address=127.0.0.1", f"--port={port}"]
        serve = [mysqld or "mariadbd", *options, *address]
        server = subprocess.Popen(serve, stderr=subprocess.DEVNULL)
        yield from _serve(server, f"mysql://root@127.0.0.1:{port}/test")


def _serve(server: subprocess.Popen[bytes], url: str, stop: int = signal.SIGQUIT) -> Iterator[str]:
    try:
        wait_until(lambda: connect(url).close())
        yield url
    finally:
        server.send_signal(stop)
        server.wait()
