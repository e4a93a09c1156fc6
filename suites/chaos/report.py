"""Judges finished runs, and prints their table.

An *anomaly* is something that a perfect lock would not do. It is *admitted* if the manual says that
it can happen on this store, and is a *violation* otherwise.
"""

from collections import Counter
from dataclasses import dataclass
from pathlib import Path

from chaos import background, checker, history, timeline
from chaos.checker import Anomaly
from chaos.promises import Promises

TIMELINE = "timeline.svg"
COLUMNS = (
    "Minutes",
    "Faults",
    "Grants",
    "Background grants",
    "Admitted overlaps",
    "Fenced writes",
    "Violations",
)


@dataclass
class Verdict:
    """The result of one run."""

    folder: Path
    history: history.History
    anomalies: list[Anomaly]
    background_grants: int = 0

    @property
    def violations(self) -> list[Anomaly]:
        """The broken promises."""
        return [anomaly for anomaly in self.anomalies if not anomaly.admitted]

    def figures(self) -> list[str]:
        """Return the value of each of `COLUMNS`."""
        admitted = Counter(anomaly.check for anomaly in self.anomalies if anomaly.admitted)
        counts = [len(self.history.faults), self.history.grants(), self.background_grants]
        counts += [admitted["exclusion"], admitted["fenced register"], len(self.violations)]
        return [f"{self.history.end / 60:.1f}", *(f"{count:,}" for count in counts)]

    def describe(self, violation: Anomaly) -> str:
        """Return a violation with the last fault before it."""
        faults = [fault for fault in self.history.faults if fault.start <= violation.end]
        if not faults:
            return str(violation)
        last = faults[-1]
        return f"{violation} [{last}, from {last.start:.1f} to {last.healed:.1f} s]"


def judge(folder: Path, promises: Promises) -> Verdict:
    """Check the run in a folder. If it broke a promise, leave a timeline there."""
    recorded = history.load(folder)
    verdict = Verdict(folder, recorded, checker.check(recorded, promises))
    if result := background.load(folder, recorded.zero):
        verdict.anomalies += result.anomalies(recorded.faults, promises)
        verdict.background_grants = result.report["grants"]
    (folder / TIMELINE).unlink(missing_ok=True)
    if verdict.violations:
        (folder / TIMELINE).write_text(timeline.draw(folder.name, recorded, verdict.violations))
    return verdict


def table(verdicts: list[Verdict]) -> str:
    """Return a Markdown table with one row per run."""
    rows = [["Topology", *COLUMNS], [":---", *["---:"] * len(COLUMNS)]]
    rows += [[verdict.folder.name, *verdict.figures()] for verdict in verdicts]
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = [
        [row[0].ljust(widths[0]), *map(str.rjust, row[1:], widths[1:], strict=True)] for row in rows
    ]
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)
