"""Builds and drives the buyers, which are one process per language.

A buyer finds its servers in LEASEHOLD_URL, POSTGRES_URL, MARIADB_URL and REDIS_URL, and reads one
command per line:

- `fenced STORE PURCHASE LOCK...` or `unfenced ...` buys one piece. The buyer prints `locked TOKEN`
  before its fence, and `read` after it has read the stock. After each, it waits for an empty line.
  The outcome is `sold`, `sold-out`, `stale`, or `lost` if Spring rolled back after a known loss.
- `guide EXAMPLE` runs code of the fencing guide. The outcome is `done` or `stale`.
"""

import os
import queue
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path

from builds import CLIENTS, SUITES, build_client, run_tool
from leasehold_lock._program import find_program

LANGUAGES = ["Rust", "Python", "Spring", "Node.js", "Go"]

RESPONSE_TIMEOUT = 120.0
"""In seconds. The first response includes the start of Spring."""

_JVM_OPTIONS = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData"]


def build(place: Path) -> dict[str, list[str]]:
    """Return the command of each buyer."""
    java, node = build_client("java"), build_client("node")

    # With -race, this shares its compiled packages with the Go tests.
    go_build = ["go", "build", "-race", "-buildvcs=false", "-o", f"{place}/go", "./buyer"]
    run_tool(go_build, cwd=CLIENTS / "go/dev")

    python_path = f"PYTHONPATH={SUITES}:{CLIENTS}/python/src:{SUITES}/languages"
    return {
        "Rust": [str(Path(find_program()).with_name("examples") / "buyer")],
        "Python": ["env", python_path, sys.executable, "-X", "utf8", "-m", "sale.buyer"],
        "Spring": ["java", *_JVM_OPTIONS, "-cp", _spring_class_path(java), "sale.Buyer"],
        "Node.js": ["node", str(node / "test/sale/buyer.mjs")],
        "Go": [f"{place}/go"],
    }


def _spring_class_path(java: Path) -> str:
    target = java / "spring-tests/boot-4/target"
    libraries = (target / "classpath").read_text()
    return f"{target}/test-classes:{libraries}"


class Buyer:
    """A running buyer."""

    def __init__(self, language: str, command: list[str], servers: dict[str, str]) -> None:
        self.language = language
        self.token = 0
        self._report: str | None = None
        """The last line of its current command, or `None` while it works."""

        self._process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            encoding="utf-8",
            process_group=0,
            env={**os.environ, **servers},
        )
        self._lines: queue.SimpleQueue[str] = queue.SimpleQueue()
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def _read(self) -> None:
        assert self._process.stdout
        for line in self._process.stdout:
            self._lines.put(line.strip())
        self._lines.put("exited")

    def send(self, line: str) -> None:
        print(line, file=self._process.stdin, flush=True)
        self._report = None

    def report(self, timeout: float = RESPONSE_TIMEOUT) -> str:
        """Wait until the buyer pauses or finishes."""
        if self._report is None:
            self._report = self._lines.get(timeout=timeout)
        return self._report

    def acquire(self, command: str) -> None:
        """Begin a purchase, and wait until the buyer has its locks."""
        self.send(command)

        assert self.report().startswith("locked "), f"{self.language}: {self.report()}"
        self.token = int(self.report().split()[1])

    def read_stock(self, *, may_block: bool = False) -> None:
        """Let the buyer fence and read. Behind another's fence, it should not get that far."""
        self.send("")

        if may_block:
            with suppress(queue.Empty):
                self.report(timeout=0.2)
        else:
            self.report()

    def finish(self) -> str:
        """Let the buyer run on, and return its outcome."""
        while self.report().startswith(("locked", "read")):
            self.send("")
        return self.report()

    def signal(self, number: int) -> None:
        os.killpg(self._process.pid, number)

    def close(self) -> None:
        with self._process:
            self.signal(signal.SIGKILL)
            self._reader.join()
