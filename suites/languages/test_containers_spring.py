"""The container tests for Spring, whose starts take long enough for a group of their own."""

import pytest

from builds import build_client
from containers.scenario import ENDINGS, Ending, check_each_ending_once, check_many_runs

# The build belongs to no single test, and may have to download its dependencies.
pytestmark = pytest.mark.timeout(func_only=True)


@pytest.fixture(scope="module")
def command() -> list[str]:
    target = build_client("java") / "spring-tests/boot-4/target"
    class_path = f"{target}/test-classes:{(target / 'classpath').read_text()}"
    options = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData"]
    return ["java", *options, "-cp", class_path, "container.Service"]


def test_the_lock_is_free_well_before_its_ttl(command: list[str], url: str) -> None:
    check_each_ending_once(command, url)


@pytest.mark.long
@pytest.mark.parametrize("ending", ENDINGS)
def test_the_lock_is_always_free_within_a_second(
    command: list[str], url: str, ending: Ending
) -> None:
    # After SIGTERM, the starter gives a running method 3 s to finish under its lock.
    check_many_runs(command, url, ending, counts_from_exit=ending == "sigterm")
