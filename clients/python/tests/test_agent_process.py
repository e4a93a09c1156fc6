"""How a client finds its agent, and what it does if that is killed, frozen or replaced."""

import json
import os
import shutil
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

import leasehold_lock
from conftest import LIMIT, SHORT_TTL, Start
from leasehold_lock import Locks, NoAgent, Unsupported
from leasehold_lock._connection import Call, Connection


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


@contextmanager
def granting_agent(path: Path, version: int) -> Iterator[Locks]:
    """Return the client of a mock agent, which speaks `version` and grants every lock."""
    fields = {"version": version, "token": "1", "claim": "c", "for_ms": 600_000}

    def serve() -> None:
        with suppress(OSError), listener.accept()[0] as client, client.makefile("rb") as lines:
            for line in lines:
                response = {"id": json.loads(line)["id"], **fields}
                client.sendall(json.dumps(response).encode() + b"\n")

    with socket.create_server(str(path), family=socket.AF_UNIX) as listener:
        threading.Thread(target=serve, daemon=True).start()
        with leasehold_lock.connect("memory:", agent=str(path)) as locks:
            yield locks


@pytest.mark.parametrize("delay", [0, 1], ids=["at once", "read with the grant"])
def test_an_agent_of_protocol_1_is_rejected(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, delay: float
) -> None:
    read = Connection.read

    def read_late(connection: Connection) -> None:
        time.sleep(delay)
        read(connection)

    monkeypatch.setattr(Connection, "read", read_late)

    with (
        granting_agent(tmp_path / "agent", version=1) as locks,
        pytest.raises(Unsupported, match="upgrade the agent"),
    ):
        locks.lock("a").acquire()


def test_an_agent_of_protocol_2_is_accepted(tmp_path: Path) -> None:
    with granting_agent(tmp_path / "agent", version=2) as locks, locks.lock("a") as held:
        assert held.token == 1


def test_a_request_that_an_older_agent_does_not_know_says_what_to_do(locks: Locks) -> None:
    with pytest.raises(Unsupported, match="upgrade it"):
        locks._send_request("a request of a later version", {})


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
    with Locks(own, {"url": url}) as locks, locks.lock(name):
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


def test_a_lock_waits_for_a_subprocess_of_the_clients_new_session(
    start: Start, url: str, name: str
) -> None:
    child = start(f"""
        import subprocess
        with locks.lock("{name}:setup"): pass
        os.setpgid(0, os.getpgid(os.getppid()))  # a group's leader cannot start a session
        os.setsid()
        async def main():
            async with locks.lock("{name}", ttl=600):  # on a new connection
                say(subprocess.Popen(["sleep", "60"], stdout=subprocess.DEVNULL).pid)
                await asyncio.sleep(60)
        asyncio.run(main())
    """)
    leftover = int(child.line())
    child.kill()

    with leasehold_lock.connect(url) as locks:
        try:
            with pytest.raises(leasehold_lock.Busy), locks.lock(name, timeout=1):
                pass
        finally:
            os.kill(leftover, signal.SIGKILL)
        with locks.lock(name, timeout=LIMIT):
            pass
