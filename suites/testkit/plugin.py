"""A plugin for pytest: the timeouts, the environment and the Redis server of the tests."""

import signal
from collections.abc import Generator, Iterator
from pathlib import Path

import pytest

import leasehold_lock
from conformance.processes import redis_server
from leasehold_lock import Locks

LONG_TEST_TIMEOUT = 3600
"""After how many seconds a test that is marked `long` counts as hung."""

INTERRUPT_INTERVAL = 10.0
"""How many seconds pass between two interrupts of a test that has timed out."""

SOURCE = Path(leasehold_lock.__file__).parents[1]


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Raise the timeout of long tests."""
    for item in items:
        if item.get_closest_marker("long"):
            item.add_marker(pytest.mark.timeout(LONG_TEST_TIMEOUT))


@pytest.hookimpl(wrapper=True)
def pytest_timeout_set_timer() -> Generator[None, object, object]:
    """Repeat the interrupt, since a hung test may hang again as it waits for its threads."""
    result = yield

    timeout, _ = signal.getitimer(signal.ITIMER_REAL)
    signal.setitimer(signal.ITIMER_REAL, timeout, INTERRUPT_INTERVAL)
    return result


@pytest.fixture(scope="session", autouse=True)
def _environment(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Let the processes of the tests find this package, and keep theirs out of the user's files."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(SOURCE))
        patch.setenv("HOME", str(tmp_path_factory.mktemp("home")))
        for name in ("LEASEHOLD_AGENT", "LEASEHOLD_FALLBACK", "LEASEHOLD_URL"):
            patch.delenv(name, raising=False)
        yield


@pytest.fixture(autouse=True)
def _no_holds_left() -> Iterator[None]:
    """Release what a test leaves held: garbage collection does not."""
    yield
    for hold in list(leasehold_lock._hold._holds):
        hold.abandon()


@pytest.fixture(scope="session")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Start the Redis server of most tests."""
    with redis_server(tmp_path_factory.mktemp("redis")) as (url, _):
        yield url


@pytest.fixture
def locks(url: str) -> Iterator[Locks]:
    """Connect to the Redis server."""
    with leasehold_lock.connect(url) as locks:
        yield locks
