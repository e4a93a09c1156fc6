"""A replay notices what a faulty agent does, and the link counts the load."""

import asyncio
import sys
from collections import Counter
from pathlib import Path
from time import monotonic

import pytest

from traffic.link import Link
from traffic.outcome import Outcome
from traffic.replay import Replay
from traffic.workload import Call, Phase, Workload

AGENT = """#!{python} -Su
import json, sys
for line in sys.stdin:
    number = json.loads(line)["id"]
    response = dict(id=number, token="1", for_ms=1000)
    if number > 3:  # after the warm-up
        {fault}
    print(json.dumps(response))
"""


def replay(folder: Path, fault: str, calls: int = 1) -> Outcome:
    agent = folder / "agent"
    agent.write_text(AGENT.format(python=sys.executable, fault=fault))
    agent.chmod(0o755)

    workload = Workload("redis", "mutex", [Phase(0, 0)], timeout=0)
    requests = [Call(0, 0, ["a"], 0.01, 1, ["requests"]) for _ in range(calls)]
    return Replay(workload, 0, polls=False).run(str(agent), "memory:", requests)


@pytest.mark.parametrize(
    ("fault", "found"),
    [
        ("pass", set()),
        ("response['for_ms'] = 0", {"lost lock"}),
        ("print(json.dumps(dict(lost=4)))", {"lost lock"}),
        ("break", {"broken agent: the process has exited"}),
    ],
)
def test_fault_of_an_agent_is_found(tmp_path: Path, fault: str, found: set[str]) -> None:
    assert replay(tmp_path, fault).faults == found


def test_two_holders_are_found(tmp_path: Path) -> None:
    # The first grant lacks its newline until the second is sent, so both arrive together.
    fault = r"sys.stdout.write('\n' * (number == 5) + json.dumps(response) + '\n' * (number > 4))"

    assert replay(tmp_path, f"{fault}; continue", calls=2).faults == {"two holders"}


def test_hung_agent_is_found(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("traffic.replay.LIMIT", 0.3)

    assert replay(tmp_path, "continue").faults == {"no response"}


@pytest.mark.parametrize(("field", "errors"), [("busy=True", 0), ("error='unavailable'", 1)])
def test_rejected_request_is_not_served(tmp_path: Path, field: str, errors: int) -> None:
    outcome = replay(tmp_path, f"response = dict(id=number, {field})")

    assert (outcome.offered, outcome.served) == ({"requests": 1}, {})
    assert outcome.errors.total() == errors


def test_link_delays_and_counts() -> None:
    load: Counter[str] = Counter()

    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(await reader.readline())
        writer.close()

    async def ping() -> bytes:
        async with await asyncio.start_server(echo, "127.0.0.1", 0) as server:
            link = Link(server.sockets[0].getsockname()[1], 0.1, load)
            reader, writer = await asyncio.open_connection("127.0.0.1", await link.listen())
            writer.write(b"ping\n")
            response = await reader.read()
            writer.close()
            await link.close()
            return response

    start = monotonic()
    assert asyncio.run(ping()) == b"ping\n"
    assert monotonic() - start >= 0.1
    assert load == {"packets": 1, "bytes": 10}
