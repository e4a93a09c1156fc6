"""Builds and drives the tellers, each of which is a process that uses one data layer.

A teller reads one JSON command per line: a `scenario`, the `names` of its locks and their `ttl`.

- `example` fences and withdraws 10, with the manual's code if it has some for this layer.
- `pay` does so unless its `order` is paid.
- `savepoints` fences and withdraws in two savepoints, and rolls the second one back.
- `outside` fences outside a transaction.
- `concurrent`, in Node.js, runs two fences at once, and withdraws.
- `silent`, `lazy` and `catching`, in Node.js, are `example` with a function that returns no result,
  executes nothing, or hides its errors. In `nesting`, it wraps each statement in a savepoint, and
  in `building`, it returns its library's lazy query. In `one at a time`, it rejects overlapping
  calls.
- `rolling back`, `without savepoints` and `rolling back without savepoints`, in Node.js and Go,
  withdraw before and after a fence whose function rolls back after an error, cannot prepare a
  savepoint, or both. In Node's `nesting and restarting`, it also begins a new transaction.
- `reading`, in Node.js and Go, reads before it fences and withdraws.
- `unawaited`, in Node.js, writes and commits without waiting for its fence.
- `idle`, in Node.js and Go, is `example`, but reports `idle` after the fence, and waits for a line.
  `withdrawing` also withdraws before that fence.
- `writing` and `writing with a function`, in Node.js and Go, insert a row, fence and withdraw.
- `without variables`, in Node.js and Go, is like `without savepoints`, for a server such as TiDB.
- `interleaved`, in Node.js, withdraws five times during its fence.

It then reports the `outcome`: `done`, `stale`, `lost`, `invalid` or `failed`. Except in Node.js,
SIGINT cancels the command. Except in Rust, the report has all `warnings` so far.
"""

import json
import os
import queue
import signal
import subprocess
import sys
import threading
from collections.abc import Sequence
from functools import cached_property
from pathlib import Path

from builds import CLIENTS, SUITES, build_client, run_tool
from leasehold_lock._program import find_program
from orms.layers import DIESEL, SEA_ORM, Layer

LOCK = "account:7"
ORDER = 123

RESPONSE_TIMEOUT = 120.0
"""In seconds. The first response includes the start of the teller."""

_LONG_GO_LAYERS = ("gorm", "sqlx", "bun")


class Programs:
    """Builds or installs what a layer needs, when that layer is first used."""

    def __init__(self, place: Path) -> None:
        self._place = place

    def command(self, layer: Layer, url: str) -> list[str]:
        match layer.language:
            case "python":
                path = [CLIENTS / "python/src", SUITES / "languages"]
                if url.startswith("mysql") and ("Client" in layer.name or "django" in layer.name):
                    path.append(self._mysqlclient)

                settings = [f"PYTHONPATH={':'.join(map(str, path))}", f"DATABASE_URL={url}"]
                return ["env", *settings, sys.executable, "-m", "orms.teller", layer.name]
            case "node":
                is_library = layer.name.startswith("libraries/")
                folder = self._node_with_libraries if is_library else self._node
                return ["node", str(folder / "teller.mjs"), layer.name, url]
            case "go":
                is_library = layer.name.startswith(_LONG_GO_LAYERS)
                return [self._go_with_libraries if is_library else self._go, layer.name, url]
            case "rust":
                is_library = layer in (DIESEL, SEA_ORM)
                return [self._rust_with_libraries if is_library else self._rust, layer.name, url]

    def compatibility_test(self, language: str) -> list[str]:
        """Return the command of the program that fences with the names that the manual shows."""
        if language == "node":
            return ["node", str(self._node / "compatibility.mjs")]
        return [self._build_go("compatibility")]

    @cached_property
    def _mysqlclient(self) -> Path:
        """It has no wheel, and compiling it needs MariaDB's headers."""
        folder = self._place / "mysqlclient"
        requirements = Path(__file__).with_name("requirements.txt")

        options = ["--quiet", "--disable-pip-version-check", "--require-hashes", "--target", folder]
        run_tool([sys.executable, "-m", "pip", "install", *options, "--requirement", requirements])
        return folder

    @cached_property
    def _node(self) -> Path:
        return build_client("node") / "test/orms"

    @cached_property
    def _node_with_libraries(self) -> Path:
        run_tool(["npm", "run", "--silent", "setup"], cwd=self._node / "libraries")
        return self._node

    @cached_property
    def _rust(self) -> str:
        return str(Path(find_program()).with_name("examples") / "teller")

    @cached_property
    def _rust_with_libraries(self) -> str:
        target = CLIENTS.parent / "target/rust-orms"

        build = ["cargo", "build", "--quiet", "--target-dir", str(target)]
        run_tool(build, cwd=SUITES / "rust-orms")
        return str(target / "debug/orm-teller")

    @cached_property
    def _go(self) -> str:
        return self._build_go("teller")

    @cached_property
    def _go_with_libraries(self) -> str:
        return self._build_go("teller", tags="long")

    def _build_go(self, package: str, tags: str = "") -> str:
        program = str(self._place / f"{package}-{tags}")

        # With -race, this shares its compiled packages with the Go tests.
        build = ["go", "build", "-race", "-buildvcs=false", f"-tags={tags}", "-o", program]
        run_tool([*build, f"./{package}"], cwd=CLIENTS / "go/dev")
        return program


class Teller:
    """A running teller."""

    def __init__(self, command: list[str], store_url: str) -> None:
        self.detail = ""
        """The error of its last command."""
        self.warnings = ""
        """What its client has logged since the start."""

        self._process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            process_group=0,
            env={**os.environ, "LEASEHOLD_URL": store_url},
        )
        self._reports: queue.SimpleQueue[str] = queue.SimpleQueue()
        self._reader = threading.Thread(target=self._read)
        self._reader.start()

    def _read(self) -> None:
        assert self._process.stdout
        for line in self._process.stdout:
            self._reports.put(line)
        self._reports.put(json.dumps({"outcome": "exited", "detail": ""}))

    def play(self, scenario: str, names: Sequence[str] = (LOCK,)) -> str:
        """Return the outcome of a scenario."""
        self.begin(scenario, names)
        return self.outcome()

    def begin(self, scenario: str, names: Sequence[str] = (LOCK,), *, ttl: float = 60) -> None:
        command = {"scenario": scenario, "names": list(names), "ttl": ttl, "order": ORDER}
        print(json.dumps(command), file=self._process.stdin, flush=True)

    def outcome(self) -> str:
        """Wait for the next report."""
        report = json.loads(self._reports.get(timeout=RESPONSE_TIMEOUT))

        self.detail = report["detail"]
        self.warnings = report.get("warnings", "")
        return str(report["outcome"])

    def cancel(self) -> None:
        self._process.send_signal(signal.SIGINT)

    def stop(self) -> None:
        """Return once all its threads have stopped, since each does so only when it next runs."""
        os.killpg(self._process.pid, signal.SIGSTOP)
        os.waitid(os.P_PID, self._process.pid, os.WSTOPPED)

    def resume(self) -> None:
        os.killpg(self._process.pid, signal.SIGCONT)

    def close(self) -> None:
        with self._process:
            os.killpg(self._process.pid, signal.SIGKILL)
            self._reader.join()
