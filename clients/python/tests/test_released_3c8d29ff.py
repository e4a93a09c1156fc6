"""A change that breaks this program breaks programs of users.

It uses what the package offered at commit 3c8d29ff beyond `test_released_b25a8772.py`, and passes
with the package and the binary of that commit. It never loses an assertion.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from datetime import timedelta

import pytest
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from conftest import eventually
from leasehold_lock import (
    Attempt,
    DetachedLock,
    InvalidRequest,
    LockListener,
    Locks,
    Lost,
    add_listener,
    remove_listener,
)
from leasehold_lock.opentelemetry import LeaseholdInstrumentor

HOUR = timedelta(hours=1)

OLD_TICKET = (
    "lh1.W1tbIm9yZGVyOjciLCI0Mzc3MDcxMjc3MWZmOTg4MGUyNjAwZGZkZjQ3MWE5"
    "YSIsMTc5ODQyMTQ3Njg0MTE4Nl1dLHsidSI6IjM5ZGQwMzU1In1d.a55a3081"
)
"""A ticket that this release has issued, for a lock that no longer exists."""


def test_a_detached_lock_is_resumed(locks: Locks, name: str) -> None:
    with locks.lock(name) as first:
        ticket = first.detach(ttl=HOUR)
    assert ticket.startswith("lh1.")
    assert not locks.lock(name).acquire(blocking=False)

    detached = locks.resume(ticket=ticket)
    assert isinstance(detached, DetachedLock)
    with detached as second:
        assert (second.name, second.token) == (name, first.token)
        ticket = second.detach(3600)

    with locks.resume(ticket.encode()) as third:
        third.check()
    assert not locks.lock(name).locked()


def test_a_ticket_of_this_release_is_understood(locks: Locks) -> None:
    with pytest.raises(Lost) as raised, locks.resume(OLD_TICKET):
        pass
    assert raised.value.reason == "store"

    with pytest.raises(InvalidRequest), locks.resume(OLD_TICKET[:-1]):
        pass


def test_a_task_detaches_resumes_and_works_in_a_thread(locks: Locks, name: str) -> None:
    async def main() -> None:
        async with locks.lock(name) as first:
            ticket = await first.detach(ttl=HOUR)

        async with locks.resume(ticket) as second:
            assert second.token == first.token
            assert await second.to_thread(int, "ff", base=16) == 255

    asyncio.run(main())


class Recorder(LockListener):
    def __init__(self) -> None:
        self.events: list[str] = []
        self.ended: list[Attempt] = []

    def on_attempt(self, attempt: Attempt) -> None:
        self.events.append("attempt")

    def on_acquired(self, attempt: Attempt) -> None:
        self.events.append(attempt.outcome)

    def on_failed(self, attempt: Attempt) -> None:
        self.events.append(attempt.outcome)

    def on_ended(self, attempt: Attempt) -> None:
        self.ended.append(attempt)

    def on_enter(self, attempt: Attempt) -> Callable[[], object]:
        self.events.append("enter")
        return lambda: self.events.append("exit")


@pytest.fixture
def recorder() -> Iterator[Recorder]:
    recorder = Recorder()
    add_listener(listener=recorder)
    yield recorder
    remove_listener(listener=recorder)


def test_a_listener_sees_attempts_and_holds(locks: Locks, name: str, recorder: Recorder) -> None:
    with locks.lock(name) as held:
        assert not locks.lock(name).acquire(blocking=False)

    assert recorder.events == ["attempt", "granted", "enter", "attempt", "held", "exit"]
    [attempt] = recorder.ended
    assert (attempt.names, attempt.kind, attempt.token) == ((name,), "mutex", held.token)
    assert (attempt.outcome, attempt.reason) == ("released", "")
    assert attempt.release_time is not None
    assert min(attempt.wait_time, attempt.hold_time, attempt.release_time) > 0


def test_a_listener_sees_the_reason_of_a_loss(locks: Locks, name: str, recorder: Recorder) -> None:
    with pytest.raises(Lost), locks.lock(name) as held:
        held.on_lost(lambda: None)
        locks.revoke(name)
        eventually(lambda: recorder.ended)

    [attempt] = recorder.ended
    assert (attempt.outcome, attempt.reason) == ("lost", "revoked")


def test_opentelemetry_receives_spans_and_metrics(locks: Locks, name: str) -> None:
    spans = InMemorySpanExporter()
    tracers = TracerProvider(shutdown_on_exit=False)
    tracers.add_span_processor(SimpleSpanProcessor(spans))
    metrics = InMemoryMetricReader()
    meters = MeterProvider([metrics], shutdown_on_exit=False)

    LeaseholdInstrumentor().instrument(tracer_provider=tracers, meter_provider=meters)
    try:
        with locks.lock(name) as held:
            pass
    finally:
        LeaseholdInstrumentor().uninstrument()

    acquire, hold = spans.get_finished_spans()
    assert (acquire.name, hold.name) == ("leasehold.acquire", "leasehold.hold")
    assert hold.attributes
    assert hold.attributes["leasehold.lock.name"] == name
    assert hold.attributes["leasehold.lock.kind"] == "mutex"
    assert hold.attributes["leasehold.token"] == str(held.token)
    assert hold.attributes["leasehold.outcome"] == "released"

    collected = metrics.get_metrics_data()
    assert collected
    names = {metric.name for metric in collected.resource_metrics[0].scope_metrics[0].metrics}
    assert names >= {"leasehold.attempts", "leasehold.grants", "leasehold.held"}
