"""Telemetry counts right however it is set up. Each test has its own process and global SDK."""

import textwrap

import pytest

from conftest import Start

PRELUDE = """
from opentelemetry import metrics
from opentelemetry.sdk.metrics import Counter, MeterProvider, ObservableCounter
from opentelemetry.sdk.metrics.export import AggregationTemporality, InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider, export
import leasehold_lock.opentelemetry

deltas = dict.fromkeys((Counter, ObservableCounter), AggregationTemporality.DELTA)
reader = InMemoryMetricReader(deltas)

def start_sdk():
    metrics.set_meter_provider(MeterProvider([reader]))

def instrument(**providers):
    leasehold_lock.opentelemetry.LeaseholdInstrumentor().instrument(**providers)

def reload():
    import importlib
    for name in [each for each in sys.modules if "leasehold" in each and "telemetry" in each]:
        importlib.reload(sys.modules[name])

def lock_and_report(*names):
    with locks.lock(f"job:{os.getpid()}"):
        found = reader.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics
    points = {each.name: each.data.data_points[0] for each in found}
    say(*(points[f"leasehold.{name}"].value for name in names))
"""


def script(code: str) -> str:
    return PRELUDE + textwrap.dedent(code)


@pytest.mark.parametrize(
    "setup",
    [
        "instrument(); start_sdk()",
        "instrument(); start_sdk(); instrument()",
        "start_sdk(); instrument(); reload(); instrument()",
    ],
)
def test_each_lock_counts_once_after_any_setup(start: Start, setup: str) -> None:
    child = start(script(f"{setup}; lock_and_report('grants', 'held', 'losses')"))

    child.says("1 1 0")


def test_a_forked_child_reports_only_its_own_increase(start: Start) -> None:
    code = """
        start_sdk(); instrument()
        with locks.lock(f"outer:{os.getpid()}"):
            lock_and_report("grants", "held")
            if not os.fork():
                lock_and_report("grants", "held")
                os._exit(0)
            os.wait()
    """

    child = start(script(code))

    child.says("2 2")
    child.says("1 1")


def test_an_api_without_bucket_advice_still_counts(start: Start) -> None:
    code = """
        from opentelemetry.sdk.metrics import Meter
        create = Meter.create_histogram
        Meter.create_histogram = lambda self, name, unit, text: create(self, name, unit, text)
        start_sdk(); instrument(); lock_and_report("grants")
    """

    start(script(code)).says("1")


def test_an_api_without_metrics_raises_nothing(start: Start) -> None:
    child = start("""
        sys.modules["opentelemetry.metrics"] = None
        from leasehold_lock.opentelemetry import LeaseholdInstrumentor
        LeaseholdInstrumentor().instrument()
        say("the next instrumentor is loaded")
    """)

    child.says("the next instrumentor is loaded")


@pytest.mark.parametrize(("processor", "max_threads"), [("Batch", 0), ("Simple", 20)])
def test_asyncio_starts_no_thread_per_lock_and_exports_off_the_loop(
    start: Start, name: str, processor: str, max_threads: int
) -> None:
    code = f"""
        exporters, started = set(), []
        class Exporter(export.SpanExporter):
            def export(self, spans):
                exporters.add(threading.current_thread())

        tracers = TracerProvider()
        tracers.add_span_processor(export.{processor}SpanProcessor(Exporter()))
        start_sdk(); instrument(tracer_provider=tracers)
        start_thread = threading.Thread.start
        threading.Thread.start = lambda thread: started.append(start_thread(thread))

        async def main():
            for _ in range(300):
                async with locks.lock({name!r}):
                    pass
        asyncio.run(main())
        say(threading.main_thread() in exporters)
        say(len(started))
    """

    child = start(script(code))

    child.says("False")
    assert int(child.line()) <= max_threads
