"""Builds the clients. Their own tests share these builds, and may be running."""

import os
import shutil
import subprocess
import sys
from functools import partial
from pathlib import Path

SUITES = Path(__file__).parents[1]
CLIENTS = SUITES.parent / "clients"

# The tools need their settings and caches in the home directory, which the tests later replace.
run_tool = partial(subprocess.run, check=True, stdin=subprocess.DEVNULL, env=dict(os.environ))


def build_client(name: str) -> Path:
    """Bring the client `java` or `node` up to date. Return its directory, which is for reading."""
    run_tool([sys.executable, CLIENTS / "build.py", name])
    return CLIENTS / name


def build_node(place: Path) -> Path:
    """Return a new directory whose scripts can import the Node.js client and its test libraries."""
    client, package = build_client("node"), place / "node"

    shutil.copytree(client / "dist", package / "dist")
    shutil.copy(client / "package.json", package)
    (package / "node_modules").symlink_to(client / "node_modules")
    return package
