"""The Python client on Windows, installed from its wheel."""

import sys
import textwrap
from pathlib import Path

import pytest

from conftest import CLIENTS, Conformance, named
from machine import IS_NATIVE, PROGRAMS, Child, Windows, Word, eventually, spell

PRELUDE = """
import asyncio, ctypes, os, sys, threading, time
import leasehold_lock
locks = leasehold_lock.connect()
"""


@pytest.fixture(autouse=True)
def _installed(windows: Windows, site: Path) -> None:
    windows.environment["PYTHONPATH"] = spell(site)


def python(windows: Windows, code: str) -> tuple[Word, ...]:
    return windows.python, "-W", "default", "-c", PRELUDE + textwrap.dedent(code)


def prints(windows: Windows, code: str, **variables: Word) -> list[str]:
    """Return the output of a program that must succeed without a warning."""
    ended = windows.run(*python(windows, code), **variables)
    assert (ended.code, ended.errors) == (0, ""), ended.errors
    return ended.lines


@pytest.mark.parametrize("way", ["", "--async", "--async --selector"])
def test_the_client_passes_the_conformance_suite(
    windows: Windows, conformance: Conformance, site: Path, way: str
) -> None:
    driver = CLIENTS / "python/tests/driver.py"
    packed = site.parents[1] / "Scripts/leasehold.exe"

    skipped = conformance(windows.python, driver, *way.split(), LEASEHOLD_PROGRAM=packed)

    reasons = {"the driver cannot do fork"}
    reasons |= {"the driver cannot do silence"} if way else set()
    reasons |= {"SQLite has no connection that could be cut"} if IS_NATIVE else set()
    assert {line.partition(": skipped: ")[2] for line in skipped} == reasons


def counted(file: Path, counters: list[Child]) -> int:
    file.write_text("0")
    assert [counter.line() for counter in counters] == ["ready"] * len(counters)
    for counter in counters:
        counter.tell("go")
    for counter in counters:
        counter.finish(600).output()
    return int(file.read_text())


@pytest.mark.parametrize(
    ("way", "workers"), [("threads", 20), ("proactor", 20), ("selector", 20), ("processes", 4)]
)
def test_workers_count_exactly(windows: Windows, way: str, workers: int) -> None:
    file = windows.folder / "counter"
    command = (*windows.script("count"), way, file, str(workers), "3")

    assert counted(file, [windows.start(*command) for _ in range(2)]) == 2 * workers * 3


def test_workers_with_different_locks_miscount(windows: Windows) -> None:
    file = windows.folder / "counter"
    counter = windows.start(*windows.script("count"), "proactor", file, "20", "3", "--own-locks")

    assert counted(file, [counter]) < 20 * 3


def test_windows_and_linux_share_one_counter_on_redis(windows: Windows, redis: str) -> None:
    file = windows.folder / "counter"
    linux = windows.environment | {"LEASEHOLD_URL": redis, "PYTHONDONTWRITEBYTECODE": "1"}
    linux |= {"PYTHONPATH": str(CLIENTS / "python/src"), "PYTHONPYCACHEPREFIX": ""}
    linux |= {"LEASEHOLD_PROGRAM": str(named("LEASEHOLD_PROGRAM"))}
    counters = []
    for way in ("threads", "proactor"):
        command = [sys.executable, str(PROGRAMS / "count.py"), way, str(file), "4", "25"]
        counters.append(Child(command, linux, windows.folder))
        windows.stack.callback(counters[-1].kill)
        command_there = (*windows.script("count"), way, file, "4", "25")
        counters.append(windows.start(*command_there, LEASEHOLD_URL=redis))

    assert counted(file, counters) == 4 * 4 * 25


def test_a_virtual_environment_finds_the_binary_of_its_wheel(windows: Windows, wheel: Path) -> None:
    del windows.environment["PYTHONPATH"]
    own = windows.folder / "my vénv/Scripts/python.exe"
    windows.run(windows.python, "-m", "venv", "--without-pip", own.parents[1]).output()
    pip = (windows.python, "-m", "pip", "--disable-pip-version-check", "--python", own)
    windows.run(*pip, "install", "--no-index", wheel).output()

    ended = windows.run(own, "-c", PRELUDE + "with locks.lock('a') as held: print(held.left > 0)")

    assert ended.output() == "True"


def test_an_installation_for_one_user_finds_its_binary(windows: Windows, wheel: Path) -> None:
    del windows.environment["PYTHONPATH"]
    base = windows.folder / "AppData"
    pip = (windows.python, "-m", "pip", "--disable-pip-version-check")
    windows.run(*pip, "install", "--no-index", "--user", wheel, PYTHONUSERBASE=base).output()

    code = PRELUDE + "with locks.lock('a') as held: print(held.left > 0)"
    ended = windows.run(windows.python, "-c", code, PYTHONUSERBASE=base)

    assert ended.output() == "True"


def test_a_process_that_exits_while_it_holds_locks_frees_them_silently(windows: Windows) -> None:
    code = """
        locks.lock("a", ttl=3600).acquire()
        async def hold(): await locks.lock("b", ttl=3600).__aenter__()
        loop = asyncio.new_event_loop()
        loop.run_until_complete(hold())
        loop.close()
    """

    prints(windows, code)

    rival = windows.agent()
    assert all("token" in rival.ask("acquire", name=name) for name in "ab")


def test_the_connections_of_a_process_share_an_agent_that_exits_with_them(windows: Windows) -> None:
    code = """
        locks = leasehold_lock.connect("memory:")
        async def is_free():
            try:
                async with locks.lock("a", timeout=0): return True
            except leasehold_lock.Busy: return False
        with locks.lock("a"): print(asyncio.run(is_free()))
        print(asyncio.run(is_free()))
        locks.close()
        [agent] = leasehold_lock._os.windows._agents.values()
        print(agent.wait(60))
    """

    assert prints(windows, code) == ["False", "True", "0"]


def test_a_request_larger_than_the_pipe_arrives(windows: Windows) -> None:
    code = """
        names = [f"{n:0500}" for n in range(400)]
        lock = leasehold_lock.connect("memory:").lock_all(names)
        with lock as held: print(len(held.tokens))
        async def hold():
            async with lock as held: print(len(held.tokens))
        asyncio.run(hold())
    """

    assert prints(windows, code) == ["400", "400"]


def test_a_hold_outlives_the_thread_that_acquired_it(windows: Windows) -> None:
    code = """
        holds = []
        thread = threading.Thread(target=lambda: holds.append(lock.__enter__()))
        lock = locks.lock("a")
        thread.start(), thread.join(), time.sleep(0.5)
        holds[0].check()
        print(holds[0].left > 0)
    """

    assert prints(windows, code) == ["True"]


def test_ctrl_c_interrupts_a_wait_and_spares_the_agent(windows: Windows) -> None:
    code = """
        with locks.lock("a") as held:
            try:
                with locks.lock("b"): pass
            except KeyboardInterrupt:
                time.sleep(1)
                held.check()
                print("still held")
    """
    rival = windows.agent()
    rival.ask("acquire", name="b")
    user = windows.start(*windows.script("console"), *python(windows, code))
    eventually(lambda: rival.ask("inspect", name="b")["lock"]["waiters"])

    user.tell("ctrl-c")

    assert user.finish().output() == "still held"


def test_the_agent_does_not_share_the_console(windows: Windows) -> None:
    code = """
        def sharing(): return ctypes.windll.kernel32.GetConsoleProcessList((ctypes.c_uint * 9)(), 9)
        before = sharing()
        with locks.lock("a"): print(before > 0, sharing() - before)
    """

    assert windows.run(*windows.script("console"), *python(windows, code)).output() == "True 0"


def test_a_killed_holder_frees_its_lock_long_before_the_ttl(windows: Windows) -> None:
    holder = windows.start(*python(windows, "with locks.lock('a', ttl=3600): input('held\\n')"))
    rival = windows.agent()
    assert holder.line() == "held"
    assert rival.ask("acquire", name="a", wait_ms=0)["busy"]

    holder.kill()

    assert "token" in rival.ask("acquire", name="a")


def test_processes_share_an_agent_on_a_named_pipe(windows: Windows) -> None:
    pipe = windows.shared_agent()
    windows.environment["LEASEHOLD_URL"] = "memory:"  # which only one agent shares
    code = "with locks.lock('a'): input('held\\n')"
    holder = windows.start(*python(windows, code), LEASEHOLD_AGENT=pipe)
    assert holder.line() == "held"

    code = "print(locks.lock('a').acquire(blocking=False))"
    assert prints(windows, code, LEASEHOLD_AGENT=pipe) == ["False"]
    holder.tell("")
    holder.finish().output()
    assert prints(windows, code, LEASEHOLD_AGENT=pipe) == ["True"]


@pytest.mark.parametrize(
    ("variable", "message"),
    [("LEASEHOLD_AGENT", "is a named pipe"), ("LEASEHOLD_PROGRAM", "cannot be started")],
)
def test_a_file_is_no_agent(windows: Windows, variable: str, message: str) -> None:
    file = windows.folder / "notes.txt"
    file.write_text("mine")
    code = "with locks.lock('a', timeout=0): pass"

    ended = windows.run(*python(windows, code), **{variable: file})

    assert "NoAgent" in ended.errors
    assert message in ended.errors
    assert file.read_text() == "mine"


def test_each_spelling_of_a_path_names_the_same_file(windows: Windows) -> None:
    windows.folder /= "100% Zoë 锁"
    windows.folder.mkdir()
    path = spell(windows.folder / "a b.db").replace("%", "%25")
    forward = path.replace("\\", "/")
    paths = ["a b.db", r".\a%20b.db", "a b.db?fs=any", path, path[2:], forward, f"///{forward}"]
    code = f"""
        with leasehold_lock.connect("sqlite:a b.db").lock("a"):
            for path in {paths!a}:
                print(leasehold_lock.connect("sqlite:" + path).lock("a").acquire(blocking=False))
    """

    assert prints(windows, code) == ["False"] * len(paths)
    assert (windows.folder / "a b.db").exists()
