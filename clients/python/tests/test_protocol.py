"""The messages of `docs/internals/protocol.md`, as a client in another language sends them."""

import json
import os
import pty
import socket
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from conftest import LIMIT

Message = dict[str, Any]


class Pipes:
    """An agent that serves this process on its standard input and output."""

    def __init__(self) -> None:
        program = os.environ.get("LEASEHOLD_PROGRAM", "leasehold")
        self._socket, other = socket.socketpair()
        with other:
            self.process = subprocess.Popen(
                [program, "agent"], stdin=other.fileno(), stdout=other.fileno()
            )
        self._socket.settimeout(LIMIT)
        self._answers = self._socket.makefile("rb")

    def send(self, line: Message | bytes) -> None:
        text = line if isinstance(line, bytes) else json.dumps(line).encode()
        self._socket.sendall(text + b"\n")

    def read(self) -> Message:
        answer: Message = json.loads(self._answers.readline())
        return answer

    def close(self) -> None:
        self._answers.close()
        self._socket.close()
        assert self.process.wait(LIMIT) == 0

    def ask(self, **message: Any) -> Message:
        self.send(message)
        return self.read()


@pytest.fixture
def pipes() -> Iterator[Pipes]:
    pipes = Pipes()
    yield pipes
    pipes.close()


@pytest.fixture
def agent(pipes: Pipes, url: str) -> Pipes:
    assert pipes.ask(id=1, do="hello", version=2, url=url)["version"] == 2
    return pipes


def test_a_lock_is_taken_checked_and_released(agent: Pipes, name: str) -> None:
    sent_at = time.monotonic()
    grant = agent.ask(id=2, do="acquire", name=name, ttl_ms=60_000, wait_ms=0)
    waited_ms = (time.monotonic() - sent_at) * 1000
    assert (grant["id"], grant["token"].isdecimal()) == (2, True)
    assert 30_000 < grant["for_ms"] <= 60_000 + waited_ms
    assert agent.ask(id=3, do="acquire", name=name, wait_ms=0) == {"id": 3, "busy": True}
    assert agent.ask(id=4, do="check", hold=2)["for_ms"] > 0
    assert agent.ask(id=5, do="release", hold=2)["for_ms"] > 0
    assert agent.ask(id=6, do="check", hold=2) == {"id": 6, "for_ms": 0}
    assert agent.ask(id=7, do="release", hold=2) == {"id": 7, "for_ms": 0}


def test_a_release_ends_a_wait(agent: Pipes, name: str) -> None:
    agent.ask(id=2, do="acquire", name=name)
    agent.send({"id": 3, "do": "acquire", "name": name})
    assert agent.ask(id=4, do="release", hold=3) == {"id": 3, "busy": True}
    assert agent.read() == {"id": 4, "for_ms": 0}


@pytest.mark.parametrize("verb", ["acquire", "watch"])
def test_the_id_of_a_lock_names_nothing_else(agent: Pipes, name: str, verb: str) -> None:
    agent.ask(id=2, do="acquire", name=name)
    assert agent.ask(id=2, do=verb, name="another")["error"] == "config"
    assert agent.ask(id=3, do="check", hold=2)["for_ms"] > 0


def test_a_newer_client_gets_the_version_of_the_agent(pipes: Pipes, url: str) -> None:
    assert pipes.ask(id=1, do="hello", version=99, url=url, colour="red")["version"] == 2


@pytest.mark.parametrize(
    "line",
    [
        {"id": 2, "do": "acquire", "name": "a", "colour": 1},
        {"id": 2, "do": "dance"},
        {"id": 2, "do": "hello", "version": 2},
        {"id": 2, "do": "acquire"},
        b'{"id":2,"do":"acquire","name":"\\ud800"}',
    ],
)
def test_a_request_that_cannot_be_done_gets_an_error(agent: Pipes, line: Message | bytes) -> None:
    agent.send(line)
    answer = agent.read()
    assert (answer["id"], answer["error"]) == (2, "config")
    assert agent.ask(id=3, do="check", hold=9) == {"id": 3, "for_ms": 0}


def test_a_line_without_an_id_gets_an_error_without_one(agent: Pipes) -> None:
    agent.send(b"no json")
    answer = agent.read()
    assert answer["error"] == "config"
    assert "id" not in answer


@pytest.mark.parametrize("first", [{"id": 1, "do": "list"}, {"id": 1, "do": "hello", "version": 0}])
def test_a_connection_begins_with_hello_and_a_version(pipes: Pipes, first: Message) -> None:
    assert "error" in pipes.ask(**first)
    assert pipes.process.wait(LIMIT) == 0


def start_agent(*options: str, **files: Any) -> subprocess.CompletedProcess[str]:
    program = os.environ.get("LEASEHOLD_PROGRAM", "leasehold")
    command = [program, "agent", *options]
    return subprocess.run(command, stderr=subprocess.PIPE, text=True, timeout=LIMIT, **files)


def test_a_wrong_url_is_an_error_at_the_start() -> None:
    ended = start_agent("--url", "nonsense", input="")
    assert (ended.returncode, "URL" in ended.stderr) == (64, True)


def test_a_file_as_input_or_output_is_an_error_that_says_what_to_do(tmp_path: Path) -> None:
    with open(tmp_path / "file", "w+") as file:
        for files in ({"stdin": file}, {"input": "", "stdout": file}):
            ended = start_agent(**files)
            assert (ended.returncode, "cat FILE" in ended.stderr) == (64, True)


def test_a_terminal_blocks_again_after_an_agent_has_used_it() -> None:
    terminal, end = pty.openpty()
    try:
        assert start_agent(input="", stdout=end).returncode == 0
        assert os.get_blocking(end)
    finally:
        os.close(terminal)
        os.close(end)


def test_sqlite_without_a_path_is_the_file_of_the_user(pipes: Pipes, name: str) -> None:
    assert pipes.ask(id=1, do="hello", version=2, url="sqlite:")["version"] == 2
    assert "token" in pipes.ask(id=2, do="acquire", name=name)


def test_max_hold_can_be_counted_anew(agent: Pipes, name: str) -> None:
    grant = agent.ask(id=2, do="acquire", name=name, ttl_ms=600_000, max_hold_ms=60_000)
    assert grant["for_ms"] < 100_000
    assert agent.ask(id=3, do="check", hold=2, max_hold_ms=400_000)["for_ms"] > 200_000

    # After a stall, the notice of the loss precedes the response.
    messages = [agent.ask(id=4, do="check", hold=2, max_hold_ms=50), agent.read()]
    [response] = [message for message in messages if message.get("id") == 4]
    assert response["for_ms"] < 5000
    assert any(message.get("lost") == 2 for message in messages)

    assert "token" in agent.ask(id=5, do="acquire", name=name, wait_ms=int(LIMIT * 900))


def test_a_writer_becomes_a_reader(agent: Pipes, name: str) -> None:
    agent.ask(id=2, do="acquire", name=name, shared=False)
    assert agent.ask(id=3, do="acquire", name=name, shared=True, wait_ms=0)["busy"]
    assert agent.ask(id=4, do="downgrade", hold=2)["for_ms"] > 0
    assert "token" in agent.ask(id=5, do="acquire", name=name, shared=True, wait_ms=0)
    assert agent.ask(id=6, do="downgrade", hold=9) == {"id": 6, "for_ms": 0}


def test_a_semaphore_is_resized_and_a_client_learns_that_its_number_differs(
    agent: Pipes, name: str
) -> None:
    assert agent.ask(id=2, do="resize", name=name, permits=3) == {"id": 2, "before": None}
    assert "capacities" not in agent.ask(id=3, do="acquire", name=name, permits=[1, 2])
    assert agent.ask(id=4, do="resize", name=name, permits=3) == {"id": 4, "before": 2}
    grant = agent.ask(id=5, do="acquire", name=name, permits=[1, 2])
    assert grant["capacities"] == [{"name": name, "in_use": 3, "wanted": 2}]
    assert "capacities" not in agent.ask(id=6, do="acquire", name=name, permits=[1, 2])


def test_an_operator_takes_a_lock_away(agent: Pipes, name: str) -> None:
    agent.ask(id=2, do="acquire", name=name)
    agent.send({"id": 3, "do": "revoke", "name": name})
    messages = [agent.read(), agent.read()]
    assert {"id": 3, "revoked": 1} in messages
    assert any(message.get("lost") == 2 for message in messages)
