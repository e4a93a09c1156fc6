"""Restarts or flushes a Redis server under a holder, and counts who then gets that lock.

    cargo xtask python    # installs what this needs
    target/python/bin/python crates/leasehold-bench/rivals/data_loss.py

The server has no persistence, as in a container. Right after the loss, a second process asks for
the lock. It counts as a holder if it gets the lock before the first one's lease could have expired.
`holders.py` describes the holders.
"""

import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import redis
from holders import free_port, holder_commands, next_word, running_holder, running_server

TTL = 30
RESTART_SECONDS = 0.5


def measure(command: list[str], loss: str) -> str:
    """Return how many processes got the lock, and what became of the first."""
    port = free_port()
    with ExitStack() as processes:
        server = processes.enter_context(running_server(port))
        first = processes.enter_context(running_holder(command, port, TTL))
        if next_word(first, 60) != "held":
            raise RuntimeError(f"{command} got no lock")
        time.sleep(1)

        if loss == "restart":
            server.kill()
            server.wait()
            time.sleep(RESTART_SECONDS)
            processes.enter_context(running_server(port))
        else:
            redis.Redis(port=port).flushdb()

        second = processes.enter_context(running_holder(command, port, TTL))
        holders = 2 if next_word(second, TTL / 2) == "held" else 1
        if second.poll() is not None:
            raise RuntimeError(f"{command} has stopped waiting for the lock")
        fate = "loses" if next_word(first, 1) == "told" else "keeps"
        return f"{holders}; the first {fate} its lock"


def main() -> None:
    """Measure all, and print a table."""
    print("| | holders after a restart | holders after a flush |\n|---|---|---|")
    with tempfile.TemporaryDirectory() as build:
        for library, command in holder_commands(Path(build)).items():
            results = [measure(command, loss) for loss in ("restart", "flush")]
            print(f"| {library} | {' | '.join(results)} |", flush=True)


if __name__ == "__main__":
    main()
