"""Installing from source, and bundling with PyInstaller.

A stand-in for cargo keeps these tests quick. `cargo xtask test --long install` compiles.
"""

import os
import shutil
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from leasehold_lock._program import find_program

PACKAGE = Path(__file__).parents[1]
PIP = [sys.executable, "-m", "pip", "install", "--no-index", "--no-build-isolation"]
PIP += ["--no-cache-dir", "--disable-pip-version-check"]

APPLICATION = """
import leasehold_lock
with leasehold_lock.connect("memory:").lock("x") as held:
    held.check()
    print("held")
"""

CARGO = """
test -f crates/leasehold-cli/Cargo.toml || exit 1
case "$*" in build*--locked*leasehold-cli*--all-features*json*) ;; *) exit 1 ;; esac
echo '{{"reason":"compiler-artifact","executable":null}}'
echo '{{"reason":"compiler-artifact","executable":"{program}"}}'
echo '{{"reason":"build-finished","success":true}}'
"""


def script(path: Path, text: str) -> Path:
    path.write_text(f"#!/bin/sh\n{text}")
    path.chmod(0o755)
    return path


class Machine:
    """A user's machine: a checkout, and a PATH that has only git."""

    def __init__(self, place: Path) -> None:
        self.place, self.tools = place, place / "tools"
        self.checkout = place / "checkout"
        self.package = self.checkout / "clients/python"
        shutil.copytree(PACKAGE, self.package, ignore=shutil.ignore_patterns(".*", "tests"))
        (self.checkout / "crates/leasehold-cli").mkdir(parents=True)
        (self.checkout / "crates/leasehold-cli/Cargo.toml").touch()
        self.tools.mkdir()
        (self.tools / "git").symlink_to(shutil.which("git") or "git")
        # Compressing the real binary into a wheel would take many seconds.
        self.program = script(place / "built", f'exec "{shutil.which(find_program())}" "$@"')

    def install_cargo(self, text: str = CARGO) -> None:
        script(self.tools / "cargo", text.format(program=self.program))

    def run(self, *command: str | Path, fails: bool = False, **variables: str) -> str:
        environment = {"PATH": str(self.tools), "HOME": str(self.place), "TMPDIR": str(self.place)}
        done = subprocess.run(
            command, env=environment | variables, cwd=self.place, capture_output=True, text=True
        )
        assert (done.returncode != 0) == fails, done.stdout + done.stderr
        return done.stdout + done.stderr

    def build(self, function: str, *, fails: bool = False, **variables: str) -> str:
        """Call the build backend as an installer does. Return the file's name or the error."""
        code = f"import os, hatchling.build as backend; os.chdir({str(self.package)!r}); "
        code += f"print(backend.{function}({str(self.place)!r}))"
        return self.run(sys.executable, "-c", code, fails=fails, **variables).strip()

    def has_binary(self, wheel: str) -> bool:
        with zipfile.ZipFile(self.place / wheel) as files:
            return any(name.endswith("/scripts/leasehold") for name in files.namelist())


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


@pytest.mark.parametrize("source", ["git", "directory"])
def test_pip_builds_the_binary_from_source(machine: Machine, source: str) -> None:
    machine.install_cargo()
    git = ["git", "-C", str(machine.checkout), "-c", "user.name=a", "-c", "user.email=a@localhost"]
    for command in (["init"], ["add", "."], ["commit", "-m", "all"]):
        machine.run(*git, *command)
    url = f"git+file://{machine.checkout}#subdirectory=clients/python"
    site = machine.place / "site"

    machine.run(*PIP, "--target", site, url if source == "git" else machine.package)

    [wheel] = site.glob("*.dist-info/WHEEL")
    assert "Tag: py3-none-any" not in wheel.read_text()
    assert machine.run(sys.executable, "-c", APPLICATION, PYTHONPATH=str(site)) == "held\n"


def assert_refused(output: str, cause: str) -> None:
    assert cause in output
    assert "LEASEHOLD_NO_BINARY=1" in output
    assert "Traceback" not in output


def test_without_a_rust_toolchain_pip_says_so(machine: Machine) -> None:
    output = machine.run(*PIP, "--target", "site", machine.package, fails=True)
    assert_refused(output, "there is no Rust toolchain")


def test_a_failed_build_shows_the_messages_of_cargo(machine: Machine) -> None:
    machine.install_cargo("echo 'rustc is too old' >&2; exit 101")
    assert_refused(machine.build("build_wheel", fails=True), "rustc is too old")


def test_an_sdist_says_that_it_has_no_rust_sources(machine: Machine) -> None:
    machine.install_cargo()
    sdist = machine.build("build_sdist")
    output = machine.run(*PIP, "--target", "site", sdist, fails=True)
    assert_refused(output, "does not contain the Rust sources")


def test_the_binary_can_be_left_out_on_request(machine: Machine) -> None:
    wheel = machine.build("build_wheel", LEASEHOLD_NO_BINARY="1")
    assert wheel.endswith("-py3-none-any.whl")
    assert not machine.has_binary(wheel)
    machine.build("build_wheel", fails=True, LEASEHOLD_NO_BINARY="0")


def test_a_prebuilt_binary_needs_no_toolchain(machine: Machine) -> None:
    prebuilt = {"LEASEHOLD_WHEEL_PROGRAM": str(machine.program), "LEASEHOLD_WHEEL_PLATFORM": "p"}
    wheel = machine.build("build_wheel", fails=False, **prebuilt)
    assert wheel.endswith("-py3-none-p.whl")
    assert machine.has_binary(wheel)


def test_an_editable_install_needs_no_toolchain(machine: Machine) -> None:
    assert not machine.has_binary(machine.build("build_editable"))


@pytest.mark.long
@pytest.mark.parametrize("mode", ["--onefile", "--onedir"])
def test_a_pyinstaller_bundle_has_the_binary(machine: Machine, mode: str) -> None:
    site = machine.place / "site"
    program = shutil.which(find_program()) or ""
    machine.run(*PIP, "--target", site, machine.package, LEASEHOLD_WHEEL_PROGRAM=program)
    (machine.place / "app.py").write_text(APPLICATION)

    freeze = [sys.executable, "-m", "PyInstaller", mode, "app.py"]
    machine.run(*freeze, PYTHONPATH=str(site), PATH=os.defpath)
    shutil.rmtree(site)

    bundle = machine.place / ("dist/app" if mode == "--onefile" else "dist/app/app")
    assert machine.run(bundle) == "held\n"
