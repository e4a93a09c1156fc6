"""Listeners, and the spans and metrics that the OpenTelemetry SDK receives."""

import asyncio
import os
import re
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack, ExitStack, suppress
from itertools import permutations
from pathlib import Path
from typing import Any

import pytest
import redis
from opentelemetry import trace
from opentelemetry.exporter.prometheus import PrometheusMetricReader
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.trace import ReadableSpan, SpanProcessor, TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from prometheus_client import REGISTRY, generate_latest

import leasehold_lock
from conftest import BUSY_TIMEOUT, LIMIT, SHORT_TTL, eventually
from leasehold_lock import Attempt, Busy, InvalidRequest, LockListener, Locks, Lost
from leasehold_lock.compat.redis import Lock as RedisLock
from leasehold_lock.opentelemetry import LeaseholdInstrumentor

MANUAL = Path(__file__).parents[3] / "docs/operations/telemetry.md"


class Backend:
    """The SDK, with exporters that the tests can read."""

    def __init__(self) -> None:
        self._exporter = InMemorySpanExporter()
        self.tracers = TracerProvider(shutdown_on_exit=False)
        self.tracers.add_span_processor(SimpleSpanProcessor(self._exporter))
        self.meters = MeterProvider([PrometheusMetricReader()], shutdown_on_exit=False)
        self.span = self.tracers.get_tracer("test").start_as_current_span

    def instrument(self) -> None:
        instrumentor = LeaseholdInstrumentor()
        instrumentor.instrument(tracer_provider=self.tracers, meter_provider=self.meters)

    def spans(self, name: str) -> list[ReadableSpan]:
        return [span for span in self._exporter.get_finished_spans() if span.name == name]

    def values(self, name: str, attribute: str = "leasehold.outcome") -> list[object]:
        return [(span.attributes or {}).get(attribute) for span in self.spans(name)]

    def parents(self, name: str) -> list[str | None]:
        """Return the name of the parent of each span with this name."""
        spans = self._exporter.get_finished_spans()
        names = {span.context.span_id: span.name for span in spans if span.context}
        return [names[span.parent.span_id] if span.parent else None for span in self.spans(name)]

    def metrics(self) -> dict[str, float]:
        """Return what Prometheus would scrape."""
        text = re.sub(r'otel_scope_\w+="[^"]*",?', "", generate_latest(REGISTRY).decode())
        lines = text.replace(",}", "}").replace("{}", "").splitlines()
        samples = (line.rsplit(" ", 1) for line in lines if line.startswith("leasehold_"))
        return {series.removeprefix("leasehold_"): float(value) for series, value in samples}


@pytest.fixture
def backend() -> Iterator[Backend]:
    backend = Backend()
    backend.instrument()
    yield backend
    LeaseholdInstrumentor().uninstrument()
    backend.meters.shutdown()


def test_the_wait_and_the_hold_are_children_of_the_caller(
    backend: Backend, locks: Locks, name: str
) -> None:
    lock = locks.lock(name, reentrant=True)

    with backend.span("request"):
        with lock as held, backend.span("work"), lock, backend.span("inner"):
            assert backend.metrics()["held"] == 1
        with backend.span("after"):
            pass

    for span in ("leasehold.acquire", "leasehold.hold", "after"):
        assert backend.parents(span) == ["request"]
    assert (backend.parents("work"), backend.parents("inner")) == (["leasehold.hold"], ["work"])
    for span, outcome in (("leasehold.acquire", "granted"), ("leasehold.hold", "released")):
        assert backend.spans(span)[0].status.is_unset
        assert backend.spans(span)[0].attributes == {
            "leasehold.lock.name": name,
            "leasehold.lock.kind": "mutex",
            "leasehold.token": str(held.token),
            "leasehold.outcome": outcome,
        }


def test_a_pool_is_one_attempt_named_after_its_member(
    backend: Backend, locks: Locks, name: str
) -> None:
    pool = locks.pool(name, ["a", "b"])

    with locks.lock(f"{name}:a"), pool, pool.try_acquire() as held:
        assert held is None

    names = [f"{name}:a", f"{name}:b", name]
    assert backend.values("leasehold.acquire", "leasehold.lock.name") == names
    assert backend.values("leasehold.hold", "leasehold.lock.name") == [f"{name}:b", f"{name}:a"]
    assert (backend.metrics()["attempts_total"], backend.metrics()["grants_total"]) == (3, 2)


@pytest.mark.parametrize("count", [None, 2])
def test_a_pool_reports_its_failed_waits(
    backend: Backend, locks: Locks, name: str, count: int | None
) -> None:
    pool = locks.pool(name, ["a", "b"], count=count)

    async def cancel_a_wait() -> None:
        waiter = asyncio.create_task(pool.acquire_async())
        await asyncio.to_thread(eventually, lambda: backend.metrics()["waiting"] == 1)
        waiter.cancel()

    with locks.pool(name, ["a", "b"], count=2):
        assert not pool.acquire(blocking=False)
        assert not pool.acquire(timeout=BUSY_TIMEOUT)
        asyncio.run(cancel_a_wait())
        eventually(lambda: len(backend.spans("leasehold.acquire")) == 4)
        eventually(lambda: backend.metrics()["waiting"] == 0)

    causes = ["held", "timeout", "cancelled"]
    assert backend.values("leasehold.acquire") == ["granted", *causes]
    assert backend.values("leasehold.acquire", "leasehold.lock.name") == [f"{name}:a", *[name] * 3]
    assert backend.values("leasehold.hold", "leasehold.lock.count") == [2]
    for cause in causes:
        assert backend.metrics()[f'failures_total{{cause="{cause}"}}'] == 1


def test_tasks_have_their_own_spans(backend: Backend, locks: Locks, name: str) -> None:
    @locks.lock(name)
    async def work(task: str) -> None:
        await asyncio.sleep(0)
        with backend.span(f"work of {task}"):
            pass

    async def request(task: str) -> None:
        with backend.span(task):
            await work(task)
            with backend.span(f"after {task}"):
                pass

    async def main() -> None:
        await asyncio.gather(request("a"), request("b"))

    asyncio.run(main())

    assert backend.parents("leasehold.acquire") == ["a", "b"]
    assert sorted(map(str, backend.parents("leasehold.hold"))) == ["a", "b"]
    for task in "ab":
        assert backend.parents(f"work of {task}") == ["leasehold.hold"]
        assert backend.parents(f"after {task}") == [task]


def test_a_grant_a_timeout_and_a_loss_have_the_metrics_of_the_manual(
    backend: Backend, locks: Locks, name: str
) -> None:
    assert backend.metrics()['losses_total{cause="revoked"}'] == 0

    with locks.lock(name):
        with pytest.raises(Busy), locks.lock(name, timeout=0.05):
            pass
        assert not locks.lock(name).acquire(blocking=False)
    with pytest.raises(Lost), locks.lock(name) as held:
        locks.revoke(name)
        held.on_lost(lambda: None)
        eventually(lambda: len(backend.spans("leasehold.hold")) == 2)
    with pytest.raises(InvalidRequest), locks.lock(""):
        pass

    outcomes = ["granted", "timeout", "held", "granted", "config"]
    assert backend.values("leasehold.acquire") == outcomes
    assert backend.values("leasehold.acquire", "error.type") == [None] * 4 + ["config"]
    assert backend.values("leasehold.hold") == ["released", "lost"]
    assert backend.values("leasehold.hold", "leasehold.loss.reason") == [None, "revoked"]
    assert backend.spans("leasehold.hold")[1].status.status_code is trace.StatusCode.ERROR
    metrics = backend.metrics()
    expected = {
        "attempts_total": 5,
        "grants_total": 2,
        'failures_total{cause="timeout"}': 1,
        'failures_total{cause="held"}': 1,
        'failures_total{cause="unavailable"}': 0,
        'releases_total{answer="released"}': 1,
        'losses_total{cause="revoked"}': 1,
        "waiting": 0,
        "held": 0,
        "success_ratio": 0.4,
        'acquire_seconds_bucket{le="0.025",outcome="timeout"}': 0,
        'acquire_seconds_count{outcome="granted"}': 2,
        "hold_seconds_count": 2,
        "release_seconds_count": 1,
    }
    assert {series: metrics[series] for series in expected} == expected
    assert metrics["mean_hold_seconds"] == pytest.approx(metrics["hold_seconds_sum"] / 2)
    assert name not in "".join(metrics)
    families = {re.sub(r"(_bucket|_sum|_count)?({.*)?$", "", series) for series in metrics}
    shared = MANUAL.read_text().split("## Metrics")[1].split("###")[0]
    assert families == set(re.findall(r"`leasehold_(\w+)`", shared))


def test_a_client_without_acquires_exports_no_success_ratio(backend: Backend) -> None:
    metrics = backend.metrics()

    assert metrics["attempts_total"] == 0
    assert "success_ratio" not in metrics


def test_a_deleted_lock_that_the_release_finds_is_a_loss_by_the_store(
    backend: Backend, locks: Locks, url: str, name: str
) -> None:
    with redis.Redis.from_url(url) as client, pytest.raises(Lost), locks.lock(name):
        for key in client.scan_iter(f"*{name}*"):
            client.delete(key)

    assert backend.values("leasehold.hold", "leasehold.loss.reason") == ["store"]
    assert backend.metrics()['losses_total{cause="store"}'] == 1


def test_each_kind_survives_detach_and_resume(backend: Backend, locks: Locks, name: str) -> None:
    kinds = {
        "semaphore": locks.semaphore(name, 2),
        "read": locks.read_lock(name),
        "write": locks.write_lock(name),
        "mutex": locks.lock_all([name, f"{name}:too"]),
    }

    for lock in kinds.values():
        with lock as held:
            ticket = held.detach(60)
        with locks.resume(ticket), backend.span("work"):
            pass
    with pytest.raises(Lost), locks.resume(ticket):
        pass

    assert backend.values("leasehold.hold") == ["detached", "released"] * 4
    twice = [kind for kind in kinds for _ in range(2)]
    assert backend.values("leasehold.hold", "leasehold.lock.kind") == twice
    assert backend.values("leasehold.hold", "leasehold.lock.count") == [None] * 6 + [2, 2]
    assert backend.values("leasehold.acquire", "leasehold.lock.name") == [name] * 8 + [None]
    assert backend.values("leasehold.acquire")[-1] == "lost"
    assert backend.parents("work") == ["leasehold.hold"] * 4
    assert (backend.metrics()["detached_total"], backend.metrics()["held"]) == (4, 0)


def test_a_cancellation_ends_the_wait_and_the_hold(
    backend: Backend, locks: Locks, name: str
) -> None:
    async def hold(entered: asyncio.Event) -> None:
        async with locks.lock(name):
            entered.set()
            await asyncio.sleep(LIMIT)

    async def main() -> None:
        entered = asyncio.Event()
        holder, waiter = (asyncio.create_task(hold(entered)) for _ in range(2))
        await entered.wait()
        assert backend.metrics()["waiting"] == 1
        for task in (waiter, holder):
            task.cancel()
            await asyncio.wait([task])

    asyncio.run(main())

    eventually(lambda: (backend.metrics()["waiting"], backend.metrics()["held"]) == (0, 0))
    assert backend.values("leasehold.acquire") == ["granted", "cancelled"]
    assert backend.values("leasehold.hold") == ["released"]


def test_only_a_block_in_the_callers_context_changes_its_span(
    backend: Backend, locks: Locks, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        async with AsyncExitStack() as stack:
            await asyncio.create_task(stack.enter_async_context(locks.lock(name)))
        assert trace.get_current_span() is trace.INVALID_SPAN

    asyncio.run(main())
    lock = locks.lock(name)
    lock.acquire()
    assert trace.get_current_span() is trace.INVALID_SPAN
    lock.release()

    assert backend.values("leasehold.hold") == ["released"] * 2
    assert not caplog.records


def test_blocks_that_end_in_any_order_leave_no_hold_current(
    backend: Backend, locks: Locks, name: str
) -> None:
    with backend.span("request") as request:
        for order in permutations(range(3)):
            blocks, spans = [ExitStack() for _ in order], {}
            for index, block in enumerate(blocks):
                block.enter_context(locks.lock(f"{name}:{index}"))
                spans[index] = trace.get_current_span()
            for index in order:
                blocks[index].close()
                del spans[index]
                assert trace.get_current_span() is [request, *spans.values()][-1]


def test_a_block_that_ends_in_another_span_or_task_leaves_no_hold_current(
    backend: Backend, locks: Locks, name: str
) -> None:
    async def main() -> None:
        block = AsyncExitStack()
        await block.enter_async_context(locks.lock(name))
        with backend.span("work"):
            await block.aclose()
        assert trace.get_current_span() is trace.INVALID_SPAN
        await block.enter_async_context(locks.lock(name))
        await asyncio.create_task(block.aclose())
        assert trace.get_current_span() is trace.INVALID_SPAN

    asyncio.run(main())


@pytest.fixture
def listener() -> Iterator[LockListener]:
    listener = LockListener()
    leasehold_lock.add_listener(listener)
    yield listener
    leasehold_lock.remove_listener(listener)


@pytest.mark.parametrize("style", ["with", "acquire", "async with"])
def test_a_grant_that_expires_while_a_listener_blocks_is_requested_again(
    backend: Backend, locks: Locks, name: str, listener: Any, style: str
) -> None:
    lock, stale, used = locks.lock(name, max_hold=0.3), [], []

    def block_once(attempt: Attempt) -> None:
        del listener.on_acquired
        stale.append(attempt.token)
        time.sleep(0.4)

    async def main() -> None:
        async with lock as held:
            used.append(held.token)

    listener.on_acquired = block_once
    with suppress(Lost):  # on a slow machine, the next hold may expire too
        if style == "with":
            with lock as held:
                used.append(held.token)
        elif style == "acquire":
            lock.acquire()
            used.append(lock.held.token)
            lock.release()
        else:
            asyncio.run(main())

    assert len(used) == 1
    assert used != stale
    assert backend.values("leasehold.hold")[0] == "lost"
    metrics, holds = backend.metrics(), len(backend.spans("leasehold.hold"))
    assert (metrics["attempts_total"], metrics["waiting"], metrics["held"]) == (holds, 0, 0)


@pytest.mark.parametrize("event", ["on_acquired", "on_enter"])
def test_no_block_begins_if_its_lock_is_lost_while_a_listener_blocks(
    backend: Backend, locks: Locks, name: str, listener: Any, event: str
) -> None:
    with locks.lock(name, ttl=SHORT_TTL) as held:
        ticket = held.detach(60)

    def block(_attempt: Attempt) -> None:
        locks.revoke(name)
        time.sleep(SHORT_TTL)  # until the lease has expired

    setattr(listener, event, block)
    with pytest.raises(Lost), locks.resume(ticket):
        pytest.fail("the block has begun")

    eventually(lambda: backend.metrics()["held"] == 0)
    assert backend.values("leasehold.hold")[-1] == "lost"
    assert backend.metrics()["waiting"] == 0
    assert trace.get_current_span() is trace.INVALID_SPAN


def test_a_block_waits_for_a_loss_that_another_thread_is_reporting(
    locks: Locks, name: str, listener: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    ended: list[object] = []
    listener.on_ended = ended.append
    is_reporting, has_left = threading.Event(), threading.Event()
    start = threading.Thread.start

    def stall_first_report(thread: threading.Thread) -> None:
        if thread.name == "leasehold-event" and not is_reporting.is_set():
            is_reporting.set()
            has_left.wait(2)
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", stall_first_report)
    with pytest.raises(Lost), locks.lock(name, ttl=SHORT_TTL, on_lost=lambda _: None):
        locks.revoke(name)
        assert is_reporting.wait(LIMIT)

    assert len(ended) == 1
    has_left.set()


@pytest.mark.parametrize("style", ["with", "async with"])
def test_a_listener_that_blocks_at_a_loss_delays_no_other_loss(
    locks: Locks, name: str, listener: Any, style: str
) -> None:
    names = [f"{name}:{index}" for index in range(20)]  # some share a connection
    lost: list[Lost] = []
    all_lost, waits = threading.Event(), []
    listener.on_ended = lambda _attempt: waits.append(all_lost.wait(LIMIT))

    def on_lost(error: Lost) -> None:
        lost.append(error)
        if len(lost) == len(names):
            all_lost.set()

    def revoke_all() -> None:
        for each in names:
            locks.revoke(each)
        all_lost.wait(LIMIT)

    async def main() -> None:
        async with AsyncExitStack() as stack:
            for each in names:
                lock = locks.lock(each, ttl=SHORT_TTL, on_lost=on_lost)
                await lock.acquire_async()
                stack.push_async_callback(lock.release_async)
            await asyncio.to_thread(revoke_all)

    with pytest.raises(Lost), ExitStack() as stack:
        if style == "with":
            for each in names:
                stack.enter_context(locks.lock(each, ttl=SHORT_TTL, on_lost=on_lost))
            revoke_all()
        else:
            asyncio.run(main())

    assert waits == [True] * len(names)


@pytest.mark.parametrize("event", ["on_acquired", "on_failed", "on_ended"])
def test_a_listener_that_blocks_leaves_the_event_loop_free_to_report_a_loss(
    locks: Locks, name: str, listener: Any, event: str
) -> None:
    is_lost, waits = threading.Event(), []

    def block(_attempt: Attempt) -> None:
        delattr(listener, event)
        locks.revoke(name)
        waits.append(is_lost.wait(LIMIT))

    async def main() -> None:
        outer = locks.lock(name, ttl=SHORT_TTL, on_lost=is_lost.set)
        await outer.acquire_async()
        setattr(listener, event, block)
        inner = locks.lock(name if event == "on_failed" else f"{name}:inner", timeout=0)
        with suppress(Busy):
            async with inner:
                pass
        await outer.release_async()

    with pytest.raises(Lost):
        asyncio.run(main())

    assert waits == [True]


def test_a_cancellation_while_a_listener_blocks_keeps_the_order_of_events(
    locks: Locks, name: str, listener: Any
) -> None:
    is_cancelled, seen = threading.Event(), []

    async def main() -> None:
        loop, task = asyncio.get_running_loop(), asyncio.current_task()
        assert task

        def block(attempt: Attempt) -> None:
            time.sleep(0.05)
            loop.call_soon_threadsafe(task.cancel)
            is_cancelled.wait(LIMIT)
            seen.append(attempt.outcome)

        listener.on_acquired = block
        async with locks.lock(name):
            pytest.fail("the block has begun")

    listener.on_ended = lambda attempt: seen.append(attempt.outcome)
    with pytest.raises(asyncio.CancelledError):
        asyncio.run(main())
    is_cancelled.set()

    eventually(lambda: seen == ["granted", "released"])


@pytest.mark.parametrize("timeout", [0, BUSY_TIMEOUT])
def test_a_grant_that_expires_in_a_listener_is_not_requested_after_the_timeout(
    backend: Backend, locks: Locks, name: str, listener: Any, timeout: float
) -> None:
    with locks.lock(name):
        pass  # starts the agent
    listener.on_acquired = lambda _attempt: time.sleep(timeout + 0.4)

    with pytest.raises(Lost), locks.lock(name, max_hold=0.3, timeout=timeout):
        pytest.fail("the block has begun")

    assert backend.values("leasehold.hold") == ["released", "lost"]


@pytest.mark.parametrize("target", ["leasehold.acquire", "leasehold.hold"])
def test_an_interrupted_export_leaves_the_gauges_right(
    backend: Backend, locks: Locks, name: str, caplog: pytest.LogCaptureFixture, target: str
) -> None:
    class Interrupted(SpanProcessor):
        def on_end(self, span: ReadableSpan) -> None:
            if span.name == target:
                raise KeyboardInterrupt

    backend.tracers.add_span_processor(Interrupted())
    with pytest.raises(KeyboardInterrupt), locks.lock(name):
        pass

    assert (backend.metrics()["waiting"], backend.metrics()["held"]) == (0, 0)
    assert not caplog.records


def test_the_lock_for_redis_py_is_reported(backend: Backend, url: str, name: str) -> None:
    with redis.Redis.from_url(url) as client, RedisLock(client, name, timeout=60):
        pass

    assert backend.values("leasehold.hold") == ["released"]


def test_instrumenting_twice_reports_once(backend: Backend, locks: Locks, name: str) -> None:
    backend.instrument()

    with locks.lock(name):
        LeaseholdInstrumentor().uninstrument()
    with locks.lock(name):
        pass

    assert backend.values("leasehold.hold") == ["released"]
    assert (backend.metrics()["attempts_total"], backend.metrics()["held"]) == (1, 0)


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_child_counts_no_hold_of_its_parent(
    backend: Backend, locks: Locks, name: str
) -> None:
    with locks.lock(name):
        if not (child := os.fork()):
            held = 1.0
            try:
                held = backend.metrics()["held"]
            finally:
                os._exit(int(held))

    assert os.waitpid(child, 0)[1] == 0


def test_a_listener_that_raises_harms_no_lock(
    locks: Locks, name: str, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(*_arguments: Any, **_options: Any) -> Any:
        raise RuntimeError("a bug")

    class Broken(LockListener):
        on_attempt = on_acquired = on_failed = on_ended = on_enter = fail

    class BrokenAtExit(LockListener):
        def on_enter(self, attempt: Attempt) -> Callable[[], object]:
            return fail

    listeners, is_lost = (Broken(), BrokenAtExit()), threading.Event()
    for listener in listeners:
        leasehold_lock.add_listener(listener)
    try:
        with locks.lock(name) as held:
            held.check()
            assert not locks.lock(name).acquire(blocking=False)
        assert caplog.messages == ["a lock listener failed"] * 7
        with pytest.raises(Lost), locks.lock(name, timeout=0, on_lost=is_lost.set):
            locks.revoke(name)
            assert is_lost.wait(LIMIT)
    finally:
        for listener in listeners:
            leasehold_lock.remove_listener(listener)
