"""Plays the cases of `suites/conformance/fences.txt`, which all clients share."""

import re
from dataclasses import dataclass, field
from pathlib import Path
from typing import cast

import pytest

from leasehold_lock import Database, Fence
from leasehold_lock._drivers import Transaction
from leasehold_lock._fence_steps import fence_steps

TABLE = Path(__file__).parents[3] / "suites/conformance/fences.txt"
CLIENTS = {"python", "java", "node", "go", "rust"}
WRITE = re.compile(r"excluded\.claim|VALUES\(claim\)")


@dataclass
class Case:
    database: Database
    name: str
    fence: Fence
    writes: list[str] = field(default_factory=list)


def read_cases() -> list[Case]:
    """Also reject an invalid line, which the other languages would skip."""
    cases: list[Case] = []

    # An indented line continues the one above it.
    for line in re.sub(r"\n +", " ", TABLE.read_text()).splitlines():
        if line.startswith("case "):
            _, database, token, claim, name = line.split(" ", 4)
            cases.append(Case(cast("Database", database), name, Fence(int(token), claim)))
        elif line.startswith("write "):
            _, clients, statement = line.split(" ", 2)
            assert set(clients.split(",")) <= CLIENTS, line
            if "python" in clients.split(","):
                cases[-1].writes.append(statement)
        else:
            assert not line or line.startswith("#"), line

    assert cases
    return cases


@pytest.mark.parametrize("case", read_cases(), ids=lambda case: case.database)
def test_a_fence_writes_the_shared_statements(case: Case) -> None:
    transaction = Transaction(case.database, pytest.fail, is_certain=True)

    statements = fence_steps(transaction, {case.name: case.fence})

    writes = [" ".join(each.split()) for each in statements if WRITE.search(each)]
    assert writes == case.writes != []
