"""An application under `opentelemetry-instrument` reports to a real Prometheus and Jaeger."""

import json
import os
import shutil
import subprocess
import sys
import zipfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import httpx
import pytest

from conformance.ports import free_port
from conftest import eventually, redis_server
from leasehold_lock._program import find_program

pytestmark = pytest.mark.long

PACKAGE = Path(__file__).parents[1]
OPERATIONS = PACKAGE.parents[1] / "docs/operations"

APPLICATION = """
import contextlib, os, threading, time
import leasehold_lock, redis
from opentelemetry import trace
span = trace.get_tracer("shop").start_as_current_span
locks, server = leasehold_lock.connect(), redis.from_url(os.environ["LEASEHOLD_URL"])

def hold(name, seconds, **options):
    with contextlib.suppress(leasehold_lock.LockError), locks.lock(name, **options) as held:
        time.sleep(seconds)

def cause_faults():
    hold("report", 0.5, max_hold=0.2)
    with locks.lock("export"):
        for _ in range(20):
            hold("export", 0, timeout=0)
        waiter = threading.Thread(target=hold, args=("export", 0))
        waiter.start()
        time.sleep(6)
        server.client_pause(1500)
    waiter.join()
    with contextlib.suppress(leasehold_lock.Lost), span("pay"), locks.lock("order:7") as held:
        with span("charge"):
            locks.revoke("order:7")
    server.shutdown(nosave=True)
    hold("report", 0, timeout=1)
    return held.token

hold("report", 0)
input()
print(cause_faults(), flush=True)
input()
"""

JAEGER_LISTENERS = (
    "admin.http.host-port",
    "collector.grpc-server.host-port",
    "collector.http-server.host-port",
    "http-server.host-port",
    "query.grpc-server.host-port",
)
"""Its other listeners, which would use fixed ports on all interfaces."""

JAEGER_UDP_LISTENERS = (
    "processor.jaeger-binary.server-host-port",
    "processor.jaeger-compact.server-host-port",
    "processor.zipkin-compact.server-host-port",
)
"""These cannot use `free_port`, which reserves a TCP port by binding its number for UDP."""


def free_addresses(count: int) -> list[str]:
    return [f"127.0.0.1:{free_port()}" for _ in range(count)]


def data(url: str, **parameters: str) -> Any:
    """Return the data of an API call, or `None` while its server is starting."""
    try:
        response = httpx.get(url, params=parameters, trust_env=False)
    except httpx.TransportError:
        return None
    return response.json()["data"] if response.is_success else None


class Site:
    """The processes of the test."""

    def __init__(self, place: Path, stack: ExitStack) -> None:
        self._place, self._stack = place, stack
        addresses = free_addresses(4 + len(JAEGER_LISTENERS))
        self._metrics, self._prometheus, self._zipkin, self._jaeger, *self._spare = addresses

    def _start(self, *command: str, **environment: str) -> subprocess.Popen[str]:
        process = subprocess.Popen(
            command,
            cwd=self._place,
            env=os.environ | environment,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self._stack.enter_context(process)
        self._stack.callback(process.kill)
        return process

    def start_backends(self) -> None:
        config = {
            "global": {"scrape_interval": "500ms", "evaluation_interval": "500ms"},
            "rule_files": [str(OPERATIONS / "alerts.yml")],
            "scrape_configs": [
                {"job_name": "shop", "static_configs": [{"targets": [self._metrics]}]}
            ],
        }
        (self._place / "prometheus.yml").write_text(json.dumps(config))
        self._start("prometheus", f"--web.listen-address={self._prometheus}")
        listeners = dict(zip(JAEGER_LISTENERS, self._spare, strict=True))
        listeners |= dict.fromkeys(JAEGER_UDP_LISTENERS, "127.0.0.1:0")
        listeners["collector.zipkin.host-port"] = self._zipkin
        listeners["query.http-server.host-port"] = self._jaeger
        listeners["reporter.grpc.host-port"] = listeners["collector.grpc-server.host-port"]
        options = [f"--{option}={address}" for option, address in listeners.items()]
        self._start("jaeger-all-in-one", *options, JAEGER_DISABLED="true")
        eventually(lambda: data(f"http://{self._jaeger}/api/operations", service="shop") == [])

    def start_application(self, url: str) -> subprocess.Popen[str]:
        host, port = self._metrics.split(":")
        return self._start(
            str(Path(sys.executable).with_name("opentelemetry-instrument")),
            *(sys.executable, "-c", APPLICATION),
            PYTHONPATH=str(self._install()),
            LEASEHOLD_URL=url,
            OTEL_SERVICE_NAME="shop",
            OTEL_LOGS_EXPORTER="none",
            OTEL_METRICS_EXPORTER="prometheus",
            OTEL_EXPORTER_PROMETHEUS_HOST=host,
            OTEL_EXPORTER_PROMETHEUS_PORT=port,
            OTEL_TRACES_EXPORTER="zipkin_json",
            OTEL_EXPORTER_ZIPKIN_ENDPOINT=f"http://{self._zipkin}/api/v2/spans",
            OTEL_BSP_SCHEDULE_DELAY="200",
            NO_PROXY=host,
        )

    def _install(self) -> Path:
        """Unpack the wheel, whose metadata has the entry point."""
        # Compressing the real binary would take many seconds.
        program = self._place / "leasehold"
        program.write_text(f'#!/bin/sh\nexec "{shutil.which(find_program())}" "$@"')
        program.chmod(0o755)
        build = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(self._place)]
        wheel = {"LEASEHOLD_WHEEL_PROGRAM": str(program), "LEASEHOLD_WHEEL_PLATFORM": "any"}
        subprocess.run(build, cwd=PACKAGE, env=os.environ | wheel, check=True)
        with zipfile.ZipFile(next(self._place.glob("*.whl"))) as archive:
            archive.extractall(self._place / "site")
        return self._place / "site"

    def query(self, expression: str) -> list[Any]:
        answer = data(f"http://{self._prometheus}/api/v1/query", query=expression)
        return answer["result"] if answer else []

    def alerts(self) -> dict[str, str]:
        """Return the state of each active alert about applications."""
        groups = data(f"http://{self._prometheus}/api/v1/rules")["groups"]
        rules = next(group["rules"] for group in groups if group["name"] == "leasehold-clients")
        assert not any(rule.get("lastError") for rule in rules)
        return {rule["name"]: rule["state"] for rule in rules if rule["state"] != "inactive"}

    def spans_of(self, lock: str) -> dict[str, Any]:
        """Return the spans of the trace that has used a lock, by their names."""
        tags = json.dumps({"leasehold.lock.name": lock})
        traces = data(f"http://{self._jaeger}/api/traces", service="shop", tags=tags) or []
        return {span["operationName"]: span for trace in traces for span in trace["spans"]}


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    for program in ("prometheus", "jaeger-all-in-one"):
        if not shutil.which(program):
            pytest.skip(f"{program} is not installed")
    with ExitStack() as stack:
        yield Site(tmp_path, stack)


def application_panels() -> list[str]:
    """Return the queries of the Grafana dashboard that apply to every language."""
    panels = json.loads((OPERATIONS / "grafana.json").read_text())["panels"]
    queries = [target["expr"] for panel in panels for target in panel.get("targets", [])]
    others = ("_store_", "_resource_", "_run_", "_in_doubt_", "_renewal_")
    return [
        query.replace("$job", "shop").replace("$__rate_interval", "5m")
        for query in queries
        if not any(part in query for part in others)
    ]


def test_faults_raise_the_alerts_and_a_trace_names_the_holder(site: Site, tmp_path: Path) -> None:
    site.start_backends()
    with redis_server(tmp_path) as (url, _):
        application = site.start_application(url)
        assert application.stdin
        assert application.stdout
        eventually(lambda: site.query("count_over_time(leasehold_hold_seconds_count[1m]) > 3"))
        assert site.alerts() == {}

        print(file=application.stdin, flush=True)
        token = application.stdout.readline().strip()

    expected = {
        "LeaseholdLockLost": "firing",
        "LeaseholdHoldOutlivedItsLimit": "firing",
        # These fire once their condition has lasted for some minutes.
        "LeaseholdStoreUnavailable": "pending",
        "LeaseholdAcquireSlow": "pending",
        "LeaseholdReleaseSlow": "pending",
        "LeaseholdManyRefused": "pending",
    }
    eventually(lambda: site.alerts() == expected)
    assert len(application_panels()) >= 9
    assert [query for query in application_panels() if not site.query(query)] == []
    eventually(lambda: len(site.spans_of("order:7")) == 4)
    spans = site.spans_of("order:7")
    names = {span["spanID"]: name for name, span in spans.items()}
    parents = {
        name: names[parent["spanID"]] for name in spans for parent in spans[name]["references"]
    }
    assert parents == {
        "leasehold.acquire": "pay",
        "leasehold.hold": "pay",
        "charge": "leasehold.hold",
    }
    tags = {tag["key"]: tag["value"] for tag in spans["leasehold.hold"]["tags"]}
    assert (tags["leasehold.token"], tags["leasehold.outcome"]) == (token, "lost")
    assert tags["error"]
    assert url.removeprefix("redis://") not in json.dumps(spans)
