"""The metrics of all locks."""

import os
import threading
from collections.abc import Callable, Iterable
from contextlib import suppress

from opentelemetry import metrics
from opentelemetry.metrics import Counter, Histogram, Meter, MeterProvider, Observation

from .._listeners import Attempt, LockListener
from . import ERRORS, SCOPE

_BUCKETS = (
    *(0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05),
    *(0.1, 0.25, 1, 5, 15, 60, 300, 900, 3600),
)
_FAILURE_CAUSES = ("held", "timeout", "cancelled", *ERRORS)
_LOSS_CAUSES = {
    "max_hold": "ended",
    "expired": "expired",
    "silence": "expired",
    "stopped": "expired",
    "revoked": "revoked",
    "store": "store",
    "other": "other",
}

_ATTRIBUTE = "_leasehold_instruments"


class Meters(LockListener):
    """Reports to a provider, or to the global one from the time that the SDK sets it."""

    def __init__(self, provider: MeterProvider | None) -> None:
        self._instruments = _instruments_of(provider or metrics.get_meter_provider())
        self._open: dict[Attempt, _Instruments] = {}

    def on_attempt(self, attempt: Attempt) -> None:
        self._instruments = self._instruments or _instruments_of(metrics.get_meter_provider())

        if self._instruments:
            self._open[attempt] = self._instruments
            self._instruments.count_attempt()

    def on_acquired(self, attempt: Attempt) -> None:
        if instruments := self._open.get(attempt):
            instruments.count_wait(attempt)

    def on_failed(self, attempt: Attempt) -> None:
        if instruments := self._open.pop(attempt, None):
            instruments.count_wait(attempt)

    def on_ended(self, attempt: Attempt) -> None:
        if instruments := self._open.pop(attempt, None):
            instruments.count_hold(attempt)

    def _may_block(self, attempt: Attempt) -> bool:
        return False  # the SDK exports metrics on its own thread


def _instruments_of(provider: MeterProvider) -> _Instruments | None:
    """Return the one set of a provider, since its meter keeps only the first callback of a gauge.

    The provider stores the set, so that it outlasts a reload of this module. The API's proxy gets
    none: it would register its callbacks with the SDK first, and drop the counters' zeros.
    """
    if type(provider).__name__ == "_ProxyMeterProvider":
        return None

    instruments = getattr(provider, _ATTRIBUTE, None) or _Instruments(provider.get_meter(SCOPE))
    with suppress(AttributeError):
        setattr(provider, _ATTRIBUTE, instruments)
    return instruments


class _Instruments:
    def __init__(self, meter: Meter) -> None:
        self._meter = meter
        self._gauges = _Gauges(meter)

        self._attempts = self._counter("attempts", "Attempts to acquire")
        self._grants = self._counter("grants", "Attempts that were granted")
        self._failures = self._counter(
            "failures", "Attempts that were not granted", cause=_FAILURE_CAUSES
        )
        self._releases = self._counter(
            "releases", "Holds that were released", answer=("released", "unknown")
        )
        self._losses = self._counter("losses", "Holds that were lost", cause=_LOSS_CAUSES.values())
        self._detached = self._counter("detached", "Holds that were detached")

        self._wait_times = self._histogram("acquire", "From an attempt to its grant or failure")
        self._hold_times = self._histogram("hold", "From the grant to the release, loss or detach")
        self._release_times = self._histogram("release", "From a release to its confirmation")

    def _counter(self, name: str, text: str, **labels: Iterable[str]) -> Counter:
        """Start each series at zero, so that an alert sees its first increase."""
        counter = self._meter.create_counter(f"leasehold.{name}", description=text)

        series = [{label: value} for label, values in labels.items() for value in values]
        for attributes in series or [{}]:
            counter.add(0, attributes)
        return counter

    def _histogram(self, name: str, text: str) -> Histogram:
        create = self._meter.create_histogram
        full_name = f"leasehold.{name}.seconds"
        try:
            return create(full_name, "s", text, explicit_bucket_boundaries_advisory=_BUCKETS)
        except TypeError:  # before OpenTelemetry 1.30
            return create(full_name, "s", text)

    def count_attempt(self) -> None:
        self._gauges.begin_wait()
        self._attempts.add(1)

    def count_wait(self, attempt: Attempt) -> None:
        is_granted = attempt.outcome == "granted"
        self._gauges.end_wait(is_granted)

        if is_granted:
            self._grants.add(1)
        else:
            self._failures.add(1, {"cause": attempt.outcome})
        self._wait_times.record(attempt.wait_time, {"outcome": attempt.outcome})

    def count_hold(self, attempt: Attempt) -> None:
        if attempt.outcome == "lost":
            self._losses.add(1, {"cause": _LOSS_CAUSES.get(attempt.reason, "other")})
        elif attempt.outcome == "detached":
            self._detached.add(1)
        elif attempt.release_time is None:
            self._releases.add(1, {"answer": "unknown"})
        else:
            self._releases.add(1, {"answer": "released"})
            self._release_times.record(attempt.release_time)

        self._hold_times.record(attempt.hold_time)
        self._gauges.end_hold(attempt.hold_time)


class _Gauges:
    """The values that describe this process. Unlike a counter, they start again after a fork."""

    def __init__(self, meter: Meter) -> None:
        self._reset()
        if hasattr(os, "register_at_fork"):
            os.register_at_fork(after_in_child=self._reset)

        level = meter.create_observable_up_down_counter
        gauge = meter.create_observable_gauge
        for create, name, read, text in (
            (level, "waiting", lambda: self._waiting, "Attempts in progress"),
            (level, "held", lambda: self._grants - self._ended, "Current holds"),
            (gauge, "success.ratio", self._success, "Share of finished attempts granted"),
            (gauge, "mean.hold.seconds", self._mean_hold, "Mean time of finished holds"),
        ):
            unit = "s" if name.endswith(".seconds") else ""
            create(f"leasehold.{name}", [self._callback(read)], unit, text)

    def _reset(self) -> None:
        self._mutex = threading.RLock()
        self._waiting = self._finished = self._grants = self._ended = 0
        self._hold_time = 0.0

    def begin_wait(self) -> None:
        with self._mutex:
            self._waiting += 1

    def end_wait(self, is_granted: bool) -> None:
        with self._mutex:
            self._waiting -= 1
            self._finished += 1
            self._grants += is_granted

    def end_hold(self, seconds: float) -> None:
        with self._mutex:
            self._ended += 1
            self._hold_time += seconds

    def _success(self) -> float | None:
        return self._grants / self._finished if self._finished else None

    def _mean_hold(self) -> float:
        return self._hold_time / max(self._ended, 1)

    def _callback(self, read: Callable[[], float | None]) -> Callable[[object], list[Observation]]:
        def observe(_options: object) -> list[Observation]:
            with self._mutex:
                value = read()
            return [] if value is None else [Observation(value)]

        return observe
