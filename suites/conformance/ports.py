"""Reserves ports for the servers that tests start."""

import atexit
import secrets
import socket
from collections import deque

PORTS = range(12_000, 32_000)
"""These ports lie below the ephemeral range, so the system gives none of them to a connection."""

MAX_RESERVED = 200
"""How many reservations a process keeps. Each takes a file descriptor."""

_reservations: deque[socket.socket] = deque()


def free_port() -> int:
    """Return a loopback port that is free, and that no other test will take.

    A UDP socket with the same number reserves the port, even while its server is stopped. The tests
    in all languages follow this convention: see `free_port` in `crates/leasehold-testkit`.
    """
    port = secrets.choice(PORTS)
    while not _reserve(port):
        port = secrets.choice(PORTS)

    if len(_reservations) > MAX_RESERVED:
        _reservations.popleft().close()
    return port


def _reserve(port: int) -> bool:
    address = ("127.0.0.1", port)
    reservation = socket.socket(type=socket.SOCK_DGRAM)
    try:
        reservation.bind(address)
        socket.create_server(address).close()
    except OSError:
        reservation.close()
        return False

    _reservations.append(reservation)
    return True


@atexit.register
def _close_reservations() -> None:
    """Avoid a `ResourceWarning` for each socket."""
    while _reservations:
        _reservations.pop().close()
