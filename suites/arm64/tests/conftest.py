"""The files under test, Debian's packages, and the Redis server."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from arm64 import debian
from conformance.ports import free_port
from conformance.processes import redis_server


@pytest.fixture(scope="session")
def context() -> Path:
    """Return the directory from which the container image is built."""
    return Path(os.environ["LEASEHOLD_IMAGE_CONTEXT"])


@pytest.fixture(scope="session")
def binary(context: Path) -> Path:
    """Return the static binary, which is also that of the archive and the clients."""
    return context / "arm64/leasehold"


@pytest.fixture(scope="session")
def packages() -> debian.Packages:
    """Download the guest's packages, unless an earlier run has."""
    return debian.provide(Path(os.environ["LEASEHOLD_ARM64_CACHE"]))


@pytest.fixture(scope="module")
def redis_port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    """Start a Redis server."""
    port = free_port()
    with redis_server(tmp_path_factory.mktemp("redis"), "--appendonly", "yes", port=port):
        yield port
