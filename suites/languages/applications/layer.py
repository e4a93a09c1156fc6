"""What the interpreter needs of a driver or an ORM."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any

from applications.shop import Shop

type Entity = Any
"""A customer with an `id` and a `balance`, as the layer's library represents it."""


class Layer(ABC):
    """The methods are coroutines, but only those of a layer for asyncio ever suspend."""

    is_async = False
    begins_implicitly = False
    """Whether a statement outside of `transaction` begins one."""
    handle: Any
    """What a program passes to `fence`."""
    on_statement: Callable[[str], None] = staticmethod(lambda _: None)
    """Gets each statement that is sent."""

    def __init__(self, shop: Shop) -> None:
        self.shop = shop

    def run[T](self, work: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine without an event loop, in which Django would reject every query."""
        try:
            work.send(None)
        except StopIteration as end:
            result: T = end.value
            return result
        raise AssertionError("a synchronous layer has suspended")

    @abstractmethod
    def session(self, options: Sequence[str]) -> AbstractAsyncContextManager[None]:
        """Surround one program, and roll back what it has left open."""

    @abstractmethod
    def transaction(self, *, is_nested: bool) -> AbstractAsyncContextManager[None]:
        """Commit at the end, or roll back after an exception."""

    @abstractmethod
    async def execute(self, sql: str, parameters: Sequence[object] = ()) -> list[Any]:
        """Send a statement past the ORM. Return its rows."""

    @abstractmethod
    async def read(self, customers: Sequence[int], variant: str) -> list[Entity]:
        """Load customers, in the order of their IDs."""

    @abstractmethod
    async def invoices(self, customer: Entity) -> list[Any]:
        """Return the invoices that were loaded with a customer, or else load them."""

    @abstractmethod
    async def save(self, customer: Entity, invoices: Sequence[Any] = ()) -> None:
        """Write changed entities, unless the library does that by itself."""

    @abstractmethod
    async def add_in_bulk(self, customer: int, *, is_synchronized: bool) -> None:
        """Raise a balance by 5, without loading it."""

    @abstractmethod
    def close(self) -> None:
        """Close the connections."""

    def is_managed(self, customer: Entity) -> bool:
        """Return whether a session tracks the entity. Only then do the methods below apply."""
        return False

    async def flush(self) -> None:
        return

    def detach(self, customer: Entity) -> None:
        return

    def attach(self, customer: Entity) -> None:
        return
