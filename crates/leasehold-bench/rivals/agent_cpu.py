#!/usr/bin/env python3
"""Compares the processor time per lock cycle of agent binaries, with 64 requests in flight.

Usage: agent_cpu.py REDIS_URL BINARY...
"""

from __future__ import annotations

import resource
import socket
import statistics
import subprocess
import sys

IN_FLIGHT = 64
CYCLES = 64_000
ROUNDS = 7


def cycle(connection: socket.socket, url: str) -> None:
    """Acquire and release `CYCLES` locks, each of the tasks its own."""
    with connection.makefile("rb") as answers:

        def ask(lines: list[str], expected: bytes) -> None:
            connection.sendall("".join(f"{line}\n" for line in lines).encode())
            for _ in lines:
                answer = answers.readline()
                if expected not in answer:
                    raise RuntimeError(answer)

        ask([f'{{"id":1,"do":"hello","version":1,"url":"{url}"}}'], b"version")
        for first in range(2, 2 + 2 * CYCLES, 2 * IN_FLIGHT):
            ids = range(first, first + IN_FLIGHT)
            ask([f'{{"id":{n},"do":"acquire","name":"cpu:{n - first}"}}' for n in ids], b"token")
            ask([f'{{"id":{n + IN_FLIGHT},"do":"release","hold":{n}}}' for n in ids], b"for_ms")


def microseconds_per_cycle(binary: str, url: str) -> float:
    """Return the user and system time of one agent, divided by its cycles."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    ours, its = socket.socketpair()
    with subprocess.Popen([binary, "agent"], stdin=its.fileno(), stdout=its.fileno()), ours:
        its.close()
        cycle(ours, url)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime) / CYCLES * 1e6


def main(url: str, *binaries: str) -> None:
    """Print the median of interleaved rounds for each binary, and its ratio to the first."""
    rounds = [[microseconds_per_cycle(binary, url) for binary in binaries] for _ in range(ROUNDS)]
    medians = [statistics.median(times) for times in zip(*rounds, strict=True)]
    for binary, median in zip(binaries, medians, strict=True):
        print(f"{binary}: {median:.1f} µs per cycle, {median / medians[0]:.2f} times the first")


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__)
    main(*sys.argv[1:])
