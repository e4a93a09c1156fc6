"""The suite's side of the driver protocol, which README.md describes.

A *driver* is a program that performs the suite's commands with the client under test. The driver's
answers have `left_ms`, for how long the client believes that it holds the lock, counted from the
time `at`. A client *signals* a loss if it reports it unasked.
"""

import asyncio
import time
from asyncio.subprocess import Process
from collections.abc import Callable

from .channel import Channel
from .verdicts import LIMIT, Message, expect, within

FEATURES = ("cancel", "close", "exceptions", "fork", "gc", "pools", "signal", "silence")
"""What a driver may declare that it cannot do."""

CERTAINTIES = ("certain", "late", "likely", "unrelated")
"""How sure a client may be that a wait blocks a hold."""

POLL = 0.25
"""Seconds between two looks at a hold."""

PROMPT_ROUND_TRIPS = 12
"""How many round trips to the driver, 0.1 s apart, count as "at once". Unlike a number of seconds,
this bound grows when the machine is slow."""


def describe(answer: Message) -> str:
    """Return the result of a command for a failure message."""
    detail = answer.get("message") or answer.get("reason")
    return f"{answer.get('result')!r}" + (f" ({str(detail)[:200]})" if detail else "")


def require(answer: Message, result: str, subject: str) -> Message:
    """Fail the scenario unless a command had this result."""
    expect(answer.get("result") == result, f"{subject} gave {describe(answer)}, not {result!r}")
    return answer


class Driver:
    """A running driver program."""

    def __init__(self, process: Process) -> None:
        assert process.stdout
        assert process.stdin
        self.pid = process.pid
        self.cannot: list[str] = []
        self.ways: dict[str, str] = {}
        """The certainty of each way to wait inside of a hold. The first is the usual one."""
        self.losses: dict[int, Message] = {}
        self.warnings: list[str] = []
        """What the client has logged."""
        self.channel = Channel(process.stdout, process.stdin, self._on_event)

    def _on_event(self, event: Message) -> None:
        if "warning" in event:
            self.warnings.append(event["warning"])
        else:
            self.losses.setdefault(event["lost"], event)

    async def connect(self, url: str) -> None:
        """Let the driver create its client, and learn what it cannot do."""
        answer = require(await self.ask("connect", 2 * LIMIT, url=url), "ok", "connect")
        self.cannot = answer.get("cannot", [])
        unknown = sorted(set(self.cannot) - set(FEATURES))
        expect(not unknown, f"the driver names unknown features: {unknown}")

        self.ways = answer.get("ways", {})
        unknown = sorted(set(self.ways.values()) - set(CERTAINTIES))
        expect(not unknown, f"the driver names unknown certainties: {unknown}")

    async def ask(self, verb: str, limit: float = LIMIT, **fields: object) -> Message:
        """Send a command, and wait for its answer."""
        return await within(self.channel.ask(verb, **fields), f"{verb} did not return", limit)


class Hold:
    """One `acquire` or `resume` of a driver, from the request until after its release."""

    def __init__(self, driver: Driver, fields: Message) -> None:
        self.name: str = fields.get("name", "")
        self.pid = driver.pid
        self.answer = driver.channel.ask("resume" if "ticket" in fields else "acquire", **fields)
        self.id = driver.channel.last_id
        self.deadline = 0.0
        """The latest deadline that the client has reported, in Unix time."""
        self._driver, self._signals = driver, fields.get("signal", False)

    @property
    def is_signalled(self) -> bool:
        """Whether the client has reported a loss by itself."""
        return self.id in self._driver.losses

    async def result(self, limit: float = LIMIT) -> Message:
        """Wait for the outcome of the `acquire`."""
        return self._note(await within(self.answer, "acquire did not return", limit))

    async def granted(self, limit: float = LIMIT) -> Message:
        """Wait for the grant."""
        return require(await self.result(limit), "held", "acquire")

    async def left(self, block: float = 0.0) -> float:
        """Block the client for `block` seconds, and return the seconds left on its hold."""
        fields = {"block_ms": int(block * 1000)} if block else {}
        answer = await self._driver.ask("status", LIMIT + block, hold=self.id, **fields)
        return float(self._note(require(answer, "ok", "status"))["left_ms"] / 1000)

    async def check(self, limit: float = LIMIT) -> Message:
        """Run the client's explicit check."""
        return self._note(await self._driver.ask("check", limit, hold=self.id))

    async def release(self, *, throw: bool = False) -> Message:
        """Release the lock. With `throw`, the user's code ends with an exception."""
        fields = {"throw": True} if throw else {}
        return await self._driver.ask("release", hold=self.id, **fields)

    async def detach(self, ttl: float) -> Message:
        """Leave the lock in the store for `ttl` seconds."""
        return await self._driver.ask("detach", hold=self.id, ttl_ms=int(ttl * 1000))

    async def keep(self, seconds: float) -> None:
        """Require that the client holds the lock for so long.

        A client that signals losses must refresh the deadline by itself, so it gets no checks.
        """
        began = time.time()
        while True:
            if self._signals:
                is_held = await self.left() > 0 and not self.is_signalled
            else:
                is_held = (await self.check())["result"] == "held"
            held_for = time.time() - began
            expect(is_held, f"a healthy lock was lost after {held_for:.1f} s")
            if held_for > seconds:
                return
            await asyncio.sleep(POLL)

    async def last_deadline(self, successor: asyncio.Future[Message], limit: float) -> float:
        """Poll the client until `successor` has the lock, and return its latest deadline."""
        give_up = time.time() + limit
        while not successor.done() and time.time() < give_up:
            await self.left()
            await asyncio.wait([successor], timeout=POLL)
        await self.left()
        if successor.done():
            require(await self.check(), "lost", "while another process held the lock, check")
        return self.deadline

    async def expire(self, limit: float) -> None:
        """Wait until the client reports no time left."""
        give_up = time.time() + limit
        while left := await self.left():
            expect(time.time() < give_up, "the hold did not expire")
            await asyncio.sleep(min(left, 1.0))

    async def promptly(self, condition: Callable[[], object], otherwise: str) -> None:
        """Require that `condition` becomes true at once, by the measure of the driver's speed."""
        for _ in range(PROMPT_ROUND_TRIPS):
            if condition():
                return
            await asyncio.sleep(0.1)
            await self.left()
        expect(condition(), otherwise)

    def _note(self, answer: Message) -> Message:
        if answer.get("left_ms", 0) > 0:
            self.deadline = max(self.deadline, answer["at"] + answer["left_ms"] / 1000)
        return answer
