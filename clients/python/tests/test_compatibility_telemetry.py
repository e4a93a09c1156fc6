"""Compatibility tests for listeners and OpenTelemetry.

A change that breaks them breaks users' programs.
"""

from collections.abc import Callable, Iterator

import pytest
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from conftest import eventually
from leasehold_lock import (
    Attempt,
    LockListener,
    Locks,
    Lost,
    add_listener,
    remove_listener,
)
from leasehold_lock.opentelemetry import LeaseholdInstrumentor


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
