"""`leasehold verify` as background load: many short holds on many names, beside the workload.

`verify` checks its own holds. This file turns its findings into anomalies of the run. An anomaly is
*admitted* if the manual says that it can happen, and is a violation otherwise.
"""

import json
import os
import signal
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from chaos.checker import IN_FLIGHT, Anomaly
from chaos.history import Fault
from chaos.network import Network, now, sh
from chaos.promises import Promises

HOST = "v1"
"""No fault is aimed at this host, since `verify` kills and pauses its own processes."""
REPORT = "verify.json"
STOP_TIMEOUT = 180


class Verify:
    """One run of `verify`, which lasts until it is stopped."""

    def __init__(self, network: Network, url: str, rate: int, seed: int) -> None:
        self.output = Path("/run/verify.out")
        options = ["--seconds", 86_400, "--processes", 2, "--rate", rate, "--seed", seed]
        command = [os.environ["LEASEHOLD_PROGRAM"], "verify", "--json", "--url", url, *options]
        self.process = network.spawn(HOST, *command, stdout=self.output)

    def has_workers(self) -> bool:
        """Return whether `verify` has started workers. Before that, an outage would end it."""
        return len(sh("ip", "netns", "pids", HOST).split()) > 1

    def check_running(self) -> None:
        """Raise if it has exited."""
        if self.process.poll() is not None:
            raise RuntimeError(f"verify has exited: see {HOST}.log")

    def stop(self, folder: Path) -> None:
        """End the load, and save the report together with the time at which the load started."""
        stopped = now()
        self.process.send_signal(signal.SIGTERM)  # a background job ignores SIGINT
        self.process.wait(STOP_TIMEOUT)

        report = json.loads(self.output.read_text())
        report["started"] = stopped - report["elapsed_ms"] / 1000
        (folder / REPORT).write_text(json.dumps(report, indent=2))


@dataclass
class Result:
    """What `verify` has found."""

    report: dict[str, Any]
    """The output of `--json`."""
    start: float
    """When its load started, in the time of the history."""

    def anomalies(self, faults: list[Fault], promises: Promises) -> Iterator[Anomaly]:
        """Return the report's findings. An inconclusive run counts, unless it had few grants."""
        reason = self.report["inconclusive_because"]
        if reason and self.report["grants"] >= self.report["min_grants"]:
            yield Anomaly("verify", self.report["prefix"], self.start, self.start, reason)

        for check in self.report["checks"]:
            for example in check["examples"]:
                yield self._anomaly(example, faults, promises)

    def _anomaly(self, example: dict[str, Any], faults: list[Fault], promises: Promises) -> Anomaly:
        if not example["holds"]:
            end = self.start + self.report["elapsed_ms"] / 1000
            return Anomaly("verify", self.report["prefix"], end, end, example["message"])

        hold = example["holds"][-1]
        start, end = (self.start + hold[name] / 1000 for name in ("from_ms", "until_ms"))
        ttl = self.report["ttl_ms"] / 1000

        # Its locks are never durable, so a failover that can lose a release can lose a grant too.
        admitted = promises.failover_loses_releases and any(
            fault.failover and fault.start - IN_FLIGHT <= end and start <= fault.settled + ttl
            for fault in faults
        )
        return Anomaly("verify", hold["lock"], start, end, example["message"], admitted)


def load(folder: Path, zero: float) -> Result | None:
    """Read the result of a run whose history starts at `zero`, if it had a background load."""
    if not (folder / REPORT).exists():
        return None
    report = json.loads((folder / REPORT).read_text())
    return Result(report, report["started"] - zero)
