"""Starts a module in new network, mount, IPC and PID namespaces.

The sandbox has no route to the machine's network, and its `/run` is a private tmpfs. However the
module or its parent exits, the kernel removes every process, namespace and data file in it.
"""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path

SUITES = Path(__file__).resolve().parents[1]
ROOT = SUITES.parent
PATH = os.environ.get("PATH", "") + ":/usr/sbin:/sbin"
TOOLS = ("setpriv", "unshare", "ip", "ss", "nft")

_UNSHARE = [
    *("setpriv", "--pdeathsig", "KILL"),
    *("unshare", "--net", "--mount", "--ipc", "--pid", "--fork", "--kill-child", "--mount-proc"),
    # The shell stays as process 1, which reaps orphans.
    *("sh", "-c", 'mount -t tmpfs -o mode=755 tmpfs /run && "$@"; exit $?', "sandbox"),
]


def skip_reason() -> str | None:
    """Return why this machine cannot run the network test, or None if it can."""
    if sys.platform != "linux" or os.geteuid() != 0:
        return "network namespaces need root on Linux"
    if absent := missing(TOOLS):
        return f"not installed: {', '.join(absent)}"
    probe = [*_UNSHARE, "nft", "add", "table", "bridge", "probe"]
    result = subprocess.run(probe, env={"PATH": PATH}, text=True, capture_output=True)
    if result.returncode:
        return f"cannot filter packets in a network namespace: {result.stderr.strip()}"
    return None


def missing(programs: Iterable[str]) -> list[str]:
    """Return those of the programs or absolute paths that are not installed."""
    return sorted(
        name
        for name in set(programs)
        if not (os.path.exists(name) if os.path.isabs(name) else shutil.which(name, path=PATH))
    )


def binary() -> str | None:
    """Return the absolute path of the `leasehold` binary under test, if it exists."""
    found = shutil.which(os.environ.get("LEASEHOLD_PROGRAM", ""))
    return found and os.path.abspath(found)


def start(module: str, arguments: Iterable[object], log: Path) -> subprocess.Popen[bytes]:
    """Start `python -m MODULE` in a sandbox, which is killed when the calling thread exits."""
    # No other variable is passed on, so a proxy or a LEASEHOLD_URL cannot redirect the clients.
    environment = {
        "PATH": PATH,
        "PYTHONPATH": f"{SUITES}:{ROOT / 'clients/python/src'}",
        "PYTHONUNBUFFERED": "1",
        "LEASEHOLD_PROGRAM": binary() or "",
    }
    command = [*_UNSHARE, sys.executable, "-m", module, *map(str, arguments)]
    with log.open("w") as output:
        return subprocess.Popen(
            command, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output
        )
