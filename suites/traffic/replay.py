"""Replays a workload through one contender, with an agent for each client."""

import asyncio
from contextlib import AsyncExitStack, suppress
from time import monotonic
from urllib.parse import urlsplit
from uuid import uuid4

from conformance.channel import Channel
from conformance.processes import environment, system
from conformance.verdicts import LIMIT, Failed, Message, expect
from traffic.link import Link
from traffic.outcome import Outcome
from traffic.workload import Call, Workload

POLL_INTERVAL = 0.1


class Replay:
    """One contender's part of a round, which begins at the monotonic time `start`."""

    def __init__(self, workload: Workload, start: float, *, polls: bool) -> None:
        self._workload, self._start, self._polls = workload, start, polls
        self._outcome = Outcome(workload.capacity)
        self._prefix = uuid4().hex[:8]

    def run(self, program: str, url: str, calls: list[Call]) -> Outcome:
        """Make the calls, and return their outcome."""
        timeout = self._workload.seconds + LIMIT
        try:
            asyncio.run(asyncio.wait_for(self._run(program, url, calls), timeout))
        except TimeoutError:
            self._outcome.faults.add("no response")
        except Failed as error:
            self._outcome.faults.add(str(error))
        return self._outcome

    async def _run(self, program: str, url: str, calls: list[Call]) -> None:
        async with AsyncExitStack() as stack:
            port = urlsplit(url).port or 0
            link = Link(port, self._workload.round_trip, self._outcome.load)
            stack.push_async_callback(link.close)
            url = url.replace(f":{port}", f":{await link.listen()}")
            clients = {call.client for call in calls}
            agents = {client: await self._connect(program, url, stack) for client in clients}

            # After a slow start, the overdue requests must not arrive as a burst.
            self._start = max(self._start, monotonic())
            self._outcome.load.clear()
            await asyncio.gather(*(self._play(agents[call.client], call) for call in calls))

    async def _connect(self, program: str, url: str, stack: AsyncExitStack) -> Channel:
        process = await system.start([program, "agent"], environment(), stack)
        assert process.stdout
        assert process.stdin
        agent = Channel(process.stdout, process.stdin, self._on_event)
        stack.push_async_callback(agent.close)

        await agent.ask("hello", version=2, url=url)
        warm_up = await agent.ask("acquire", name=uuid4().hex)
        expect("token" in warm_up, f"no connection: {warm_up.get('message')}")
        await agent.ask("release", hold=warm_up["id"])
        return agent

    def _on_event(self, event: Message) -> None:
        if "lost" in event:
            self._outcome.faults.add("lost lock")

    async def _play(self, agent: Channel, call: Call) -> None:
        await asyncio.sleep(self._start + call.at - monotonic())
        if not call.repeats:
            await self._use_lock(agent, call)
            return

        with suppress(TimeoutError):
            async with asyncio.timeout(self._start + self._workload.seconds - monotonic()):
                while True:
                    await self._use_lock(agent, call)

    async def _use_lock(self, agent: Channel, call: Call) -> None:
        response = await self._acquire(agent, call)
        expect("id" in response, f"broken agent: {response.get('message')}")
        if "token" not in response:
            self._outcome.reject(call)
            if "busy" not in response:
                self._outcome.errors[response["error"]] += 1
            return

        # The recorded hold lies within the real one, so a stall cannot fake an overlap.
        self._outcome.grant(call)
        await asyncio.sleep(self._workload.hold_time(call, monotonic() - self._start))
        self._outcome.release(call)
        if not (await agent.ask("release", hold=response["id"])).get("for_ms"):
            self._outcome.faults.add("lost lock")

    async def _acquire(self, agent: Channel, call: Call) -> Message:
        names = [self._prefix + name for name in call.names]
        fields = call.options | ({"names": names} if len(names) > 1 else {"name": names[0]})
        if call.timeout is None:
            return await agent.ask("acquire", **fields)

        deadline = monotonic() + call.timeout
        while self._polls:
            response = await agent.ask("acquire", wait_ms=0, **fields)
            if "busy" not in response or monotonic() + POLL_INTERVAL > deadline:
                return response
            await asyncio.sleep(POLL_INTERVAL)

        if self._workload.callers != "cancelling":
            return await agent.ask("acquire", wait_ms=round(call.timeout * 1000), **fields)

        pending = agent.ask("acquire", **fields)
        hold = agent.last_id
        with suppress(TimeoutError):
            return await asyncio.wait_for(pending, call.timeout)
        return await agent.ask("release", hold=hold) | {"busy": True}
