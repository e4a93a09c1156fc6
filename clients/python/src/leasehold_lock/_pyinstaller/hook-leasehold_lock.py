"""Bundles the `leasehold` binary into the package's directory, where `find_program` looks."""

# ruff: noqa: N999 (PyInstaller prescribes the name of this file)

import atexit
import logging
import shutil
import tempfile

from leasehold_lock._errors import NoAgent
from leasehold_lock._os import system
from leasehold_lock._program import find_program

binaries: list[tuple[str, str]] = []

try:
    _program = find_program()
except NoAgent as error:
    # The application may use a shared agent, so this is no reason to stop the build.
    logging.getLogger("PyInstaller").warning("the bundle has no `leasehold` binary: %s", error)
else:
    # PyInstaller keeps the name of a file, and LEASEHOLD_PROGRAM may name any.
    _folder = tempfile.mkdtemp()
    atexit.register(shutil.rmtree, _folder)
    _copy = shutil.copy(shutil.which(_program) or _program, f"{_folder}/{system.PROGRAM}")
    binaries.append((_copy, "leasehold_lock"))
