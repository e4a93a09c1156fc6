"""The etcd server of the tests."""

import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection

from conformance.ports import free_port
from conformance.processes import wait_until


@contextmanager
def etcd_server() -> Iterator[str]:
    """Start a single member that does not wait for the disk, and return its URL."""
    port = free_port()
    address = f"http://127.0.0.1:{port}"
    serve = ["etcd", "--unsafe-no-fsync", f"--listen-peer-urls=http://127.0.0.1:{free_port()}"]
    serve += [f"--listen-client-urls={address}", f"--advertise-client-urls={address}"]

    with (
        tempfile.TemporaryDirectory() as folder,
        subprocess.Popen(serve, cwd=folder, stderr=subprocess.DEVNULL) as server,
    ):
        try:
            wait_until(lambda: _require_healthy(port))
            yield f"etcd://127.0.0.1:{port}"
        finally:
            server.kill()


def _require_healthy(port: int) -> None:
    with closing(HTTPConnection("127.0.0.1", port, timeout=5)) as connection:
        connection.request("GET", "/health")
        if connection.getresponse().status != 200:
            raise ConnectionError("etcd has no leader")
