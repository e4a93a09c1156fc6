"""Prints the tables of shares."""

from statistics import mean, median

from traffic.catalog import LOADS
from traffic.verdict import IDEAL, MAX_LOAD, NEW, OLD, POLLED, Round

COLUMNS = [IDEAL, NEW, OLD, POLLED]


def print_round(title: str, outcomes: Round) -> None:
    """Print the share of each group that got the lock in time, and the store's load."""
    _print_row(f"\n{title:48}", list(outcomes))
    for group, offered in sorted(outcomes[IDEAL].offered.items()):
        shares = [f"{each.served[group] / offered:.0%}" for each in outcomes.values()]
        _print_row(f"  {group}, of {offered}", shares)
    if outcomes[IDEAL].offered["jobs"]:
        _print_row("  jobs that timed out", [str(each.failed_jobs) for each in outcomes.values()])
    for unit in MAX_LOAD:
        _print_row(f"  {unit}", [str(each.load[unit] or "-") for each in outcomes.values()])
    for contender, outcome in outcomes.items():
        errors = [f"{count} x error {kind}" for kind, count in outcome.errors.items()]
        for problem in [*sorted(outcome.faults), *errors]:
            print(f"  {contender}: {problem}")


def print_summary(results: dict[str, list[Round]]) -> None:
    """Print the services' shares below and above capacity, each the median of its rounds."""
    for side, phase in LOADS.items():
        rows = {name: _shares(rounds) for name, rounds in results.items() if name.endswith(side)}
        if not rows:
            continue
        rows["mean"] = [mean(column) for column in zip(*rows.values(), strict=True)]
        title = f"Requests served in time, at {phase.load} x capacity"
        _print_row(f"\n{title:48}", COLUMNS)
        for name, shares in rows.items():
            _print_row(f"  {name}", [f"{share:.0%}" for share in shares])


def _shares(rounds: list[Round]) -> list[float]:
    offered = rounds[0][IDEAL].offered["requests"]
    return [median(each[name].served["requests"] for each in rounds) / offered for name in COLUMNS]


def _print_row(label: str, cells: list[str]) -> None:
    print(f"{label:48}", *(f"{cell:>13}" for cell in cells), flush=True)
