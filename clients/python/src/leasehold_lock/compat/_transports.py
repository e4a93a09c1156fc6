"""The two ways in which a lock for redis-py waits: by blocking its thread, or in asyncio.

An operation talks both to the agent and to the application's Redis client, whose results and errors
a `Flow` could not receive. So it is written once as a coroutine, which awaits only its transport.
`BlockingTransport` never suspends, so `complete` runs such a coroutine without an event loop.
"""

from abc import ABC, abstractmethod
from collections.abc import Coroutine
from concurrent.futures import Future
from typing import Any

from .._connection import Call, Connection
from .._held import release, release_async
from .._hold import Hold
from .._listeners import listeners
from .._pool import Pool
from .._tasks import run_async
from .._threads import Flow, run
from ._clients import encode

Step = Call | float | Future[None]
"""What a flow waits for: a response, a number of seconds, or a future."""

_MAX_PRIVATE_CONNECTIONS = 4
"""How many blocking locks of a store read their own replies. Further ones share a connection.

A crowd of threads needs less CPU time on one connection. And many programs never release their
locks, each of which then keeps its connection until it expires.
"""


class Transport(ABC):
    """Reaches the agent, and one key in Redis."""

    def __init__(self, client: Any, name: object) -> None:
        self.client = client
        self.name = name
        self.key = encode(client, name)

    @abstractmethod
    def connect(self, pool: Pool) -> Connection:
        """Return a connection to the agent."""

    @abstractmethod
    async def run[T](self, flow: Flow[T]) -> T:
        """Run a flow, and return its result."""

    @abstractmethod
    async def release(self, hold: Hold) -> None:
        """Release a hold through the agent."""

    @abstractmethod
    async def resolve(self, result: Any) -> Any:
        """Return the reply to a command, given what the client's method has returned."""

    async def wait(self, step: Step) -> None:
        """Wait for one step of a flow."""
        await self.run(_as_flow(step))

    async def evaluate(self, script: str, *arguments: bytes | int) -> bool:
        """Run a script that returns 1 or 0."""
        return bool(await self.run_script(script, *arguments))

    async def run_script(self, script: str, *arguments: bytes | int) -> Any:
        """Run a script on the key, with the retries and the errors of the application's client.

        The call is that of redis-py's lock, so a wrapper changes it in the same way. It uses
        `EVALSHA`: an ACL may deny `EVAL`.
        """
        call = self.client.register_script(script)
        return await self.resolve(call(keys=[self.name], args=list(arguments), client=self.client))


class BlockingTransport(Transport):
    """The transport for threads and greenlets."""

    def connect(self, pool: Pool) -> Connection:
        # The agent renews and expires a lock by itself, so only listeners need to learn of a loss
        # between two calls. For them, a background thread reads the connection.
        return pool.shared() if listeners else pool.for_thread(_MAX_PRIVATE_CONNECTIONS)

    async def run[T](self, flow: Flow[T]) -> T:
        return run(flow)

    async def release(self, hold: Hold) -> None:
        release(hold)

    async def resolve(self, result: Any) -> Any:
        return result


class AsyncTransport(Transport):
    """The transport for the tasks of asyncio."""

    def connect(self, pool: Pool) -> Connection:
        return pool.for_task()

    async def run[T](self, flow: Flow[T]) -> T:
        return await run_async(flow)

    async def release(self, hold: Hold) -> None:
        await release_async(hold, hold.begin_release())

    async def resolve(self, result: Any) -> Any:
        return await result


def complete[T](operation: Coroutine[Any, Any, T]) -> T:
    """Run an operation on a `BlockingTransport`."""
    try:
        operation.send(None)
    except StopIteration as end:
        result: T = end.value
        return result
    raise AssertionError("a blocking operation has awaited something other than its transport")


def _as_flow(step: Step) -> Flow[None]:
    yield step
