"""Mocks, documentation tools and frameworks evaluate the annotations of what they are given."""

import inspect

import pytest

import leasehold_lock
from leasehold_lock.compat import redis, redis_asyncio
from leasehold_lock.opentelemetry import LeaseholdInstrumentor

CLASSES = [
    *filter(inspect.isclass, (getattr(leasehold_lock, name) for name in leasehold_lock.__all__)),
    LeaseholdInstrumentor,
    redis.Lock,
    redis_asyncio.Lock,
]


@pytest.mark.parametrize("kind", CLASSES)
def test_public_annotations_can_be_evaluated(kind: type) -> None:
    methods = [method for _, method in inspect.getmembers(kind, inspect.isfunction)]
    own = [method for method in methods if method.__module__.startswith("leasehold_lock")]

    for each in (kind, *own):
        assert not any(isinstance(value, str) for value in inspect.get_annotations(each).values())
