"""What surrounds an agent: a fallback, other users, other containers, an older program."""

import os
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

import leasehold_lock
from conformance.processes import wait_until
from conftest import LIMIT, SHORT_TTL, Start, redis_server, skip_unless_permitted
from leasehold_lock import Locks, Unavailable
from leasehold_lock._program import find_program
from testkit.databases import postgres_server

needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="only root can become another user")


@pytest.fixture
def folder() -> Iterator[Path]:
    """Make a folder that other users may enter."""
    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o755)
        yield Path(folder)


StartAgent = Callable[..., str]


@pytest.fixture
def start_agent(folder: Path) -> Iterator[StartAgent]:
    """Start an agent for this host. `before` is a program that starts it."""
    with ExitStack() as stack:

        def start(*options: str, before: tuple[str, ...] = ()) -> str:
            path = str(folder / "agent.sock")
            command = [*before, find_program(), "agent", "--quiet", "--socket", path, *options]
            agent = subprocess.Popen(command)
            stack.callback(agent.wait)
            stack.callback(agent.kill)
            wait_until(lambda: leasehold_lock._os.unix.connect(path).close())
            return path

        yield start


@pytest.fixture
def postgres() -> Iterator[str]:
    with postgres_server() as url:
        yield url


def test_the_database_serves_once_redis_has_died(postgres: str, tmp_path: Path, name: str) -> None:
    with redis_server(tmp_path) as (url, server):
        locks = leasehold_lock.connect(url, fallback=postgres)
        with locks.lock(name, ttl=SHORT_TTL, timeout=LIMIT) as held:
            before = held.token
        server.kill()
        give_up = time.monotonic() + 2 * LIMIT
        while True:
            try:
                with locks.lock(name, ttl=SHORT_TTL, timeout=LIMIT) as held:
                    assert held.token > before
                    break
            except Unavailable:
                assert time.monotonic() < give_up
                time.sleep(0.1)


@needs_root
@pytest.mark.parametrize(("mode", "expected"), [("600", "no agent"), ("666", "in")])
def test_another_user_gets_in_if_the_socket_allows_it(
    start: Start, start_agent: StartAgent, name: str, mode: str, expected: str
) -> None:
    child = start(
        f"""
        os.setuid(65534)
        try:
            with locks.lock({name!r}): pass
            say("in")
        except NoAgent as error: say("no agent" if "Permission denied" in str(error) else error)
        """,
        LEASEHOLD_AGENT=start_agent("--mode", mode),
    )
    child.says(expected)


@needs_root
def test_a_stopped_client_in_another_container_loses_its_lock_by_its_silence(
    start: Start, start_agent: StartAgent, locks: Locks, name: str
) -> None:
    """The agent has its own processes, as in a container, and sees none of the others."""
    container = ("unshare", "--pid", "--fork", "--mount-proc", "--kill-child")
    skip_unless_permitted(*container, "true")

    path = start_agent(before=container)
    child = start(
        f"""
        plain = locks.lock({name!r}, ttl={SHORT_TTL})
        silent = locks.lock("{name}:silent", ttl={SHORT_TTL}, silence={SHORT_TTL + 1})
        with plain, silent:
            say("in")
            time.sleep(60)
        """,
        LEASEHOLD_AGENT=path,
    )
    child.says("in")
    child.kill(signal.SIGSTOP)
    with locks.lock(f"{name}:silent", timeout=LIMIT):
        pass
    with locks.lock(name).try_acquire() as held:
        assert held is None
    assert [holder.pid for holder in locks.inspect(name).holders] == [child.pid]


def test_a_program_without_an_agent_is_an_error_that_says_why(start: Start) -> None:
    child = start(
        """
        try:
            with locks.lock("a"): pass
        except NoAgent as error: say("older than this package" in str(error))
        """,
        LEASEHOLD_PROGRAM="/bin/false",
    )
    child.says("True")
