"""Two processes each of Python, Java, Node, Go, Rust and `leasehold run` share one counter.

The clients also pass detached locks to each other, and deadlock with each other.

The clients are their conformance drivers. While one reports the lock as held, the test adds to the
counter for it. The Rust example adds by itself and reports its count at its exit, so it is the only
one that is not killed.
"""

import asyncio
import itertools
import random
import sys
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AsyncExitStack, nullcontext
from functools import partial
from pathlib import Path
from typing import Protocol

import pytest

from builds import CLIENTS, build_client, run_tool
from conformance import processes
from conformance.driver import Driver, Hold, require
from conformance.nesting import Nest, mutex, one_victim
from conformance.verdicts import LIMIT
from leasehold_lock import Locks
from leasehold_lock._program import find_program
from testkit.databases import postgres_server

pytestmark = pytest.mark.long


LIFETIME = (4.0, 12.0)
"""The range of seconds after which a process is killed and replaced."""


class Contender(Protocol):
    """A process that takes the lock."""

    async def request(self) -> Awaitable[int]:
        """Begin to wait for the lock. The result is its token."""

    async def release(self) -> None:
        """Release the lock, which must not have been lost."""


async def start_driver(command: Sequence[str], url: str, stack: AsyncExitStack) -> Driver:
    driver = Driver(await processes.system.start(command, processes.environment(), stack))
    stack.push_async_callback(driver.channel.close)
    await driver.connect(url)
    return driver


class ByDriver:
    """A client of the agent."""

    _hold: Hold

    def __init__(self, driver: Driver, name: str) -> None:
        self._driver, self._name = driver, name

    @classmethod
    async def start(
        cls, command: Sequence[str], url: str, name: str, stack: AsyncExitStack
    ) -> Contender:
        return cls(await start_driver(command, url, stack), name)

    async def request(self) -> Awaitable[int]:
        self._hold = Hold(self._driver, {"name": self._name, "kind": "mutex"})
        return asyncio.create_task(self._token())

    async def _token(self) -> int:
        return int((await self._hold.granted(2 * LIMIT))["token"])

    async def release(self) -> None:
        require(await self._hold.release(), "released", "release")


class ByCommand:
    """`leasehold run`, with a command that lasts until its input has a line."""

    _process: asyncio.subprocess.Process

    def __init__(self, url: str, name: str, stack: AsyncExitStack) -> None:
        self._command = [find_program(), "run", name, "--url", url, "--quiet", "--ttl", "10s"]
        self._command += ["--", "sh", "-c", 'echo "$LEASEHOLD_TOKEN"; read -r line']
        self._turn = AsyncExitStack()
        stack.push_async_callback(self._turn.aclose)

    @classmethod
    async def start(cls, url: str, name: str, stack: AsyncExitStack) -> Contender:
        return cls(url, name, stack)

    async def request(self) -> Awaitable[int]:
        self._process = await processes.system.start(
            self._command, processes.environment(), self._turn
        )
        return asyncio.create_task(self._token())

    async def _token(self) -> int:
        assert self._process.stdout
        return int(await asyncio.wait_for(self._process.stdout.readline(), 2 * LIMIT))

    async def release(self) -> None:
        await asyncio.wait_for(self._process.communicate(b"\n"), LIMIT)
        assert self._process.returncode == 0
        self._turn.pop_all()  # its process group is gone


Start = Callable[[AsyncExitStack], Awaitable[Contender]]


class Ledger:
    """The counter, and the turns that must add up to it."""

    def __init__(self, file: Path, seconds: float) -> None:
        self.file, self.end = file, time.monotonic() + seconds
        self.turns: Counter[str] = Counter()
        self.kills: Counter[str] = Counter()
        self.tokens: list[int] = []
        file.write_text("0\n")

    async def work(self, who: str, start: Start, *, dies_holding: bool) -> None:
        """Take turns until the end. Each process is killed in time, as a holder or as a waiter."""
        chance = random.Random(who)
        while time.monotonic() < self.end:
            async with AsyncExitStack() as stack:  # which kills the process
                contender = await start(stack)
                dies_at = min(time.monotonic() + chance.uniform(*LIFETIME), self.end)
                await self._add(who, contender)
                while time.monotonic() < dies_at:
                    await self._add(who, contender)
                grant = asyncio.ensure_future(await contender.request())
                await (grant if dies_holding else asyncio.sleep(0.005))
                grant.cancel()
            self.kills[who] += 1

    async def _add(self, who: str, contender: Contender) -> None:
        self.tokens.append(await (await contender.request()))
        number = int(self.file.read_text())
        await asyncio.sleep(0.002)  # so that a second holder would lose an update
        self.file.write_text(f"{number + 1}\n")
        self.turns[who] += 1
        await contender.release()

    async def work_in_rust(self, who: str, url: str) -> None:
        """Run the library's example `counter`, which was built with the binary."""
        example = Path(find_program()).with_name("examples") / "counter"
        seconds = self.end - time.monotonic()
        async with AsyncExitStack() as stack:
            command = [str(example), url, str(self.file), str(seconds)]
            process = await processes.system.start(command, processes.environment(), stack)
            output, _ = await asyncio.wait_for(process.communicate(), seconds + 2 * LIMIT)
            self.turns[who] += int(output)


@pytest.fixture(scope="module")
def drivers(tmp_path_factory: pytest.TempPathFactory) -> dict[str, list[str]]:
    place = tmp_path_factory.mktemp("drivers")
    java, node = build_client("java"), build_client("node")
    run_tool(["go", "build", "-o", place / "go", "./driver"], cwd=CLIENTS / "go/dev")

    classes = f"{java}/core/target/classes:{java}/core/target/test-classes"
    jvm = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData"]
    return {
        "Python": [sys.executable, str(CLIENTS / "python/tests/driver.py")],
        "Java": [*jvm, "-cp", classes, "dev.leasehold.Driver"],
        "Node": ["node", str(node / "test/driver.mjs")],
        "Go": [str(place / "go")],
    }


def test_six_kinds_of_process_count_exactly_while_some_are_killed(
    url: str, drivers: dict[str, list[str]], tmp_path: Path
) -> None:
    starts: dict[str, Start] = {
        language: partial(ByDriver.start, command, url, "counter")
        for language, command in drivers.items()
    }
    starts["run"] = partial(ByCommand.start, url, "counter")
    ledger = Ledger(tmp_path / "counter", 30)

    async def work() -> None:
        async with asyncio.TaskGroup() as group:
            for n in (1, 2):
                group.create_task(ledger.work_in_rust(f"Rust {n}", url))
                for kind, start in starts.items():
                    group.create_task(ledger.work(f"{kind} {n}", start, dies_holding=n == 1))

    asyncio.run(work())

    sys.stdout.write(f"turns: {dict(ledger.turns)}\nkills: {dict(ledger.kills)}\n")
    assert int(ledger.file.read_text()) == ledger.turns.total()
    assert ledger.tokens == sorted(set(ledger.tokens))
    assert len(ledger.turns) == 12
    assert min(ledger.turns.values()) > 1


def test_processes_with_different_locks_miscount(url: str, tmp_path: Path) -> None:
    driver = [sys.executable, str(CLIENTS / "python/tests/driver.py")]
    ledger = Ledger(tmp_path / "counter", 10)

    async def work() -> None:
        starts = {name: partial(ByDriver.start, driver, url, name) for name in ("one", "two")}
        await asyncio.gather(*(ledger.work(*each, dies_holding=True) for each in starts.items()))

    asyncio.run(work())

    assert int(ledger.file.read_text()) < ledger.turns.total()


def test_a_lock_detached_in_each_language_is_resumed_and_released_in_every_other(
    url: str, drivers: dict[str, list[str]], locks: Locks
) -> None:
    async def detach(language: str, name: str) -> tuple[str, str]:
        """Return the token and the ticket, once the process has been killed."""
        async with AsyncExitStack() as stack:
            driver = await start_driver(drivers[language], url, stack)
            hold = Hold(driver, {"name": name, "kind": "mutex"})
            token = (await hold.granted())["token"]
            return token, require(await hold.detach(600), "detached", language)["ticket"]

    async def work() -> None:
        async with AsyncExitStack() as stack:
            workers = {each: await start_driver(drivers[each], url, stack) for each in drivers}
            for source, target in itertools.permutations(drivers, 2):
                name = f"{source} → {target}"
                token, ticket = await detach(source, name)
                assert [each.state for each in locks.inspect(name).holders] == ["detached"], name

                resumed = Hold(workers[target], {"ticket": ticket})
                assert int((await resumed.granted())["token"]) > int(token), name
                require(await resumed.release(), "released", name)

                assert not locks.inspect(name).holders, name
                require(await Hold(workers[source], {"ticket": ticket}).result(), "lost", name)

    asyncio.run(work())


@pytest.fixture(params=["Redis", "PostgreSQL"])
def store(request: pytest.FixtureRequest, url: str) -> Iterator[str]:
    with postgres_server() if request.param == "PostgreSQL" else nullcontext(url) as address:
        yield address


def test_a_cycle_through_three_languages_has_one_victim(
    store: str, drivers: dict[str, list[str]]
) -> None:
    languages = "Python", "Java", "Go"
    names = [f"held by {language}" for language in languages]

    async def work() -> None:
        async with AsyncExitStack() as stack:
            cycle = [
                await Nest.open(await start_driver(drivers[language], store, stack), mutex(name))
                for language, name in zip(languages, names, strict=True)
            ]

            for nest, name in zip(cycle, [*names[1:], names[0]], strict=True):
                nest.enter(mutex(name))

            await one_victim(cycle, names)

    asyncio.run(work())
