"""Prints the benchmark page's figures as JSON. Usage: python -m traffic.shares BINARY."""

import json
import sys
from contextlib import ExitStack
from statistics import mean

from traffic.catalog import LOADS, WORKLOADS
from traffic.stage import Stage
from traffic.verdict import IDEAL, NEW, POLLED, Round

COLUMNS = {"leasehold": NEW, "polled": POLLED, "perfect_queue": IDEAL}
SEED = 1


def shares(rounds: list[Round], group: str) -> dict[str, float]:
    """Return the mean share of a group that each contender served, in the rounds that have it."""
    rounds = [each for each in rounds if each[IDEAL].offered[group]]
    return {
        column: mean(each[name].served[group] / each[IDEAL].offered[group] for each in rounds)
        for column, name in COLUMNS.items()
    }


def main(program: str, stack: ExitStack) -> None:
    """Play each service at each load. Exit with an error after a fault, such as two holders."""
    stage = Stage(stack, dict.fromkeys([NEW, POLLED], program), SEED)

    loads = []
    for side, phase in LOADS.items():
        rounds = [stage.play(load) for name, load in WORKLOADS.items() if name.endswith(side)]
        faults = {fault for each in rounds for outcome in each.values() for fault in outcome.faults}
        if faults:
            sys.exit(", ".join(sorted(faults)))

        groups = {group: shares(rounds, group) for group in ("requests", "writers")}
        loads.append({"load": phase.load, **groups})
    print(json.dumps(loads))


if __name__ == "__main__":
    with ExitStack() as resources:
        main(sys.argv[1], resources)
