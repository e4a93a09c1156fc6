"""Python, with own agents and a shared one, `leasehold run`, and a service in Rust: one counter."""

import os
import shlex
import subprocess
import threading
import time
from pathlib import Path

import pytest

from conftest import LIMIT, Start
from leasehold_lock._program import find_program

TASKS = """
        async def work():
            global count
            while time.monotonic() < end:
                async with locks.lock("counter", ttl=60):
                    number = int(open(FILE).read())
                    await asyncio.sleep(0)
                    with open(FILE, "w") as file: file.write(str(number + 1))
                    count += 1
        async def main(): await asyncio.gather(*(work() for _ in range(TASKS)))
        count, end = 0, time.monotonic() + SECONDS
        asyncio.run(main())
        say(count)
"""


def count_by_commands(file: Path, url: str, seconds: float, counts: list[int]) -> None:
    """Add to the counter by `leasehold run`."""
    program = os.environ.get("LEASEHOLD_PROGRAM", "leasehold")
    add = f"read number < {shlex.quote(str(file))}; echo $((number + 1)) > {shlex.quote(str(file))}"
    command = [program, "run", "counter", "--url", url, "--quiet", "--", "sh", "-c", add]
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        subprocess.run(command, check=True)
        counts.append(1)


def rust_service(url: str, file: Path, seconds: float) -> subprocess.Popen[bytes]:
    """Start the example `counter` of the library, which was built with the program."""
    service = Path(find_program()).with_name("examples") / "counter"
    return subprocess.Popen([service, url, file, str(seconds)], stdout=subprocess.PIPE)


@pytest.mark.parametrize(
    ("processes", "tasks", "seconds"),
    [(2, 8, 1.5), pytest.param(8, 64, 30, marks=pytest.mark.long)],
)
def test_nobody_miscounts(
    start: Start, url: str, agent: str, tmp_path: Path, processes: int, tasks: int, seconds: float
) -> None:
    file = tmp_path / "counter"
    file.write_text("0\n")
    code = f"\n        FILE, TASKS, SECONDS = {str(file)!r}, {tasks}, {seconds}" + TASKS
    children = [
        start(code, **({"LEASEHOLD_AGENT": agent} if number % 2 else {}))
        for number in range(processes)
    ]
    service = rust_service(url, file, seconds)
    counts: list[int] = []
    threads = [
        threading.Thread(target=count_by_commands, args=[file, url, seconds, counts])
        for _ in range(processes)
    ]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    by_service = int(service.communicate(timeout=seconds + LIMIT)[0])
    total = len(counts) + by_service
    total += sum(int(child.line(seconds + LIMIT)) for child in children)
    assert int(file.read_text()) == total
    assert counts
    assert by_service
