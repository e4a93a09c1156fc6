"""A session with the agent through outages, losses, signals and large requests."""

import json
import os
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from test_protocol import Message, Pipes

from conformance.ports import free_port
from conftest import LIMIT, Start, redis_server


@contextmanager
def session(url: str, **hello: object) -> Iterator[Pipes]:
    pipes = Pipes()
    try:
        assert pipes.ask(id=1, do="hello", version=2, url=url, **hello)["version"] == 2
        yield pipes
    finally:
        pipes.close()


@pytest.fixture
def pipes(url: str) -> Iterator[Pipes]:
    with session(url) as pipes:
        yield pipes


@pytest.fixture
def port() -> int:
    """Return a port that refuses connections until a server is started on it."""
    return free_port()


def test_an_acquire_waits_for_a_store_that_is_down(port: int, tmp_path: Path) -> None:
    with session(f"redis://127.0.0.1:{port}") as agent:
        assert agent.ask(id=2, do="acquire", name="a", wait_ms=0)["error"] == "unavailable"
        assert agent.ask(id=3, do="list")["error"] == "unavailable"
        begun = time.monotonic()
        assert agent.ask(id=4, do="acquire", name="a", wait_ms=700)["error"] == "unavailable"
        assert time.monotonic() - begun >= 0.7
        agent.send({"id": 5, "do": "acquire", "name": "a"})
        assert agent.ask(id=6, do="release", hold=5) == {"id": 5, "busy": True}
        assert agent.read() == {"id": 6, "for_ms": 0}

        for number in range(10, 210):
            agent.send({"id": number, "do": "acquire", "name": str(number), "wait_ms": 60_000})
        with redis_server(tmp_path, port=port):
            assert all(agent.read()["for_ms"] > 0 for _ in range(200))
            assert "token" in agent.ask(id=7, do="acquire", name="a", wait_ms=0)


def test_a_frozen_store_is_unavailable_and_not_busy(port: int, tmp_path: Path) -> None:
    with redis_server(tmp_path, port=port) as (_, server):
        server.send_signal(signal.SIGSTOP)
        with session(f"redis://127.0.0.1:{port}") as agent:
            assert agent.ask(id=2, do="acquire", name="a", wait_ms=300)["error"] == "unavailable"
            server.send_signal(signal.SIGCONT)
            assert "token" in agent.ask(id=3, do="acquire", name="a")


def test_a_mistake_is_not_waited_for(port: int, tmp_path: Path) -> None:
    with redis_server(tmp_path, "--requirepass", "right", port=port):
        for url, error in [(f"redis://:wrong@127.0.0.1:{port}", "permission"), ("no:", "config")]:
            pipes = Pipes()
            answer = pipes.ask(id=1, do="hello", version=2, url=url)
            if "error" not in answer:
                answer = pipes.ask(id=2, do="acquire", name="a")
            pipes.close()
            assert answer["error"] == error


@pytest.mark.parametrize("url", [None, "sqlite:", "memory:"])
def test_hello_needs_a_store(url: str | None) -> None:
    pipes = Pipes()
    answer = pipes.ask(id=1, do="hello", version=2, url=url)
    pipes.close()
    assert answer.get("error") == ("config" if url is None else None)
    assert "default_store" not in answer


REQUESTS: list[Message] = [
    {"do": "check", "hold": 9},
    {"do": "downgrade", "hold": 9},
    {"do": "release", "hold": 9},
    {"do": "list"},
    {"do": "inspect", "name": "a"},
    {"do": "revoke", "name": "a"},
    {"do": "resize", "name": "a", "permits": 2},
    {"do": "watch", "name": "a"},
]


def test_an_unknown_field_is_an_error_except_in_hello() -> None:
    with session("memory:", colour=1) as pipes:
        for number, request in enumerate(REQUESTS, 2):
            refusal = pipes.ask(id=number, **request, colour=1)
            assert (refusal["id"], refusal["error"]) == (number, "config")
            assert (refusal["code"], refusal["field"]) == ("unknown_field", "colour")
            assert "error" not in pipes.ask(id=number, **request)


def test_check_sets_and_cancels_the_minimum_hold(pipes: Pipes, name: str) -> None:
    pipes.ask(id=2, do="acquire", name=name, min_hold_ms=600_000)
    assert pipes.ask(id=3, do="check", hold=2, min_hold_ms=0)["for_ms"] > 0
    pipes.ask(id=4, do="release", hold=2)
    assert "token" in pipes.ask(id=5, do="acquire", name=name, wait_ms=0)

    # A waiter of the same client is not handed the lock either.
    pipes.send({"id": 6, "do": "acquire", "name": name})
    assert pipes.ask(id=7, do="check", hold=5, min_hold_ms=10**10)["error"] == "config"
    assert pipes.ask(id=8, do="check", hold=5, min_hold_ms=600_000)["for_ms"] > 0
    assert pipes.ask(id=9, do="release", hold=5)["id"] == 9
    (holder,) = pipes.ask(id=10, do="inspect", name=name)["lock"]["holders"]
    assert holder["state"] == "cooldown"
    assert 500_000 < holder["lease_left_ms"] <= 600_000


def test_each_acquire_has_its_own_label() -> None:
    with session("memory:", label="of the client") as agent:
        agent.ask(id=2, do="acquire", name="a", permits=[1, 2], label='order "7"')
        agent.ask(id=3, do="acquire", name="a", permits=[1, 2])
        holders = agent.ask(id=4, do="inspect", name="a")["lock"]["holders"]
        assert [holder["label"] for holder in holders] == ['order "7"', "of the client"]
        assert "256" in agent.ask(id=5, do="acquire", name="b", label="x" * 257)["message"]


def test_several_read_write_locks_are_acquired_and_downgraded_at_once(
    pipes: Pipes, name: str
) -> None:
    names = [f"{name}:b", f"{name}:a"]
    grant = pipes.ask(id=2, do="acquire", names=names, shared=False)
    assert (sorted(grant["tokens"]), grant["token"]) == (sorted(names), grant["tokens"][names[0]])
    assert pipes.ask(id=3, do="acquire", names=names, shared=True, wait_ms=0)["busy"]
    assert pipes.ask(id=4, do="downgrade", hold=2)["for_ms"] > 0
    assert "tokens" in pipes.ask(id=5, do="acquire", names=names, shared=True, wait_ms=0)
    assert pipes.ask(id=6, do="acquire", name=names[0], shared=False, wait_ms=0)["busy"]


def test_a_loss_has_a_reason_that_precedes_the_zero_and_is_final(pipes: Pipes, name: str) -> None:
    pipes.ask(id=2, do="acquire", name=name)
    notice = pipes.ask(id=3, do="check", hold=2, max_hold_ms=0)
    assert (notice["lost"], notice["reason"]) == (2, "max_hold")
    assert pipes.read() == {"id": 3, "for_ms": 0}
    assert pipes.ask(id=4, do="check", hold=2, max_hold_ms=9000) == {"id": 4, "for_ms": 0}
    pipes.ask(id=5, do="release", hold=2)

    pipes.ask(id=6, do="acquire", name=name)
    messages = [pipes.ask(id=7, do="revoke", name=name), pipes.read()]
    assert [message["reason"] for message in messages if "lost" in message] == ["revoked"]


def cpu_ticks(process: subprocess.Popen[bytes]) -> int:
    fields = Path(f"/proc/{process.pid}/stat").read_text().rpartition(") ")[2].split()
    return int(fields[11]) + int(fields[12])


def many_names(agent: Pipes, count: int) -> None:
    names = [str(number) for number in range(count)]
    assert len(agent.ask(id=2, do="acquire", names=names)["tokens"]) == count


def many_limited_holds(agent: Pipes, count: int) -> None:
    for number in range(2, count + 2):
        assert "token" in agent.ask(id=number, do="acquire", name=str(number), max_hold_ms=10**6)


@pytest.mark.parametrize("work", [many_names, many_limited_holds])
def test_the_work_of_the_agent_is_linear_in_the_number_of_locks(
    work: Callable[[Pipes, int], None],
) -> None:
    ticks = []
    for count in (1000, 8000):
        with session("memory:") as agent:
            work(agent, count)
            ticks.append(cpu_ticks(agent.process))
    # Processor time, of which quadratic work would take 64 times as much.
    assert ticks[1] < 28 * max(ticks[0], 5)


def test_too_many_names_are_refused_without_the_store(port: int) -> None:
    with session(f"redis://127.0.0.1:{port}") as agent:
        refusal = agent.ask(id=2, do="acquire", names=[str(number) for number in range(10_001)])
        assert (refusal["error"], "10000" in refusal["message"]) == ("config", True)


def test_a_line_that_is_too_long_gets_one_error_and_harms_no_hold() -> None:
    with session("memory:") as agent:
        agent.ask(id=2, do="acquire", name="a")
        refusal = agent.ask(id=3, do="acquire", name="x" * (3 << 20))
        assert (refusal["id"], "1 MiB" in refusal["message"]) == (3, True)
        assert agent.ask(id=4, do="check", hold=2)["for_ms"] > 0


RAW_CLIENT = """
    import json, socket, subprocess
    for number in (signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2):
        signal.signal(number, lambda *_: None)
    if path := os.environ.get("SOCKET"):
        ours = socket.socket(socket.AF_UNIX)
        ours.connect(path)
    else:
        ours, its = socket.socketpair()
        subprocess.Popen([os.environ["LEASEHOLD_PROGRAM"], "agent"], stdin=its, stdout=its)
    lines = ours.makefile("rw")
    def ask(**request):
        print(json.dumps(request), file=lines, flush=True)
        return json.loads(lines.readline())
    ask(id=1, do="hello", version=2, url=os.environ["LEASEHOLD_URL"])
    ask(id=2, do="acquire", name=os.environ["NAME"], ttl_ms=600_000)
"""


def test_an_agent_on_pipes_survives_signals_to_its_clients_group(
    start: Start, pipes: Pipes, name: str
) -> None:
    code = """
    for number in (signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2):
        os.killpg(0, number)
    time.sleep(0.2)
    say(ask(id=3, do="check", hold=2)["for_ms"] > 0)
    os.killpg(0, signal.SIGKILL)
    """
    start(RAW_CLIENT + code, NAME=name).says("True")

    assert "token" in pipes.ask(id=2, do="acquire", name=name, wait_ms=int(LIMIT * 900))


def test_an_agent_ignores_the_signals_of_thread_dumps_and_reloads(pipes: Pipes, name: str) -> None:
    pipes.ask(id=2, do="acquire", name=name)
    for number in (signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2):
        os.kill(pipes.process.pid, number)
    assert pipes.ask(id=3, do="release", hold=2)["for_ms"] > 0


def test_a_forked_daemon_does_not_keep_the_lock_of_a_killed_client(
    start: Start, agent: str, pipes: Pipes, name: str
) -> None:
    code = """
    if ctypes.CDLL(None).fork() == 0:
        os.setsid()  # the agent would wait for a child in the session
        say(os.getpid())
    time.sleep(600)
    """
    client = start(RAW_CLIENT + code, NAME=name, SOCKET=agent)
    daemon = int(client.line())

    try:
        client.kill()

        assert "token" in pipes.ask(id=2, do="acquire", name=name, wait_ms=int(LIMIT * 900))
    finally:
        os.kill(daemon, signal.SIGKILL)


def test_the_documented_shapes_have_every_field(pipes: Pipes, name: str) -> None:
    page = (Path(__file__).parents[3] / "docs/internals/protocol.md").read_text()
    answers = [
        pipes.ask(id=2, do="acquire", names=[name]),
        lock := pipes.ask(id=3, do="inspect", name=name)["lock"],
        lock["holders"][0],
    ]
    missing = [field for answer in answers for field in answer if f"`{field}`" not in page]
    assert not missing, json.dumps(answers)
