#!/usr/bin/env python3
"""Builds the Java or the Node.js client in place, unless it is up to date.

Tests that run concurrently share one build. Each calls this first: one builds while the others
wait, and no later call rewrites the files that a test is running.
"""

import argparse
import fcntl
import os
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

CLIENTS = Path(__file__).resolve().parent
JAVA = CLIENTS / "java"
NODE = CLIENTS / "node"

run_tool = partial(subprocess.run, check=True, stdin=subprocess.DEVNULL)


def build_java() -> None:
    """Compile all modules with their tests, and list each one's libraries in `target/classpath`."""
    stamp = JAVA / "target/built"
    sources = ["**/pom.xml", "**/src/**/*", "testkit/**/*"]
    options = ["--batch-mode", "--quiet", "-Dquick", "-Dmdep.outputFile=target/classpath"]
    list_libraries = "org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath"

    with _locked(JAVA):
        if _is_stale(stamp, JAVA, sources):
            with _stamping(stamp):
                run_tool(["mvn", *options, "test-compile", list_libraries], cwd=JAVA)


def build_node() -> None:
    """Install the dependencies, and compile the package into `dist`."""
    installed = NODE / "node_modules/.package-lock.json"
    stamp = NODE / "node_modules/.built"
    sources = ["package.json", "tsconfig.json", "src", "src/**/*"]

    with _locked(NODE):
        if _is_stale(installed, NODE, ["package-lock.json"]):
            run_tool(["npm", "ci", "--no-audit", "--no-fund"], cwd=NODE)

        if _is_stale(stamp, NODE, sources) or not (NODE / "dist").exists():
            with _stamping(stamp):
                run_tool(["npm", "run", "--silent", "build"], cwd=NODE)


@contextmanager
def _locked(folder: Path) -> Iterator[None]:
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX)
        yield
    finally:
        os.close(descriptor)


def _is_stale(stamp: Path, folder: Path, patterns: list[str]) -> bool:
    """Return whether a source is newer than the stamp, or the stamp is missing."""
    if not stamp.exists():
        return True

    # The patterns also match directories, whose times show that a file was deleted.
    sources = (path for pattern in patterns for path in folder.glob(pattern))
    return any(path.stat().st_mtime > stamp.stat().st_mtime for path in sources)


@contextmanager
def _stamping(stamp: Path) -> Iterator[None]:
    """Record a successful build with the time of its start, so that an edit during it counts."""
    started = time.time()
    stamp.unlink(missing_ok=True)

    yield

    stamp.parent.mkdir(exist_ok=True)
    stamp.touch()
    os.utime(stamp, (started, started))


def main() -> int:
    """Build the client that the command line names."""
    builds = {"java": build_java, "node": build_node}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("client", choices=builds)

    try:
        builds[parser.parse_args().client]()
    except subprocess.CalledProcessError as error:
        return error.returncode
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
