"""What a new version of Python could break silently."""

import inspect
from collections.abc import Iterator

import pytest

import leasehold_lock
from leasehold_lock._interpreter import check_interpreter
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
    """Mocks, documentation tools and frameworks do that."""
    methods = [method for _, method in inspect.getmembers(kind, inspect.isfunction)]
    own = [method for method in methods if method.__module__.startswith("leasehold_lock")]

    for each in (kind, *own):
        assert not any(isinstance(value, str) for value in inspect.get_annotations(each).values())


@pytest.fixture
def unchecked() -> Iterator[leasehold_lock.Locks]:
    """Return a client whose next lock object counts as the first of the process."""
    check_interpreter.cache_clear()
    with leasehold_lock.connect("memory:") as locks:
        yield locks


def test_this_interpreter_passes_every_trial(
    unchecked: leasehold_lock.Locks, caplog: pytest.LogCaptureFixture
) -> None:
    unchecked.lock("a")

    assert not caplog.records


@pytest.mark.parametrize(
    ("assumption", "changed", "consequence"),
    [
        ("_bytecode._BEFORE_RESULT", {"CACHE"}, "try_acquire() without `as`"),
        ("_bytecode.opname", [], "a fence without `await`"),
        ("_section._LOOKUP_FUNCTIONS", (), "apart in exit stacks"),
        ("_section.GENERATOR_FLAGS", 0, "a deadlock"),
        ("_section._WITH_OPCODE", "BEFORE_WITH", "a signal interrupts"),
        ("_exit_stacks._CONTEXT_MANAGERS", ("AsyncExitStack",), "owner of an AsyncExitStack"),
    ],
)
def test_unknown_internals_get_one_warning(
    unchecked: leasehold_lock.Locks,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
    assumption: str,
    changed: object,
    consequence: str,
) -> None:
    monkeypatch.setattr(f"leasehold_lock.{assumption}", changed)

    unchecked.lock("a")
    unchecked.lock("b")

    (warning,) = caplog.messages
    assert consequence in warning
