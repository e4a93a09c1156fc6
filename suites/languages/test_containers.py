"""Under `leasehold entrypoint`, a lock is free as soon as its program is gone."""

import sys
from pathlib import Path

import pytest

from builds import CLIENTS, build_client, run_tool
from containers.scenario import ENDINGS, Ending, check_each_ending_once, check_many_runs

# The builds belong to no single test, and may have to download their dependencies.
pytestmark = pytest.mark.timeout(func_only=True)


@pytest.fixture(scope="module", params=["python", "forked-worker", "node", "go"])
def command(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    if request.param == "node":
        return ["node", str(build_client("node") / "test/container/service.mjs")]

    if request.param == "go":
        program = str(tmp_path_factory.mktemp("go") / "service")
        # With -race, this shares its compiled packages with the Go tests.
        build = ["go", "build", "-race", "-buildvcs=false", "-o", program, "./containerized"]
        run_tool(build, cwd=CLIENTS / "go/dev")
        return [program]

    options = ["--fork"] if request.param == "forked-worker" else []
    return [sys.executable, str(Path(__file__).parent / "containers/service.py"), *options]


def test_the_lock_is_free_well_before_its_ttl(command: list[str], url: str) -> None:
    check_each_ending_once(command, url)


@pytest.mark.long
@pytest.mark.parametrize("ending", ENDINGS)
def test_the_lock_is_always_free_within_a_second(
    command: list[str], url: str, ending: Ending
) -> None:
    check_many_runs(command, url, ending)
