"""Forks, signals, and processes that are killed or stopped. Safety itself is in `test_check.py`."""

import os
import pty
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest
import redis

import leasehold_lock
from conftest import LIMIT, PRELUDE, SHORT_TTL, Start, eventually, has_exited, redis_server
from leasehold_lock import InvalidRequest, Locks, Unavailable

SOON = 10.0
"""Far less than the ttl, which these tests must not wait for."""


def enter(locks: Locks, name: str, since: float, limit: float = SOON) -> None:
    """Get the lock soon after `since`."""
    with locks.lock(name, timeout=LIMIT):
        assert time.monotonic() - since < limit


def test_a_forked_child_does_not_hold_the_lock_of_its_parent(start: Start, name: str) -> None:
    child = start(f"""
        with locks.lock({name!r}) as held:
            if os.fork() == 0:
                try: held.check()
                except Lost: say("lost")
                try:
                    with locks.lock({name!r}, timeout=0): pass
                except Busy: say("busy")
                os._exit(0)
            os.wait()
            held.check()
            say("held")
    """)
    for line in ("lost", "busy", "held"):
        child.says(line)


def test_a_forked_daemon_does_not_keep_the_lock_of_a_killed_parent(
    start: Start, locks: Locks, name: str
) -> None:
    parent = start(f"""
        with locks.lock({name!r}) as held:
            if os.fork() == 0:
                os.setsid()  # the agent would wait for a child in the session
                say(os.getpid())
                time.sleep(60)
                os._exit(0)
            time.sleep(60)
    """)
    child = int(parent.line())
    try:
        enter(locks, name, parent.kill())
    finally:
        os.kill(child, signal.SIGKILL)


def test_a_process_may_fork_while_its_threads_use_locks(start: Start) -> None:
    child = start("""
        import warnings; warnings.simplefilter("ignore")
        def work():
            while not ended:
                with locks.lock("shared") as held: held.check()
        ended = []
        threads = [threading.Thread(target=work) for _ in range(8)]
        for thread in threads: thread.start()
        children = []
        for number in range(25):
            child = os.fork()
            if child == 0:
                signal.alarm(30)
                with locks.lock("own"): pass
                with locks.lock("shared") as held: held.check()
                os._exit(0)
            children.append(child)
        say({os.waitpid(child, 0)[1] for child in children})
        ended.append(True)
        for thread in threads: thread.join()
        say("done")
    """)
    child.says("{0}", 60)
    child.says("done")


def test_a_child_that_is_forked_while_the_agent_starts_keeps_no_socket_of_it(
    start: Start, tmp_path: Path
) -> None:
    program, begun, forked = (tmp_path / name for name in ("leasehold", "begun", "forked"))
    program.write_text(f"""#!/bin/sh
        touch {begun}
        until [ -e {forked} ]; do sleep 0.01; done
        exec {leasehold_lock._program.find_program()} "$@"
    """)
    program.chmod(0o700)
    child = start(
        f"""
        import pathlib, warnings; warnings.simplefilter("ignore")
        def use():
            with locks.lock("a"): say("in")
        thread = threading.Thread(target=use)
        thread.start()
        while not os.path.exists({str(begun)!r}): time.sleep(0.01)
        if os.fork() == 0: time.sleep(60); os._exit(0)
        pathlib.Path({str(forked)!r}).touch()
        thread.join()
        locks.close()
        address = leasehold_lock._pool.own_agent._own
        while True:
            try: leasehold_lock._os.unix.connect(address).close()
            except ConnectionRefusedError: say("the agent has ended"); break
            time.sleep(0.01)
        """,
        LEASEHOLD_PROGRAM=str(program),
    )
    child.says("in")
    child.says("the agent has ended")


def test_a_signal_handler_may_take_a_lock_while_the_agent_starts(
    start: Start, tmp_path: Path
) -> None:
    program = tmp_path / "leasehold"
    program.write_text(f"""#!/bin/sh
        [ -e {program}.begun ] || {{ touch {program}.begun; kill -USR1 $PPID; sleep 0.5; }}
        exec {leasehold_lock._program.find_program()} "$@"
    """)
    program.chmod(0o700)
    child = start(
        """
        def handle(*_):
            with locks.lock("b"): say("handled")
        signal.signal(signal.SIGUSR1, handle)
        with locks.lock("a"): say("in")
        """,
        LEASEHOLD_PROGRAM=str(program),
    )
    child.says("handled")
    child.says("in")


def test_os_wait_finds_no_agent(start: Start) -> None:
    child = start("""
        with locks.lock("a"): pass
        try: os.wait()
        except ChildProcessError: say("no child")
    """)
    child.says("no child")


def on_a_terminal(code: str) -> tuple[int, int]:
    """Run Python as the foreground job of a terminal. Return its process and the terminal."""
    terminal, end = pty.openpty()
    command = [sys.executable, "-u", "-c", "import os; os.login_tty(0)\n" + PRELUDE + code]

    # `pty.fork` warns if an earlier test has left a thread.
    as_input = (os.POSIX_SPAWN_DUP2, end, 0)
    process = os.posix_spawn(sys.executable, command, os.environ, file_actions=[as_input])
    os.close(end)
    return process, terminal


def read_until(terminal: int, text: bytes) -> None:
    seen = b""
    while text not in seen:
        seen += os.read(terminal, 1)  # what follows is for the next call


def test_ctrl_c_lets_the_body_clean_up_under_its_lock(
    url: str, locks: Locks, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("LEASEHOLD_URL", url)
    process, terminal = on_a_terminal(f"""
with locks.lock({name!r}) as held:
    try:
        say("in")
        # A signal that arrives just before a sleep begins is handled only after that sleep.
        while True: time.sleep(0.01)
    finally:
        time.sleep(0.5)
        held.check()
        say("cleaned up")
""")
    try:
        read_until(terminal, b"in")
        os.write(terminal, b"\x03")
        since = time.monotonic()
        read_until(terminal, b"cleaned up")
        read_until(terminal, b"KeyboardInterrupt")
        enter(locks, name, since)
    finally:
        os.kill(process, signal.SIGKILL)
        os.waitpid(process, 0)
        os.close(terminal)


def test_ctrl_c_ends_a_wait(start: Start, locks: Locks, name: str) -> None:
    with locks.lock(name):
        child = start(f"""
            try:
                with locks.lock({name!r}): pass
            except KeyboardInterrupt: say("interrupted")
            with locks.lock("another"): say("goes on")
            time.sleep(60)
        """)
        eventually(lambda: locks.inspect(name).waiters)
        child.kill(signal.SIGINT)
        child.says("interrupted")
        child.says("goes on")
    enter(locks, name, time.monotonic())


@pytest.mark.parametrize("end", ["sys.exit()", "os._exit(0)", "os.kill(os.getpid(), 15)", "pass"])
def test_a_process_that_ends_frees_its_locks(
    start: Start, locks: Locks, name: str, end: str
) -> None:
    child = start(f"""
        inside = threading.Event()
        def work():
            with locks.lock({name!r}):
                inside.set()
                time.sleep(60)
        threading.Thread(target=work, daemon=True).start()
        inside.wait()
        say("ends")
        {end}
    """)
    child.says("ends")
    enter(locks, name, time.monotonic())


def test_a_program_leaves_no_connection_for_python_to_close(url: str) -> None:
    code = f"""
locks = leasehold_lock.connect({url!r})
with locks.lock("a"): pass
async def main():
    async with locks.lock("a"): pass
asyncio.run(main())
loop = asyncio.new_event_loop()
loop.run_until_complete(main())
locks.close()
loop.close()
"""
    command = [sys.executable, "-X", "dev", "-c", PRELUDE + code]
    ended = subprocess.run(command, capture_output=True, text=True)
    assert (ended.returncode, ended.stderr) == (0, "")


def test_the_agent_ends_with_its_process(start: Start) -> None:
    child = start("""
        with locks.lock("a"): say("in")
        time.sleep(60)
    """)
    child.says("in")
    agent = child.agent()
    child.kill()
    eventually(lambda: has_exited(agent))


def test_the_output_of_a_process_ends_with_it_also_if_the_store_is_down(tmp_path: Path) -> None:
    with redis_server(tmp_path) as (url, server):
        code = f"""
lock = leasehold_lock.connect({url!r}).lock("a")
lock.__enter__()
os.kill({server.pid}, signal.SIGKILL)
say(time.monotonic())
"""
        command = [sys.executable, "-c", PRELUDE + code]
        output = subprocess.run(command, capture_output=True, check=True).stdout
        assert time.monotonic() - float(output) < SOON


def test_after_an_error_the_next_lock_waits_until_the_store_is_back(tmp_path: Path) -> None:
    with redis_server(tmp_path) as (url, server), leasehold_lock.connect(url) as locks:
        with locks.lock("a"):
            pass
        server.kill()
        server.wait()
        with pytest.raises(Unavailable):
            locks.lock("a", timeout=0.5).__enter__()
        restarted: list[subprocess.Popen[bytes]] = []
        restart = threading.Timer(0.5, lambda: restarted.append(subprocess.Popen(server.args)))
        restart.start()
        try:
            with locks.lock("a", timeout=LIMIT) as held:
                held.check()
        finally:
            restart.join()
            restarted[0].kill()
            restarted[0].wait()


@pytest.mark.parametrize("seconds", [SHORT_TTL + 0.2, pytest.param(40, marks=pytest.mark.long)])
def test_a_held_gil_keeps_the_lock(start: Start, name: str, seconds: float) -> None:
    child = start(f"""
        leasehold_lock._lease.CHECK_TIMEOUT = leasehold_lock._lease.LATE_CHECK_TIMEOUT = 30
        with locks.lock({name!r}, ttl={max(seconds / 3, SHORT_TTL)}) as held:
            say("in")
            hold_the_gil({seconds})
            held.check()
        async def main():
            async with locks.lock({name!r}, ttl={max(seconds / 3, SHORT_TTL)}) as held:
                hold_the_gil({seconds})
                await asyncio.sleep(0.1)
                await held.check()
        asyncio.run(main())
        say("held")
    """)
    child.says("in")
    child.says("held", 2 * seconds + LIMIT)


def test_a_subprocess_does_not_inherit_the_lock(start: Start, locks: Locks, name: str) -> None:
    child = start(f"""
        import subprocess
        with locks.lock({name!r}):
            # The agent would wait for a child in the session.
            sleep = subprocess.Popen(
                ["sleep", "60"], close_fds=False, stdout=subprocess.DEVNULL, start_new_session=True
            )
            say(sleep.pid)
            sleep.wait()
    """)
    sleep = int(child.line())
    try:
        enter(locks, name, child.kill())
    finally:
        os.kill(sleep, signal.SIGKILL)


def test_after_a_killed_process_the_lock_delay_keeps_others_out(
    start: Start, locks: Locks, name: str
) -> None:
    child = start(f"""
        with locks.lock({name!r}, lock_delay=1): say("in"); time.sleep(60)
    """)
    child.says("in")
    since = child.kill()
    enter(locks, name, since)
    assert time.monotonic() - since >= 1


def test_locks_that_the_store_cannot_release_delay_no_other_of_a_killed_process(
    start: Start, locks: Locks, url: str, name: str
) -> None:
    child = start(f"""
        from contextlib import AsyncExitStack
        async def main():
            async with AsyncExitStack() as stack:
                for number in range(9):
                    lock = locks.lock(f"{name}:{{number}}", lock_delay=0.1)
                    await stack.enter_async_context(lock)
                say("in")
                await asyncio.sleep(60)
        asyncio.run(main())
    """)
    child.says("in")
    broken = [f"leasehold:{name}:{number}" for number in range(3)]
    with redis.Redis.from_url(url) as client:
        for key in broken:
            client.delete(key)
            client.rpush(key, "no lock")
        since = child.kill()
        for number in range(3, 9):
            enter(locks, f"{name}:{number}", since)
        client.delete(*broken)


def test_a_name_that_is_no_text_is_an_error_that_says_so(locks: Locks) -> None:
    for name in (7, None, b"a"):
        for lock in (locks.lock(name), locks.lock_all([name])):  # type: ignore[arg-type,list-item]
            with pytest.raises(InvalidRequest, match="must be a string"):
                lock.__enter__()
    with pytest.raises(InvalidRequest, match="one name"):
        locks.lock_all([])


def test_a_cooldown_that_was_not_stored_is_logged(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    with redis_server(tmp_path) as (url, server), leasehold_lock.connect(url) as locks:
        with locks.lock("job", ttl=6, min_hold=60):
            server.kill()
            server.wait()
            # The agent retries for longer than it may take for other answers.
            monkeypatch.setattr("leasehold_lock._protocol.RESPONSE_TIMEOUT", 2.0)

        assert "the cooldown of job may not have been stored" in caplog.text
