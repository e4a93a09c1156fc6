"""Finds the `leasehold` binary."""

from __future__ import annotations

import os
import shutil
import sys
import sysconfig
from pathlib import Path

from ._errors import NoAgent

HOW_TO_INSTALL = (
    "the program `leasehold` is not installed: install leasehold-lock from its wheel, "
    "which has it, put it into the PATH, or name it in LEASEHOLD_PROGRAM"
)


def find_program() -> str:
    """Return the path of `leasehold`: from the environment, this package, or the PATH."""
    named = os.environ.get("LEASEHOLD_PROGRAM")
    if named:
        return named
    for folder in _folders():
        program = Path(folder, "leasehold")
        if os.access(program, os.X_OK) and program.is_file():
            return str(program)
    found = shutil.which("leasehold")
    if found is None:
        raise NoAgent(HOW_TO_INSTALL)
    return found


def _folders() -> list[Path]:
    """Return the directories in which an installation of this package has the binary."""
    package = Path(__file__).parent
    if getattr(sys, "frozen", False):
        return [package]  # a PyInstaller bundle; the directories around it are not ours
    # With `pip install`, also with --user or --prefix, then with --target, then an editable one.
    packages = package.parent
    return [packages / "../../../bin", packages / "bin", Path(sysconfig.get_path("scripts"))]
