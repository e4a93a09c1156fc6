"""Runs stores and clients in network namespaces, injects faults, and checks the guarantees.

Exits with 1 if a promise was broken, and with 2 if a run could not be completed.
"""

import argparse
import os
import random
import sys
import time
from pathlib import Path

from chaos import history, report, sandbox
from chaos.topologies import TOPOLOGIES

MAX_PRINTED_VIOLATIONS = 20
BACKGROUND_RATE = 100
"""The acquires per second of `leasehold verify`, which the topologies of a run share."""
OVERTIME = 600
"""How many seconds a run may take to start and to heal its last fault."""


def parse_arguments() -> argparse.Namespace:
    """Read the command line."""
    parser = argparse.ArgumentParser(prog="cargo xtask chaos", description=__doc__)
    kinds = sorted({kind for topology in TOPOLOGIES.values() for kind in topology.faults})
    for flags, names in ((["--topology", "--store"], list(TOPOLOGIES)), (["--fault"], kinds)):
        text = f"repeatable; default: all of {', '.join(names)}"
        parser.add_argument(
            *flags, action="append", type=str.lower, choices=names, metavar="NAME", help=text
        )
    parser.add_argument("--seconds", type=int, default=300, metavar="N", help="default: 300")
    parser.add_argument("--seed", type=int, metavar="N", help="fixes the faults; default: random")
    out = sandbox.ROOT / "target/chaos"
    parser.add_argument("--out", type=Path, default=out, metavar="DIR", help=f"default: {out}")
    parser.add_argument("--recheck", action="store_true", help="only check the runs in --out")
    options = parser.parse_args()
    if options.seconds < 1:
        parser.error("--seconds must be at least 1")
    options.out, options.fault = options.out.resolve(), options.fault or []
    if options.recheck:
        found = [name for name in TOPOLOGIES if (options.out / name / history.EVENTS).exists()]
        if not found or not set(options.topology or []) <= set(found):
            parser.error(f"{options.out} does not have the runs to check")
        options.topology = options.topology or found
    suitable = [name for name, each in TOPOLOGIES.items() if {*options.fault} <= {*each.faults}]
    options.topology = list(dict.fromkeys(options.topology or suitable))
    if not options.topology or not set(options.topology) <= set(suitable):
        parser.error(f"these faults apply only to: {', '.join(suitable) or 'no topology'}")
    return options


def run_all(options: argparse.Namespace) -> list[str]:
    """Run the topologies side by side, and return those that completed."""
    seed = random.randrange(10**6) if options.seed is None else options.seed
    print(f"running for {options.seconds} s with --seed {seed}, logs in {options.out}", flush=True)
    rate = max(1, BACKGROUND_RATE // len(options.topology))
    runs = {}
    for name in options.topology:
        folder = options.out / name
        folder.mkdir(parents=True, exist_ok=True)
        for old in [*folder.glob("[csv][0-9].log"), *folder.glob(report.TIMELINE)]:
            old.unlink()
        arguments = [name, folder, options.seconds, seed, rate, *options.fault]
        runs[name] = sandbox.start("chaos.run", arguments, folder / "run.log")
    deadline = time.monotonic() + options.seconds + OVERTIME
    while time.monotonic() < deadline and None in [run.poll() for run in runs.values()]:
        time.sleep(0.5)
    for name, run in runs.items():
        if run.returncode != 0:
            print(f"{name} did not complete:\n{(options.out / name / 'run.log').read_text()}")
    return [name for name, run in runs.items() if run.returncode == 0]


def print_verdicts(names: list[str], out: Path) -> bool:
    """Judge the runs, and return whether all promises were kept."""
    verdicts = [report.judge(out / name, TOPOLOGIES[name].promises) for name in names]
    for verdict in (verdict for verdict in verdicts if verdict.violations):
        print(f"{verdict.folder.name} broke a promise: see {verdict.folder / report.TIMELINE}")
        for violation in verdict.violations[:MAX_PRINTED_VIOLATIONS]:
            print(f"  {verdict.describe(violation)}")
    print(report.table(verdicts))
    return not any(verdict.violations for verdict in verdicts)


def main() -> int:
    """Return the exit code."""
    options = parse_arguments()
    completed = options.topology
    if not options.recheck:
        programs = [each for name in completed for each in TOPOLOGIES[name].store.programs]
        if reason := sandbox.skip_reason():
            print(f"skipped: {reason}")
            return 1 if os.environ.get("CI") else 0
        if absent := sandbox.missing(programs):
            print(f"not installed: {', '.join(absent)}", file=sys.stderr)
            return 2
        if not sandbox.binary():
            print("LEASEHOLD_PROGRAM must be the path of the leasehold binary", file=sys.stderr)
            return 2
        completed = run_all(options)
    if not print_verdicts(completed, options.out):
        return 1
    return 0 if completed == options.topology else 2


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
