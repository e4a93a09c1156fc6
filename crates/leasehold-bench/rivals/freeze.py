"""Freezes a Redis server, and measures when each library tells the holder of a lock.

    cargo xtask python    # installs what this needs
    target/python/bin/python crates/leasehold-bench/rivals/freeze.py --write FILE.svg

A lease expires one TTL after its last renewal. From then on another process may have the lock.
`holders.py` describes the holders.
"""

import argparse
import signal
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

import redis
from holders import free_port, holder_commands, next_word, running_holder, running_server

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


def measure(library: str, command: list[str], ttl: float) -> Result:
    """Let a holder work, freeze its server, and wait until the holder is told."""
    port = free_port()
    with running_server(port) as server, running_holder(command, port, ttl) as holder:
        if next_word(holder, 60) != "held":
            raise RuntimeError(f"{library} got no lock")
        time.sleep(ttl / 2)

        # The key's name depends on the library. The other name has a negative PTTL.
        client = redis.Redis(port=port)
        lease_ends = max(client.pttl(key) for key in ("job", "leasehold:job")) / 1000
        server.send_signal(signal.SIGSTOP)
        frozen = time.monotonic()
        if next_word(holder, 20 * ttl) != "told":
            raise RuntimeError(f"{library} tells its holder nothing")
        return Result(library, lease_ends, time.monotonic() - frozen)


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
        for library, command in holder_commands(Path(build)).items():
            result = measure(library, command, given.ttl)
            results.append(result)
            print(f"| {library} | {result.lease_ends:.1f} s | {result.told:.1f} s |", flush=True)
    if given.write:
        given.write.write_text(picture(results, given.ttl))


if __name__ == "__main__":
    main()
