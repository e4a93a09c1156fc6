"""The suite's side of the holder protocol: one process per lock, as `check.py --help` describes."""

import asyncio
from asyncio.subprocess import Process

from .verdicts import LIMIT, Failed, Message, expect, within


class Holder:
    """A holder program, with the methods of a `Hold` that its protocol allows."""

    def __init__(self, process: Process, name: str) -> None:
        self.name, self.pid = name, process.pid
        self._process = process
        self.answer = asyncio.create_task(self._next_line())
        self._last_line = asyncio.create_task(self._next_line(after=self.answer))

    async def _next_line(self, after: asyncio.Task[Message] | None = None) -> Message:
        if after:
            await after
        assert self._process.stdout
        line = (await self._process.stdout.readline()).decode(errors="replace")
        return {"result": line.partition(" ")[0], "line": line}

    async def _says(self, word: str, line: asyncio.Task[Message], limit: float) -> list[float]:
        """Wait for a line that must begin with `word`, and return its numbers."""
        text = (await within(line, f"the holder did not print {word!r}", limit))["line"]
        first, *numbers = text.split() or [""]
        try:
            if first == word and numbers:
                return [int(each) if each.isdigit() else float(each) for each in numbers]
        except ValueError:
            pass
        raise Failed(f"the holder should print {word!r}, and printed {text!r}")

    async def granted(self, limit: float = LIMIT) -> Message:
        """Wait for the grant."""
        return {"result": "held", "token": (await self._says("held", self.answer, limit))[0]}

    async def release(self) -> Message:
        """Close the holder's input, and wait until it has exited."""
        assert self._process.stdin
        self._process.stdin.close()
        await self._says("released", self._last_line, LIMIT)
        code = await within(asyncio.create_task(self._process.wait()), "the holder did not exit")
        expect(code == 0, f"the holder ended with {code}")
        return {"result": "released"}

    async def keep(self, seconds: float) -> None:
        """Require that the holder keeps the lock for so long."""
        await asyncio.wait([self._last_line], timeout=seconds)
        expect(not self._last_line.done(), f"a healthy lock was lost within {seconds:.0f} s")

    async def last_deadline(self, successor: asyncio.Future[Message], limit: float) -> float:
        """Wait until the holder reports the loss, and return the latest deadline it claimed."""
        deadline = (await self._says("lost", self._last_line, limit))[-1]
        await asyncio.wait([successor], timeout=limit)
        return deadline
