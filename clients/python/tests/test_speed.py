"""Speed against redis-py, measured in one run on one server. Only ratios are checked."""

from __future__ import annotations

import json
import os
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

pytestmark = pytest.mark.long

WORKER = str(Path(__file__).with_name("speed_worker.py"))
SECONDS = 2.0
ROUNDS = 5


@pytest.fixture(autouse=True)
def shipped_program(monkeypatch: pytest.MonkeyPatch) -> None:
    """Measure the program that users get: the debug build of the other tests is far slower."""
    if program := os.environ.get("LEASEHOLD_SHIPPED_PROGRAM"):
        monkeypatch.setenv("LEASEHOLD_PROGRAM", program)


def measure(workload: str, library: str, url: str, processes: int = 1, **more: str) -> list[int]:
    """Run a workload in some processes at once. Return how many locks each of them got."""
    environment = {**os.environ, **more}
    with tempfile.NamedTemporaryFile() as last_holder:
        last_holder.write(bytes(4))
        last_holder.flush()
        command = [sys.executable, WORKER, workload, library, url, str(SECONDS), last_holder.name]
        workers = [
            subprocess.Popen(command, stdout=subprocess.PIPE, env=environment)
            for _ in range(processes)
        ]
        return [json.loads(worker.communicate()[0]) for worker in workers]


def ratio(workload: str, url: str, processes: int = 1, **more: str) -> float:
    """Return how many times as many locks as redis-py we get, as the median of some rounds."""
    ratios = []
    for _ in range(ROUNDS):
        ours = sum(measure(workload, "leasehold", url, processes, **more))
        theirs = sum(measure(workload, "redis-py", url, processes))
        ratios.append(ours / theirs)
    print(workload, [round(each, 2) for each in ratios])
    return statistics.median(ratios)


def test_one_process_gets_most_of_the_cycles_of_redis_py(url: str) -> None:
    assert ratio("alone", url) > 0.8


def test_64_tasks_get_more_cycles_than_with_redis_py(url: str) -> None:
    assert ratio("tasks", url) > 2


def test_processes_with_one_agent_hand_a_lock_on_more_often(url: str, agent: str) -> None:
    assert ratio("shared", url, 8, LEASEHOLD_AGENT=agent) > 1.3
    passes = measure("shared", "leasehold", url, 8, LEASEHOLD_AGENT=agent)
    assert min(passes) > max(passes) / 4, "a process did not get its turn"
