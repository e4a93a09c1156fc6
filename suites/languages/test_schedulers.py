"""The recipes of the schedulers guide, in the real frameworks, with a tick every few seconds.

An instance reads its schedule from `SECONDS`, the first field of a cron expression. A late clock is
a schedule that fires a second later.
"""

import os
import re
import shutil
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

import leasehold_lock
from builds import CLIENTS, build_node, run_tool
from conformance.processes import redis_server
from testkit.conditions import eventually

GUIDE = (CLIENTS.parent / "docs/guides/schedulers.md").read_text()

PERIOD = 6
"""The seconds between two ticks."""

MIN_HOLD_MS = 4500
"""Covers a clock that is 1 s late, and a stall of 2 s."""

PYTHON_WORK = """
import os, time

def send_report(held):
    print("ran", int(time.time()), flush=True)
    while "ENDLESS" in os.environ:
        held.check()
        time.sleep(0.05)
"""

NODE_WORK = """
import { setTimeout as sleep } from "node:timers/promises";

export async function sendReport(signal: AbortSignal) {
  console.log(`ran ${Math.floor(Date.now() / 1000)}`);
  if (process.env.ENDLESS) await sleep(3_600_000, null, { signal });
}
"""

NEST_MAIN = """
import { NestFactory } from "@nestjs/core";
import { AppModule } from "./app.js";

void NestFactory.createApplicationContext(AppModule);
"""

GO_WORK = """
package main

import ("context"; "fmt"; "os"; "time")

var minHold, _ = time.ParseDuration(os.Getenv("MIN_HOLD_MS") + "ms")

func sendReport(ctx context.Context) error {
    fmt.Println("ran", time.Now().Unix())
    if os.Getenv("ENDLESS") != "" {
        <-ctx.Done()
    }
    return ctx.Err()
}
"""


def recipe(language: str, replacements: dict[str, str]) -> str:
    """Return the guide's code, with the settings of the test."""
    blocks: list[str] = re.findall(rf"```{language}\n(.*?)```", GUIDE, re.DOTALL)
    (code,) = blocks
    for old, new in replacements.items():
        assert code.count(old) == 1, old
        code = code.replace(old, new)
    return code


def build_apscheduler(place: Path) -> list[str]:
    settings = {
        "import logging": "import logging, os",
        '"redis://locks.internal"': 'os.environ["STORE"]',
        "minute=0": 'second=os.environ["SECONDS"]',
        "min_hold=600": 'min_hold=int(os.environ["MIN_HOLD_MS"]) / 1000',
    }
    (place / "app.py").write_text(recipe("python", settings))
    (place / "reports.py").write_text(PYTHON_WORK)
    return [sys.executable, str(place / "app.py")]


def build_nestjs(place: Path) -> list[str]:
    # The client's package is a subdirectory, so its scripts also find these modules.
    shutil.copytree(CLIENTS / "node/test/schedulers", place, dirs_exist_ok=True)
    run_tool(["npm", "ci", "--silent", "--no-audit", "--no-fund"], cwd=place)
    package = build_node(place)

    settings = {
        '"redis://locks.internal"': "process.env.STORE",
        '"0 * * * *"': "`${process.env.SECONDS} * * * * *`",
        "600_000": "Number(process.env.MIN_HOLD_MS)",
    }
    (package / "app.ts").write_text(recipe("ts", settings))
    (package / "reports.ts").write_text(NODE_WORK)
    (package / "main.ts").write_text(NEST_MAIN)

    options = ["--strict", "--skipLibCheck", "--module", "nodenext", "--types", "node"]
    options += ["--experimentalDecorators", "--emitDecoratorMetadata"]
    run_tool([package / "node_modules/.bin/tsc", *options, "main.ts"], cwd=package)
    return ["node", str(package / "main.js")]


def build_gocron(place: Path) -> list[str]:
    settings = {
        # Only a release has the module with the binary.
        '_ "github.com/OWNER/leasehold-go-binary"': "",
        '"redis://locks.internal"': 'os.Getenv("STORE")',
        '"0 * * * *", false': 'os.Getenv("SECONDS")+" * * * * *", true',
        "10*time.Minute": "minHold",
    }
    (place / "main.go").write_text(recipe("go", settings))
    (place / "reports.go").write_text(GO_WORK)

    # With -race, this shares its compiled packages with the Go tests.
    build = ["go", "build", "-race", "-buildvcs=false", "-o", place / "app"]
    run_tool([*build, place / "main.go", place / "reports.go"], cwd=CLIENTS / "go/dev")
    return [str(place / "app")]


@pytest.fixture(
    scope="module",
    params=[
        pytest.param(build_apscheduler, id="apscheduler"),
        pytest.param(build_nestjs, id="nestjs", marks=pytest.mark.long),
        pytest.param(build_gocron, id="gocron", marks=pytest.mark.long),
    ],
)
def command(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    build: Callable[[Path], list[str]] = request.param
    return build(tmp_path_factory.mktemp("recipe"))


class Instance:
    """A process of the application."""

    def __init__(self, command: list[str], settings: dict[str, str], log: Path) -> None:
        self._log = log
        with log.open("w") as output:
            self._process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                env=os.environ | settings,
                process_group=0,
            )

    def output(self) -> str:
        return self._log.read_text()

    def ticks(self) -> list[int]:
        """Return the tick of each run."""
        return [int(time) // PERIOD for time in re.findall(r"(?m)^ran (\d+)\n", self.output())]

    def kill(self) -> None:
        if self._process.returncode is None:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()


Launch = Callable[..., Instance]


@pytest.fixture
def store(tmp_path: Path) -> Iterator[tuple[str, subprocess.Popen[bytes]]]:
    with redis_server(tmp_path) as server:
        yield server


@pytest.fixture
def launch(
    command: list[str], store: tuple[str, subprocess.Popen[bytes]], tmp_path: Path
) -> Iterator[Launch]:
    instances: list[Instance] = []

    def start(**settings: str) -> Instance:
        defaults = {"STORE": store[0], "SECONDS": "*", "MIN_HOLD_MS": str(MIN_HOLD_MS)}
        instances.append(Instance(command, defaults | settings, tmp_path / f"{len(instances)}.log"))
        return instances[-1]

    yield start
    for instance in instances:
        instance.kill()
        print(instance.output())

    # An agent outlives its instance, and needs the store to release its lock.
    eventually(lambda: not has_process_with(f"STORE={store[0]}"))


def has_process_with(variable: str) -> bool:
    for environment in Path("/proc").glob("[0-9]*/environ"):
        with suppress(OSError):
            if variable.encode() in environment.read_bytes().split(b"\0"):
                return True
    return False


def runs_per_tick(instances: list[Instance]) -> Counter[int]:
    return Counter(tick for instance in instances for tick in instance.ticks())


def test_each_tick_runs_once_also_after_an_exit(launch: Launch) -> None:
    instances = [launch(SECONDS=f"{skew}-59/{PERIOD}") for skew in (0, 0, 1)]
    eventually(lambda: runs_per_tick(instances))
    eventually(lambda: len(runs_per_tick(instances)) >= 2)

    last_runner = max(instances, key=lambda instance: instance.ticks()[-1:])
    last_runner.kill()
    ticks_before = len(runs_per_tick(instances))
    eventually(lambda: len(runs_per_tick(instances)) > ticks_before)

    assert set(runs_per_tick(instances).values()) == {1}
    assert not any(re.search("(?i)busy|held by", instance.output()) for instance in instances)


@pytest.mark.long
def test_a_late_clock_repeats_a_tick_without_min_hold(launch: Launch) -> None:
    instances = [launch(SECONDS=f"{skew}-59/{PERIOD}", MIN_HOLD_MS="0") for skew in (0, 1)]

    eventually(lambda: 2 in runs_per_tick(instances).values())


@pytest.mark.long
def test_a_killed_run_is_not_repeated(launch: Launch) -> None:
    instances = [launch(SECONDS=f"{skew}-59/{PERIOD}", ENDLESS="1") for skew in (0, 1)]
    eventually(lambda: runs_per_tick(instances))

    max(instances, key=Instance.ticks).kill()
    eventually(lambda: runs_per_tick(instances).total() == 2)

    assert set(runs_per_tick(instances).values()) == {1}


def test_an_outage_is_logged(launch: Launch, store: tuple[str, subprocess.Popen[bytes]]) -> None:
    _, server = store
    server.kill()
    server.wait()

    instance = launch()

    eventually(lambda: re.search("(?s)ERROR.*no connection to", instance.output()))
    assert instance.ticks() == []


def test_a_lost_lock_stops_the_job_and_is_logged(
    launch: Launch, store: tuple[str, subprocess.Popen[bytes]]
) -> None:
    url, _ = store
    instance = launch(ENDLESS="1")
    eventually(instance.ticks)

    with leasehold_lock.connect(url) as locks:
        locks.revoke("hourly-report")

    # The client's own warning names the loss too, so look for the error of the job.
    eventually(lambda: re.search(r"\.Lost: |LostError|report failed.*revoked", instance.output()))
    eventually(lambda: len(instance.ticks()) > 1)
