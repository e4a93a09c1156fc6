"""Starts Redis, and a holder of the lock `job` with each library.

Each holder is a process that prints `held` once it has the lock, and `told` once it knows of a
loss. The Leasehold holder checks nothing: the library cancels its work. The other holders check
their lock 20 times a second, and renew it themselves if their library does not. All use their
library's defaults.

Needs Go, Java and Maven for redsync and Redisson. LEASEHOLD_PROGRAM names the program to measure.
"""

import os
import re
import selectors
import shutil
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import metadata
from pathlib import Path

import redis

HERE = Path(__file__).parent
ROOT = HERE.parents[2]


def holder_commands(build: Path) -> dict[str, list[str]]:
    """Return the command of each holder. Builds the one in Go, and gets the libraries for Java."""
    go, java = shutil.copytree(HERE / "redsync", build / "go"), build / "java"
    subprocess.run(["go", "build", "-mod=mod", "-o", "holder", "."], cwd=go, check=True)
    shutil.copytree(HERE / "redisson", java)
    subprocess.run(["mvn", "-q", "dependency:copy-dependencies"], cwd=java, check=True)

    redsync = version_in(go / "go.mod", r"redsync/v4 v(\S+)")
    redisson = version_in(java / "pom.xml", r"redisson</artifactId>\s*<version>(.+)</version>")
    class_path = java / "target/dependency/*"
    return {
        "Leasehold": [sys.executable, str(HERE / "with_leasehold.py")],
        f"redis-py {metadata.version('redis')}": [sys.executable, str(HERE / "with_redis_py.py")],
        f"redsync {redsync}": [str(go / "holder")],
        f"Redisson {redisson}": ["java", "-cp", str(class_path), str(java / "Holder.java")],
    }


def version_in(manifest: Path, pattern: str) -> str:
    """Return what the pattern's group first matches in a manifest."""
    return str(re.findall(pattern, manifest.read_text())[0])


@contextmanager
def running_server(port: int) -> Iterator[subprocess.Popen[bytes]]:
    """Run a server without persistence, and kill it afterwards."""
    options = ["--port", str(port), "--bind", "127.0.0.1", "--save", "", "--logfile", "/dev/null"]
    with subprocess.Popen(["redis-server", *options], cwd="/") as server:
        try:
            wait_for(redis.Redis(port=port))
            yield server
        finally:
            server.kill()


@contextmanager
def running_holder(command: list[str], port: int, ttl: float) -> Iterator[subprocess.Popen[bytes]]:
    """Run a process that acquires the lock, and kill it afterwards."""
    with subprocess.Popen(
        [*command, f"redis://127.0.0.1:{port}", str(ttl)],
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        env=os.environ | {"PYTHONPATH": str(ROOT / "clients/python/src")},
    ) as holder:
        try:
            yield holder
        finally:
            holder.kill()


def free_port() -> int:
    """Return a port that no process uses."""
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return int(listener.getsockname()[1])


def wait_for(client: redis.Redis) -> None:
    """Wait until the server answers."""
    for _ in range(3_000):
        try:
            client.ping()
            return
        except redis.ConnectionError:
            time.sleep(0.01)
    raise TimeoutError("redis-server does not answer")


def next_word(process: subprocess.Popen[bytes], seconds: float) -> str:
    """Return the first word of the next line; nothing if none comes in time."""
    assert process.stdout is not None
    with selectors.DefaultSelector() as selector:
        selector.register(process.stdout, selectors.EVENT_READ)
        if not selector.select(seconds):
            return ""
    return process.stdout.readline().decode().partition(" ")[0].strip()
