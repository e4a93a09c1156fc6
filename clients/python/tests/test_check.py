"""The conformance suite: this package passes it, and each scenario catches its broken clients."""

import asyncio
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import product
from pathlib import Path

import pytest

from conformance.controls import CONTROLS, Control, reference
from conformance.runner import Outcome, Run, quick_variant, run_all, variants
from conformance.scenarios import SCENARIOS, Scenario
from conformance.stage import AGENTS, KINDS, TTLS, Program, Stage, Variant

# The first test waits for hundreds of scenarios. The runner has its own timeout, which names one.
pytestmark = pytest.mark.timeout(900)

TESTS = Path(__file__).parent
CHECK = [sys.executable, str(TESTS.parents[1] / "check.py")]
HOLDER = [sys.executable, str(TESTS / "holder.py")]
DRIVER = [sys.executable, str(TESTS / "driver.py")]

DRIVERS = {
    "sync": Program(DRIVER),
    "async": Program([*DRIVER, "--async"]),
}

ONE_DEADLINE = f"""
import leasehold_lock, runpy
def check(held):
    if not held.left: raise leasehold_lock.Lost("expired")
leasehold_lock.Held.check = check
runpy.run_path({HOLDER[1]!r})
"""
"""A holder whose client never learns a second deadline."""

HOLDERS = {
    "sync": HOLDER,
    "async": [*HOLDER, "--async"],
}

COMMANDS = {
    "sync": [*CHECK, "--", *HOLDER],
    "one deadline": [*CHECK, "--", sys.executable, "-c", ONE_DEADLINE],
}

SHORT_SCENARIOS = [name for name, each in SCENARIOS.items() if "long" not in each.needs]
SHORT_CONTROLS = [control for control in CONTROLS if control.scenario in SHORT_SCENARIOS]

Case = tuple[str, str, Variant]
"""A driver's name or a bug of the reference client, a scenario, and a variant."""


def run_cases(cases: list[Case]) -> dict[Case, Outcome]:
    unique = list(dict.fromkeys(cases))
    runs = [
        Run(SCENARIOS[scenario], variant, DRIVERS.get(client) or reference(*client.split()))
        for client, scenario, variant in unique
    ]
    return dict(zip(unique, run_all(runs), strict=True))


def variants_of(scenario: str, *, full: bool) -> list[Variant]:
    return (
        variants(SCENARIOS[scenario], full=True) if full else [quick_variant(SCENARIOS[scenario])]
    )


def cases_of(client: str, scenario: str, *, full: bool = False) -> list[Case]:
    return [(client, scenario, variant) for variant in variants_of(scenario, full=full)]


def control_cases(control: Control, *, full: bool = False) -> list[Case]:
    """Return pairs of cases: with the bug, and without. By default one pair, as `--quick` runs."""
    fitting = [
        variant
        for variant in variants_of(control.scenario, full=full)
        if control.ttl in (None, variant.ttl)
    ]
    return [(bug, control.scenario, variant) for variant in fitting for bug in (control.bug, "")]


def assert_passed(outcomes: dict[Case, Outcome], cases: list[Case]) -> None:
    for case in cases:
        # An asyncio hold always refreshes by itself.
        is_skipped = case[:2] == ("async", "silent_hold_expires")
        assert outcomes[case].verdict == ("skipped" if is_skipped else "ok"), (case, outcomes[case])


def assert_caught(outcomes: dict[Case, Outcome], control: Control, cases: list[Case]) -> None:
    assert cases
    assert_passed(outcomes, cases[1::2])
    for case in cases[::2]:
        assert outcomes[case].verdict == "FAILED", case
        assert control.reason in outcomes[case].why, case


@pytest.fixture(scope="module")
def commands() -> Iterator[dict[str, subprocess.Popen[str]]]:
    """Start `check.py` with each holder."""
    with ExitStack() as stack:
        yield {
            name: stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
            for name, command in COMMANDS.items()
        }


@pytest.fixture(scope="module")
def outcomes(commands: object) -> dict[Case, Outcome]:
    """Run all default cases, beside `commands`. They mostly wait, so they run together."""
    cases = [case for control in SHORT_CONTROLS for case in control_cases(control)]
    cases += [
        case
        for scenario in SHORT_SCENARIOS
        for client in DRIVERS
        for case in cases_of(client, scenario)
    ]
    return run_cases(cases)


@pytest.mark.parametrize("client", DRIVERS)
@pytest.mark.parametrize("scenario", SHORT_SCENARIOS)
def test_the_client_keeps_the_rules(
    outcomes: dict[Case, Outcome], scenario: str, client: str
) -> None:
    assert_passed(outcomes, cases_of(client, scenario))


@pytest.mark.parametrize("control", SHORT_CONTROLS, ids=lambda each: f"{each.scenario}-{each.bug}")
def test_a_broken_client_is_caught(outcomes: dict[Case, Outcome], control: Control) -> None:
    assert_caught(outcomes, control, control_cases(control))


def test_each_scenario_has_a_control() -> None:
    assert {control.scenario for control in CONTROLS} == set(SCENARIOS)


@pytest.mark.parametrize("rule", [*range(1, 12), 13])
def test_each_rule_is_checked_for_each_kind_agent_and_ttl(rule: int) -> None:
    used = [
        each
        for scenario in SCENARIOS.values()
        if scenario.rule == rule
        for each in variants(scenario)
    ]
    assert {variant.kind for variant in used} == set(KINDS)
    assert {variant.agent for variant in used} == set(AGENTS)
    assert {variant.ttl for variant in used} == set(TTLS)


def test_the_quick_variants_have_each_kind_agent_and_ttl() -> None:
    used = [quick_variant(scenario) for scenario in SCENARIOS.values()]

    assert {(variant.kind, variant.agent) for variant in used} == set(product(KINDS, AGENTS))
    assert {variant.ttl for variant in used} == set(TTLS)


def assert_holder_passed(check: subprocess.Popen[str]) -> None:
    assert check.communicate()[0].splitlines() == [
        "one_at_a_time: ok",
        "killed: ok",
        "stopped: ok",
        "agent_stopped: ok",
        "agent_killed: ok",
        "store_stopped: ok",
        "6 passed, 0 failed",
    ]
    assert check.returncode == 0


def test_a_holder_passes_the_basic_checks(commands: dict[str, subprocess.Popen[str]]) -> None:
    assert_holder_passed(commands["sync"])


def test_a_holder_that_never_learns_a_second_deadline_fails(
    commands: dict[str, subprocess.Popen[str]],
) -> None:
    assert commands["one deadline"].communicate()[0].startswith("one_at_a_time: FAILED: ")
    assert commands["one deadline"].returncode == 1


def test_what_a_driver_cannot_do_is_reported_as_skipped() -> None:
    scenarios = ["--scenario", "silent_hold_expires", "--scene", "released_hold_is_not_held"]
    command = [*CHECK, "--driver", *scenarios, "--", *DRIVER, "--async"]
    lines = subprocess.check_output(command, text=True).splitlines()
    assert lines[0].endswith(": skipped: the driver cannot do silence")
    assert lines[-1] == "3 passed, 0 failed, 3 skipped"


def test_quick_runs_one_variant() -> None:
    command = [*CHECK, "--driver", "--quick", "--scenario", "connects_lazily", "--", *DRIVER]

    lines = subprocess.check_output(command, text=True).splitlines()

    assert lines[-1] == "1 passed, 0 failed, 0 skipped"


@pytest.mark.parametrize("options", [["--quick"], ["--driver", "--quick", "--full"]])
def test_quick_needs_a_driver_and_excludes_full(options: list[str]) -> None:
    check = subprocess.run([*CHECK, *options, "--", *DRIVER], capture_output=True, text=True)

    assert check.returncode == 2
    assert "--quick needs --driver" in check.stderr


@pytest.mark.parametrize(
    ("code", "why"), [("pass", "the process has exited"), ("print('hi')", "unexpected output")]
)
def test_a_program_that_is_no_driver_fails(code: str, why: str) -> None:
    run = Run(SCENARIOS["connects_lazily"], Variant(), Program([sys.executable, "-c", code]))
    [outcome] = run_all([run])
    assert outcome.verdict == "FAILED"
    assert why in outcome.why


def test_a_scenario_that_hangs_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    async def hang(_stage: Stage) -> None:
        await asyncio.Event().wait()

    monkeypatch.setattr("conformance.runner.RUN_TIMEOUT", 1.0)
    run = Run(Scenario("hangs", 1, hang, ()), Variant(), reference())

    [outcome] = run_all([run])

    assert outcome == Outcome("FAILED", "the scenario did not finish within 1 s")


@pytest.mark.long
@pytest.mark.parametrize("client", DRIVERS)
def test_the_client_keeps_the_rules_in_every_variant(client: str) -> None:
    cases = [case for scenario in SCENARIOS for case in cases_of(client, scenario, full=True)]
    assert_passed(run_cases(cases), cases)


@pytest.mark.long
def test_a_broken_client_is_caught_in_every_variant() -> None:
    cases = {control: control_cases(control, full=True) for control in CONTROLS}
    outcomes = run_cases([case for each in cases.values() for case in each])
    for control in CONTROLS:
        assert_caught(outcomes, control, cases[control])


@pytest.mark.long
def test_an_asyncio_holder_passes_the_basic_checks() -> None:
    command = [*CHECK, "--", *HOLDERS["async"]]

    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as check:
        assert_holder_passed(check)


@pytest.mark.long
@pytest.mark.parametrize("holder", HOLDERS)
def test_the_client_keeps_the_rules_twenty_times(holder: str) -> None:
    subprocess.run([*CHECK, "--runs", "20", "--", *HOLDERS[holder]], check=True)
