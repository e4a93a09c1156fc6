#!/usr/bin/env python3
"""Checks a client of `leasehold agent`, in any language.

`clients/check.py --driver -- COMMAND …` runs the whole conformance suite. COMMAND starts a
*driver*, which suites/conformance/README.md describes.

`clients/check.py -- COMMAND …` runs six basic checks with a simpler program, the *holder*. It is
started as `COMMAND URL NAME TTL`, with the agent's socket in LEASEHOLD_AGENT, and does this:

1. It acquires the lock NAME in the store URL, with a TTL of TTL seconds and no timeout. Then it
   prints `held TOKEN TIME`.
2. Every 20 ms it asks your client how long the lock is certain to be held. If the lock is lost, it
   prints `lost TIME` and exits. Here TIME is the latest deadline of which it was certain.
3. If its standard input ends, it prints `released TIME`, releases the lock and exits.

TIME is in seconds since 1970, with a fraction; unless said otherwise, it is the current time. Each
line is flushed at once.

Both need `leasehold` in the PATH or in LEASEHOLD_PROGRAM,
and without `--store` also `redis-server`.
"""

import argparse
import os
import re
import shutil
import signal
import sys
from collections import Counter
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "suites"))

from conformance.runner import MOST_RUNNING, Outcome, Run, quick_variant, run_all, variants
from conformance.scenarios import SCENARIOS, Scenario
from conformance.stage import Program, Variant

CHECKS = {
    "one_at_a_time": ["holders_take_turns", "lock_outlasts_its_ttl"],
    "killed": ["holder_is_killed"],
    "stopped": ["holder_is_stopped"],
    "agent_stopped": ["agent_is_frozen"],
    "agent_killed": ["agent_is_killed"],
    "store_stopped": ["store_is_frozen"],
}
"""The checks for a holder, each with the scenarios that it consists of."""


def check_holder(command: list[str], repeats: int) -> int:
    """Run the checks for a holder, and return how many failed."""
    program = Program(command, is_holder=True)
    checks = [check for check in CHECKS for _ in range(repeats)]
    runs = [
        Run(
            scenario,
            Variant(ttl="default" if "default_ttl" in scenario.needs else "short"),
            program,
        )
        for check in checks
        for scenario in map(SCENARIOS.__getitem__, CHECKS[check])
    ]
    waiting, parts, verdicts = list(checks), list[Outcome](), Counter[str]()

    def report(_: Run, outcome: Outcome) -> None:
        parts.append(outcome)
        if len(parts) == len(CHECKS[waiting[0]]):
            worst = next((part for part in parts if part.verdict != "ok"), outcome)
            print(f"{waiting.pop(0)}: {worst}", flush=True)
            verdicts[worst.verdict] += 1
            parts.clear()

    # A holder does not say when it has started, so only this bounds the simultaneous starts.
    run_all(runs, report, most_running=2)
    print(f"{verdicts['ok']} passed, {verdicts['FAILED']} failed")
    return verdicts["FAILED"]


def check_driver(arguments: argparse.Namespace) -> int:
    """Run the suite for a driver, and return how many runs failed."""

    def variants_of(scenario: Scenario) -> list[Variant]:
        return (
            [quick_variant(scenario)]
            if arguments.quick
            else variants(scenario, full=arguments.full)
        )

    def is_chosen(name: str) -> bool:
        is_too_long = arguments.quick and "long" in SCENARIOS[name].needs
        return arguments.rule in (None, SCENARIOS[name].rule) and not is_too_long

    runs = [
        Run(SCENARIOS[name], variant, Program(arguments.command))
        for name in arguments.scenario or filter(is_chosen, SCENARIOS)
        for variant in variants_of(SCENARIOS[name])
        for _ in range(arguments.runs)
    ]

    def report(run: Run, outcome: Outcome) -> None:
        print(f"rule {run.scenario.rule} {run}: {outcome}", flush=True)

    outcomes = run_all(runs, report, arguments.jobs, arguments.store)
    verdicts = Counter(outcome.verdict for outcome in outcomes)
    print(f"{verdicts['ok']} passed, {verdicts['FAILED']} failed, {verdicts['skipped']} skipped")
    return verdicts["FAILED"]


def parse() -> argparse.Namespace:
    """Read the command line, and make sure that the programs exist."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    add = parser.add_argument
    add("--runs", type=int, default=1, help="how often each check runs")
    add("--driver", action="store_true", help="COMMAND is a driver: run the whole suite")
    add("--full", action="store_true", help="run every combination of kind, agent and TTL")
    add(
        "--quick",
        action="store_true",
        help="run one variant of each short scenario instead of three",
    )
    add(
        "--rule",
        type=int,
        choices={each.rule for each in SCENARIOS.values()},
        metavar="N",
        help="run only this rule's scenarios",
    )
    add(
        "--scenario",
        "--scene",
        action="append",
        choices=SCENARIOS,
        metavar="NAME",
        help="run only this scenario",
    )
    add("--store", help="`sqlite`, or a running server: redis://127.0.0.1:PORT")
    add("--jobs", type=int, default=MOST_RUNNING, help="how many scenarios run at once")
    add("command", nargs="+", metavar="COMMAND", help="the holder or the driver")
    arguments = parser.parse_args()
    if (
        arguments.full or arguments.rule or arguments.scenario or arguments.store
    ) and not arguments.driver:
        parser.error("--full, --rule, --scenario and --store need --driver")
    if arguments.quick and (arguments.full or not arguments.driver):
        parser.error("--quick needs --driver, and cannot be combined with --full")
    if not re.fullmatch(r"sqlite|redis://127\.0\.0\.1:[1-9]\d{0,4}", arguments.store or "sqlite"):
        parser.error("--store is `sqlite` or redis://127.0.0.1:PORT")
    if arguments.jobs < 1:
        parser.error("--jobs is at least 1")
    if sys.platform == "win32" and not arguments.store:
        parser.error("Windows needs --driver and --store")
    agent = os.environ.get("LEASEHOLD_PROGRAM", "leasehold")
    for program in (arguments.command[0], agent, *([] if arguments.store else ["redis-server"])):
        if not shutil.which(program):
            parser.error(f"cannot find the program {program!r}")
    return arguments


def main() -> int:
    """Run the checks, and print their results."""
    arguments = parse()
    # After SIGINT, asyncio cancels the runs, which stop their processes. A shell's background job
    # starts with that signal ignored.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.signal(signal.SIGTERM, lambda *_: signal.raise_signal(signal.SIGINT))
    try:
        if arguments.driver:
            return 1 if check_driver(arguments) else 0
        return 1 if check_holder(arguments.command, arguments.runs) else 0
    except KeyboardInterrupt:
        return 130


if __name__ == "__main__":
    sys.exit(main())
