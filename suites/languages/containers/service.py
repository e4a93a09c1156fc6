"""The Python program: `service.py [--fork] NAME`. With `--fork`, a worker holds the lock."""

import os
import signal
import sys

import leasehold_lock


def crash_on_input() -> None:
    sys.stdin.readline()
    os._exit(1)


def main() -> None:
    *options, name = sys.argv[1:]
    locks = leasehold_lock.connect()

    if not options:
        with locks.lock(name):
            print("held", flush=True)
            crash_on_input()

    # As with gunicorn's --preload, the worker shares its parent's agent. It outlives its parent.
    with locks.lock(f"{name}:start"):
        pass
    if os.fork():
        crash_on_input()

    with locks.lock(name):
        print("held", flush=True)
        signal.pause()


if __name__ == "__main__":
    main()
