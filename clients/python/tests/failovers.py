"""Two ways to move to a new primary, while the old one keeps its clients and accepts writes."""

import select
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingTCPServer
from typing import Any

import redis

from conformance.ports import free_port
from conformance.processes import wait_until


class Proxy(ThreadingTCPServer):
    """Forwards new connections to the port `target`. As with DNS, a change leaves the others."""

    allow_reuse_address = True
    daemon_threads = True

    def __init__(self, target: int) -> None:
        self.target = target
        self.delay = 0.0
        self.port = free_port()
        super().__init__(("127.0.0.1", self.port), BaseRequestHandler)
        threading.Thread(target=self.serve_forever, args=(0.01,)).start()

    def server_close(self) -> None:
        self.shutdown()
        super().server_close()

    def finish_request(self, request: Any, client_address: Any) -> None:
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.target)) as server:
            peers = {request: server, server: request}
            while True:
                source = select.select(list(peers), [], [])[0][0]
                data = source.recv(1 << 16)
                if not data:
                    return
                time.sleep(self.delay)
                peers[source].sendall(data)


class Sentinel:
    """Names a primary on command. A real failover would close the old connections too soon."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.admin: Any = redis.Redis("127.0.0.1", port)

    def switch(self, primary: int) -> None:
        if self.admin.sentinel_masters():
            self.admin.sentinel_remove("main")
        self.admin.sentinel_monitor("main", "127.0.0.1", primary, 1)


@contextmanager
def sentinel_server(folder: Path, primary: int) -> Iterator[Sentinel]:
    port = free_port()
    config = folder / "sentinel.conf"
    config.write_text(f"bind 127.0.0.1\nport {port}\n")
    command = ["redis-server", str(config), "--sentinel"]

    with subprocess.Popen(command, cwd=folder, stdout=subprocess.DEVNULL) as process:
        try:
            wait_until(lambda: socket.create_connection(("127.0.0.1", port)).close())
            node = Sentinel(port)
            with node.admin:
                node.switch(primary)
                yield node
        finally:
            process.kill()
