"""One test per scenario and store. The selected ones run side by side, since they mostly wait."""

import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

import pytest

from chaos import sandbox
from chaos.scenarios import ALL_STORES, ASYNC_DATABASES, PROTECTIONS, STORES
from chaos.tests.conftest import require

MAX_PARALLEL_SCENARIOS = 16
START_INTERVAL = 1.5
"""Starting servers is what needs the processor, so scenarios start this many seconds apart."""
SCENARIO_TIMEOUT = 600

SEPARATE_PROTOCOLS = ["redis", "sentinel", "cluster", "redlock", "etcd", "zookeeper"]
CASES = [
    *(f"abandoned_sessions {store}" for store in ("postgres", "pgbouncer", "mariadb", "redis")),
    *(f"durable_failover sentinel-durable {mode}" for mode in ("mutex", "permit", "read", "write")),
    *(f"empty_restart redis {protection}" for protection in ("recovery", "none")),
    *(
        f"crash_with_lag {store} {protection}"
        for store in ("sentinel", "cluster")
        for protection in PROTECTIONS
    ),
    *(
        f"database_failover {store} {outcome}"
        for store in ASYNC_DATABASES
        for outcome in ("safe", "control")
    ),
    *(
        f"{scenario} {store} {outcome}"
        for scenario in ("isolated_primary", "reservation_with_lag")
        for store in ("sentinel", "cluster")
        for outcome in ("safe", "control")
    ),
    *(
        f"planned_failover sentinel {mode} {protection}"
        for mode in ("mutex", "write")
        for protection in ("replicas", "none")
    ),
    *(f"cluster_failover cluster {failure}" for failure in ("killed", "unreachable")),
    *(f"outage_after_wait {store}" for store in STORES),
    *(
        f"late_acquire {store} {ending}"
        for store in (*SEPARATE_PROTOCOLS, "postgres", "mariadb")
        for ending in ("timeout", "killed")
    ),
    *(f"distant_store {store}" for store in STORES),
]

Results = dict[str, Future[str | None]]


def run_scenario(case: str, folder: Path, starting: threading.Lock) -> str | None:
    """Return the scenario's output if it failed."""
    log = folder / "scenario.log"
    with starting:
        scenario = sandbox.start("chaos.scenarios", [folder, *case.split()], log)
        time.sleep(START_INTERVAL)
    try:
        return f"{log}:\n{log.read_text()}" if scenario.wait(SCENARIO_TIMEOUT) else None
    except subprocess.TimeoutExpired:
        scenario.kill()
        scenario.wait()
        return f"timed out: see {folder}"


@pytest.fixture(scope="module")
def results(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Results]:
    selected = {item.name for item in request.session.items}
    cases = [case for case in CASES if f"test_scenario[{case}]" in selected]
    require(program for case in cases for program in ALL_STORES[case.split()[1]].programs)
    pool, starting = ThreadPoolExecutor(MAX_PARALLEL_SCENARIOS), threading.Lock()
    folders = {case: tmp_path_factory.mktemp(case.replace(" ", "-")) for case in cases}
    yield {case: pool.submit(run_scenario, case, folders[case], starting) for case in cases}
    pool.shutdown(cancel_futures=True)


@pytest.mark.parametrize("case", CASES)
def test_scenario(case: str, results: Results) -> None:
    if failure := results[case].result():
        pytest.fail(failure, pytrace=False)
