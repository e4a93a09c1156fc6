"""Finds the `leasehold` binary."""

from __future__ import annotations

import os
import shutil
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
    packages = Path(__file__).parents[1]
    # With `pip install`, also with --user or --prefix, then with --target, then an editable one.
    folders = [packages / "../../../bin", packages / "bin", Path(sysconfig.get_path("scripts"))]
    for folder in folders:
        program = Path(folder, "leasehold")
        if os.access(program, os.X_OK) and program.is_file():
            return str(program)
    found = shutil.which("leasehold")
    if found is None:
        raise NoAgent(HOW_TO_INSTALL)
    return found
