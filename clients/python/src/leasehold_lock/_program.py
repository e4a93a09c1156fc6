"""Finds the `leasehold` binary."""

import os
import sys
import sysconfig
from pathlib import Path

from ._errors import NoAgent
from ._os import system
from ._os.shared import HOW_TO_INSTALL, not_executable


def find_program() -> str:
    """Return the path of `leasehold`: from the environment, this package, or the PATH."""
    named = os.environ.get("LEASEHOLD_PROGRAM")
    if named:
        return named
    # Not `shutil.which`, which on Windows prefers a file in the current directory.
    folders = (*_folders(), *map(Path, filter(None, os.get_exec_path())))
    candidates = [folder / system.PROGRAM for folder in folders]
    for program in candidates:
        if os.access(program, os.X_OK) and program.is_file():
            return str(program.absolute())

    # A ZIP archive or a copy between image layers may have dropped the file's mode.
    for program in candidates:
        if os.path.isfile(program):
            raise not_executable(str(program))
    raise NoAgent(HOW_TO_INSTALL)


def _folders() -> list[Path]:
    """Return the directories in which an installation of this package has the binary."""
    package = Path(__file__).parent
    if getattr(sys, "frozen", False):
        return [package]  # a PyInstaller bundle; the directories around it are not ours
    # With `pip install`, also with --user or --prefix, then with --target, then an editable one.
    packages = package.parent
    installed = [packages / scripts for scripts in (*system.SCRIPTS, "bin")]
    return [*installed, Path(sysconfig.get_path("scripts"))]
