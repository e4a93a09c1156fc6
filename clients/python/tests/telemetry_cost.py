"""Prints this process's CPU time per acquire and release, without and with telemetry."""

import asyncio
import statistics
import time
from collections.abc import Callable

from opentelemetry.sdk import metrics, trace
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter

import leasehold_lock
from leasehold_lock.opentelemetry import LeaseholdInstrumentor

CYCLES, ROUNDS = 640, 11

# The SDK records every span, and discards it in batches.
tracers, meters = trace.TracerProvider(), metrics.MeterProvider([InMemoryMetricReader()])
tracers.add_span_processor(BatchSpanProcessor(SpanExporter()))


def in_thread() -> None:
    for _ in range(CYCLES):
        with locks.lock("cost"):
            pass


async def in_tasks(tasks: int) -> None:
    async def work(name: str) -> None:
        for _ in range(CYCLES // tasks):
            async with locks.lock(name):
                pass

    await asyncio.gather(*(work(f"cost:{task}") for task in range(tasks)))


def microseconds(cycles: Callable[[], None]) -> float:
    began = time.process_time()
    cycles()
    return (time.process_time() - began) / CYCLES * 1e6


def compare(name: str, cycles: Callable[[], None]) -> None:
    without, with_telemetry = [], []
    for _ in range(ROUNDS):
        LeaseholdInstrumentor().uninstrument()
        without.append(microseconds(cycles))

        LeaseholdInstrumentor().instrument(tracer_provider=tracers, meter_provider=meters)
        with_telemetry.append(microseconds(cycles))

    off, on = statistics.median(without), statistics.median(with_telemetry)
    print(f"{name}: {off:.0f} µs off, {on:.0f} µs on, {on / off:.1f} times as much")


with leasehold_lock.connect("memory:") as locks, asyncio.Runner() as runner:
    compare("1 thread", in_thread)
    compare("1 task", lambda: runner.run(in_tasks(1)))
    compare("64 tasks", lambda: runner.run(in_tasks(64)))
