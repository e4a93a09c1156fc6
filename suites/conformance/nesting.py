"""The suite's side of `nest` and `enter`: a block of a driver that waits for a second lock."""

import asyncio
from collections.abc import Sequence

from .driver import Driver, describe, require
from .verdicts import LIMIT, Message, expect, until, within


def mutex(name: str) -> Message:
    """Return the fields that describe a mutex."""
    return {"name": name, "kind": "mutex"}


class Nest:
    """One hold of a driver, and the wait inside of it."""

    answer: asyncio.Future[Message]
    """The outcome of `enter`."""

    def __init__(self, driver: Driver, way: str, number: int) -> None:
        self.driver = driver
        self.way = way
        self._id = number

    @classmethod
    async def open(cls, driver: Driver, lock: Message, way: str | None = None) -> Nest:
        """Let a driver acquire a lock, by default in its usual way."""
        expect(driver.ways, "the driver names no ways")
        way = way or next(iter(driver.ways))
        held = driver.channel.ask("nest", way=way, **lock)
        nest = cls(driver, way, driver.channel.last_id)
        require(await within(held, "nest did not return"), "held", f"nest by {way}")
        return nest

    @property
    def certainty(self) -> str:
        """What the client makes of a wait in this way: one of `CERTAINTIES`."""
        return self.driver.ways[self.way]

    def enter(self, lock: Message) -> None:
        """Let the block begin to wait for another lock."""
        self.answer = self.driver.channel.ask("enter", hold=self._id, **lock)

    async def result(self, limit: float = LIMIT) -> Message:
        """Wait until the block has ended."""
        return await within(self.answer, f"the wait by {self.way} did not end", limit)

    def still_waits(self) -> None:
        """Require that the wait has not ended."""
        if self.answer.done():
            result = describe(self.answer.result())
            expect(False, f"a wait by {self.way} that may yet succeed gave {result}")

    def warnings(self, name: str) -> list[str]:
        """Return the warnings of this driver that name a lock."""
        return [each for each in self.driver.warnings if name in each]

    async def warns(self, name: str) -> None:
        """Wait for a warning that names a lock, while the wait goes on."""

        def has_warned() -> bool:
            self.still_waits()
            return bool(self.warnings(name))

        await until(has_warned, f"a likely cycle by {self.way} caused no warning")

    async def release(self) -> None:
        """End the outer hold from outside, as a correct program would."""
        self.still_waits()
        require(await self.driver.ask("release", hold=self._id), "released", "release")


async def one_victim(cycle: Sequence[Nest], names: Sequence[str]) -> None:
    """Require that one wait of a cycle fails with an error that names its locks, and no other."""
    answers = [await nest.result() for nest in cycle]
    results = sorted(answer["result"] for answer in answers)
    expected = ["deadlock", *["ok"] * (len(cycle) - 1)]
    expect(results == expected, f"a deadlock ended with {results}, not with one victim")

    message = next(answer["message"] for answer in answers if answer["result"] == "deadlock")
    missing = [name for name in names if name not in message]
    expect(not missing, f"the error does not name {missing}: {message}")
