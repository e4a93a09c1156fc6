"""The machine, the stores and the wheel of the Windows tests. README.md names the variables."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

import pytest

from conformance.processes import environment, redis_server
from machine import IS_NATIVE, Windows, Word, install_python, spell, wine

CLIENTS = Path(__file__).parents[2] / "clients"

Conformance = Callable[..., list[str]]


def named(variable: str) -> Path:
    """Return the path in an environment variable that the tests need."""
    if not os.environ.get(variable):
        pytest.exit(f"{variable} is not set: see suites/windows/README.md", 4)
    return Path(os.environ[variable]).absolute()


@pytest.fixture(scope="session")
def machine(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Windows]:
    """Set up Wine and Windows Python, unless this is Windows."""
    program, python = named("LEASEHOLD_WINDOWS_PROGRAM"), Path(sys.executable)
    variables = environment(PYTHONIOENCODING="utf-8", PYTHONUNBUFFERED="1")
    for name in ("LEASEHOLD_PROGRAM", "PYTHONPATH", "PYTHONDONTWRITEBYTECODE"):
        variables.pop(name, None)
    with ExitStack() as stack:
        if not IS_NATIVE:
            cache = named("LEASEHOLD_WINDOWS_CACHE")
            variables |= stack.enter_context(wine(cache, program))
            variables["PYTHONPYCACHEPREFIX"] = spell(cache / "bytecode")
            python = install_python(cache)
        machine = Windows(program, python, variables, tmp_path_factory.mktemp("windows"), stack)
        # Without a user of its desktop, Wine starts Explorer again for most tests.
        machine.start(
            python, "-c", "import ctypes; ctypes.windll.user32.GetDesktopWindow(); input()"
        )
        yield machine


@pytest.fixture
def windows(machine: Windows, tmp_path: Path) -> Iterator[Windows]:
    """Return the machine for one test, with a directory and an SQLite file of its own."""
    url = f"sqlite:{spell(tmp_path / 'locks.db')}"
    with ExitStack() as stack:
        variables = machine.environment | {"LEASEHOLD_URL": url}
        yield replace(machine, environment=variables, folder=tmp_path, stack=stack)


@pytest.fixture(scope="session")
def redis(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Start a Redis server on Linux, and return its URL."""
    if IS_NATIVE:
        pytest.skip("Redis does not run on Windows")

    with redis_server(tmp_path_factory.mktemp("redis")) as (url, _):
        yield url


@pytest.fixture(scope="session")
def wheel(machine: Windows) -> Path:
    """Return the wheel for Windows. Unless one is named, pack one."""
    if os.environ.get("LEASEHOLD_WINDOWS_WHEEL"):
        return named("LEASEHOLD_WINDOWS_WHEEL")
    pack = [sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(machine.folder)]
    variables = environment(
        LEASEHOLD_WHEEL_PROGRAM=str(machine.program), LEASEHOLD_WHEEL_PLATFORM="win_amd64"
    )
    subprocess.run(pack, cwd=CLIENTS / "python", env=variables, check=True)
    return next(machine.folder.glob("*-win_amd64.whl"))


@pytest.fixture(scope="session")
def site(machine: Windows, wheel: Path) -> Path:
    """Install the wheel with Windows's pip. Return the directory for `PYTHONPATH`."""
    prefix = machine.folder / "Zoë's 程序 files"
    install = ["install", "--no-index", "--ignore-installed", "--disable-pip-version-check"]
    machine.run(machine.python, "-m", "pip", *install, "--prefix", prefix, wheel).output()
    return prefix / "Lib/site-packages"


@pytest.fixture
def conformance(windows: Windows, request: pytest.FixtureRequest) -> Conformance:
    """Return a function that requires a driver to pass the suite, and returns the skipped runs.

    The suite runs on Windows Python: under Wine with Redis, and natively with SQLite.
    """

    def check(*driver: Word, options: tuple[str, ...] = (), **variables: Word) -> list[str]:
        store = "sqlite" if IS_NATIVE else request.getfixturevalue("redis")
        suite: list[Word] = [windows.python, CLIENTS / "check.py", "--driver", "--store", store]
        variables = {"LEASEHOLD_PROGRAM": windows.program} | variables
        running = windows.start(*suite, "--jobs", "20", *options, "--", *driver, **variables)
        lines = running.finish(1800).output().splitlines()
        sys.stdout.write(f"{lines[-1]}\n")
        return [line for line in lines if ": skipped: " in line]

    return check
