"""Requests and answers as JSON lines. The suite talks to agents and to drivers this way.

A *driver* is the program that performs the suite's commands with the client under test. A message
without an `id` is an event. Once the stream ends, every request gets an error as its answer.
"""

import asyncio
import json
import time
from collections.abc import Callable

from .verdicts import Message


class Channel:
    """Matches answers to requests by `id`, and adds the time of arrival as `read`."""

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        on_event: Callable[[Message], None] = lambda _: None,
    ) -> None:
        self.last_id = 0
        self._writer, self._on_event = writer, on_event
        self._asked: dict[int, asyncio.Future[Message]] = {}
        self._end: Message | None = None
        self._reading = asyncio.create_task(self._read(reader))

    def ask(self, verb: str, **fields: object) -> asyncio.Future[Message]:
        """Send a request at once, and return its future answer. Its id is `last_id`."""
        self.last_id += 1
        answer = self._asked[self.last_id] = asyncio.get_running_loop().create_future()
        if self._end:
            answer.set_result(self._end)
        elif not self._writer.is_closing():
            line = json.dumps({"id": self.last_id, "do": verb, **fields})
            self._writer.write(line.encode() + b"\n")
        return answer

    async def _read(self, reader: asyncio.StreamReader) -> None:
        why, line = "the process has exited", b""
        try:
            while line := await reader.readline():
                message = json.loads(line) | {"read": time.time()}
                if "id" not in message:
                    self._on_event(message)
                elif not (answer := self._asked.pop(message["id"])).done():
                    answer.set_result(message)
        except OSError:
            pass
        except ValueError, TypeError, KeyError:
            why = f"unexpected output: {line[:200]!r}"
        self._end = {"result": "error", "message": why}
        for answer in self._asked.values():
            if not answer.done():
                answer.set_result(self._end)

    async def close(self) -> None:
        """Stop reading and writing."""
        self._writer.close()
        self._reading.cancel()
        await asyncio.wait([self._reading])
