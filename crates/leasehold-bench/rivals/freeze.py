"""Freezes a Redis server, and measures when each library tells the holder of a lock.

    cargo xtask python    # installs what this needs
    target/python/bin/python crates/leasehold-bench/rivals/freeze.py --write FILE.svg

The Leasehold holder checks nothing: the library cancels its work. The other holders check their
lock 20 times a second, and renew it themselves if their library does not. All use their library's
defaults. A lease expires one TTL after its last renewal. From then on another process may have the
lock, for example after a failover.

Each holder is a process that prints `held` once it has the lock, and `told` once it knows of the
loss.

Needs Go, Java and Maven for redsync and Redisson. LEASEHOLD_PROGRAM names the program to measure.
"""

import argparse
import os
import re
import selectors
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path

import redis

HERE = Path(__file__).parent
ROOT = HERE.parents[2]

STYLE = (
    ".t{fill:#57606a}.h{fill:#24292f;font-weight:600}.in-time{fill:#1a7f37}.late{fill:#cf222e}"
    "@media (prefers-color-scheme: dark){.t{fill:#9da7b1}.h{fill:#e6edf3}.late{fill:#ff6b66}}"
)


@dataclass
class Result:
    """What happened to one holder, in seconds after the server froze."""

    library: str
    lease_ends: float
    told: float


def holders(build: Path) -> dict[str, list[str]]:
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


def measure(library: str, holder: list[str], ttl: float) -> Result:
    """Let a holder work, freeze its server, and wait until the holder is told."""
    port = free_port()
    options = ["--port", str(port), "--bind", "127.0.0.1", "--save", "", "--logfile", "/dev/null"]
    server = subprocess.Popen(["redis-server", *options], cwd="/")
    process = None
    try:
        client = redis.Redis(port=port)
        wait_for(client)
        process = subprocess.Popen(
            [*holder, f"redis://127.0.0.1:{port}", str(ttl)],
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            env=os.environ | {"PYTHONPATH": str(ROOT / "clients/python/src")},
        )
        if next_word(process, 60) != "held":
            raise RuntimeError(f"{library} got no lock")
        time.sleep(ttl / 2)
        # The key's name depends on the library. The other name has a negative PTTL.
        lease_ends = max(client.pttl(key) for key in ("job", "leasehold:job")) / 1000
        server.send_signal(signal.SIGSTOP)
        frozen = time.monotonic()
        if next_word(process, 20 * ttl) != "told":
            raise RuntimeError(f"{library} tells its holder nothing")
        return Result(library, lease_ends, time.monotonic() - frozen)
    finally:
        server.kill()
        server.wait()
        if process:
            process.kill()
            process.wait()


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


def picture(results: list[Result], ttl: float) -> str:
    """Draw until when each holder works: green under its lease, red after that."""
    left, scale = 130, 560 / max(result.told for result in results)
    height = 60 + 40 * len(results)
    title = f"Redis freezes: how long does the holder keep working? (TTL {ttl:.0f} s)"
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 920 {height}" '
        f'font-family="system-ui, sans-serif" font-size="13" role="img" aria-label="{title}">',
        f"<style>{STYLE}</style>",
        text((10, 22), title, "h"),
    ]
    for row, result in enumerate(results):
        top, end = 36 + 40 * row, min(result.told, result.lease_ends)
        late = result.told - end
        says = f"stops after {result.told:.1f} s" + (f", {late:.1f} s late" if late > 0.05 else "")
        parts += [
            text((10, top + 18), result.library),
            bar((left, top), end * scale, "in-time"),
            bar((left + end * scale, top), late * scale, "late"),
            text((left + result.told * scale + 10, top + 18), says),
        ]
    legend = "green: under its lease; red: after that, when another process may have the lock"
    return "\n".join([*parts, text((left, height - 8), legend), "</svg>\n"])


def text(place: tuple[float, float], words: str, look: str = "t") -> str:
    """Return a line of text, whose base line begins here."""
    return f'<text x="{place[0]:.0f}" y="{place[1]:.0f}" class="{look}">{words}</text>'


def bar(corner: tuple[float, float], width: float, look: str) -> str:
    """Return a bar."""
    x, y = corner
    return f'<rect x="{x:.0f}" y="{y:.0f}" width="{width:.0f}" height="26" class="{look}"/>'


def main() -> None:
    """Measure all, print a table, and draw the picture if a file is given."""
    arguments = argparse.ArgumentParser(
        description="Measures when a holder learns of a frozen server."
    )
    arguments.add_argument("--ttl", type=float, default=10, help="of the lock, in seconds")
    arguments.add_argument("--write", type=Path, help="the file for the picture")
    given = arguments.parse_args()
    print("| | the lease ends after | the holder is told after |\n|---|---:|---:|")
    results = []
    with tempfile.TemporaryDirectory() as build:
        for library, holder in holders(Path(build)).items():
            result = measure(library, holder, given.ttl)
            results.append(result)
            print(f"| {library} | {result.lease_ends:.1f} s | {result.told:.1f} s |", flush=True)
    if given.write:
        given.write.write_text(picture(results, given.ttl))


if __name__ == "__main__":
    main()
