"""The scenarios of rule 18: deadlocks, programs that only resemble one, and other long waits.

A `Nest` is a block that holds one lock and waits for another. Each driver names the *ways* in which
its language can write one, and how certain its client is that such a wait blocks the hold.
"""

# ruff: noqa: D401 (the docstring of a scenario describes a situation)

import asyncio
import time
from collections.abc import Sequence
from functools import partial

from .driver import Driver, Hold, require
from .nesting import Nest, mutex, one_victim
from .relays import Exchange
from .scenarios import scenario
from .stage import Stage
from .verdicts import CLOCK_ERROR, LIMIT, Message, expect, until

REPORT_DELAY = 1.0
"""The seconds after which a client reports a wait."""

DETECTION_TIME = 5.0
"""The seconds within which an idle machine ends a deadlock."""

LONG_WAIT = 30.0
"""The seconds after which a wait causes a warning, and a `late` one becomes certain."""

LABEL = "hung-job"


async def ring(stage: Stage, pairs: Sequence[tuple[Message, Message]]) -> list[Nest]:
    """Let two processes take turns to hold the first lock of a pair, and wait for the second."""
    drivers = stage.driver, await stage.another_driver()
    cycle = [await Nest.open(drivers[n % 2], outer) for n, (outer, _) in enumerate(pairs)]
    for nest, (_, inner) in zip(cycle, pairs, strict=True):
        nest.enter(inner)
    return cycle


async def cycle_is_reported(cycle: Sequence[Nest], names: Sequence[str]) -> None:
    """Require one victim if the waits are certain, and otherwise warnings only."""
    if cycle[0].certainty == "certain":
        await one_victim(cycle, names)
        return

    for nest in cycle:
        await nest.warns(names[0])
    await cycle[0].release()
    for nest in cycle:
        require(await nest.result(), "ok", "a wait of a likely cycle")


async def wait_for_own_hold(driver: Driver, way: str, name: str) -> Nest:
    """Let a block begin to wait for the lock that it holds."""
    nest = await Nest.open(driver, mutex(name), way)
    nest.enter(mutex(name))
    return nest


async def succeeds_after_release(nest: Nest) -> None:
    """Require that a wait for its own hold ends well once the program releases that hold."""
    await nest.release()
    answer = await nest.result()
    if answer["result"] != "cancelled":
        require(answer, "ok", f"the wait by {nest.way}")


@scenario(18, "mutex", "default_ttl")
async def only_a_certain_self_wait_fails(stage: Stage) -> None:
    """A block waits for its own lock, in each way of its language. Some of them are correct."""
    names = {way: f"{stage.name}:{way}:" for way in stage.driver.ways}
    expect(names, "the driver names no ways")
    nests = [await wait_for_own_hold(stage.driver, *each) for each in names.items()]

    await asyncio.sleep(DETECTION_TIME)
    for nest in nests:
        if nest.certainty == "certain":
            await one_victim([nest], [names[nest.way]])
        elif nest.certainty != "unrelated":
            await nest.warns(names[nest.way])

    for nest in nests:
        if nest.certainty != "certain":
            count = len(nest.warnings(names[nest.way]))
            expect(count <= 1, f"one wait by {nest.way} caused {count} warnings")
            await succeeds_after_release(nest)


@scenario(18, "mutex", "default_ttl")
async def opposite_orders_are_a_deadlock(stage: Stage) -> None:
    """Two processes take two locks in opposite orders."""
    names = f"{stage.name}:a", f"{stage.name}:b"
    a, b = map(mutex, names)

    await cycle_is_reported(await ring(stage, [(a, b), (b, a)]), names)


@scenario(18, "mutex", "default_ttl", "pools")
async def cycle_has_every_kind_of_lock(stage: Stage) -> None:
    """A cycle leads through a set, a read-write lock, both permits of a semaphore, and a pool."""
    first, second, table, permits, pool = (f"{stage.name}:{each}" for each in "abrsp")
    both = {"kind": "set", "names": [first, second]}
    permit = {"kind": "semaphore", "name": permits, "capacity": 2}
    member = {"kind": "pool", "name": pool, "members": ["only"]}
    pairs: list[tuple[Message, Message]] = [
        (both, {"kind": "write", "name": table}),
        ({"kind": "read", "name": table}, permit),
        (permit, member),
        (permit, member),
        (member, mutex(second)),
    ]

    await cycle_is_reported(await ring(stage, pairs), [second, table, permits, pool])


@scenario(18, "mutex", "default_ttl")
async def cycle_with_a_timeout_has_no_victim(stage: Stage) -> None:
    """One wait of a cycle gives up by itself, later than a deadlock would have ended."""
    a, b = mutex(stage.name), mutex(stage.other_name)
    impatient, patient = await Nest.open(stage.driver, a), await Nest.open(stage.driver, b)

    patient.enter(a)
    impatient.enter(b | {"wait_ms": int((DETECTION_TIME + 1) * 1000)})

    require(await impatient.result(), "busy", "the wait with a timeout")
    require(await patient.result(), "ok", "the wait without a timeout")


@scenario(18, "mutex", "default_ttl")
async def busy_names_the_holder(stage: Stage) -> None:
    """Timeouts for a rival's lock, for a set with that lock, and for a lock of this process."""
    free, taken, own = (f"{stage.name}:{each}" for each in ("free", "taken", "own"))
    await stage.rival.acquire(taken, label=LABEL)
    await stage.acquire(own)

    async def times_out(outer: str, inner: Message, *words: str) -> None:
        nest = await Nest.open(stage.driver, mutex(f"{stage.name}:{outer}"))
        nest.enter(inner | {"wait_ms": 6000})
        message = require(await nest.result(), "busy", "a wait with a timeout")["message"]
        for word in words:
            expect(word in message, f"the error does not say {word!r}: {message}")

    failures = await asyncio.gather(
        times_out("1", mutex(taken), taken, LABEL),
        times_out("2", {"kind": "set", "names": [free, taken]}, taken, LABEL),
        times_out("3", mutex(own), own, "this process"),
        return_exceptions=True,
    )
    for failure in filter(None, failures):
        raise failure


@scenario(18, "mutex", "default_ttl", "tap")
async def short_wait_sends_nothing(stage: Stage) -> None:
    """A wait is reported only after a second, and never if it has a short timeout."""

    def reports(name: str) -> list[Exchange]:
        sent = stage.tap.exchanges("waiting")
        return [each for each in sent if each.wait and each.wait.request["name"] == name]

    def require_delay(name: str, began: float) -> None:
        for report in reports(name):
            delay = report.seen - began
            expect(delay > REPORT_DELAY - CLOCK_ERROR, f"a wait was reported after {delay:.2f} s")

    # On a slow machine, even a free lock may take a second.
    began = time.time()
    await stage.acquire()
    require_delay(stage.name, began)

    await stage.rival.acquire(stage.other_name)
    timed = stage.request(stage.other_name, wait_ms=3000)

    # A stall of the machine can hide one early report, but not all three.
    for name in (f"{stage.name}:{n}" for n in range(3)):
        await stage.rival.acquire(name)
        began = time.time()
        stage.request(name)
        await until(partial(reports, name), "an endless wait was not reported")
        require_delay(name, began)

    await timed.result()
    expect(not reports(stage.other_name), "a wait with a short timeout was reported")
    hellos = [each.request for each in stage.tap.exchanges("hello")]
    expect(all(each.get("waits") is True for each in hellos), "hello does not say `waits`")


@scenario(18, "mutex", "default_ttl", "tap")
async def old_agent_rejects_the_report(stage: Stage) -> None:
    """An agent that does not know `waiting` answers `unknown_op`, which harms nothing."""
    stage.tap.unknown_verbs = ("waiting",)
    await stage.rival.acquire(stage.other_name)
    nest = await Nest.open(stage.driver, mutex(stage.name))

    def is_rejected() -> bool:
        return any(
            each.answer and each.request.get("holds") for each in stage.tap.exchanges("waiting")
        )

    nest.enter(mutex(stage.other_name))
    await until(is_rejected, "an endless wait was not reported")

    expect(not await stage.rival.gets(stage.name), "the rejected report released a hold")
    nest.still_waits()
    await stage.rival.release()
    require(await nest.result(), "ok", "after the rejected report, the wait")


@scenario(18, "tap", "default_ttl")
async def lock_of_own_run_is_requested_again(stage: Stage) -> None:
    """The agent answers `under_run`, and needs to know whether the wait blocks the main thread."""
    stage.tap.is_under_run = True

    await stage.acquire()
    await stage.acquire(stage.other_name, wait_ms=int(LIMIT * 1000))

    told = [type(each.request.get("main_thread")) for each in stage.tap.exchanges("acquire")]
    expect(told == [type(None), bool] * 2, "`main_thread` is not sent exactly after `under_run`")


@scenario(18, "mutex", "default_ttl", "long")
async def long_wait_names_the_holder(stage: Stage) -> None:
    """A wait that has seen one holder for 30 s causes a warning, unless it is a candidate's."""
    lock, election = f"{stage.name}:lock", f"{stage.name}:election"
    for name in (lock, election):
        await stage.rival.acquire(name, label=LABEL)
    candidate = Hold(stage.driver, {"name": election, "kind": "election"})
    await stage.queued(candidate)
    waiter = stage.request(lock)

    def warnings(name: str) -> list[str]:
        return [each for each in stage.driver.warnings if name in each]

    await until(lambda: warnings(lock), "a long wait caused no warning", LONG_WAIT + LIMIT)
    expect(LABEL in warnings(lock)[0], f"the warning names no holder: {warnings(lock)[0]}")

    await asyncio.sleep(DETECTION_TIME)
    await stage.rival.release()
    await waiter.granted()
    await candidate.granted()
    expect(len(warnings(lock)) == 1, "a long wait caused several warnings")
    expect(not warnings(election), "a candidate caused a warning")


@scenario(18, "mutex", "default_ttl", "long")
async def only_a_late_wait_becomes_certain(stage: Stage) -> None:
    """Blocks wait for their own locks for longer than 30 s, in each way that is not certain."""
    ways = [way for way, certainty in stage.driver.ways.items() if certainty != "certain"]
    expect(ways, "the driver names no way of a correct program")
    began = time.time()
    nests = [await wait_for_own_hold(stage.driver, way, f"{stage.name}:{way}:") for way in ways]

    await asyncio.sleep(LONG_WAIT + DETECTION_TIME)
    for nest in nests:
        if nest.certainty == "late":
            await one_victim([nest], [f"{stage.name}:{nest.way}:"])
            waited = nest.answer.result()["read"] - began
            expect(waited > LONG_WAIT, f"the wait by {nest.way} failed after {waited:.0f} s")
        else:
            await succeeds_after_release(nest)
