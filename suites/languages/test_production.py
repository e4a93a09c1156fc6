"""The two services of the manual's page on production share an account, and lose no update."""

import itertools
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

import httpx
import psycopg
import pytest
import redis

from builds import CLIENTS, build_client
from conformance.ports import free_port
from conformance.processes import redis_server
from testkit.conditions import LIMIT, eventually
from testkit.databases import postgres_server

# The build belongs to no single test, and may have to download its dependencies.
pytestmark = pytest.mark.timeout(func_only=True)

PAGE = (CLIENTS.parent / "docs/getting-started/production.md").read_text()

TTL = 4
"""In seconds. It replaces the page's 30 s, so that a paused holder soon loses its lock."""

START_TIMEOUT = 4 * LIMIT

UNUSED_LIBRARIES = re.compile("hibernate|jpa|security|redis|mybatis|h2|hsqldb")


@dataclass
class Service:
    process: subprocess.Popen[bytes]
    port: int

    def pay(self, order: int, account: int = 7) -> int | None:
        """Return the status of the response, if there is one."""
        url = f"http://127.0.0.1:{self.port}/accounts/{account}/orders/{order}?cents=1"
        with suppress(httpx.TransportError):
            return httpx.post(url, timeout=LIMIT, trust_env=False).status_code
        return None

    def signal_all(self, number: signal.Signals) -> None:
        """Signal the service and its agent, which the entrypoint has adopted."""
        for pid in tree_of(self.process.pid):
            with suppress(ProcessLookupError):
                os.kill(pid, number)


@dataclass
class Deployment:
    services: dict[str, Service]
    database: psycopg.Connection
    redis_port: int
    redis_process: ExitStack
    metrics_port: int

    def count(self, query: str) -> int:
        ((count,),) = self.database.execute(query).fetchall()
        return int(count)


def blocks(language: str) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", PAGE, re.DOTALL)


def replace(text: str, old: str, new: object) -> str:
    assert old in text
    return text.replace(old, str(new))


def tree_of(pid: int) -> Iterator[int]:
    yield pid
    for task in Path(f"/proc/{pid}/task").glob("*"):
        with suppress(FileNotFoundError, ProcessLookupError):
            for child in (task / "children").read_text().split():
                yield from tree_of(int(child))


def instruction(dockerfile: str, name: str) -> list[str]:
    (words,) = re.findall(rf"(?m)^{name} (.*)", dockerfile)
    return list(json.loads(words))


def create_user(owner_url: str) -> str:
    """Create the service's user, with only the privilege that the page grants. Return its URL."""
    with psycopg.connect(owner_url) as owner:
        owner.execute("CREATE USER shop")
        owner.execute(blocks("sql")[0])
    return replace(owner_url, "postgres@", "shop@")


def python_command(folder: Path, port: int, metrics_port: int) -> list[str]:
    code = replace(blocks("python")[0], "ttl=30", f"ttl={TTL}")
    (folder / "shop.py").write_text(replace(code, "9465", f"{metrics_port}, '127.0.0.1'"))

    words = instruction(blocks("dockerfile")[0], "CMD")
    return [sys.executable, "-m", *(word.replace(":8080", f"127.0.0.1:{port}") for word in words)]


def spring_command(folder: Path, port: int, database_url: str) -> list[str]:
    code = replace(blocks("java")[0], 'ttl = "30s"', f'ttl = "{TTL}s"')
    (folder / "Shop.java").write_text(code)
    address = database_url.partition("@")[2]
    properties = replace(blocks("properties")[0], "HOST/DATABASE", address)
    (folder / "application.properties").write_text(properties)

    libraries = (build_client("java") / "spring-tests/boot-4/target/classpath").read_text()
    used = [path for path in libraries.split(":") if not UNUSED_LIBRARIES.search(Path(path).name)]
    class_path = ":".join(["classes", *used])
    compiler = ["javac", "-proc:none", "-parameters", "-d", "classes", "-cp", class_path]
    subprocess.run([*compiler, "Shop.java"], cwd=folder, check=True)

    options = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData"]
    server = ["--server.address=127.0.0.1", f"--server.port={port}"]
    return ["java", *options, "-cp", class_path, "shop.Shop", *server]


@contextmanager
def run_service(
    command: list[str], port: int, folder: Path, variables: dict[str, str]
) -> Iterator[Service]:
    (entrypoint,) = {tuple(instruction(file, "ENTRYPOINT")[1:]) for file in blocks("dockerfile")}
    program = os.environ.get("LEASEHOLD_PROGRAM", "leasehold")
    environment = {**os.environ, **variables}

    with subprocess.Popen([program, *entrypoint, *command], cwd=folder, env=environment) as process:
        service = Service(process, port)
        try:
            yield service
        finally:
            service.signal_all(signal.SIGKILL)


def pay_until_done(service: Service, order: int, timeout: float = 2 * LIMIT) -> None:
    """Repeat the request, as the page tells its reader to."""
    give_up = time.monotonic() + timeout
    while (status := service.pay(order)) != 200:
        assert status is None or status >= 500
        assert service.process.poll() is None
        assert time.monotonic() < give_up
        time.sleep(0.1)


@pytest.fixture(scope="module")
def deployment(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Deployment]:
    folder = tmp_path_factory.mktemp("shop")
    redis_port, metrics_port, python_port, spring_port = (free_port() for _ in range(4))

    with ExitStack() as stack:
        database_url = create_user(stack.enter_context(postgres_server()))
        database = stack.enter_context(psycopg.connect(database_url, autocommit=True))
        database.execute(replace(blocks("sql")[1], "'30s'", f"'{TTL}s'"))

        redis_process = stack.enter_context(ExitStack())
        url, _ = redis_process.enter_context(redis_server(folder, port=redis_port))
        variables = {"LEASEHOLD_URL": url, "DATABASE_URL": database_url, "DATABASE_PASSWORD": ""}

        commands = {
            "python": (python_command(folder, python_port, metrics_port), python_port),
            "spring": (spring_command(folder, spring_port, database_url), spring_port),
        }
        services = {
            name: stack.enter_context(run_service(command, port, folder, variables))
            for name, (command, port) in commands.items()
        }
        for service in services.values():
            pay_until_done(service, 0, START_TIMEOUT)

        yield Deployment(services, database, redis_port, redis_process, metrics_port)


@contextmanager
def traffic(deployment: Deployment) -> Iterator[None]:
    """Pay orders through both services, and then check that each was charged once."""
    paid = "SELECT count(*) FROM payment"
    orders = itertools.count(deployment.count(paid))
    is_over = threading.Event()

    def pay_orders(service: Service) -> None:
        while not is_over.wait(0.02):
            pay_until_done(service, next(orders))

    def wait_for_payments() -> None:
        before = deployment.count(paid)
        eventually(lambda: deployment.count(paid) > before + 10)

    with ThreadPoolExecutor(4) as pool:
        payers = [pool.submit(pay_orders, service) for service in deployment.services.values()]
        payers += [pool.submit(pay_orders, service) for service in deployment.services.values()]
        try:
            wait_for_payments()
            yield
            wait_for_payments()
        finally:
            is_over.set()

    for payer in payers:
        payer.result()
    total = next(orders)
    assert deployment.count(paid) == total
    assert deployment.count("SELECT balance FROM account") == 10_000 - total


def test_the_page_has_at_most_1200_words() -> None:
    assert len(PAGE.split()) <= 1200


def test_the_commands_for_python_are_those_of_its_image() -> None:
    install, start = (line.removeprefix("$ ") for line in blocks("console")[0].splitlines())
    dockerfile = blocks("dockerfile")[0]

    assert replace(install, "pip install", "RUN pip install ./*.whl") in dockerfile.splitlines()
    assert shlex.split(start) == instruction(dockerfile, "CMD")


def test_a_restart_of_redis_loses_no_update(deployment: Deployment, tmp_path: Path) -> None:
    with traffic(deployment):
        deployment.redis_process.close()
        deployment.redis_process.enter_context(redis_server(tmp_path, port=deployment.redis_port))


def test_a_flush_loses_no_update(deployment: Deployment) -> None:
    with traffic(deployment), redis.Redis("127.0.0.1", deployment.redis_port) as admin:
        admin.flushall()


@pytest.mark.parametrize("name", ["python", "spring"])
def test_a_paused_holder_loses_no_update(deployment: Deployment, name: str) -> None:
    paused = deployment.services[name]
    (other,) = (service for service in deployment.services.values() if service is not paused)
    database = deployment.database
    balance = deployment.count("SELECT balance FROM account")
    order = deployment.count("SELECT count(*) FROM payment")
    waiting = "SELECT count(*) FROM pg_locks WHERE NOT granted"

    with ThreadPoolExecutor(1) as pool:
        try:
            # The holder is paused while it waits for the balance, which then grows old.
            with database.transaction():
                database.execute("LOCK TABLE account")
                payment = pool.submit(pay_until_done, paused, order)
                eventually(lambda: deployment.count(waiting))
                paused.signal_all(signal.SIGSTOP)
            pay_until_done(other, order + 1)
        finally:
            paused.signal_all(signal.SIGCONT)

    payment.result()
    assert deployment.count("SELECT balance FROM account") == balance - 2


@pytest.mark.parametrize("name", ["python", "spring"])
def test_a_stale_holder_gets_a_503(deployment: Deployment, name: str) -> None:
    before = deployment.count("SELECT count(*) FROM payment")
    deployment.database.execute("UPDATE leasehold_fence SET token = token * 2")

    status = deployment.services[name].pay(before)

    deployment.database.execute("DELETE FROM leasehold_fence")
    assert status == 503
    assert deployment.count("SELECT count(*) FROM payment") == before
    pay_until_done(deployment.services[name], before)


@pytest.mark.parametrize("name", ["python", "spring"])
def test_an_unknown_account_gets_a_404(deployment: Deployment, name: str) -> None:
    before = deployment.count("SELECT count(*) FROM payment")

    status = deployment.services[name].pay(before, account=8)

    assert status == 404
    assert deployment.count("SELECT count(*) FROM payment") == before


def test_the_metric_of_the_alert_is_exported(deployment: Deployment) -> None:
    (metric,) = re.findall(r"increase\((\w+)", blocks("yaml")[0])

    scraped = httpx.get(f"http://127.0.0.1:{deployment.metrics_port}/metrics", trust_env=False)

    assert metric + "{" in scraped.text
