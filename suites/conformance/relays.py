"""Relays that put the order of events under a scenario's control.

`StoreGate` makes the store fail for one client's agent, and `Tap` changes what that agent tells the
client. In the agent's answers, `for_ms` says how long a lock is guaranteed, counted from when the
request was sent.
"""

import asyncio
import json
import time
from asyncio import StreamReader, StreamWriter
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass

from .processes import system
from .verdicts import Message, until


class Relay:
    """A server that forwards each connection to another server."""

    def __init__(self) -> None:
        self.connections = 0
        self._stop_listening: Callable[[], None] = lambda: None
        self._tasks: set[asyncio.Task[None]] = set()

    def _accept(self, reader: StreamReader, writer: StreamWriter) -> None:
        self.connections += 1
        task = asyncio.create_task(self._serve(reader, writer))
        task.add_done_callback(lambda _: writer.close())
        self._tasks.add(task)

    async def _serve(self, reader: StreamReader, writer: StreamWriter) -> None:
        raise NotImplementedError

    async def close(self) -> None:
        """Stop listening, and close all connections."""
        self._stop_listening()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)


async def _both_ways(upstream: StreamWriter, *directions: Coroutine[None, None, None]) -> None:
    """Forward until either side closes."""
    tasks = [asyncio.create_task(direction) for direction in directions]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        upstream.close()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


class StoreGate(Relay):
    """Sits between the client's agent and the store, so that the store fails for one run only."""

    def __init__(self, port: int) -> None:
        super().__init__()
        self.is_down = False
        """While true, new connections are closed at once."""
        self.is_frozen = False
        """Once true, nothing more is forwarded."""
        self._port = port

    async def listen(self) -> int:
        """Start listening, and return the port."""
        server = await asyncio.start_server(self._accept, "127.0.0.1", 0)
        self._stop_listening = server.close
        return int(server.sockets[0].getsockname()[1])

    async def _serve(self, reader: StreamReader, writer: StreamWriter) -> None:
        if not self.is_down:
            replies, store = await asyncio.open_connection("127.0.0.1", self._port)
            await _both_ways(store, self._copy(reader, store), self._copy(replies, writer))

    async def _copy(self, reader: StreamReader, writer: StreamWriter) -> None:
        while data := await reader.read(1 << 16):
            if not self.is_frozen:
                writer.write(data)


_OWN_REQUEST_ID = 2**53 - 1
"""The id of the tap's own requests, which no client reaches."""


def _line(message: Message) -> bytes:
    return json.dumps(message).encode() + b"\n"


@dataclass
class Exchange:
    """A request of the client, and the agent's answer once there is one."""

    request: Message
    seen: float
    """When the tap read the request. The client sent it earlier."""
    answer: Message | None = None
    wait: Exchange | None = None
    """The `acquire` that a `waiting` is about."""


class Tap(Relay):
    """Sits between the client and its agent. Records requests, and delays or shortens answers."""

    def __init__(self, agent: str) -> None:
        super().__init__()
        self.most_left: float | None = None
        """If set, no answer promises more seconds than this. An agent may always promise less."""
        self.grants_to_lose = 0
        """So many grants are released, and reported as lost instead, as an agent may do."""
        self.drops_members = False
        """If set, the agent gets each request without its field `members`."""
        self.unknown_verbs: tuple[str, ...] = ()
        """The agent rejects these requests, as an older one does."""
        self.is_under_run = False
        """If set, an `acquire` without `main_thread` gets the code `under_run`."""
        self._agent = agent
        self._exchanges: list[Exchange] = []
        self._verbs: tuple[str, ...] = ()
        self._withheld: list[tuple[StreamWriter, bytes]] = []
        self._clients: list[StreamWriter] = []

    async def listen(self, address: str) -> None:
        """Start listening at `address`."""
        self._stop_listening = await system.listen(address, self._accept)

    def withhold(self, *verbs: str) -> None:
        """Keep back the answers to these requests. The verb `lost` stands for unasked messages."""
        self._verbs = verbs

    def resume(self) -> None:
        """Deliver what was kept back, and everything that follows."""
        for writer, line in self._withheld:
            writer.write(line)
        self._verbs, self._withheld = (), []

    def cut(self) -> None:
        """Close the client's connections, without the agent noticing. New ones are served."""
        clients, self._clients = self._clients, []
        self._verbs, self._withheld = (), []
        for client in clients:
            client.close()

    def withheld(self) -> int:
        """Return how many messages are kept back."""
        return len(self._withheld)

    def exchanges(self, verb: str) -> list[Exchange]:
        """Return the requests with this verb, oldest first."""
        return [each for each in self._exchanges if each.request.get("do") == verb]

    def promised(self) -> float:
        """Return the latest deadline that the answers so far allow."""
        answered = [(each.seen, each.answer) for each in self._exchanges if each.answer]
        return float(max(seen + answer.get("for_ms", 0) / 1000 for seen, answer in answered))

    async def _serve(self, reader: StreamReader, writer: StreamWriter) -> None:
        answers, agent = await system.connect(self._agent)
        asked: dict[int, Exchange] = {}
        self._clients.append(writer)

        async def requests() -> None:
            await self._requests(reader, writer, agent, asked)
            # After `cut`, never return: that would close the connection to the agent too.
            if writer not in self._clients:
                await asyncio.Event().wait()

        await _both_ways(agent, requests(), self._answers(answers, writer, agent, asked))

    async def _requests(
        self,
        reader: StreamReader,
        writer: StreamWriter,
        agent: StreamWriter,
        asked: dict[int, Exchange],
    ) -> None:
        while line := await reader.readline():
            with suppress(ValueError, KeyError, TypeError):  # the agent refuses such a line
                exchange = Exchange(json.loads(line), time.time())
                exchange.wait = asked.get(exchange.request.get("wait", 0))
                asked[exchange.request["id"]] = exchange
                self._exchanges.append(exchange)
                if self.drops_members and "members" in exchange.request:
                    line = _line({k: v for k, v in exchange.request.items() if k != "members"})
                if exchange.request["do"] in self.unknown_verbs:
                    line = _line(exchange.request | {"do": "unknown"})
                if self._is_for_own_run(exchange.request):
                    await self._refuse(exchange, asked, writer)
                    continue
            agent.write(line)

    def _is_for_own_run(self, request: Message) -> bool:
        return self.is_under_run and request["do"] == "acquire" and "main_thread" not in request

    async def _refuse(
        self, exchange: Exchange, asked: dict[int, Exchange], writer: StreamWriter
    ) -> None:
        # A client may send its first request before it has the answer to `hello`.
        hello = next(iter(asked.values()))
        await until(lambda: hello.answer, "the agent did not answer")

        error = {"error": "config", "code": "under_run", "message": "the lock is that of a run"}
        exchange.answer = {"id": exchange.request["id"], **error}
        writer.write(_line(exchange.answer))

    async def _answers(
        self,
        reader: StreamReader,
        writer: StreamWriter,
        agent: StreamWriter,
        asked: dict[int, Exchange],
    ) -> None:
        while line := await reader.readline():
            answer, verb = json.loads(line), "lost"
            if answer.get("id") == _OWN_REQUEST_ID:
                continue

            if self.grants_to_lose and "token" in answer:
                self.grants_to_lose -= 1
                agent.write(_line({"id": _OWN_REQUEST_ID, "do": "release", "hold": answer["id"]}))
                answer = {"id": answer["id"], "error": "lost", "message": "the lease was lost"}
                line = _line(answer)

            if exchange := asked.get(answer.get("id")):
                exchange.answer, verb = answer, exchange.request.get("do", "")
                if self.most_left is not None and "for_ms" in answer:
                    # `for_ms` counts from the request, so add the time that has passed since.
                    most = time.time() - exchange.seen + self.most_left
                    answer["for_ms"] = min(answer["for_ms"], int(most * 1000))
                    line = _line(answer)
            if verb in self._verbs:
                self._withheld.append((writer, line))
            elif not writer.is_closing():
                writer.write(line)
