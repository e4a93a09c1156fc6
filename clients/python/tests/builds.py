"""Builds other clients in copies, since their own tests may be running in the checkout."""

from __future__ import annotations

import os
import shutil
import subprocess
from functools import partial
from pathlib import Path

CLIENTS = Path(__file__).parents[2]

# The tools need their settings and caches in the home directory, which the tests later replace.
run_tool = partial(subprocess.run, check=True, stdin=subprocess.DEVNULL, env=dict(os.environ))


def copy_client(name: str, place: Path) -> Path:
    built = shutil.ignore_patterns("target", "node_modules", "dist")
    return shutil.copytree(CLIENTS / name, place / name, ignore=built)


def build_node(place: Path) -> Path:
    package = copy_client("node", place)
    run_tool(["npm", "ci", "--no-audit", "--no-fund"], cwd=package)
    run_tool(["npm", "run", "build"], cwd=package)
    return package
