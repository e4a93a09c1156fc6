"""The Node.js client on Windows, installed from its packed files."""

import shutil
from pathlib import Path

import pytest

from drivers import ClientTests, Driver, build, copy_of, drive, runtime
from machine import PROGRAMS, Windows


@pytest.fixture(scope="module")
def project(machine: Windows, tmp_path_factory: pytest.TempPathFactory) -> Path:
    place = tmp_path_factory.mktemp("node")
    source, project = copy_of("node", place), place / "Zoë's 程序"
    build(source, "npm", "ci", "--no-audit", "--no-fund")
    build(source, "npm", "run", "dist", "--", place, f"windows-x86_64={machine.program}")
    project.mkdir()
    (project / "package.json").write_text("{}")
    # Without --force, npm on Linux refuses a package for Windows.
    build(project, "npm", "install", "--offline", "--no-audit", "--force", *place.glob("*.tgz"))
    shutil.copy(source / "test/driver.mjs", project)
    return project


@pytest.fixture(scope="module")
def driver(project: Path) -> Driver:
    node = runtime("nodejs=20", "node.exe")
    return node, "--require", PROGRAMS / "stderr.cjs", project / "driver.mjs"


class TestNode(ClientTests):
    def test_the_binary_is_found_in_its_package(self, windows: Windows, driver: Driver) -> None:
        assert drive(windows, driver).finish().json()["result"] == "held"

    def test_a_missing_binary_names_its_package(
        self, windows: Windows, driver: Driver, project: Path
    ) -> None:
        without = shutil.ignore_patterns("leasehold-lock-win32-x64")
        copy = shutil.copytree(project, windows.folder / "copy", ignore=without)

        answer = drive(windows, (*driver[:-1], copy / "driver.mjs")).finish().json()

        assert "leasehold-lock-win32-x64" in answer["message"]
