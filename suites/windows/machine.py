"""Runs Windows programs: natively on Windows, and elsewhere under Wine."""

import json
import os
import queue
import shutil
import subprocess
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

IS_NATIVE = sys.platform == "win32"

LIMIT = 120.0
"""How many seconds a test waits for something that should happen soon."""

PROGRAMS = Path(__file__).with_name("programs")

Word = str | Path
"""A part of a command. A `Path` is passed as Windows spells it."""


def spell(word: Word) -> str:
    """Return a word as a Windows program must see it. Wine shows all files on drive Z."""
    if isinstance(word, Path) and not IS_NATIVE:
        return "Z:" + str(word.absolute()).replace("/", "\\")
    return str(word)


def eventually(condition: Callable[[], object]) -> None:
    """Wait until a condition holds."""
    give_up = time.monotonic() + LIMIT
    while not condition():
        assert time.monotonic() < give_up
        time.sleep(0.05)


class Child:
    """A process on pipes. Under Wine, Python cannot start with a file as a standard stream."""

    def __init__(self, command: Sequence[str], environment: dict[str, str], folder: Path) -> None:
        pipe = subprocess.PIPE
        self.process = subprocess.Popen(
            command, stdin=pipe, stdout=pipe, stderr=pipe, env=environment, cwd=folder
        )
        self.errors = ""
        """What it has written to standard error so far."""
        self._lines: queue.SimpleQueue[str | None] = queue.SimpleQueue()
        self._error_reader = threading.Thread(target=self._read_errors, daemon=True)
        self._error_reader.start()
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self) -> None:
        assert self.process.stdout
        with self.process.stdout as lines:
            for line in lines:
                self._lines.put(line.decode(errors="replace").rstrip("\r\n"))
        self._lines.put(None)

    def _read_errors(self) -> None:
        assert self.process.stderr
        with self.process.stderr as lines:
            for line in lines:
                self.errors += line.decode(errors="replace")

    def line(self) -> str:
        """Return the next line of its output."""
        line = self._lines.get(timeout=LIMIT)
        if line is None:
            self._lines.put(None)
            raise AssertionError(f"the output has ended: {self.finish()}")
        return line

    def tell(self, line: str) -> None:
        """Write a line to its input."""
        assert self.process.stdin
        self.process.stdin.write(line.encode() + b"\n")
        self.process.stdin.flush()

    def ask(self, verb: str, **fields: object) -> Any:
        """Send a request to an agent, and return the next message."""
        self.tell(json.dumps({"id": time.time_ns() // 1000, "do": verb, **fields}))
        return json.loads(self.line())

    def finish(self, limit: float = LIMIT) -> Ended:
        """Close its input, and wait until it has exited."""
        self._close_input()
        code = self.process.wait(limit)
        self._error_reader.join(LIMIT)
        return Ended(code, list(iter(lambda: self._lines.get(timeout=LIMIT), None)), self.errors)

    def kill(self) -> None:
        """Kill this process only, as `taskkill /F` does."""
        self.process.kill()
        self.process.wait()
        self._close_input()

    def _close_input(self) -> None:
        assert self.process.stdin
        with suppress(OSError):  # it has exited
            self.process.stdin.close()


@dataclass(frozen=True)
class Ended:
    """The exit code and the output of a process. Wine passes on the lowest byte of the code."""

    code: int
    lines: list[str]
    errors: str

    def output(self) -> str:
        """Require success, and return the standard output."""
        assert self.code == 0, "\n".join([f"exit code {self.code}", *self.lines, self.errors])
        return "\n".join(self.lines)

    def json(self) -> Any:
        """Require success, and return the standard output as JSON."""
        return json.loads(self.output())


@dataclass
class Windows:
    """A Windows machine with `leasehold.exe` and Python. Closing `stack` kills its processes."""

    program: Path
    python: Path
    environment: dict[str, str]
    folder: Path
    """The working directory of its processes."""
    stack: ExitStack

    def start(self, *command: Word, **variables: Word) -> Child:
        """Start a program."""
        words = [*([] if IS_NATIVE else ["wine"]), *map(spell, command)]
        environment = self.environment | {name: spell(each) for name, each in variables.items()}
        child = Child(words, environment, self.folder)
        self.stack.callback(child.kill)
        return child

    def run(self, *command: Word, **variables: Word) -> Ended:
        """Run a program to its end."""
        return self.start(*command, **variables).finish()

    def leasehold(self, *arguments: Word, **variables: Word) -> Ended:
        """Run `leasehold.exe` to its end."""
        return self.run(self.program, *arguments, **variables)

    def script(self, name: str) -> tuple[Word, ...]:
        """Return the command that starts a file of `programs`."""
        return self.python, PROGRAMS / f"{name}.py"

    def agent(self, url: str | None = None) -> Child:
        """Start an agent on pipes, which answers without the delay of a new process."""
        agent = self.start(self.program, "agent")
        assert "version" in agent.ask("hello", version=2, **({"url": url} if url else {}))
        return agent

    def shared_agent(self) -> str:
        """Start an agent on a named pipe, and return the pipe once it exists."""
        pipe = rf"\\.\pipe\leasehold-test-{uuid.uuid4()}"
        self.start(self.program, "agent", "--socket", pipe)
        probe = f"open({pipe!r}, 'r+b', buffering=0).close()"
        eventually(lambda: self.run(self.python, "-IS", "-c", probe).code == 0)
        return pipe


def install(folder: Path, *packages: str) -> Path:
    """Return a folder with conda-forge's packages for Windows. Download them unless it has them."""
    stamp, wanted = folder / "installed", " ".join(packages)
    if not stamp.exists() or stamp.read_text() != wanted:
        shutil.rmtree(folder, ignore_errors=True)
        create = ["micromamba", "create", "--yes", "--quiet", "--platform", "win-64"]
        subprocess.run([*create, "-p", str(folder), "-c", "conda-forge", *packages], check=True)
        stamp.write_text(wanted)
    return folder


def install_python(cache: Path) -> Path:
    """Return Python for Windows, with pip."""
    return install(cache / "python", "python=3.15", "pip") / "python.exe"


@contextmanager
def wine(cache: Path, program: Path) -> Iterator[dict[str, str]]:
    """Boot a Wine prefix, and return its environment variables. End its processes afterwards."""
    prefix = cache / "prefix"
    prefix.mkdir(parents=True, exist_ok=True)
    variables = {"WINEPREFIX": str(prefix), "WINEDEBUG": "-all", "LC_ALL": "C.UTF-8"}
    # Python's `platform` crashes in the WMI of Wine 8, and the debugger exits with 0 after a crash.
    disabled = "mscoree,mshtml,wbemprox,winedbg.exe,winemenubuilder.exe"
    variables |= {"WINEDLLOVERRIDES": f"{disabled}=", "DISPLAY": ""}

    def run(*command: str) -> int:
        null = subprocess.DEVNULL  # Wine's services would keep a pipe open
        environment = os.environ | variables
        return subprocess.call(command, env=environment, stdin=null, stdout=null, stderr=null)

    # The server must persist: its restart is a reboot, after which SQLite forgets all locks.
    assert run("wineserver", "--persistent") == 0, f"another test run is using {prefix}"
    try:
        assert run("wine", "winecfg", "-v", "win10") == 0
        # Wine 8 lacks this library, which programs in Rust and Go need.
        if (library := program.with_name("bcryptprimitives.dll")).exists():
            shutil.copy(library, prefix / "drive_c/windows/system32")
        yield variables
    finally:
        run("wineserver", "--kill")
        run("wineserver", "--wait")
