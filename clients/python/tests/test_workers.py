"""Servers and pools that fork their workers."""

import multiprocessing
import os
import signal
import subprocess
import sys
import time
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import leasehold_lock
from conformance.ports import free_port
from conformance.processes import wait_until
from conftest import LIMIT
from leasehold_lock import Locks

GUNICORN = "gunicorn --workers 3 --bind {} --log-level error --graceful-timeout 1 wsgi:app"

SERVERS = {
    "gunicorn": f"{GUNICORN} --preload",
    "gunicorn-gevent": f"{GUNICORN} -k gevent",
    "gunicorn-gevent-preload": pytest.param(
        f"{GUNICORN} -k gevent --preload", marks=pytest.mark.long
    ),
    # It forks in C, and runs no hooks of Python.
    "uwsgi": "uwsgi --master --processes 3 --http-socket {} --module wsgi:app --die-on-term "
    f"--disable-logging --virtualenv {sys.prefix}",
}


@pytest.fixture(params=SERVERS.values(), ids=list(SERVERS))
def service(request: pytest.FixtureRequest, url: str, tmp_path: Path) -> Iterator[str]:
    """Start a web server with the service of `wsgi.py`. Return its address."""
    address = f"127.0.0.1:{free_port()}"
    program, *options = request.param.format(address).split()
    path = os.pathsep.join([os.environ["PYTHONPATH"], str(Path(__file__).parent)])
    server = subprocess.Popen(
        [Path(sys.executable).with_name(program), *options],
        cwd=tmp_path,
        stdin=subprocess.DEVNULL,
        env={**os.environ, "LEASEHOLD_URL": url, "PYTHONPATH": path},
    )
    try:
        wait_until(lambda: urllib.request.urlopen(f"http://{address}", timeout=LIMIT).close())
        yield f"http://{address}"
    finally:
        server.terminate()
        server.wait(LIMIT)


def test_workers_of_a_service_share_a_lock(service: str, locks: Locks) -> None:
    def get(_number: int = 0) -> list[str]:
        with urllib.request.urlopen(service, timeout=LIMIT) as answer:
            text: str = answer.read().decode()
            return text.split()

    with ThreadPoolExecutor(12) as pool:
        answers = list(pool.map(get, range(60)))
        give_up = time.monotonic() + LIMIT
        while len({worker for worker, _ in answers}) < 2:  # the other workers may still be starting
            assert time.monotonic() < give_up
            answers += pool.map(get, range(12))
    assert len({token for _, token in answers}) == len(answers)

    with locks.lock("wsgi"), ThreadPoolExecutor(1) as pool:
        waits = pool.submit(get)
        waiting = None
        while waiting is None:  # Redis has the names of clients after a second
            waiting = next((waiter.pid for waiter in locks.inspect("wsgi").waiters), None)
            time.sleep(0.01)
        assert waiting != os.getpid()
        os.kill(waiting, signal.SIGKILL)
        with pytest.raises(OSError):  # noqa: PT011
            waits.result()
    get()


def count(arguments: tuple[Locks, str, str]) -> int:
    """Add one to the number in a file, under a lock. Return the token."""
    locks, name, file = arguments
    with locks.lock(name) as held:
        number = int(Path(file).read_text())
        time.sleep(0.001)
        Path(file).write_text(str(number + 1))
        return held.token


@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_processes_of_a_pool_count_exactly(
    url: str, name: str, tmp_path: Path, method: str
) -> None:
    file = tmp_path / "number"
    file.write_text("0")
    with leasehold_lock.connect(url) as locks:
        with multiprocessing.get_context(method).Pool(4) as pool:
            counts = pool.map_async(count, [(locks, name, str(file))] * 80, chunksize=5)
            tokens = counts.get(timeout=LIMIT)
            pool.close()
            pool.join()
        assert len(set(tokens)) == 80
        assert file.read_text() == "80"
