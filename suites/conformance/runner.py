"""Chooses the variants of each scenario, and runs them concurrently.

A *variant* is a kind of lock, a TTL, and an agent that the client starts (`own`) or that the
suite starts (`socket`). A scenario's `needs` restrict its variants. Its *controls* are the
deliberate bugs that it must catch.
"""

import asyncio
import itertools
import tempfile
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

from . import processes, waits  # noqa: F401 (`waits` adds its scenarios to the list)
from .controls import CONTROLS
from .scenarios import SCENARIOS, Scenario
from .stage import AGENTS, KINDS, TTLS, Program, Shared, Stage, Variant
from .verdicts import Failed, Skipped

MOST_STARTING = 2
"""How many runs start their processes at once. Starting is what costs CPU time."""

MOST_RUNNING = 64
"""How many runs are in progress at once. They mostly wait."""

RUN_TIMEOUT = 240.0
"""Seconds after which a run counts as hung. Its wait for a turn to start is not included."""


@dataclass(frozen=True)
class Run:
    """One scenario in one variant, for one program."""

    scenario: Scenario
    variant: Variant
    program: Program

    def __str__(self) -> str:
        return f"{self.scenario.name}[{self.variant}]"


@dataclass(frozen=True)
class Outcome:
    """The verdict of a run."""

    verdict: str
    """`ok`, `skipped` or `FAILED`."""
    why: str = ""

    def __str__(self) -> str:
        return f"{self.verdict}: {self.why}" if self.why else self.verdict


def variants(scenario: Scenario, *, full: bool = False) -> list[Variant]:
    """Return all variants of a scenario, or three in which each kind, agent and TTL occurs."""
    kinds = [kind for kind in KINDS if kind in scenario.needs] or KINDS
    agents = (
        ["socket"] if "tap" in scenario.needs else ["own"] if "own" in scenario.needs else AGENTS
    )
    ttls = ["default"] if "default_ttl" in scenario.needs else list(TTLS)
    if full:
        return list(itertools.starmap(Variant, itertools.product(kinds, agents, ttls)))
    # The shift lets neighbouring scenarios cover other combinations.
    shift = list(SCENARIOS).index(scenario.name)
    # One variant has the first TTL, and two have the last, the short one if the scenario allows it.
    chosen = (
        Variant(kinds[(shift + n) % len(kinds)], agents[(shift + n) % len(agents)], ttl)
        for n, ttl in enumerate([ttls[0], ttls[-1], ttls[-1]])
    )
    return list(dict.fromkeys(chosen))


def quick_variant(scenario: Scenario) -> Variant:
    """Return one of a scenario's variants, at the shortest TTL that catches all its controls."""
    ttls = {
        control.ttl for control in CONTROLS if control.scenario == scenario.name and control.ttl
    }
    fitting = [variant for variant in variants(scenario) if ttls <= {variant.ttl}]
    return fitting[-1]


def run_all(
    runs: Sequence[Run],
    report: Callable[[Run, Outcome], None] = lambda *_: None,
    most_running: int = MOST_RUNNING,
    store: str | None = None,
) -> list[Outcome]:
    """Return the outcomes of `runs`, and pass each to `report`, in the order of `runs`.

    `store` is `sqlite`, or `redis://127.0.0.1:PORT`. By default the suite starts Redis.
    """
    return asyncio.run(_run_all(runs, report, most_running, store))


async def _run_all(
    runs: Sequence[Run],
    report: Callable[[Run, Outcome], None],
    most_running: int,
    store: str | None,
) -> list[Outcome]:
    running, starting = asyncio.Semaphore(most_running), asyncio.Semaphore(MOST_STARTING)

    async def perform(run: Run) -> Outcome:
        async with running:
            return await _perform(run, shared, starting)

    async with AsyncExitStack() as stack:
        shared = await _start_shared(store, stack)
        group = await stack.enter_async_context(asyncio.TaskGroup())
        slow_first = sorted(range(len(runs)), key=lambda n: runs[n].variant.ttl != "default")
        tasks = {n: group.create_task(perform(runs[n])) for n in slow_first}
        for n, run in enumerate(runs):
            report(run, await tasks[n])
    return [tasks[n].result() for n in range(len(runs))]


async def _start_shared(store: str | None, stack: AsyncExitStack) -> Shared:
    # Windows cannot delete the files of a process that is still exiting.
    folder = tempfile.TemporaryDirectory(prefix="leasehold-", ignore_cleanup_errors=True)
    place = Path(stack.enter_context(folder))
    url = store or stack.enter_context(processes.redis_server(place))[0]
    agent = processes.system.address(place / "rival")
    await processes.start_agent(agent, stack)
    return Shared(place, urlsplit(url).port, agent)


async def _perform(run: Run, shared: Shared, starting: asyncio.Semaphore) -> Outcome:
    try:
        # `_play` sets the timeout once it is this run's turn to start.
        async with asyncio.timeout(None) as watchdog:
            return await _play(run, shared, starting, watchdog)
    except TimeoutError:
        return Outcome("FAILED", f"the scenario did not finish within {RUN_TIMEOUT:.0f} s")


async def _play(
    run: Run, shared: Shared, starting: asyncio.Semaphore, watchdog: asyncio.Timeout
) -> Outcome:
    async with AsyncExitStack() as stack:
        stage = Stage(shared, run.program, run.variant, stack)
        try:
            async with starting:
                watchdog.reschedule(asyncio.get_running_loop().time() + RUN_TIMEOUT)
                await stage.start(run.scenario.needs)
            await run.scenario.play(stage)
        except Skipped as skipped:
            return Outcome("skipped", str(skipped))
        except Failed as failed:
            return Outcome("FAILED", str(failed))
        except (KeyError, TypeError, ValueError) as error:
            return Outcome("FAILED", f"an answer has a missing or invalid field: {error!r}")
        return Outcome("ok")
