"""Usage: LEASEHOLD_PROGRAM=PATH LEASEHOLD_LAST_RELEASE=PATH python -m traffic [WORKLOAD...]."""

import os
import sys
from collections.abc import Callable
from contextlib import ExitStack
from time import monotonic

from conformance.verdicts import LIMIT
from traffic.catalog import WORKLOADS
from traffic.report import print_round, print_summary
from traffic.stage import Stage
from traffic.verdict import NEW, OLD, POLLED, Round, failures, needs_repeats, scores

RUN_TIMEOUT = 14.5 * 60
PROGRAMS = {NEW: "LEASEHOLD_PROGRAM"} | dict.fromkeys([OLD, POLLED], "LEASEHOLD_LAST_RELEASE")


def main(names: list[str], stack: ExitStack) -> int:
    """Run the workloads, and return the exit code."""
    if set(names) - set(WORKLOADS) or not all(map(os.environ.get, PROGRAMS.values())):
        print(__doc__, "Workloads:", *WORKLOADS, sep="\n", file=sys.stderr)
        return 2
    seed = int(os.environ.get("LEASEHOLD_SEED", "1"))
    stage = Stage(stack, {name: os.environ[variable] for name, variable in PROGRAMS.items()}, seed)

    def play(name: str) -> Round:
        outcomes = stage.play(WORKLOADS[name])
        print_round(name, outcomes)
        return outcomes

    found = compare(names or list(WORKLOADS), play, monotonic() + RUN_TIMEOUT)
    print("", *found, f"{'FAILED' if found else 'passed'} with LEASEHOLD_SEED={seed}", sep="\n")
    return 1 if found else 0


def compare(names: list[str], play: Callable[[str], Round], deadline: float) -> list[str]:
    """Play each workload, and then repeat the close ones, the worst first. Return the failures."""

    def has_time(name: str, rounds: int) -> bool:
        return monotonic() + rounds * (WORKLOADS[name].seconds + LIMIT) < deadline

    results = {name: [play(name)] for name in names if has_time(name, 1)}
    close = [name for name in results if needs_repeats(results[name][0])]
    for name in sorted(close, key=lambda name: -max(scores(results[name][0]).values())):
        if has_time(name, 2):
            results[name] += [play(name), play(name)]
        else:
            print(f"\n{name}: no time to repeat it, so its first round counts")

    print_summary(results)
    found = [f"{name}: {failure}" for name in results for failure in failures(results[name])]
    return found + [f"{name}: no time to run it" for name in names if name not in results]


if __name__ == "__main__":
    with ExitStack() as resources:
        sys.exit(main(sys.argv[1:], resources))
