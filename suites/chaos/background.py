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

from chaos.checker import IN_FLIGHT, Anomaly, is_from_old_primary, missed_recovery
from chaos.history import Fault, Hold
from chaos.network import Network, now, sh
from chaos.promises import Promises

HOST = "v1"
"""No fault is aimed at this host, since `verify` kills and pauses its own processes."""
REPORT = "verify.json"
STOP_TIMEOUT = 180
UNATTENDED_WITNESSES = ("witness-2", "witness-3")
"""The reservation and the cooldown of `verify`, which no process restores."""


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
                anomaly = self._anomaly(example)
                # Its locks are never durable, so a failover that can lose a release can lose a
                # grant too.
                if promises.failover_loses_releases and example["holds"]:
                    anomaly.admitted = self._is_admitted(check["id"], example["holds"], faults)
                yield anomaly

    def _anomaly(self, example: dict[str, Any]) -> Anomaly:
        if not example["holds"]:
            end = self.start + self.report["elapsed_ms"] / 1000
            return Anomaly("verify", self.report["prefix"], end, end, example["message"])

        hold = self._hold(example["holds"][-1])
        return Anomaly("verify", hold.lock, hold.start, hold.end, example["message"])

    def _is_admitted(self, check: str, views: list[dict[str, Any]], faults: list[Fault]) -> bool:
        holds = [self._hold(view) for view in views]
        last, prefix = holds[-1], self.report["prefix"]
        failovers = [fault for fault in faults if fault.failover]
        match check:
            case "exclusion":
                return any(
                    missed_recovery(hold, last.start, faults) or _was_away(hold, failovers)
                    for hold in holds
                )
            case "no_loss" if (name := last.lock.removeprefix(prefix)).startswith("witness-"):
                return any(_explains_lost_witness(fault, name, last) for fault in failovers)
            case "no_loss":
                return any(
                    fault.start - IN_FLIGHT <= last.end and last.start <= fault.settled + last.ttl
                    for fault in failovers
                )
            case "tokens_per_lock" | "unique_tokens" | "tokens_across_locks":
                return any(is_from_old_primary(hold, faults) for hold in holds)
        return False

    def _hold(self, view: dict[str, Any]) -> Hold:
        start, end = (self.start + view[name] / 1000 for name in ("from_ms", "until_ms"))
        ttl = self.report["ttl_ms"] / 1000
        return Hold(HOST, view["lock"], "", ttl, start, start, end=end, reason=view["ending"])


def _explains_lost_witness(failover: Fault, name: str, hold: Hold) -> bool:
    """Return whether a witness may have had a second holder before `verify` noticed its loss."""
    is_unreplicated = failover.start - IN_FLIGHT <= hold.start <= failover.available + IN_FLIGHT
    if name in UNATTENDED_WITNESSES and is_unreplicated:
        return True

    if served := failover.served_by_old_primary.get(HOST):
        first, last = served
        return first <= hold.end and hold.start <= last + IN_FLIGHT
    return False


def _was_away(hold: Hold, failovers: list[Fault]) -> bool:
    """Return whether a hold outlasted its primary in a process that `verify` killed or paused.

    The report does not list the pauses, but each one lasts until the leases have expired.
    """
    return hold.reason in ("killed", "expired") and any(
        hold.start <= fault.available and fault.start <= hold.end for fault in failovers
    )


def load(folder: Path, zero: float) -> Result | None:
    """Read the result of a run whose history starts at `zero`, if it had a background load."""
    if not (folder / REPORT).exists():
        return None
    report = json.loads((folder / REPORT).read_text())
    return Result(report, report["started"] - zero)
