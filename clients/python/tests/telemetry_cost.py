"""Prints this process's CPU time per acquire and release: `telemetry_cost.py [on]`."""

import asyncio
import statistics
import sys
import time
from collections.abc import Callable

import leasehold_lock

CYCLES, ROUNDS = 200, 21


def instrument() -> None:
    """Record every span, and discard it in batches."""
    from opentelemetry.sdk import metrics, trace
    from opentelemetry.sdk.metrics.export import InMemoryMetricReader
    from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter

    from leasehold_lock.opentelemetry import LeaseholdInstrumentor

    tracers, meters = trace.TracerProvider(), metrics.MeterProvider([InMemoryMetricReader()])
    tracers.add_span_processor(BatchSpanProcessor(SpanExporter()))
    LeaseholdInstrumentor().instrument(tracer_provider=tracers, meter_provider=meters)


def in_thread() -> None:
    for _ in range(CYCLES):
        with locks.lock("cost"):
            pass


async def in_task() -> None:
    for _ in range(CYCLES):
        async with locks.lock("cost"):
            pass


def microseconds(cycles: Callable[[], None]) -> float:
    began = time.process_time()
    cycles()
    return (time.process_time() - began) / CYCLES * 1e6


if sys.argv[1:] == ["on"]:
    instrument()
with leasehold_lock.connect("memory:") as locks, asyncio.Runner() as runner:
    for name, cycles in (("thread", in_thread), ("asyncio", lambda: runner.run(in_task()))):
        print(f"{name}: {statistics.median(microseconds(cycles) for _ in range(ROUNDS)):.1f} µs")
