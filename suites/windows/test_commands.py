"""The other commands on Windows, and the files that they read."""

import http.client
import json
import shutil
import socket
import uuid
from pathlib import Path

import pytest

from conformance.ports import free_port
from conformance.processes import wait_until
from machine import IS_NATIVE, Windows, Word, eventually, spell


@pytest.fixture(params=["sqlite", "redis"])
def name(windows: Windows, request: pytest.FixtureRequest) -> str:
    """Choose each store in turn, and return a name that is unused in it."""
    if request.param == "redis":
        windows.environment["LEASEHOLD_URL"] = request.getfixturevalue("redis")
    return f"Zoë-{uuid.uuid4().hex[:8]}"


def acquire(windows: Windows, name: str, *options: Word) -> str:
    return str(
        windows.leasehold("acquire", name, "--ttl", "10m", "--json", *options).json()["claim"]
    )


def is_busy(windows: Windows, name: str, *options: Word) -> bool:
    code = windows.leasehold("run", name, "--wait", "0s", *options, "--", "cmd", "/c", "exit").code
    assert code in (0, 75)
    return code == 75


def test_a_lock_is_held_from_acquire_to_release(windows: Windows, name: str) -> None:
    claim = acquire(windows, name)

    assert is_busy(windows, name)
    windows.leasehold("renew", name, "--claim", claim).output()
    windows.leasehold("release", name, "--claim", claim).output()
    assert not is_busy(windows, name)
    assert windows.leasehold("renew", name, "--claim", claim).code == 70


def test_list_and_inspect_show_the_holder(windows: Windows, name: str) -> None:
    claim = acquire(windows, name, "--label", "nightly")

    [holder] = windows.leasehold("inspect", name, "--json").json()["holders"]

    assert (holder["claim"], holder["label"]) == (claim, "nightly")
    assert holder["host"].lower().startswith(socket.gethostname().lower()[:15].partition(".")[0])
    assert name in windows.leasehold("list").output()


def test_watch_prints_each_holder(windows: Windows, name: str) -> None:
    claim = acquire(windows, name)
    watch = windows.start(windows.program, "watch", name, "--json")
    assert json.loads(watch.line())["holder"]["claim"] == claim

    windows.leasehold("release", name, "--claim", claim).output()

    assert json.loads(watch.line())["holder"] is None


def test_doctor_checks_the_store_and_the_host(windows: Windows, name: str) -> None:
    acquire(windows, name)

    ended = windows.leasehold("doctor", "--json")

    report = json.loads("\n".join(ended.lines))
    severities = {check["id"]: check["severity"] for check in report["checks"]}
    assert report["exit_code"] == ended.code
    assert severities["host.processes"] == "ok"
    assert any(
        check.startswith(windows.environment["LEASEHOLD_URL"].partition(":")[0])
        for check in severities
    )


def test_top_shows_a_lock_until_q_is_typed(windows: Windows) -> None:
    acquire(windows, "nightly-backup")
    user = windows.start(*windows.script("console"), "--screen", windows.program, "top")

    def screen() -> str:
        user.tell("screen")
        return user.line()

    eventually(lambda: "nightly-backup" in screen())
    user.tell("q")
    assert user.finish().code == 0


def test_serve_has_the_dashboard_and_the_metrics(windows: Windows) -> None:
    acquire(windows, "nightly-backup")
    port = free_port()
    windows.start(windows.program, "serve", "--listen", f"127.0.0.1:{port}")

    def get(path: str) -> bytes:
        connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
        windows.stack.callback(connection.close)
        connection.request("GET", path)
        return connection.getresponse().read()

    wait_until(lambda: get("/healthz"))
    assert b"<title>" in get("/")
    eventually(lambda: b"nightly-backup" in get("/metrics"))


def test_a_second_agent_cannot_take_a_named_pipe(windows: Windows) -> None:
    pipe = windows.shared_agent()
    hello = f"""if True:
        pipe = open({pipe!r}, "r+b", buffering=0)
        pipe.write(b'{{"id":1,"do":"hello","version":2}}\\n')
        print(pipe.readline().decode())
    """

    second = windows.leasehold("agent", "--socket", pipe)

    assert second.code != 0
    assert pipe in second.errors
    assert windows.run(windows.python, "-c", hello).json()["version"] == 2


def test_each_spelling_of_a_path_names_the_same_file(windows: Windows) -> None:
    file = windows.folder / "Zoë 锁/my locks.db"
    file.parent.mkdir()
    acquire(windows, "a", "--url", f"sqlite:{spell(file)}")
    forward = spell(file).replace("\\", "/")
    escaped = forward.replace(" ", "%20").replace("ë", "%C3%AB")

    for path in (forward, f"///{forward}", escaped, forward.upper(), r"Zoë 锁\my locks.db"):
        assert is_busy(windows, "a", "--url", f"sqlite:{path}"), path
    assert file.exists()


@pytest.mark.parametrize("separator", ["\\", "/"])
def test_a_path_without_a_drive_gets_a_warning(windows: Windows, separator: str) -> None:
    whole = spell(windows.folder / "locks.db").replace("\\", separator)

    ended = windows.leasehold("acquire", "a", "--ttl", "1m", "--url", f"sqlite:{whole[2:]}")

    assert "a different lock file on each drive" in ended.errors
    for path in (whole, f"///{whole}"):
        assert windows.leasehold("inspect", "a", "--url", f"sqlite:{path}").errors == ""


def test_the_batch_file_of_the_manual_works_only_under_the_lock(windows: Windows) -> None:
    page = Path(__file__).parents[2] / "docs/reference/platforms.md"
    script = page.read_text("utf-8").split("```bat\n")[1].split("```")[0]
    start = f"@echo off\nset PATH={spell(windows.program.parent)};%PATH%\n"
    (windows.folder / "job.bat").write_text(start + script, newline="\r\n")

    assert "building" in windows.run("cmd", "/c", "job.bat").output()
    acquire(windows, "build", "--wait", "0s")
    refused = windows.run("cmd", "/c", "job.bat")
    assert (refused.code, refused.lines) == (1, [])


def test_the_binary_runs_from_a_path_with_spaces(windows: Windows) -> None:
    (folder := windows.folder / "Program Files (ü)").mkdir()
    program = Path(shutil.copy(windows.program, folder))

    assert windows.run(program, "run", "a", "--", "cmd", "/c", "echo ran").output() == "ran"


def test_the_default_file_is_in_the_local_application_data(windows: Windows) -> None:
    del windows.environment["LEASEHOLD_URL"]
    (folder := windows.folder / "Zoë's AppData").mkdir()
    # Wine replaces this variable when a process is started from Linux.
    call = "import os, subprocess, sys; os.environ['LOCALAPPDATA'] = sys.argv[1]; "
    call += "sys.exit(subprocess.call(sys.argv[2:]))"

    windows.run(
        windows.python, "-c", call, folder, windows.program, "acquire", "a", "--ttl", "10m"
    ).output()

    file = folder / "leasehold/locks.db"
    assert file.exists()
    assert is_busy(windows, "a", "--url", f"sqlite:{spell(file)}")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_a_url_file_of_powershell_is_read(windows: Windows, encoding: str) -> None:
    del windows.environment["LEASEHOLD_URL"]
    url, file = f"sqlite:{spell(windows.folder / 'Zoë.db')}", windows.folder / "my url.txt"
    file.write_bytes(f"{url}\r\n".encode(encoding))

    acquire(windows, "a", "--url-file", file)

    assert is_busy(windows, "a", "--url", url)


def test_a_file_on_a_network_share_is_refused_unless_the_url_allows_it(windows: Windows) -> None:
    if IS_NATIVE:
        folder = rf"\\localhost\{str(windows.folder).replace(':', '$')}"
        if not Path(folder).exists():
            pytest.skip("this user cannot open the administrative share of the drive")
    else:
        share = Path(
            windows.environment["WINEPREFIX"], "dosdevices/unc/localhost", uuid.uuid4().hex
        )
        share.parent.mkdir(parents=True, exist_ok=True)
        share.symlink_to(windows.folder)
        windows.stack.callback(share.unlink)
        folder = rf"\\localhost\{share.name}"
    url = rf"sqlite:{folder}\shared.db"

    ended = windows.leasehold("acquire", "a", "--url", url)

    assert ended.code == 64
    assert "network share" in ended.errors
    acquire(windows, "a", "--url", f"{url}?fs=any")
    assert (windows.folder / "shared.db").exists()
