"""The suite's own contender for a lock. It uses a separate agent, which no scenario disturbs.

The rival shows when the client under test has really lost or released a lock: only then can the
rival get it.
"""

import asyncio

from .channel import Channel
from .verdicts import Message, within


class Rival:
    """Competes for the locks of one run. It takes all permits, so it excludes any other holder."""

    def __init__(self, agent: Channel, capacity: int) -> None:
        self._agent = agent
        self._kind = {"permits": [capacity, capacity]} if capacity > 1 else {}
        self._claims: list[int] = []

    def request(
        self, name: str, wait: float | None = None, **options: object
    ) -> asyncio.Future[Message]:
        """Queue for a lock, and return the future answer."""
        limit = {} if wait is None else {"wait_ms": int(wait * 1000)}
        answer = self._agent.ask("acquire", name=name, **self._kind, **limit, **options)
        self._claims.append(self._agent.last_id)
        return answer

    async def acquire(
        self, name: str, otherwise: str = "the lock was not free", **options: object
    ) -> Message:
        """Wait for a lock that is free or about to be released."""
        return _checked(await within(self.request(name, None, **options), otherwise))

    async def gets(self, name: str, wait: float = 3.0) -> bool:
        """Return whether the lock could be acquired within `wait` seconds.

        The store must respond in that time, so a shorter wait could fail on a slow machine.
        """
        return "token" in _checked(await within(self.request(name, wait), "no answer"))

    async def release(self) -> None:
        """Release every lock, and leave every queue."""
        claims, self._claims = self._claims, []
        for claim in claims:
            await self._ask("release", hold=claim)

    async def revoke(self, name: str) -> None:
        """Force-release a lock."""
        await self._ask("revoke", name=name)

    async def waiters(self, name: str) -> int:
        """Return the length of a lock's queue."""
        return len((await self._ask("inspect", name=name))["lock"]["waiters"])

    async def states(self, name: str) -> list[str]:
        """Return the state of each holder of a lock."""
        return [
            each["state"] for each in (await self._ask("inspect", name=name))["lock"]["holders"]
        ]

    async def programs(self, name: str) -> list[str]:
        """Return the programs of a lock's holders. Redis has them up to a second after a grant."""
        holders = (await self._ask("inspect", name=name))["lock"]["holders"]
        return [each["program"] for each in holders if each.get("program")]

    async def _ask(self, verb: str, **fields: object) -> Message:
        return _checked(await within(self._agent.ask(verb, **fields), f"no answer to {verb}"))


def _checked(answer: Message) -> Message:
    if "message" in answer:
        raise RuntimeError(f"the suite's own agent failed: {answer['message']}")
    return answer
