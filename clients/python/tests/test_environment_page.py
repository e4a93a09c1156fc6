"""The manual's list of environment variables is complete."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[3]

SOURCES = [
    "crates/leasehold/src/**/*.rs",
    "crates/leasehold-cli/src/**/*.rs",
    "clients/go/*.go",
    "clients/java/*/src/main/**/*.java",
    "clients/node/src/**/*.ts",
    "clients/python/hatch_build.py",
    "clients/python/src/**/*.py",
]

ONLY_FOR_TESTS = {"LEASEHOLD_PORTABLE", "LEASEHOLD_SEED", "LEASEHOLD_TEST_PANIC"}


def variables_in(file: Path) -> set[str]:
    return set(re.findall(r"\bLEASEHOLD_[A-Z0-9_]+", file.read_text()))


def test_the_page_lists_the_variables_of_the_sources() -> None:
    files = [file for pattern in SOURCES for file in ROOT.glob(pattern)]
    shipped = [file for file in files if not file.name.endswith("_test.go")]

    used = {name for file in shipped for name in variables_in(file)}

    assert variables_in(ROOT / "docs/reference/environment.md") == used - ONLY_FOR_TESTS
