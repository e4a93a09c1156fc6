"""A TCP relay that stops a connection to the database before any one of its messages."""

import socket
import threading
from contextlib import suppress
from dataclasses import dataclass, field
from urllib.parse import urlsplit


@dataclass
class Gate:
    """Where one connection stops. Its requests are the even steps, and the responses the odd."""

    step: int | None
    messages: list[bytes] = field(default_factory=list)
    """The beginning of each step so far."""
    is_reached: threading.Event = field(default_factory=threading.Event)
    is_open: threading.Event = field(default_factory=threading.Event)
    disconnects: bool = False

    def passes(self, data: bytes, *, is_request: bool) -> bool:
        """Wait if the data begins the chosen step. Return whether the connection goes on."""
        if is_request == (len(self.messages) % 2 == 0):
            self.messages.append(data)

            if len(self.messages) - 1 == self.step:
                self.is_reached.set()
                self.is_open.wait()
                return not self.disconnects
        return True


class Relay:
    def __init__(self, url: str) -> None:
        server = urlsplit(url)
        self._server = server.hostname, server.port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self._next_gate: Gate | None = None

        self.url = url.replace(f":{server.port}/", f":{self._listener.getsockname()[1]}/")
        self._acceptor = threading.Thread(target=self._accept)
        self._acceptor.start()

    def watch_next_connection(self, stop_at: int | None = None) -> Gate:
        gate = self._next_gate = Gate(stop_at)
        return gate

    def _accept(self) -> None:
        with suppress(OSError):  # the relay was closed
            while True:
                client, _ = self._listener.accept()
                threading.Thread(target=self._serve, args=[client], daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with client, suppress(OSError), socket.create_connection(self._server) as server:
            gate = self._next_gate or Gate(None)
            self._next_gate = None

            responses = threading.Thread(
                target=_forward, args=[server, client, gate, False], daemon=True
            )
            responses.start()
            _forward(client, server, gate, True)
            responses.join()

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._acceptor.join()
        self._listener.close()


def _forward(source: socket.socket, target: socket.socket, gate: Gate, is_request: bool) -> None:
    target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, True)

    with suppress(OSError):
        while (data := source.recv(65536)) and gate.passes(data, is_request=is_request):
            target.sendall(data)

    for each in (source, target):
        with suppress(OSError):
            each.shutdown(socket.SHUT_RDWR)
