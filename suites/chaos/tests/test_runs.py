"""The harness as a whole, through its command line."""

import os
import subprocess
import sys
from pathlib import Path
from xml.etree import ElementTree

import pytest

from chaos import report, sandbox
from chaos.network import wait_for
from chaos.tests.conftest import require
from chaos.topologies import TOPOLOGIES

CHAOS = [sys.executable, "-m", "chaos"]
if "LEASEHOLD_SEED" in os.environ:
    CHAOS += ["--seed", os.environ["LEASEHOLD_SEED"]]

BATCHES = [list(TOPOLOGIES)[first::4] for first in range(4)]
"""All topologies at once would overload two cores, and their stores would then miss the bounds."""


def chaos(*arguments: object) -> subprocess.CompletedProcess[str]:
    command = [*CHAOS, *map(str, arguments)]
    return subprocess.run(command, cwd=sandbox.SUITES, text=True, capture_output=True)


def processes_that_mention(text: str) -> list[str]:
    listing = subprocess.run(["ps", "-eww", "-o", "args"], text=True, capture_output=True).stdout
    return [line for line in listing.splitlines() if text in line]


@pytest.mark.parametrize("names", BATCHES, ids="+".join)
def test_a_brief_run_keeps_every_promise(tmp_path: Path, names: list[str]) -> None:
    require(program for name in names for program in TOPOLOGIES[name].store.programs)

    run = chaos("--seconds", 90, "--out", tmp_path, *(f"--topology={name}" for name in names))

    assert run.returncode == 0, run.stdout + run.stderr
    for name in names:
        topology = TOPOLOGIES[name]
        verdict = report.judge(tmp_path / name, topology.promises)
        assert verdict.history.faults, name
        assert verdict.history.grants() > 20, name
        assert (verdict.background_grants > 20) == topology.has_background_load, name


def test_a_split_brain_fails_where_it_is_not_admitted(tmp_path: Path) -> None:
    require(TOPOLOGIES["sentinel-async"].store.programs)
    fault = ("--fault", "isolate-primary-and-client", "--seed", 3)

    plain = chaos("--store", "sentinel-async", *fault, "--seconds", 45, "--out", tmp_path)
    (tmp_path / "sentinel-async").rename(tmp_path / "sentinel-durable")
    strict = chaos("--recheck", "--out", tmp_path)

    assert plain.returncode == 0, plain.stdout + plain.stderr
    assert strict.returncode == 1
    assert "exclusion at" in strict.stdout
    timeline = ElementTree.parse(tmp_path / "sentinel-durable" / report.TIMELINE)
    assert {"c1", "c2", "c3"} <= set(timeline.getroot().itertext())


def test_a_killed_run_leaves_nothing_behind(tmp_path: Path) -> None:
    require(TOPOLOGIES["redlock"].store.programs)
    command = [*CHAOS, "--store", "redlock", "--out", str(tmp_path)]

    with subprocess.Popen(command, cwd=sandbox.SUITES, stdout=subprocess.DEVNULL) as run:
        try:
            wait_for("grants", lambda: "grant" in (tmp_path / "redlock/history.jsonl").read_text())
            assert len(processes_that_mention(str(tmp_path))) > 6
        finally:
            run.kill()

    wait_for("its processes to exit", lambda: not processes_that_mention(str(tmp_path)), 20)
    assert not Path("/run/netns/switch").exists()


def test_without_root_the_run_is_skipped() -> None:
    as_nobody = "import os; from chaos.__main__ import main; os.geteuid() or os.setuid(65534)"
    command = [sys.executable, "-c", f"{as_nobody}; exit(main())"]
    environment = {name: value for name, value in os.environ.items() if name != "CI"}

    run = subprocess.run(
        command, cwd=sandbox.SUITES, env=environment, text=True, capture_output=True
    )

    assert (run.returncode, run.stdout) == (0, "skipped: network namespaces need root on Linux\n")
