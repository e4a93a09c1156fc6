"""The tests that the clients for Go, Java and Node.js share. Each has a fixture `driver`."""

import json
import shutil
import subprocess
from pathlib import Path

from conftest import CLIENTS, Conformance, named
from machine import IS_NATIVE, Child, Windows, Word, install, spell

Driver = tuple[Word, ...]
"""The command of a client's driver for the conformance suite."""


def build(folder: Path, tool: str, *arguments: Word) -> None:
    """Run a build tool of this system."""
    subprocess.run([shutil.which(tool) or tool, *arguments], cwd=folder, check=True)


def copy_of(client: str, place: Path) -> Path:
    """Copy a client's source, since its own tests may be running in the checkout."""
    built = shutil.ignore_patterns("target", "node_modules", "dist")
    for file in CLIENTS.parent.glob("LICENSE-*"):
        shutil.copy(file, place)
    return Path(shutil.copytree(CLIENTS / client, place / "clients" / client, ignore=built))


def runtime(package: str, path: str) -> Word:
    """Return a program in a package of conda-forge. Windows itself has it in the `PATH`."""
    if IS_NATIVE:
        return Path(path).name
    return install(named("LEASEHOLD_WINDOWS_CACHE") / package.partition("=")[0], package) / path


def drive(windows: Windows, driver: Driver, url: str = "", **variables: Word) -> Child:
    """Start a driver that tries the lock "a"."""
    url = url or windows.environment["LEASEHOLD_URL"]
    return windows.start(*windows.script("drive"), url, *driver, **variables)


class ClientTests:
    """What each of these clients must do on Windows."""

    def test_the_client_passes_the_conformance_suite(
        self, conformance: Conformance, driver: Driver
    ) -> None:
        """Run the suite, with the client's own agents and with agents on named pipes."""
        skipped = conformance(*driver)

        reasons = {"the driver cannot do fork", "the driver cannot do silence"}
        reasons |= {"SQLite has no connection that could be cut"} if IS_NATIVE else set()
        assert {line.partition(": skipped: ")[2] for line in skipped} == reasons

    def test_ctrl_c_spares_the_agent_which_frees_the_lock(
        self, windows: Windows, driver: Driver
    ) -> None:
        """Interrupt a holder whose lock would otherwise stay for an hour."""
        url = windows.environment["LEASEHOLD_URL"]
        command = (*windows.script("console"), *windows.script("drive"), "--ctrl-c", url, *driver)
        user = windows.start(*command, LEASEHOLD_PROGRAM=windows.program)
        answer, added_to_console = json.loads(user.line()), user.line()

        user.tell("ctrl-c")

        user.finish().output()
        assert (answer["result"], added_to_console) == ("held", "0")
        assert "token" in windows.agent().ask("acquire", name="a")

    def test_a_file_is_no_agent(self, windows: Windows, driver: Driver) -> None:
        """Name an ordinary file where a named pipe belongs."""
        file = windows.folder / "notes.txt"
        file.write_text("mine")

        answer = drive(windows, driver, LEASEHOLD_AGENT=file).finish().json()

        assert answer["result"] == "unavailable"
        assert "notes.txt" in answer["message"]
        assert file.read_text() == "mine"

    def test_each_spelling_of_a_path_names_the_same_file(
        self, windows: Windows, driver: Driver
    ) -> None:
        """Ask for a held lock by relative and absolute `sqlite:` URLs."""
        windows.folder /= "100% Zoë"
        windows.folder.mkdir()
        windows.environment["LEASEHOLD_PROGRAM"] = spell(windows.program)
        path = spell(windows.folder / "a b.db").replace("%", "%25")
        assert "token" in windows.agent(f"sqlite:{path}").ask("acquire", name="a")

        for each in ("a b.db", r".\a%20b.db", path, path.replace("\\", "/")):
            windows.environment["LEASEHOLD_URL"] = f"sqlite:{each}"
            assert drive(windows, driver).finish().json()["result"] == "busy", each
