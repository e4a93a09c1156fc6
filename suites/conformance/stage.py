"""What a scenario works with: one client, its agent, a rival, and the faults that it can inject.

The client under test runs in a *driver*, a program that performs the suite's commands, or in a
*holder*, a simpler program that holds one lock. The *rival* competes for the same locks through
another agent. A scenario may also need two relays: the *tap* between the client and its agent, and
the *gate* between that agent and the store.
"""

import asyncio
import uuid
from asyncio.subprocess import Process
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import quote

from . import processes
from .channel import Channel
from .driver import Driver, Hold, describe
from .holder import Holder
from .processes import system
from .relays import StoreGate, Tap
from .rival import Rival
from .verdicts import CLOCK_ERROR, LIMIT, MARK, Message, Skipped, expect, until, within

KINDS = ("mutex", "semaphore", "election")
AGENTS = ("own", "socket")
TTLS = {"default": 30.0, "short": 6.0}


@dataclass(frozen=True)
class Variant:
    """The kind of lock, the way to reach the agent, and the TTL with which a scenario runs."""

    kind: str = "mutex"
    agent: str = "socket"
    ttl: str = "short"

    def __str__(self) -> str:
        return f"{self.kind},{self.agent},{self.ttl}"


@dataclass(frozen=True)
class Program:
    """The command that starts a driver or a holder."""

    command: Sequence[str]
    is_holder: bool = False


@dataclass(frozen=True)
class Shared:
    """What all runs share: a directory, the store, and the agent of the rivals."""

    place: Path
    port: int | None
    """The port of Redis on loopback. Without one, each run has an SQLite file."""
    agent: str


class Stage:
    """The processes of one run of one scenario. Closing `stack` stops them."""

    driver: Driver
    rival: Rival

    def __init__(
        self, shared: Shared, program: Program, variant: Variant, stack: AsyncExitStack
    ) -> None:
        self.name = uuid.uuid4().hex[:12]
        self.other_name = f"{self.name}-other"
        self.ttl = TTLS[variant.ttl]
        self.capacity = 2 if variant.kind == "semaphore" else 1
        self.store = StoreGate(shared.port or 0)
        self._socket = system.address(shared.place / self.name)
        self.tap = Tap(self._socket)
        self._program, self._variant, self._stack = program, variant, stack
        self._shared = shared
        # One file for all runs would not do: a frozen agent may have locked it.
        file = quote(f"{shared.place.as_posix()}/{self.name}.db", safe="/:")
        self._url = f"redis://127.0.0.1:{shared.port}" if shared.port else f"sqlite:{file}"
        self._environment = processes.environment(**{MARK: self.name})
        self._agent: Process | None = None

    async def start(self, needs: Sequence[str]) -> None:
        """Start the relays that the scenario needs, the agent and the driver."""
        if "gate" in needs and not self._shared.port:
            raise Skipped("SQLite has no connection that could be cut")
        await self._start_rival()
        if "gate" in needs:
            self._stack.push_async_callback(self.store.close)
            self._url = f"redis://127.0.0.1:{await self.store.listen()}"
        if "memory" in needs:
            self._url = "memory:"
        if self._variant.agent == "socket":
            await self.start_agent()
            self._environment["LEASEHOLD_AGENT"] = self._socket
        if "tap" in needs:
            self._stack.push_async_callback(self.tap.close)
            await self.tap.listen(address := f"{self._socket}.tap")
            self._environment["LEASEHOLD_AGENT"] = address
        if not self._program.is_holder:
            await self._start_driver(needs)

    async def _start_rival(self) -> None:
        agent = Channel(*await system.connect(self._shared.agent))
        self._stack.push_async_callback(agent.close)
        hello = agent.ask("hello", version=2, url=self._url)
        if "version" not in await within(hello, "the agent did not answer"):
            raise RuntimeError(f"the agent refused the suite: {hello.result()}")
        self.rival = Rival(agent, self.capacity)

    async def _start_driver(self, needs: Sequence[str]) -> None:
        process = await system.start(self._program.command, self._environment, self._stack)
        self.driver = Driver(process)
        self._stack.push_async_callback(self.driver.channel.close)
        self._stack.push_async_callback(self._kill_own_agents)
        await self.driver.connect(self._url)
        if missing := [need for need in needs if need in self.driver.cannot]:
            raise Skipped(f"the driver cannot do {', '.join(missing)}")

    async def another_driver(self) -> Driver:
        """Start a second process of the client."""
        driver = Driver(await system.start(self._program.command, self._environment, self._stack))
        self._stack.push_async_callback(driver.channel.close)
        await driver.connect(self._url)
        return driver

    async def _kill_own_agents(self) -> None:
        if self._variant.agent == "own":
            system.kill(self.driver.pid)  # or it might start another
            with suppress(Skipped):  # without /proc, the agent exits with its last connection
                await self.kill_agent()

    async def start_agent(self) -> None:
        """Start the agent at the socket, unless the client starts its own."""
        if self._variant.agent == "socket":
            self._agent = await processes.start_agent(self._socket, self._stack)

    async def own_agents(self) -> list[int]:
        """Return the agents that the client has started."""
        return [] if self._agent else await system.own_agents(self.name)

    async def freeze_agent(self) -> None:
        """Stop the client's agent for the rest of the run."""
        for pid in [self._agent.pid] if self._agent else await self.own_agents():
            await system.freeze(pid)

    async def kill_agent(self) -> None:
        """Kill the client's agent."""
        for pid in [self._agent.pid] if self._agent else await self.own_agents():
            system.kill(pid)
        if self._agent:
            await self._agent.wait()

    def program_names(self) -> set[str]:
        """Return the driver's possible names: its executable, script, jar or main class."""
        words = list(self._program.command)

        # A wrapper script has replaced itself with another command.
        with suppress(OSError):
            command_line = Path(f"/proc/{self.driver.pid}/cmdline").read_bytes()
            words += command_line.decode(errors="replace").split("\0")
        return {Path(word).name for word in words}

    def options(self, name: str | None = None) -> Message:
        """Return the fields of an `acquire` for this variant."""
        fields: Message = {"name": self.name if name is None else name, "kind": self._variant.kind}
        if self.capacity > 1:
            fields["capacity"] = self.capacity
        if self._variant.ttl != "default":
            fields["ttl_ms"] = int(self.ttl * 1000)
        return fields

    def request(self, name: str | None = None, **options: object) -> Hold:
        """Let the driver begin to acquire a lock."""
        return Hold(self.driver, self.options(name) | options)

    async def acquire(self, name: str | None = None, **options: object) -> Hold:
        """Let the driver acquire a lock, and wait for the grant."""
        hold = self.request(name, **options)
        await hold.granted()
        return hold

    def resume(self, ticket: str, **options: object) -> Hold:
        """Let the driver begin to resume a detached lock."""
        return Hold(self.driver, {"ticket": ticket, **options})

    async def contender(
        self, name: str | None = None, *, signal: bool = False, **options: object
    ) -> Hold | Holder:
        """Begin to acquire a lock, in a way that both drivers and holder programs support."""
        if not self._program.is_holder:
            signals = signal and "signal" not in self.driver.cannot
            return self.request(name, **options, **({"signal": True} if signals else {}))
        if options:
            raise Skipped(f"a holder program cannot set {', '.join(options)}")
        command = [*self._program.command, self._url, name or self.name, str(self.ttl)]
        process = await system.start(command, self._environment, self._stack)
        return Holder(process, name or self.name)

    async def holder(
        self, name: str | None = None, *, signal: bool = False, **options: object
    ) -> Hold | Holder:
        """Return a `contender` that has been granted the lock."""
        hold = await self.contender(name, signal=signal, **options)
        await hold.granted()
        return hold

    async def queued(self, hold: Hold | Holder) -> None:
        """Wait until the client queues for a lock that the rival holds."""

        async def waits() -> bool:
            if hold.answer.done():
                result = describe(hold.answer.result())
                expect(False, f"while another process held the lock, acquire gave {result}")
            return await self.rival.waiters(hold.name) > 0

        await until(waits, "the client did not queue")

    async def passes_on(self, hold: Hold | Holder, successor: asyncio.Future[Message]) -> None:
        """Require that the client's last deadline is over before `successor` gets the lock."""
        deadline = await hold.last_deadline(successor, self.ttl + LIMIT)
        expect(successor.done() and "token" in successor.result(), "the lock did not pass on")
        # `read` is when the suite received the rival's grant.
        overlap = deadline - successor.result()["read"]
        expect(overlap < CLOCK_ERROR, f"two held the lock at once, for {overlap:.3f} s")

    async def unharmed(self, hold: Hold, event: str) -> None:
        """Require that a hold has survived `event`, both in the store and in the client."""
        expect(not await self.rival.gets(hold.name), f"{event} released another hold")
        answer = await hold.check()
        expect(answer["result"] == "held", f"after {event}, another hold is {describe(answer)}")
