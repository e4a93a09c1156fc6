"""Plays the cases of `suites/conformance/leases.txt`, which all clients share."""

from dataclasses import dataclass
from math import inf
from pathlib import Path

import pytest

from leasehold_lock._lease import HELD, RELEASING, Lease

TABLE = Path(__file__).parents[3] / "suites/conformance/leases.txt"
CLIENTS = {"python", "java", "node", "go"}


@dataclass
class Step:
    line: int
    at: float
    name: str
    arguments: dict[str, str]
    expected: dict[str, str]


def read_cases() -> dict[str, list[Step]]:
    cases: dict[str, list[Step]] = {}
    steps: list[Step] | None = None
    for number, line in enumerate(TABLE.read_text().splitlines(), 1):
        action, _, expected = line.partition("->")
        match action.split():
            case _ if not line.strip() or line.startswith("#"):
                pass
            case ["case", *_] if line not in cases:
                steps = cases[line] = []
            case ["except", clients] if steps and set(clients.split(",")) <= CLIENTS:
                if "python" in clients.split(","):
                    steps[-1].expected |= pairs(expected.split())
            case [at, name, *arguments] if steps is not None and at.isdigit():
                steps.append(
                    Step(number, seconds(at), name, pairs(arguments), pairs(expected.split()))
                )
            case _:
                raise ValueError(f"line {number} is invalid: {line}")

    assert cases, "the table has no cases"
    return cases


def pairs(words: list[str]) -> dict[str, str]:
    return dict(word.split("=") for word in words)


def seconds(text: str) -> float:
    return int(text) / 1000


def milliseconds(time: float) -> str:
    return "never" if time == inf else str(round(time * 1000))


def play(lease: Lease, step: Step) -> bool:
    """Call the lease as a hold does. Return whether the timer has sent a check."""
    arguments = dict(step.arguments)
    is_check_sent = False
    match step.name:
        case "grant":
            if "max_hold" in arguments:
                lease.max_hold = seconds(arguments.pop("max_hold"))
            lease.grant(seconds(arguments.pop("sent")), seconds(arguments.pop("for")), step.at)
        case "tick":
            is_check_sent = lease.tick(step.at)
        case "look" | "ask" | "fail":
            pass  # the lease learns of neither the user's check nor the failure of a refresh
        case "confirm":
            lease.confirm(seconds(arguments.pop("sent")), seconds(arguments.pop("for")), step.at)
        case "notify":
            lease.lose(arguments.pop("reason"), "")
        case "release":
            lease.release()
        case "settle":
            lease.settle(seconds(arguments.pop("for")) > 0, step.at)
        case _:
            pytest.fail(f"line {step.line}: unknown step {step.name}")
    assert not arguments, f"line {step.line}: unknown arguments"

    if lease.left(step.at):
        lease.start_watching()
    return is_check_sent


def state_of(lease: Lease) -> str:
    if lease.state is HELD and not lease.is_watched:
        return "waiting"
    return "released" if lease.state is RELEASING else lease.state


CASES = read_cases()


@pytest.mark.parametrize("name", CASES)
def test_the_lease_follows_the_shared_table(name: str) -> None:
    assert any(step.expected for step in CASES[name]), "the case expects nothing"
    lease = Lease()

    for step in CASES[name]:
        is_check_sent = play(lease, step)

        observed = {
            "state": state_of(lease),
            "deadline": milliseconds(lease.deadline),
            "left": milliseconds(lease.left(step.at)),
            "check": "yes" if is_check_sent else "no",
            "next": milliseconds(lease.next_tick()),
            "reason": lease.reason or "none",
        }
        actual = {key: observed.get(key) for key in step.expected}
        assert actual == step.expected, f"line {step.line}"
