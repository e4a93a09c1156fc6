"""Hosts that lack a part of the system, as small containers do."""

import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

import leasehold_lock
from conftest import skip_unless_permitted
from leasehold_lock import _agent
from leasehold_lock._os import unix

JOB = """
import leasehold_lock
with leasehold_lock.connect("memory:").lock("a") as held:
    held.check()
    print("held")
"""


def lock_without(folder: str) -> subprocess.CompletedProcess[str]:
    skip_unless_permitted("unshare", "--map-root-user", "--mount", "true")

    hide = ["sh", "-c", 'mount -t tmpfs none "$0" && exec "$@"', folder]
    command = ["unshare", "--map-root-user", "--mount", *hide, sys.executable, "-c", JOB]
    source = Path(leasehold_lock.__file__).parents[1]
    return subprocess.run(command, cwd=source, capture_output=True, text=True, timeout=60)


def test_locks_work_without_proc() -> None:
    ended = lock_without("/proc")

    assert (ended.returncode, ended.stdout) == (0, "held\n"), ended.stderr


def test_a_missing_device_is_named() -> None:
    ended = lock_without("/dev")

    assert ended.stderr.endswith("the agent cannot start without /dev/null\n")
    assert "IndexError" not in ended.stderr


def test_a_connection_is_retried_where_a_full_backlog_refuses_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = str(tmp_path / "s")
    with socket.socket(socket.AF_UNIX) as agent:
        agent.bind(path)  # refuses connections until it listens
        monkeypatch.setattr(unix.sockets, "_BACKLOG_RETRY_DELAYS", (0.0,))
        monkeypatch.setattr(time, "sleep", lambda _: agent.listen())

        connection, address = _agent.Agent(path).connect()

        connection.close()
        assert address == path


@pytest.mark.parametrize("variable", ["LEASEHOLD_PROGRAM", "PATH"])
def test_a_binary_without_its_mode_gets_a_remedy(
    variable: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    program = tmp_path / "leasehold"
    program.touch()
    monkeypatch.setenv("LEASEHOLD_PROGRAM", "")
    monkeypatch.setenv(variable, str(tmp_path if variable == "PATH" else program))

    with pytest.raises(leasehold_lock.NoAgent, match=r"chmod \+x") as raised:
        _agent.Agent().connect()

    assert str(program) in str(raised.value)


def test_a_socket_without_permission_gets_a_remedy(tmp_path: Path) -> None:
    # In a user namespace without a mapping, even root is subject to a file's mode.
    skip_unless_permitted("unshare", "--user", "true")
    path = tmp_path / "s"
    command = ["unshare", "--user", "env", f"LEASEHOLD_AGENT={path}", sys.executable, "-c", JOB]

    with socket.socket(socket.AF_UNIX) as agent:
        agent.bind(str(path))
        agent.listen()
        path.chmod(0)
        ended = subprocess.run(command, capture_output=True, text=True, timeout=60)

    assert f"NoAgent: this user may not use the agent at {path}" in ended.stderr
    assert "--mode 660" in ended.stderr
