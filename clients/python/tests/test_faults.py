"""Forks, signals, and processes that are killed or stopped. Safety itself is in `test_check.py`."""

from __future__ import annotations

import json
import os
import pty
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
import redis

import leasehold_lock
from conftest import LIMIT, PRELUDE, SHORT_TTL, Start, eventually, has_exited, redis_server
from leasehold_lock import InvalidRequest, Locks, NoAgent, Unavailable, Unsupported
from leasehold_lock._connection import Call, Connection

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


def test_a_forked_child_does_not_keep_the_lock_of_a_killed_parent(
    start: Start, locks: Locks, name: str
) -> None:
    parent = start(f"""
        with locks.lock({name!r}) as held:
            child = os.fork()
            if child == 0:
                time.sleep(60)
                os._exit(0)
            say(child)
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
    process, terminal = pty.fork()
    if process == 0:
        os.execv(sys.executable, [sys.executable, "-u", "-c", PRELUDE + code])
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


def test_the_next_lock_starts_another_agent_if_one_was_killed(start: Start) -> None:
    child = start("""
        async def use():
            async with locks.lock("a"): pass
        async def main():
            await use()
            with locks.lock("a"): pass
            say("in")
            signal.sigwait([signal.SIGUSR1])
            await use()
            with locks.lock("a"): say("in again")
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
        asyncio.run(main())
    """)
    child.says("in")
    os.kill(child.agent(), signal.SIGKILL)
    child.kill(signal.SIGUSR1)
    child.says("in again")


def test_many_threads_go_on_after_their_agent_was_killed(start: Start) -> None:
    child = start("""
        sys.setswitchinterval(1e-5)
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
        inside, idle = threading.Barrier(16), threading.Barrier(17)
        errors = []
        def work(number):
            for _ in range(3):
                try:
                    with locks.lock(f"thread:{number}"): inside.wait(30)
                except Exception as error: errors.append(error)
                idle.wait()
                idle.wait()
        threads = [threading.Thread(target=work, args=[number]) for number in range(16)]
        for thread in threads: thread.start()
        for _ in range(3):
            idle.wait()
            say("idle")
            signal.sigwait([signal.SIGUSR1])
            idle.wait()
        for thread in threads: thread.join()
        say(errors)
    """)
    for _ in range(3):
        child.says("idle")
        os.kill(child.agent(), signal.SIGKILL)
        child.kill(signal.SIGUSR1)
    child.says("[]")


def test_the_loops_of_many_threads_share_the_next_agent(start: Start) -> None:
    child = start("""
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
        locks = leasehold_lock.connect("memory:")  # excludes only the clients of one agent
        killed = threading.Barrier(7)
        inside = most = 0
        async def work(number):
            global inside, most
            async with locks.lock(f"own:{number}"): pass
            for _ in range(2): await asyncio.to_thread(killed.wait)
            for _ in range(20):
                async with locks.lock("shared"):
                    inside += 1
                    most = max(most, inside)
                    await asyncio.sleep(0.001)
                    inside -= 1
        threads = [threading.Thread(target=asyncio.run, args=[work(n)]) for n in range(6)]
        for thread in threads: thread.start()
        killed.wait()
        say("in")
        signal.sigwait([signal.SIGUSR1])
        killed.wait()
        for thread in threads: thread.join()
        say(most)
    """)
    child.says("in")
    os.kill(child.agent(), signal.SIGKILL)
    child.kill(signal.SIGUSR1)
    child.says("1")


def serve_flooded_agent(listener: socket.socket, answers_pings: bool) -> None:
    """Report each lock as busy, but the lock `queued` only at the third ping."""
    client, _ = listener.accept()
    queued = pings = 0

    def respond(**response: object) -> None:
        client.sendall(json.dumps(response).encode() + b"\n")

    with client, client.makefile() as lines:
        for request in map(json.loads, lines):
            if request["do"] == "hello":
                respond(id=request["id"], version=2)
            elif request.get("name") == "queued":
                queued = request["id"]
            elif request["do"] == "acquire":
                respond(id=request["id"], busy=True)
            elif request["do"] == "check" and answers_pings:
                pings += 1
                if pings == 3:
                    respond(id=queued, busy=True)
                respond(id=request["id"], error="lost", message="no such hold")


@pytest.mark.parametrize("answers_pings", [True, False])
def test_a_non_blocking_acquire_waits_while_the_agent_responds(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, answers_pings: bool
) -> None:
    path = str(tmp_path / "socket")
    wait = Connection.wait

    def skip_timeouts(connection: Connection, call: Call) -> None:
        # Only an acquire has a lease.
        will_be_answered = answers_pings and call.lease is None
        call.until = call.sent + LIMIT if will_be_answered else call.sent
        wait(connection, call)

    with (
        socket.create_server(path, family=socket.AF_UNIX) as listener,
        leasehold_lock.connect("memory:", agent=path) as locks,
    ):
        arguments = (listener, answers_pings)
        threading.Thread(target=serve_flooded_agent, args=arguments, daemon=True).start()
        assert not locks.lock("first", timeout=LIMIT).acquire()
        monkeypatch.setattr(Connection, "wait", skip_timeouts)

        lock = locks.lock("queued", timeout=0)
        if answers_pings:
            assert not lock.acquire()
        else:
            with pytest.raises(NoAgent):
                lock.acquire()


def test_a_frozen_agent_does_not_hang_its_clients(start: Start) -> None:
    child = start("""
        leasehold_lock._protocol.RESPONSE_TIMEOUT = 5
        def use(name, timeout):
            with locks.lock(name, timeout=timeout): pass
        async def use_async(name, timeout):
            async with locks.lock(name, timeout=timeout): pass
        def outcome(work):
            try: work()
            except NoAgent: say("no agent")
            else: say("in")
        async def main():
            async with locks.lock("held", ttl=60) as held:
                say("in")
                signal.sigwait([signal.SIGUSR1])
                try: await use_async("a", 1)
                except NoAgent: say("no agent")
                signal.sigwait([signal.SIGUSR1])
                await held.check()
                await use_async("a", 30)
                say("held")
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
        asyncio.run(main())
        inside = threading.Barrier(4)
        def idle(number):
            with locks.lock(f"idle:{number}"): inside.wait()
        threads = [threading.Thread(target=idle, args=[number]) for number in range(3)]
        for thread in threads: thread.start()
        inside.wait()
        for thread in threads: thread.join()
        say("idle")
        signal.sigwait([signal.SIGUSR1])
        outcome(lambda: use("a", 0))
        outcome(lambda: use("a", 0))
        outcome(lambda: asyncio.run(use_async("a", 0)))
    """)
    child.says("in")
    agent = child.agent()
    os.kill(agent, signal.SIGSTOP)
    try:
        child.kill(signal.SIGUSR1)
        child.says("no agent")
        os.kill(agent, signal.SIGCONT)
        child.kill(signal.SIGUSR1)
        child.says("held")
        child.says("idle")
        os.kill(agent, signal.SIGSTOP)
        child.kill(signal.SIGUSR1)
        child.says("no agent")
        child.says("in")  # by another agent
        child.says("in")
    finally:
        os.kill(agent, signal.SIGKILL)


def test_a_check_after_a_long_time_waits_for_a_slow_agent(start: Start) -> None:
    child = start(f"""
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
        leasehold_lock._lease.LATE_CHECK_TIMEOUT = 30  # for a slow machine
        with locks.lock("a", ttl={SHORT_TTL}) as held:
            time.sleep({SHORT_TTL})
            assert held.left == 0  # as far as this process knows
            say("in")
            signal.sigwait([signal.SIGUSR1])
            held.check()
            say("held")
    """)
    child.says("in")
    agent = child.agent()
    os.kill(agent, signal.SIGSTOP)
    child.kill(signal.SIGUSR1)
    time.sleep(0.5)
    os.kill(agent, signal.SIGCONT)
    child.says("held")


def test_signals_do_not_end_an_agent_that_has_clients(start: Start) -> None:
    child = start(f"""
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
        leasehold_lock._lease.LATE_CHECK_TIMEOUT = 30  # for a slow machine
        with locks.lock("a", ttl={SHORT_TTL}) as held:
            say("in")
            signal.sigwait([signal.SIGUSR1])
            time.sleep({SHORT_TTL})
            held.check()
            say("held")
    """)
    child.says("in")
    for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
        os.kill(child.agent(), number)
    child.kill(signal.SIGUSR1)
    child.says("held")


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
            sleep = subprocess.Popen(["sleep", "60"], close_fds=False, stdout=subprocess.DEVNULL)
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


def test_a_missing_program_is_an_error_that_says_how_to_install_it(start: Start) -> None:
    for environment in ({"LEASEHOLD_PROGRAM": "/nowhere/leasehold"}, {"PATH": "/nowhere"}):
        child = start(
            """
            try:
                with locks.lock("a"): pass
            except NoAgent as error: say("from its wheel" in str(error))
            """,
            **{"LEASEHOLD_PROGRAM": "", **environment},
        )
        child.says("True")


def test_the_program_is_found_beside_the_package(start: Start, tmp_path: Path) -> None:
    """As after `pip install --user`, whose programs need not be in the PATH."""
    packages = tmp_path / "lib/python3/site-packages"
    shutil.copytree(Path(leasehold_lock.__file__).parent, packages / "leasehold_lock")
    (tmp_path / "bin").mkdir()
    os.symlink(leasehold_lock._program.find_program(), tmp_path / "bin/leasehold")
    environment = {"LEASEHOLD_PROGRAM": "", "PATH": "/nowhere", "PYTHONPATH": str(packages)}
    child = start('with locks.lock("a"): say("in")', **environment)
    child.says("in")


def test_a_relative_path_of_an_agent_outlives_a_change_of_the_directory(
    url: str, agent: str, name: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(Path(agent).parent)
    locks = leasehold_lock.connect(url, agent=Path(agent).name)
    monkeypatch.chdir("/")
    with locks.lock(name):
        pass


@pytest.mark.parametrize("delay", [0, 1], ids=["at once", "read with the grant"])
def test_an_agent_that_is_too_old_is_an_error_that_says_what_to_do(
    url: str, monkeypatch: pytest.MonkeyPatch, delay: float
) -> None:
    read = leasehold_lock._connection.Connection.read

    def read_late(connection: leasehold_lock._connection.Connection) -> None:
        time.sleep(delay)
        read(connection)

    monkeypatch.setattr(leasehold_lock._connection.Connection, "read", read_late)
    monkeypatch.setattr(leasehold_lock._protocol, "VERSION", 99)
    with pytest.raises(NotImplementedError, match="upgrade the program"):
        leasehold_lock.connect(url).lock("a").__enter__()


def test_a_request_that_an_older_agent_does_not_know_says_what_to_do(locks: Locks) -> None:
    with pytest.raises(Unsupported, match="upgrade it"):
        locks._send_request("a request of a later version", {})


def test_a_name_that_is_no_text_is_an_error_that_says_so(locks: Locks) -> None:
    for name in (7, None, b"a"):
        for lock in (locks.lock(name), locks.lock_all([name])):  # type: ignore[arg-type,list-item]
            with pytest.raises(InvalidRequest, match="must be a string"):
                lock.__enter__()
    with pytest.raises(InvalidRequest, match="one name"):
        locks.lock_all([])


def test_a_path_without_an_agent_is_an_error_that_names_it(url: str, tmp_path: Path) -> None:
    locks = leasehold_lock.connect(url, agent=str(tmp_path / "none"))
    with pytest.raises(NoAgent, match=str(tmp_path)), locks.lock("a"):
        pass


def test_locks_work_without_abstract_sockets(
    url: str, name: str, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr(leasehold_lock._os.unix.launch, "_HAS_ABSTRACT_SOCKETS", False)
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    own = leasehold_lock._agent.Agent()
    with Locks(own, {"version": 1, "url": url}) as locks, locks.lock(name):
        assert len(list(tmp_path.iterdir())) == 1
    give_up = time.monotonic() + LIMIT
    while list(tmp_path.iterdir()):
        assert time.monotonic() < give_up, "the agent left its socket behind"
        time.sleep(0.01)


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another user")
def test_another_user_can_neither_use_nor_replace_the_agent(start: Start) -> None:
    child = start("""
        import socket
        with locks.lock("a"): pass
        address = leasehold_lock._pool.own_agent._own
        say("in")
        if os.fork() == 0:
            os.setuid(65534)
            with socket.socket(socket.AF_UNIX) as stranger:
                stranger.connect(address)
                say(b'"permission"' in stranger.recv(1000))
            os._exit(0)
        os.wait()
        locks.close()
        if os.fork() == 0:
            os.setuid(65534)
            with socket.socket(socket.AF_UNIX) as impostor:
                while True:
                    try: impostor.bind(address); break
                    except OSError: time.sleep(0.01)
                impostor.listen()
                say("listens")
                time.sleep(60)
        while True:
            try:
                with socket.socket(socket.AF_UNIX) as probe: probe.connect(address); break
            except OSError: time.sleep(0.01)
        with locks.lock("a") as held: say("not fooled")
    """)
    child.says("in")
    child.says("True")
    assert {child.line(), child.line()} == {"listens", "not fooled"}


def test_one_agent_serves_hundreds_of_clients(url: str, agent: str, name: str) -> None:
    locks = leasehold_lock.connect(url, agent=agent)
    stay, held = threading.Event(), threading.Semaphore(0)

    def hold(number: int) -> None:
        with locks.lock(f"{name}:{number}"):
            held.release()
            stay.wait()

    threads = [threading.Thread(target=hold, args=[number]) for number in range(500)]
    for thread in threads:
        thread.start()
    try:
        for _ in threads:
            assert held.acquire(timeout=LIMIT)
    finally:
        stay.set()
    for thread in threads:
        thread.join()


@pytest.fixture
def replaced(tmp_path: Path) -> Iterator[tuple[str, Callable[[], subprocess.Popen[bytes]]]]:
    """Make a socket as a service manager does. Return its path, and how to start an agent."""
    program = os.environ.get("LEASEHOLD_PROGRAM", "leasehold")
    path = str(tmp_path / "agent.sock")
    with ExitStack() as stack:
        listener = stack.enter_context(socket.socket(socket.AF_UNIX))
        listener.bind(path)
        listener.listen()

        def start() -> subprocess.Popen[bytes]:
            command = [program, "agent", "--quiet", "--socket", path]
            agent = subprocess.Popen(command, stdin=listener.fileno())
            stack.callback(agent.wait)
            stack.callback(agent.kill)
            return agent

        yield path, start


def test_an_agent_that_is_told_to_end_keeps_the_locks_of_its_clients(
    url: str, name: str, replaced: tuple[str, Callable[[], subprocess.Popen[bytes]]]
) -> None:
    path, start_agent = replaced
    first = start_agent()
    with leasehold_lock.connect(url, agent=path) as locks:
        with locks.lock(name, ttl=SHORT_TTL) as held:
            first.terminate()
            time.sleep(0.3)
            second = start_agent()
            with leasehold_lock.connect(url, agent=path).lock("another"):
                time.sleep(SHORT_TTL)
            held.check()
            assert first.poll() is None
        assert first.wait(LIMIT) == 0
        with locks.lock(name):
            pass
    second.terminate()
    assert second.wait(LIMIT) == 0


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
