#!/usr/bin/env python3
"""Runs the examples in the manual of the last release against the clients of this checkout.

The release has its own tests for those examples. They run in a copy of the release, whose clients
are replaced by today's, so it does not matter how today's pages and tests are arranged.

Run this with the Python of the test environment, and name the binary in LEASEHOLD_PROGRAM.
"""

import argparse
import shlex
import shutil
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from pathlib import Path

CLIENTS = Path(__file__).resolve().parent

PYTHON = shlex.quote(sys.executable)
PYTEST = f"{PYTHON} -m pytest --color=no -m 'long or not long'"


@dataclass(frozen=True)
class Client:
    """How to test one client. Paths start at its folder, and name the release's files."""

    sources: list[str]
    """The patterns of the shipped code, which this checkout supplies."""
    commands: list[str]
    """Shell commands that run the release's tests of its pages."""


def guides(*, payment: str, scheduler: str, queue: str | None = None) -> str:
    """Return the command that runs one language's recipes of the guides, by their test IDs."""
    tests = [
        f"test_payments.py::test_a_payment_is_made_once_after_a_fault_at_any_step[{payment}]",
        f"test_schedulers.py::test_each_tick_runs_once_also_after_an_exit[{scheduler}]",
    ]
    if queue:
        tests.append(f"test_queues.py::test_{queue}_runs_each_job_once[24]")
    return f"cd ../../suites/languages && {PYTEST} {shlex.join(tests)}"


LANGUAGES = {
    "python": Client(
        sources=["src"],
        commands=[
            f"{PYTEST} tests/test_manual.py tests/test_examples.py",
            guides(
                payment="python-async_drivers:Asyncpg-cancel",
                scheduler="apscheduler",
                queue="celery",
            ),
        ],
    ),
    "java": Client(
        # The POMs name the version of Java, and the plugins that can compile it.
        sources=["*/src/main", "pom.xml", "*/pom.xml", "*/*/pom.xml"],
        commands=["mvn --batch-mode --no-transfer-progress test -Dquick"],
    ),
    "node": Client(
        sources=["src"],
        commands=[
            f"{PYTHON} ../build.py node && node --test --test-reporter=tap test/docs.test.mjs",
            guides(payment="node-drivers/pg-disconnect", scheduler="nestjs", queue="bullmq"),
        ],
    ),
    "go": Client(
        sources=["*.go", "embedded", "internal/bundled", "otelleasehold/*.go"],
        commands=[
            # With -race, this shares its compiled packages with the other Go tests.
            "cd dev && go test -count=1 -race -v -run 'Snippet|QuickStart|FirstProgram' .",
            guides(payment="go-sql-cancel", scheduler="gocron"),
        ],
    ),
}

JAVA_TEST_CLASSES = {
    *("ExamplesTest", "WorkerIdTest", "Child", "Fixture"),
    *("ManualTest", "Apps"),
    *("BusyHandlerTest", "App", "AccountsTest", "Accounts", "Bank", "Guide"),
}
"""The tests of the pages, and what they need. Maven compiles all tests, so the others must go."""


def run_examples(release: Path, language: str) -> bool:
    """Return whether the release's examples in one language pass."""
    client = LANGUAGES[language]

    with tempfile.TemporaryDirectory(prefix="leasehold-examples-") as place:
        builds = shutil.ignore_patterns(".git", "target", "node_modules", "__pycache__")
        shutil.copytree(release, place, ignore=builds, dirs_exist_ok=True)

        folder = Path(place, "clients", language)
        for pattern in client.sources:
            replace(pattern, source=CLIENTS / language, target=folder)
        apply_upgrade_steps(Path(place, "docs"))
        if language == "java":
            remove_other_java_tests(folder)

        results = [
            subprocess.run(command, shell=True, cwd=folder, stdin=subprocess.DEVNULL)
            for command in client.commands
        ]
    return all(result.returncode == 0 for result in results)


def replace(pattern: str, *, source: Path, target: Path) -> None:
    """Replace the files and folders that match in `target` by those in `source`."""
    for path in list(target.glob(pattern)):
        if path.is_dir():
            shutil.rmtree(path)
        else:
            path.unlink()

    for path in source.glob(pattern):
        copy = shutil.copytree if path.is_dir() else shutil.copy
        copy(path, target / path.relative_to(source))


def apply_upgrade_steps(docs: Path) -> None:
    """Change the examples that the changelog's upgrade steps name."""
    page = docs / "clients/using-locks.md"
    text = page.read_text().replace("resumed.token == held.token", "resumed.token > held.token")
    page.write_text(text)


def remove_other_java_tests(folder: Path) -> None:
    """Remove the tests that run no example, since they may use names that are gone."""
    for path in list(folder.glob("**/src/test/java/**/*.java")):
        if path.stem not in JAVA_TEST_CLASSES:
            path.unlink()


def main() -> int:
    """Run the examples in the language that the command line names."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("release", type=Path, help="a folder with the files of the last release")
    parser.add_argument("language", choices=LANGUAGES)
    arguments = parser.parse_args()

    return 0 if run_examples(arguments.release, arguments.language) else 1


if __name__ == "__main__":
    raise SystemExit(main())
