"""`leasehold run` and `elect` on Windows.

Most tests start a `Tree` of processes under a lock, and check that it is gone before a *rival*, a
separate agent, gets that lock. Each process of the tree keeps a socket to the test open, so the
test sees its exit at once.
"""

import json
import select
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from urllib.parse import urlsplit

import pytest

from machine import IS_NATIVE, PROGRAMS, Windows, Word, eventually

TRIALS = range(20)

TTL = "10s"
"""On a busy machine, Wine takes seconds to start a command, and `run` refuses a late start."""

LOST = 70
"""The exit code of `run` after it has lost its lock."""


class Tree:
    """A command under `run`, with an orphaned descendant. Both ignore Ctrl-C and Ctrl-Break."""

    def __init__(self, windows: Windows, *arguments: Word) -> None:
        with socket.create_server(("127.0.0.1", 0)) as server:
            command = (windows.python, "-IS", PROGRAMS / "tree.py", str(server.getsockname()[1]))
            self.run = windows.start(windows.program, *arguments, "--", *command)
            self._processes = [windows.stack.enter_context(self._accept(server)) for _ in range(2)]
        assert self.alive() == 2

    def _accept(self, server: socket.socket) -> socket.socket:
        def is_connecting() -> bool:
            assert self.run.process.poll() is None, self.run.finish()
            return bool(select.select([server], [], [], 0)[0])

        eventually(is_connecting)
        return server.accept()[0]

    def alive(self) -> int:
        """Return how many of its processes run."""
        return 2 - len(select.select(self._processes, [], [], 0)[0])


class Gate:
    """A relay to Redis that can freeze, so that a rival can still reach the server."""

    def __init__(self, redis: str, stack: ExitStack) -> None:
        self.is_frozen = False
        self._port, self._stack = urlsplit(redis).port, stack
        self._server = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.url = f"redis://127.0.0.1:{self._server.getsockname()[1]}"
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                near = self._stack.enter_context(self._server.accept()[0])
                far = self._stack.enter_context(socket.create_connection(("127.0.0.1", self._port)))
                for ends in ((near, far), (far, near)):
                    threading.Thread(target=self._copy, args=ends, daemon=True).start()

    def _copy(self, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            while (data := source.recv(1 << 16)) and not self.is_frozen:
                sink.sendall(data)


@pytest.fixture
def gate(redis: str) -> Iterator[Gate]:
    with ExitStack() as stack:
        yield Gate(redis, stack)


@pytest.mark.parametrize("trial", TRIALS)
def test_the_tree_is_gone_before_a_frozen_redis_passes_the_lock_on(
    windows: Windows, redis: str, gate: Gate, trial: int
) -> None:
    name, rival = f"frozen-{trial}", windows.agent(redis)
    tree = Tree(windows, "run", name, "--ttl", TTL, "--url", gate.url)
    time.sleep(trial / 6)  # each phase of the renewals

    gate.is_frozen = True
    grant = rival.ask("acquire", name=name)

    assert tree.alive() == 0
    assert "token" in grant
    assert tree.run.finish().code == LOST


@pytest.mark.parametrize("trial", TRIALS)
def test_the_tree_is_gone_before_the_lock_of_a_killed_run_passes_on(
    windows: Windows, trial: int
) -> None:
    rival = windows.agent()
    tree = Tree(windows, "run", "a", "--ttl", TTL)
    assert rival.ask("acquire", name="a", wait_ms=0)["busy"]

    tree.run.kill()
    grant = rival.ask("acquire", name="a")

    assert tree.alive() == 0
    assert "token" in grant


def test_a_tree_outlives_its_lease_without_the_protection(
    windows: Windows, redis: str, gate: Gate
) -> None:
    rival = windows.agent(redis)
    tree = Tree(windows, "run", "control", "--ttl", TTL, "--url", gate.url, "--on-lost", "warn")

    gate.is_frozen = True

    assert "token" in rival.ask("acquire", name="control")
    assert tree.alive() == 2


def test_the_tree_is_gone_before_the_lease_in_a_locked_sqlite_file_expires(
    windows: Windows,
) -> None:
    lock = "import sqlite3; input(); file = sqlite3.connect('locks.db', timeout=60); "
    lock += "file.execute('BEGIN IMMEDIATE'); input('locked\\n')"
    freezer = windows.start(windows.python, "-c", lock)
    tree = Tree(windows, "run", "a", "--ttl", TTL)

    freezer.tell("")
    assert freezer.line() == "locked"
    time.sleep(float(TTL[:-1]))

    assert tree.alive() == 0
    assert tree.run.finish().code == LOST


def test_the_tree_is_gone_before_the_lock_of_a_suspended_run_passes_on(
    windows: Windows, redis: str
) -> None:
    # 0x800 is the access right PROCESS_SUSPEND_RESUME.
    suspend = "import _winapi, ctypes; process = _winapi.OpenProcess(0x800, False, int(input())); "
    suspend += "print(ctypes.windll.ntdll.NtSuspendProcess(process))"
    rival, debugger = windows.agent(redis), windows.start(windows.python, "-c", suspend)
    tree = Tree(windows, "run", "suspended", "--ttl", TTL, "--url", redis)
    assert rival.ask("acquire", name="suspended", wait_ms=3000)["busy"]

    debugger.tell(str(rival.ask("inspect", name="suspended")["lock"]["holders"][0]["pid"]))

    assert debugger.line() == "0"
    assert "token" in rival.ask("acquire", name="suspended")
    assert tree.alive() == 0


def test_a_healthy_run_outlasts_its_ttl_and_a_revoked_one_ends(windows: Windows) -> None:
    rival = windows.agent()
    tree = Tree(windows, "run", "a", "--ttl", TTL)
    assert rival.ask("acquire", name="a", wait_ms=15_000)["busy"]
    assert tree.alive() == 2

    windows.leasehold("release", "a", "--force").output()

    assert "token" in rival.ask("acquire", name="a")
    assert tree.alive() == 0
    assert tree.run.finish().code == LOST


def test_ctrl_c_reaches_the_command_while_it_still_has_the_lock(windows: Windows) -> None:
    code = """if True:
        import os, sys, time
        try:
            print("working")
            while True: time.sleep(0.05)
        except KeyboardInterrupt:
            print("cleaning up")
            while not os.path.exists("done"): time.sleep(0.05)
            sys.exit(3)
    """
    rival = windows.agent()
    run = (windows.program, "run", "a", "--", windows.python, "-c", code)
    user = windows.start(*windows.script("console"), *run)
    assert user.line() == "working"

    user.tell("ctrl-c")

    assert user.line() == "cleaning up"
    assert rival.ask("acquire", name="a", wait_ms=1000)["busy"]
    (windows.folder / "done").touch()
    assert user.finish().code == 3
    assert "token" in rival.ask("acquire", name="a", wait_ms=0)


ARGUMENTS = ["a b", "", "a&echo>injected", "a|b", "(x)", "a^b", "%OS%", "C:\\dir\\", "a;b,c=d"]


def test_a_program_gets_its_arguments_unchanged(windows: Windows) -> None:
    arguments = [*ARGUMENTS, 'say "hi"', 'x\\"', "Zoë 锁", "*"]
    echo = (windows.python, "-c", "import json, sys; print(json.dumps(sys.argv[1:]))")

    assert windows.leasehold("run", "a", "--", *echo, *arguments).json() == arguments


@pytest.mark.parametrize("command", ["my job.cmd", "my job.bat", "my job"])
def test_a_batch_file_gets_its_arguments_as_text(windows: Windows, command: str) -> None:
    (windows.folder / "echo.py").write_text("import json, sys; print(json.dumps(sys.argv[1:]))")
    file = windows.folder / (command if "." in command else f"{command}.cmd")
    file.write_bytes(b'@set OS=inside\r\n@"%PYTHON%" echo.py %*\r\n')

    ended = windows.leasehold("run", "a", "--", f".\\{command}", *ARGUMENTS, PYTHON=windows.python)

    # Wine expands `%*` twice. The value shows that `%OS%` reached the batch file as text.
    assert ended.json() == [
        each if IS_NATIVE else each.replace("%OS%", "inside") for each in ARGUMENTS
    ]
    assert not (windows.folder / "injected").exists()


def test_a_line_for_cmd_may_have_quotes(windows: Windows) -> None:
    (windows.folder / "a b.txt").write_text("second")

    ended = windows.leasehold("run", "a", "--", "cmd", "/c", 'echo first&& type "a b.txt"')

    assert ended.output() == "first\nsecond"


@pytest.mark.parametrize(
    ("command", "hint"), [("mkdir", "-- cmd /c mkdir"), ("job.ps1", "-- powershell -File job.ps1")]
)
def test_a_command_that_needs_another_program_gets_a_hint(
    windows: Windows, command: str, hint: str
) -> None:
    assert hint in windows.leasehold("run", "a", "--", command).errors


@pytest.mark.parametrize("code", [0, 1, 42, 256, 3010, 0xC0000005])
def test_the_exit_code_is_that_of_the_command(windows: Windows, code: int) -> None:
    call = "import subprocess, sys; print(subprocess.call(sys.argv[1:]))"
    end = f"import ctypes; ctypes.windll.kernel32.ExitProcess({code})"
    run = (windows.program, "run", "a", "--", windows.python, "-c", end)

    assert windows.run(windows.python, "-c", call, *run).output() == str(code)


def test_each_failure_has_its_exit_code(windows: Windows) -> None:
    (windows.folder / "text.exe").write_text("no program")
    windows.leasehold("acquire", "taken", "--ttl", "1h").output()
    sleep = (windows.python, "-c", "import time; time.sleep(600)")

    assert windows.leasehold("run", "a", "--", "no-such-command").code == 127
    assert windows.leasehold("run", "a", "--", windows.folder / "text.exe").code == 126
    assert windows.leasehold("run", "a", "--max-runtime", "1s", "--", *sleep).code == 124
    assert windows.leasehold("run", "taken", "--wait", "0s", "--", *sleep).code == 75
    assert windows.leasehold("run", "a").code == 64


def test_the_command_gets_the_input_the_name_and_the_token(windows: Windows) -> None:
    code = "import os; print(input(), os.environ['LEASEHOLD_NAME'], os.environ['LEASEHOLD_TOKEN'])"
    report = windows.folder / "réport 1.json"
    run = windows.start(
        windows.program, "run", "锁", "--report", report, "--", windows.python, "-c", code
    )

    run.tell("hello")

    line, name, token = run.finish().output().split()
    assert (line, name) == ("hello", "锁")
    assert token in json.dumps(json.loads(report.read_bytes()))


def test_a_nested_run_joins_the_outer_hold(windows: Windows) -> None:
    inner = (windows.program, "run", "a", "--wait", "0s", "--", "cmd", "/c", "echo inside")

    assert windows.leasehold("run", "a", "--", *inner).output() == "inside"


def test_a_stranger_with_the_variables_of_a_run_does_not_join_it(windows: Windows) -> None:
    code = "import os; input(os.environ['LEASEHOLD_HELD'] + '\\n')"
    outer = windows.start(windows.program, "run", "a", "--", windows.python, "-c", code)

    inner = ("run", "a", "--wait", "0s", "--", "cmd", "/c", "echo inside")
    ended = windows.leasehold(*inner, LEASEHOLD_HELD=outer.line())

    assert (ended.code, ended.lines) == (75, [])


def test_a_candidate_takes_over_from_a_killed_leader(windows: Windows) -> None:
    leader = Tree(windows, "elect", "a", "--ttl", TTL)
    lead = (windows.python, "-c", "input('leading\\n')")
    candidate = windows.start(windows.program, "elect", "a", "--", *lead)

    leader.run.kill()

    assert candidate.line() == "leading"
    assert leader.alive() == 0
