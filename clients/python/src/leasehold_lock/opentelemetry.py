"""Spans and metrics of all locks, through the OpenTelemetry API.

`opentelemetry-instrument` finds this module by itself. Without it, call::

    LeaseholdInstrumentor().instrument()

`docs/operations/telemetry.md` defines the names.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Iterable
from functools import cache
from typing import Any, ClassVar

from opentelemetry import context, metrics, trace
from opentelemetry.metrics import CallbackOptions, Observation

from ._listeners import Attempt, LockListener, add_listener, remove_listener

__all__ = ["LeaseholdInstrumentor"]

_SCOPE = "leasehold"
_BUCKETS = (
    *(0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05),
    *(0.1, 0.25, 1, 5, 15, 60, 300, 900, 3600),
)
_EXPECTED_FAILURES = ("held", "timeout", "cancelled")
_ERRORS = ("unavailable", "config", "permission", "unsupported", "lost", "other")
_LOSS_CAUSES = {
    "max_hold": "ended",
    "expired": "expired",
    "silence": "expired",
    "stopped": "expired",
    "revoked": "revoked",
    "store": "store",
    "other": "other",
}


class LeaseholdInstrumentor:
    """Switches the telemetry of this process on and off. All instances share their state."""

    _listeners: ClassVar[list[LockListener]] = []

    def instrument(
        self,
        *,
        tracer_provider: trace.TracerProvider | None = None,
        meter_provider: metrics.MeterProvider | None = None,
        **_options: object,
    ) -> None:
        """Report to these providers, or to the global ones. This replaces an earlier call."""
        self.uninstrument()
        self._listeners[:] = (
            _Spans(trace.get_tracer(_SCOPE, tracer_provider=tracer_provider)),
            _metrics_of(meter_provider or metrics.get_meter_provider()),
        )
        for listener in self._listeners:
            add_listener(listener)

    def uninstrument(self, **_options: object) -> None:
        """Stop reporting new attempts."""
        while self._listeners:
            remove_listener(self._listeners.pop())


class _Block(context.Context):
    """The context of a `with` block. Once the block has ended, it stands for the one around it.

    Blocks may end in any order and in any task, so other code may still have or restore it.
    """

    def __init__(self, hold: trace.Span, outer: context.Context) -> None:
        super().__init__(trace.set_span_in_context(hold, outer))
        self._outer, self._has_ended = outer, False

    def leave(self) -> None:
        self._outer, self._has_ended = self._resolve(self._outer), True
        # Not `detach`, which logs an error if another task or thread ends the block.
        current = context.get_current()
        if (outer := self._resolve(current)) is not current:
            context.attach(outer)

    def get(self, key: str, default: Any = None, /) -> Any:
        return dict.get(self._resolve(self), key, default)

    def copy(self) -> dict[str, object]:
        return dict.copy(self._resolve(self))

    @staticmethod
    def _resolve(start: context.Context) -> context.Context:
        while isinstance(start, _Block) and start._has_ended:
            start = start._outer
        return start


class _Spans(LockListener):
    def __init__(self, tracer: trace.Tracer) -> None:
        self._tracer = tracer
        self._open: dict[Attempt, tuple[context.Context, trace.Span]] = {}
        """The caller's context, and the span of the wait or of the hold."""

    def on_attempt(self, attempt: Attempt) -> None:
        self._start("leasehold.acquire", attempt, context.get_current())

    def on_acquired(self, attempt: Attempt) -> None:
        caller, wait = self._open.pop(attempt)
        wait.set_attributes(_attributes(attempt))
        try:
            _end(wait, attempt, error=None)
        finally:  # an export may be interrupted
            self._start("leasehold.hold", attempt, caller)

    def on_failed(self, attempt: Attempt) -> None:
        _, wait = self._open.pop(attempt)
        _end(wait, attempt, error=attempt.outcome if attempt.outcome in _ERRORS else None)

    def on_ended(self, attempt: Attempt) -> None:
        _, hold = self._open.pop(attempt)
        if attempt.reason:
            hold.set_attribute("leasehold.loss.reason", attempt.reason)
        _end(hold, attempt, error=attempt.reason)

    def on_enter(self, attempt: Attempt) -> Callable[[], None] | None:
        if (entry := self._open.get(attempt)) is None:
            return None  # it is lost already
        block = _Block(entry[1], context.get_current())
        context.attach(block)
        return block.leave

    def _start(self, name: str, attempt: Attempt, caller: context.Context) -> None:
        span = self._tracer.start_span(name, caller, attributes=_attributes(attempt))
        self._open[attempt] = caller, span


def _attributes(attempt: Attempt) -> dict[str, str | int]:
    attributes: dict[str, str | int] = {}
    if attempt.kind:
        attributes = {"leasehold.lock.name": attempt.names[0], "leasehold.lock.kind": attempt.kind}
    if len(attempt.names) > 1:
        attributes["leasehold.lock.count"] = len(attempt.names)
    if attempt.token is not None:
        attributes["leasehold.token"] = str(attempt.token)
    return attributes


def _end(span: trace.Span, attempt: Attempt, error: str | None) -> None:
    span.set_attribute("leasehold.outcome", attempt.outcome)
    if error:
        span.set_attribute("error.type", error)
        span.set_status(trace.StatusCode.ERROR)
    span.end()


class _Metrics(LockListener):
    """The counters are observable: each series exists from the start, and an event costs little."""

    def __init__(self, meter: metrics.Meter) -> None:
        self._reset()
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._reset)
        self._wait_times, self._hold_times, self._release_times = (
            meter.create_histogram(name, "s", text, explicit_bucket_boundaries_advisory=_BUCKETS)
            for name, text in (
                ("leasehold.acquire.seconds", "From an attempt to its grant or failure"),
                ("leasehold.hold.seconds", "From the grant to the release, loss or detach"),
                ("leasehold.release.seconds", "From a release to its confirmation"),
            )
        )
        count, level = meter.create_observable_counter, meter.create_observable_up_down_counter
        gauge = meter.create_observable_gauge
        for create, name, label, read, text in (
            (count, "attempts", "", lambda: self._attempts, "Attempts to acquire"),
            (count, "grants", "", lambda: self._grants, "Attempts that were granted"),
            (count, "failures", "cause", lambda: self._failures, "Attempts that were not granted"),
            (count, "releases", "answer", lambda: self._releases, "Holds that were released"),
            (count, "losses", "cause", lambda: self._losses, "Holds that were lost"),
            (count, "detached", "", lambda: self._detached, "Holds that were detached"),
            (level, "waiting", "", self._waiting, "Attempts in progress"),
            (level, "held", "", lambda: self._grants - self._ended, "Current holds"),
            (gauge, "success.ratio", "", self._success, "Share of finished attempts granted"),
            (gauge, "mean.hold.seconds", "", self._mean_hold, "Mean time of finished holds"),
        ):
            unit = "s" if name.endswith(".seconds") else ""
            create(f"leasehold.{name}", [self._callback(read, label)], unit, text)

    def _reset(self) -> None:
        """Start at zero, also in a forked child: it has none of its parent's waits and holds."""
        self._mutex = threading.RLock()
        self._attempts = self._grants = self._ended = self._detached = 0
        self._hold_time = 0.0
        self._failures = dict.fromkeys(_EXPECTED_FAILURES + _ERRORS, 0)
        self._releases = {"released": 0, "unknown": 0}
        self._losses = dict.fromkeys(_LOSS_CAUSES.values(), 0)

    def on_attempt(self, attempt: Attempt) -> None:
        with self._mutex:
            self._attempts += 1

    def on_acquired(self, attempt: Attempt) -> None:
        with self._mutex:
            self._grants += 1
        self._wait_times.record(attempt.wait_time, {"outcome": "granted"})

    def on_failed(self, attempt: Attempt) -> None:
        with self._mutex:
            self._failures[attempt.outcome] += 1
        self._wait_times.record(attempt.wait_time, {"outcome": attempt.outcome})

    def on_ended(self, attempt: Attempt) -> None:
        with self._mutex:
            self._ended += 1
            self._hold_time += attempt.hold_time
            if attempt.outcome == "lost":
                self._losses[_LOSS_CAUSES.get(attempt.reason, "other")] += 1
            elif attempt.outcome == "detached":
                self._detached += 1
            else:
                self._releases["unknown" if attempt.release_time is None else "released"] += 1
        self._hold_times.record(attempt.hold_time)
        if attempt.release_time is not None:
            self._release_times.record(attempt.release_time)

    def _waiting(self) -> int:
        return self._attempts - self._grants - sum(self._failures.values())

    def _success(self) -> float:
        finished = self._grants + sum(self._failures.values())
        return self._grants / finished if finished else 1.0

    def _mean_hold(self) -> float:
        return self._hold_time / max(self._ended, 1)

    def _callback(
        self, read: Callable[[], float | dict[str, int]], label: str
    ) -> Callable[[CallbackOptions], Iterable[Observation]]:
        def observe(_options: CallbackOptions) -> Iterable[Observation]:
            with self._mutex:
                value = read()
                if isinstance(value, dict):
                    return [Observation(count, {label: key}) for key, count in value.items()]
                return [Observation(value)]

        return observe


@cache
def _metrics_of(provider: metrics.MeterProvider) -> _Metrics:
    """Return a provider's listener: a meter keeps the first callback for each name."""
    return _Metrics(provider.get_meter(_SCOPE))
