"""The scenarios, by rule of suites/conformance/rules.md. `controls.py` has the broken clients.

A verdict follows from the order of events or from timestamps. A pause in a scenario only gives a
broken client time to show its bug: if the machine is slow, a correct client still passes.

`@scenario` gives the number of a scenario's rule and what it needs. The `Stage` has its parts:

- The *driver* is a program that performs the scenario's commands with the client under test.
- The *rival* competes for the same locks through an agent of its own.
- The *tap* sits between the client and its agent. It can withhold answers, and `most_left` caps the
  seconds that they promise.
- The *gate*, `stage.store`, sits between that agent and the store, and can cut or freeze it.

`passes_on` requires that the client's deadline is over before the rival gets the lock, and
`unharmed` that a hold still stands. With `signal`, the client refreshes its deadline and reports a
loss by itself. `LIMIT` is a generous timeout in seconds.
"""

# ruff: noqa: D401 (the docstring of a scenario describes a situation)

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from .driver import Hold, describe, require
from .holder import Holder
from .processes import system
from .stage import TTLS, Stage
from .verdicts import CLOCK_ERROR, LIMIT, Message, expect, until, within

Play = Callable[[Stage], Awaitable[None]]

DETACHED = 600.0
"""The seconds for which a scenario detaches a lock. It never expires while the scenario runs."""

SHORTENED = 3.0
"""The seconds to which the tap cuts a deadline, where a scenario must wait for it to pass."""


@dataclass(frozen=True)
class Scenario:
    """A situation in which a client must keep a rule."""

    name: str
    rule: int
    play: Play
    needs: tuple[str, ...]
    """Features of the driver; `tap` (which implies a socket), `gate` and the store `memory`; and
    what restricts its variants: kinds of locks, the agent `own`, and `default_ttl`. `--quick`
    leaves out those that are `long`."""


SCENARIOS: dict[str, Scenario] = {}


def scenario(rule: int, *needs: str) -> Callable[[Play], Play]:
    """Add a function to the list of scenarios."""

    def add(play: Play) -> Play:
        SCENARIOS[play.__name__] = Scenario(play.__name__, rule, play, needs)
        return play

    return add


@scenario(1)
async def deadline_comes_from_the_agent(stage: Stage) -> None:
    """The first deadline is shorter than the TTL, here because of `max_hold`."""
    hold = await stage.acquire(max_hold_ms=2000)
    await stage.passes_on(hold, stage.rival.request(stage.name))


@scenario(1, "tap")
async def deadline_counts_from_the_request(stage: Stage) -> None:
    """A delayed answer to `acquire` or `check` does not extend the deadline."""

    async def delay_the_answer() -> None:
        await until(stage.tap.withheld, "the client sent no request")
        await asyncio.sleep(0.1)  # a client may stop waiting for a check after 200 ms
        stage.tap.resume()

    def compare(verb: str) -> None:
        excess = hold.deadline - stage.tap.promised()
        expect(excess < CLOCK_ERROR, f"the deadline after {verb} is {excess:.3f} s too late")

    stage.tap.withhold("acquire")
    hold = stage.request()
    await delay_the_answer()
    await hold.granted()
    await hold.left()
    compare("acquire")
    for _ in range(3):
        stage.tap.withhold("check")
        await asyncio.gather(hold.check(), delay_the_answer())
        await hold.left()
        compare("check")


@scenario(2)
async def lock_outlasts_its_ttl(stage: Stage) -> None:
    """The client learns new deadlines, both by itself and from the user's checks."""
    holds = [await stage.holder(signal=True), await stage.holder(stage.other_name)]
    await asyncio.gather(*(hold.keep(stage.ttl + 4) for hold in holds))
    for hold in holds:
        require(await hold.release(), "released", "release")


@scenario(2, "signal", "tap")
async def lock_is_kept_after_a_wait(stage: Stage) -> None:
    """The first deadline after a hand-off may be much shorter than the TTL."""
    stage.tap.most_left = 5.0
    await stage.rival.acquire(stage.name)
    hold = stage.request(signal=True)
    await stage.queued(hold)
    await stage.rival.release()
    await hold.granted()
    stage.tap.most_left = None
    await hold.keep(min(stage.ttl, 8))
    require(await hold.release(), "released", "release")


@scenario(2, "silence")
async def silent_hold_expires(stage: Stage) -> None:
    """With `silence`, a hold that the user does not check is not refreshed."""
    hold = await stage.acquire(silence_ms=1000)
    latest = time.time() + stage.ttl + CLOCK_ERROR
    successor = stage.rival.request(stage.name)
    while await hold.left():
        expect(hold.deadline < latest, "the client refreshed a hold with `silence` by itself")
        await asyncio.sleep(0.5)
    await within(successor, "the silent hold was not released")
    await stage.passes_on(hold, successor)


@scenario(3)
async def expired_grant_is_not_used(stage: Stage) -> None:
    """A waiter is stopped until its grant has come and gone. It must queue again."""
    await stage.rival.acquire(stage.name)
    hold = stage.request(**_ends_while_stopped(stage))
    await stage.queued(hold)
    await system.freeze(hold.pid)
    await stage.rival.release()
    await within(stage.rival.request(stage.name), "the lock did not pass on", stage.ttl + LIMIT)
    system.thaw(hold.pid)
    await stage.queued(hold)
    await stage.rival.release()
    await hold.granted()
    require(await hold.check(), "held", "check")


def _ends_while_stopped(stage: Stage) -> Message:
    """Return the options with which the agent gives up the lock of a stopped client."""
    return {} if system.AGENT_SEES_A_STOP else {"max_hold_ms": int(stage.ttl * 1000)}


@scenario(3, "tap")
async def stale_grant_is_refreshed(stage: Stage) -> None:
    """A grant arrives after its deadline, but the agent still has the lock."""
    stage.tap.most_left = 0.2
    stage.tap.withhold("acquire")
    hold = stage.request()
    await until(stage.tap.withheld, "the client sent no acquire")
    await asyncio.sleep(0.3)
    stage.tap.most_left = None
    stage.tap.resume()
    expect((await hold.granted())["left_ms"] > 0, "user code started with no time left")


@scenario(3, "tap")
async def second_wait_keeps_the_timeout(stage: Stage) -> None:
    """After an expired grant, the client waits only for the rest of the caller's timeout."""
    timeout = 6.0
    stage.tap.withhold("acquire", "lost")
    hold = stage.request(wait_ms=int(timeout * 1000), max_hold_ms=1000)
    await until(stage.tap.withheld, "the client sent no acquire")
    await stage.rival.acquire(stage.name)
    rest = max(stage.tap.exchanges("acquire")[0].seen + timeout - time.time(), 0)
    stage.tap.resume()
    require(await hold.result(), "busy", "while another process held the lock, acquire")
    for again in stage.tap.exchanges("acquire")[1:]:
        wait = again.request.get("wait_ms", 0) / 1000
        expect(wait < rest + CLOCK_ERROR, f"it waited {wait:.1f} s again, with {rest:.1f} s left")


@scenario(3, "tap")
async def lost_grant_is_requested_again(stage: Stage) -> None:
    """The agent answers `lost`, since the grant did not last until it could be reported."""
    stage.tap.grants_to_lose = 1
    stage.tap.withhold("acquire")
    hold = stage.request(wait_ms=int(LIMIT * 1000))
    await until(stage.tap.withheld, "the client sent no acquire")
    await asyncio.sleep(1)
    stage.tap.resume()

    await hold.granted()
    require(await hold.check(), "held", "check")

    wait = stage.tap.exchanges("acquire")[-1].request.get("wait_ms", 0) / 1000
    expect(wait < LIMIT - 1 + CLOCK_ERROR, f"it waited {wait:.1f} s again")


@scenario(4)
async def holder_is_stopped(stage: Stage) -> None:
    """A holder that was stopped for longer than its TTL knows that it has lost the lock."""
    hold = await stage.holder(**_ends_while_stopped(stage))
    await system.freeze(hold.pid)
    successor = stage.rival.request(stage.name)
    await within(successor, "the lock did not pass on", stage.ttl + LIMIT)
    system.thaw(hold.pid)
    await stage.passes_on(hold, successor)


@scenario(4)
async def agent_is_frozen(stage: Stage) -> None:
    """The hold ends before another process gets the lock, although the agent says nothing."""
    hold = await stage.holder(signal=True)
    await stage.freeze_agent()
    await stage.passes_on(hold, stage.rival.request(stage.name))


@scenario(4, "gate")
async def store_is_frozen(stage: Stage) -> None:
    """The hold ends before another process gets the lock, while the agent promises ever less."""
    hold = await stage.holder(signal=True)
    stage.store.is_frozen = True
    await stage.passes_on(hold, stage.rival.request(stage.name))


@scenario(4)
async def accessors_read_the_clock(stage: Stage) -> None:
    """Code that blocks past the deadline sees "not held" before any timer has run."""
    hold = await stage.acquire()
    await stage.freeze_agent()
    expect(not await hold.left(block=stage.ttl + 0.5), "the hold has time left past its deadline")


@scenario(4, "signal")
async def loss_is_signalled_at_the_deadline(stage: Stage) -> None:
    """The client does not wait for the answer of a frozen agent."""
    hold = await stage.acquire(signal=True)
    await stage.freeze_agent()
    await hold.expire(stage.ttl + LIMIT)
    await hold.promptly(lambda: hold.is_signalled, "no loss was signalled at the deadline")


@scenario(4, "signal", "tap")
async def paused_client_asks_once(stage: Stage) -> None:
    """After a pause past the deadline, the client sends a check but does not wait long for it."""
    stage.tap.most_left = SHORTENED
    # On a slow machine, the client may send its check before the pause, which proves nothing.
    for attempt in range(3):
        if await _pause(stage, f"{stage.name}-{attempt}"):
            return


async def _pause(stage: Stage, name: str) -> bool:
    """Pause a holder past its deadline. Return whether the pause kept it from sending a check."""

    def checks() -> int:
        return len(stage.tap.exchanges("check"))

    before = checks()
    hold = await stage.acquire(name, signal=True)
    stage.tap.withhold("check")
    await system.freeze(hold.pid)
    await asyncio.sleep(SHORTENED + 0.5)
    was_prevented = checks() == before
    system.thaw(hold.pid)
    await hold.promptly(lambda: hold.is_signalled, "no loss was signalled after the pause")
    await hold.promptly(lambda: checks() > before, "the client gave up without asking")
    stage.tap.resume()
    return was_prevented


@scenario(5)
async def released_hold_is_not_held(stage: Stage) -> None:
    """A released hold stays released, also while the same client holds the lock again."""
    first = await stage.acquire()
    require(await first.release(), "released", "release")
    await stage.acquire()
    await _is_over(first, "a released hold")


@scenario(5, "tap")
async def late_answer_after_release(stage: Stage) -> None:
    """The answer to a check arrives during the release, or after it."""
    # The seconds for which the release may run before the check is answered.
    for patience in (0.05, 2.0):
        hold = await stage.acquire()
        stage.tap.withhold("check")
        check = asyncio.ensure_future(hold.check())
        await until(stage.tap.withheld, "the client sent no check")
        release = asyncio.ensure_future(hold.release())
        await asyncio.wait([release], timeout=patience)
        stage.tap.resume()
        await asyncio.gather(check, release)
        await _is_over(hold, "a released hold")


@scenario(5, "tap")
async def late_answer_after_loss(stage: Stage) -> None:
    """The answer to a check arrives after the client has reported the loss."""
    stage.tap.most_left = SHORTENED
    hold = await stage.acquire()
    stage.tap.most_left = None
    stage.tap.withhold("check")
    early = asyncio.ensure_future(hold.check())
    await hold.expire(stage.ttl + LIMIT)
    await early
    require(await hold.check(), "lost", "past the deadline, an unanswered check")
    stage.tap.resume()
    await _is_over(hold, "a lost hold")


async def _is_over(hold: Hold, subject: str) -> None:
    for _ in range(3):
        expect(not await hold.left(), f"{subject} has time left")
        await asyncio.sleep(0.1)
    require(await hold.check(), "lost", f"the check of {subject}")
    expect(not await hold.left(), f"{subject} has time left")


@scenario(6)
async def holders_take_turns(stage: Stage) -> None:
    """Eight waiters get the lock in turn, with rising tokens."""
    tokens = [int((await stage.rival.acquire(stage.name))["token"])]
    inside: set[Hold | Holder] = set()

    async def use(hold: Hold | Holder) -> None:
        tokens.append(int((await hold.granted(2 * LIMIT))["token"]))
        inside.add(hold)
        expect(len(inside) <= stage.capacity, f"{len(inside)} held the lock at once")
        await asyncio.sleep(0.05)
        inside.remove(hold)
        require(await hold.release(), "released", "release")

    holds = [await stage.contender() for _ in range(8)]
    await stage.queued(holds[0])
    await stage.rival.release()
    await asyncio.gather(*map(use, holds))
    tokens.append(int((await stage.rival.acquire(stage.name))["token"]))
    # The holders of a semaphore may report their grants in any order.
    ordered = tokens if stage.capacity == 1 else [tokens[0], *sorted(tokens[1:-1]), tokens[-1]]
    expect(ordered == sorted(set(tokens)), f"the tokens do not rise: {tokens}")


@scenario(6, "default_ttl")
async def holder_is_killed(stage: Stage) -> None:
    """After `kill -9`, the lock is free before its lease can have expired."""
    hold = await stage.holder()
    successor = stage.rival.request(stage.name)
    system.kill(hold.pid)
    await within(successor, "the lock of a killed process was not free", stage.ttl / 2)


@scenario(6, "gc")
async def garbage_collection_keeps_the_lock(stage: Stage) -> None:
    """The user drops every reference to a hold and to its client."""
    await stage.acquire(forget=True)
    await stage.acquire(stage.other_name)
    expect(not await stage.rival.gets(stage.name), "garbage collection released the lock")


@scenario(7)
async def release_names_one_hold(stage: Stage) -> None:
    """A lost hold is released after the same lock object was used to acquire another."""
    first = await _revoked(stage)
    second = stage.request()
    await second.granted(stage.ttl + LIMIT)
    answer = await first.release()
    await stage.unharmed(second, "the release of a lost hold")
    require(answer, "lost", "the release of a lost hold")
    require(await second.release(), "released", "release")


async def _revoked(stage: Stage) -> Hold:
    """Return a hold whose client knows that it was revoked."""
    hold = await stage.acquire()
    await stage.rival.revoke(stage.name)
    await until(lambda: _is_lost(hold), "a revoked hold was not lost", stage.ttl + LIMIT)
    return hold


async def _is_lost(hold: Hold) -> bool:
    return bool((await hold.check())["result"] == "lost")


@scenario(8, "fork")
async def forked_child_has_its_own_connection(stage: Stage) -> None:
    """A child that was forked without hooks neither holds nor releases its parent's lock."""
    spare = await stage.acquire(stage.other_name)
    hold = await stage.acquire()
    await spare.release()  # this leaves an idle connection in a client that pools them
    child = await stage.driver.ask("fork", hold=hold.id, acquire=stage.options(stage.other_name))
    require(child, "held", "in a forked child, acquire")
    expect(not child["inherited_ms"], "a forked child holds its parent's lock")
    await stage.rival.acquire(stage.other_name, "the lock of a child that has exited was not free")
    await stage.unharmed(hold, "a forked child")


@scenario(9)
async def bad_request_harms_no_other(stage: Stage) -> None:
    """Invalid requests fail alone, including those that the agent cannot parse."""
    hold = await stage.acquire()
    await stage.rival.acquire(stage.other_name)
    waiter = stage.request(stage.other_name)
    await stage.queued(waiter)
    unanswered = "an acquire with a bad name or TTL did not return"
    bad: list[Message] = [{"name": ""}, {"ttl_ms": 1}, {"name": "x" * (1 << 20)}]
    answers = [await within(stage.request(**each).answer, unanswered) for each in bad]
    # A language whose strings cannot contain half a surrogate pair may lock another name.
    await within(stage.request(f"{stage.name}\ud800").answer, unanswered)
    await stage.unharmed(hold, "a bad request")
    for answer in answers:
        require(answer, "invalid", "a bad request")
    await stage.rival.release()
    await waiter.granted()


@scenario(9, "cancel")
async def cancelled_wait_harms_no_other(stage: Stage) -> None:
    """Cancelling a wait leaves the queue, and leaves other holds alone."""
    hold = await stage.acquire()
    await stage.rival.acquire(stage.other_name)
    waiter = stage.request(stage.other_name, cancellable=True)
    await stage.queued(waiter)
    await stage.driver.ask("cancel", hold=waiter.id)
    require(await waiter.result(), "cancelled", "a cancelled acquire")
    await stage.unharmed(hold, "a cancelled wait")
    await stage.rival.release()
    await stage.rival.acquire(stage.other_name, "the lock of a cancelled wait was not free")


@scenario(9, "cancel", "tap")
async def cancellation_races_the_grant(stage: Stage) -> None:
    """A wait is cancelled while its grant is in flight."""
    stage.tap.withhold("acquire")
    waiter = stage.request(cancellable=True)
    await until(stage.tap.withheld, "the client sent no acquire")
    await stage.driver.ask("cancel", hold=waiter.id)
    await asyncio.wait([waiter.answer], timeout=2)
    stage.tap.resume()
    if (await waiter.result())["result"] == "held":
        await waiter.release()
    await stage.rival.acquire(stage.name, "the lock of a cancelled wait was not free")


@scenario(10, "gate")
async def connects_lazily(stage: Stage) -> None:
    """Creating a client starts no agent and does not touch the store."""
    await asyncio.sleep(0.5)
    is_eager = stage.store.connections or await stage.own_agents()
    expect(not is_eager, "the client connected before its first lock")
    await stage.acquire()


@scenario(10, "gate")
async def first_lock_waits_for_the_store(stage: Stage) -> None:
    """The store is down at the first lock, and recovers within the caller's timeout."""
    stage.store.is_down = True
    hold = stage.request(wait_ms=120_000)
    await until(lambda: stage.store.connections or hold.answer.done(), "the client did not connect")
    await asyncio.wait([hold.answer], timeout=3)
    stage.store.is_down = False
    require(await hold.result(), "held", "with a store that recovered in time, acquire")


@scenario(10)
async def agent_is_killed(stage: Stage) -> None:
    """The hold ends before another process gets the lock."""
    hold = await stage.holder(signal=True)
    await stage.kill_agent()
    await stage.passes_on(hold, stage.rival.request(stage.name))


@scenario(10, "default_ttl")
async def dead_agent_is_noticed(stage: Stage) -> None:
    """The holds of a dead agent are lost when the connection ends, long before their deadline."""
    hold = await stage.acquire()
    await stage.kill_agent()
    await until(lambda: _is_lost(hold), "the hold of a dead agent was not lost", stage.ttl / 2)


@scenario(10)
async def dead_agent_is_replaced(stage: Stage) -> None:
    """The next lock uses a new agent, to which the ids of old holds mean other locks."""
    old = await stage.acquire()
    await stage.kill_agent()
    await until(lambda: _is_lost(old), "the hold of a dead agent was not lost", stage.ttl + LIMIT)
    await stage.start_agent()
    new = stage.request(stage.other_name, wait_ms=int(LIMIT * 1000))
    require(await new.result(2 * LIMIT), "held", "after the agent died, acquire")
    require(await old.check(), "lost", "the check of a dead agent's hold")
    await old.release()
    await stage.unharmed(new, "the release of a dead agent's hold")


@scenario(10, "close")
async def closing_leaves_no_false_hold(stage: Stage) -> None:
    """Closing a client either keeps a lock or marks it as lost."""
    hold = await stage.acquire()
    await stage.driver.ask("close")
    if await stage.rival.gets(stage.name, 5):
        await _is_over(hold, "a hold that was released by closing the client")


@scenario(11)
async def busy_is_its_own_result(stage: Stage) -> None:
    """A lock that another process holds is reported as busy."""
    await stage.acquire(stage.other_name)  # so that connecting takes none of the timeout
    await stage.rival.acquire(stage.name)
    for wait_ms in (0, 3000):
        require(await stage.request(wait_ms=wait_ms).result(), "busy", "acquiring a held lock")


@scenario(11, "gate")
async def unavailable_is_its_own_result(stage: Stage) -> None:
    """A store that stays down is not reported as a busy lock."""
    stage.store.is_down = True
    require(await stage.request(wait_ms=1000).result(), "unavailable", "without a store, acquire")


@scenario(11)
async def loss_has_a_reason(stage: Stage) -> None:
    """Both the check and the release of a lost hold report the loss, and say why."""
    hold = await _revoked(stage)
    for verb, answer in {"check": await hold.check(), "release": await hold.release()}.items():
        require(answer, "lost", f"the {verb} of a lost hold")
        expect(answer.get("reason"), f"the {verb} of a lost hold gave no reason")


@scenario(11)
async def release_reports_an_unnoticed_loss(stage: Stage) -> None:
    """The user never checks, and learns from the release that another process had the lock."""
    hold = await stage.acquire(max_hold_ms=1000)
    await stage.rival.acquire(stage.name)
    require(await hold.release(), "lost", "the release of a lost hold")


@scenario(11, "exceptions")
async def loss_does_not_mask_an_exception(stage: Stage) -> None:
    """The user's own exception leaves the block, although the lock was lost."""
    answer = await (await _revoked(stage)).release(throw=True)
    expect(answer["result"] == "thrown", f"the user's exception became {describe(answer)}")


@scenario(13, "default_ttl")
async def release_frees_after_agent_death(stage: Stage) -> None:
    """The lock of a dead agent stays until the user has finished, and no longer."""
    hold = await _orphaned(stage)
    expect(not await stage.rival.gets(stage.name), "the lock was free before the user's release")
    require(await hold.release(), "lost", "the release of a dead agent's hold")
    await within(
        stage.rival.request(stage.name), "the release did not free the lock", stage.ttl / 3
    )


@scenario(13, "default_ttl")
async def freed_lock_keeps_min_hold(stage: Stage) -> None:
    """The release of a dead agent's hold starts its cooldown."""

    async def is_in_cooldown() -> bool:
        return await stage.rival.states(stage.name) == ["cooldown"]

    hold = await _orphaned(stage, min_hold_ms=600_000)
    await hold.release()
    await until(is_in_cooldown, "the freed lock has no cooldown", stage.ttl / 3)


async def _orphaned(stage: Stage, **options: int) -> Hold:
    """Return a hold whose client knows that its agent is dead. Another agent is available."""
    hold = stage.request(None, **options)
    await hold.granted()
    await stage.kill_agent()
    await stage.start_agent()
    await until(lambda: _is_lost(hold), "the hold of a dead agent was not lost")
    return hold


@scenario(13, "tap")
async def unanswered_release_frees_nothing(stage: Stage) -> None:
    """The connection ends during a release, which may have passed the claim id to another hold."""
    hold = await stage.acquire()
    stage.tap.withhold("release")
    release = asyncio.ensure_future(hold.release())
    await until(stage.tap.withheld, "the client sent no release")
    stage.tap.cut()
    await release
    await stage.acquire(stage.other_name)
    expect(not stage.tap.exchanges("free"), "the client freed a claim that it had released")


@scenario(13, "tap")
async def broken_connection_frees_nothing(stage: Stage) -> None:
    """The connection to a shared agent breaks, but that agent lives and still has the lock."""
    hold = await stage.acquire()
    stage.tap.cut()
    await until(lambda: _is_lost(hold), "the hold of a broken connection was not lost")
    require(await hold.release(), "lost", "the release of a lost hold")
    expect(not await stage.rival.gets(stage.name), "the lock of a live agent was freed")


@scenario(14, "mutex", "semaphore")
async def detached_lock_is_resumed(stage: Stage) -> None:
    """A detached lock outlasts its hold, and its ticket gives a hold with a larger token."""
    signal = {} if "signal" in stage.driver.cannot else {"signal": True}
    hold = stage.request(None, **signal)
    token = (await hold.granted())["token"]
    ticket = require(await hold.detach(DETACHED), "detached", "detach")["ticket"]
    await _is_over(hold, "a detached hold")
    require(await hold.release(), "released", "the release of a detached hold")
    expect(not hold.is_signalled, "a detached hold was signalled as lost")
    expect(not await stage.rival.gets(stage.name), "a detached lock was free")

    resumed = stage.resume(ticket, **signal)
    new_token = (await resumed.granted())["token"]
    expect(int(new_token) > int(token), "the resumed hold has no larger token")
    await resumed.keep(TTLS["short"] + 1)
    require(await resumed.release(), "released", "the release of a resumed hold")
    await stage.rival.acquire(stage.name, "the release of a resumed hold did not free the lock")


@scenario(14, "mutex", "semaphore")
async def stale_ticket_harms_nobody(stage: Stage) -> None:
    """A ticket works as it was pasted, and not after its lock was released."""
    hold = await stage.acquire()
    ticket = require(await hold.detach(DETACHED), "detached", "detach")["ticket"]
    resumed = stage.resume(f' "{ticket}"\r\n')
    await resumed.granted()
    await resumed.release()
    later = await stage.acquire()
    stale = require(await stage.resume(ticket).result(), "lost", "resuming a stale ticket")
    expect(stale.get("reason"), "resuming a stale ticket gave no reason")
    for text in ("job 7", ticket[:-1]):
        require(await stage.resume(text).result(), "invalid", "resuming an invalid ticket")
    await stage.unharmed(later, "a stale ticket")


@scenario(14, "mutex", "semaphore")
async def refused_detach_keeps_the_hold(stage: Stage) -> None:
    """A TTL beyond its limits is the caller's mistake, and changes nothing."""
    hold = await stage.acquire()
    require(await hold.detach(0.001), "invalid", "a detach for 1 ms")
    await stage.unharmed(hold, "a refused detach")


async def _queue_job(stage: Stage) -> str:
    hold = await stage.acquire()
    return str(require(await hold.detach(DETACHED), "detached", "detach")["ticket"])


@scenario(14, "mutex", "semaphore")
async def ticket_has_one_worker(stage: Stage) -> None:
    """A job is delivered three times. Only the last delivery waits, until the job is done."""
    ticket = await _queue_job(stage)
    first = stage.resume(ticket)
    first.name = stage.name
    await first.granted()

    require(await stage.resume(ticket).result(), "busy", "a second delivery")
    waiting = stage.resume(ticket, wait_ms=int(DETACHED * 1000))
    await stage.unharmed(first, "a second delivery")

    require(await first.release(), "released", "the release of the first delivery")
    require(await waiting.result(), "lost", "a delivery that waited for the first")


@scenario(14, "mutex", "semaphore", "exceptions")
async def retry_resumes_a_kept_ticket(stage: Stage) -> None:
    """With `keep_on_failure`, only an attempt that succeeds releases the lock."""
    ticket = await _queue_job(stage)

    for outcome in ("thrown", "released"):
        attempt = stage.resume(ticket, keep_on_failure=True)
        require(await attempt.result(), "held", "an attempt")
        require(await attempt.release(throw=outcome == "thrown"), outcome, "the end of an attempt")

    expect(await stage.rival.gets(stage.name), "the lock of a finished job was kept")


@scenario(14, "mutex", "semaphore", "exceptions")
async def failed_job_releases_by_default(stage: Stage) -> None:
    """Without `keep_on_failure`, an exception releases the lock."""
    attempt = stage.resume(await _queue_job(stage))
    await attempt.granted()

    require(await attempt.release(throw=True), "thrown", "the end of a failed job")

    expect(await stage.rival.gets(stage.name), "the lock of a failed job was kept")


@scenario(14, "mutex", "semaphore", "own", "default_ttl")
async def retry_follows_a_dead_agent(stage: Stage) -> None:
    """The worker's agent is killed. Its release makes way for a retry, and keeps the lock."""
    ticket = await _queue_job(stage)
    attempt = stage.resume(ticket, keep_on_failure=True)
    await attempt.granted()

    await stage.kill_agent()
    await until(lambda: _is_lost(attempt), "the hold of a dead agent was not lost")
    require(await attempt.release(), "lost", "the release of a lost hold")

    require(await stage.resume(ticket, wait_ms=5000).result(), "held", "the retry")


@scenario(15, "memory", "own", "mutex")
async def memory_clients_exclude_each_other(stage: Stage) -> None:
    """Two clients of one process share the store `memory:`, as in a user's unit test."""
    hold = await stage.acquire()
    other = stage.request(new_client=True, wait_ms=0)
    require(await other.result(), "busy", "while another client held the lock, acquire")
    await hold.release()
    await stage.acquire(new_client=True)


@scenario(16)
async def holder_is_named_after_its_program(stage: Stage) -> None:
    """An operator inspects a held lock, and sees the client's program instead of the agent."""
    await stage.acquire()
    await until(lambda: stage.rival.programs(stage.name), "the holder has no program")

    [shown] = await stage.rival.programs(stage.name)
    expect(
        shown in stage.program_names(),
        f"the holder is shown as {shown!r}, not as the driver's executable, script or main class",
    )


@scenario(17, "mutex", "pools")
async def pool_grants_each_member_once(stage: Stage) -> None:
    """One pool object is acquired until no member is left. The lock `POOL` plays no part."""
    members = ["a", "b", "c", "b"]
    await stage.rival.acquire(stage.name)
    await stage.rival.acquire(f"{stage.name}:a")

    holds = [_request_member(stage, members) for _ in range(2)]
    granted = sorted([await _member_of(stage, hold) for hold in holds])
    expect(granted == ["b", "c"], f"the free members were b and c, but it got {granted}")
    full = _request_member(stage, members, wait_ms=0)
    require(await full.result(), "busy", "acquiring a pool without a free member")

    waiter = _request_member(stage, members)
    await asyncio.wait([waiter.answer], timeout=0.5)
    await stage.rival.release()
    expect(await _member_of(stage, waiter) == "a", "the waiter got a member that was held")

    require(await holds[0].release(), "released", "release")
    await stage.rival.acquire(holds[0].name, "the release did not free the member")
    await stage.unharmed(holds[1], "the release of a member")


def _request_member(stage: Stage, members: list[str], **options: int) -> Hold:
    return stage.request(None, kind="pool", members=members, **options)


async def _member_of(stage: Stage, hold: Hold) -> str:
    """Wait for the grant of a pool. Return its member, whose full name the hold has from now on."""
    grant = await hold.granted()
    hold.name = f"{stage.name}:{grant['member']}"
    expect(grant["name"] == hold.name, "the hold is not named after its member")
    return str(grant["member"])


@scenario(17, "mutex", "pools", "tap")
async def expired_member_is_not_used(stage: Stage) -> None:
    """The grant of one member expires before it arrives. The client must take the other."""
    await stage.rival.acquire(f"{stage.name}:b")
    stage.tap.withhold("acquire", "lost")
    hold = _request_member(stage, ["a", "b"], max_hold_ms=2000)
    await until(stage.tap.withheld, "the client sent no acquire")
    await stage.rival.release()
    await stage.rival.acquire(f"{stage.name}:a")

    stage.tap.resume()

    expect(await _member_of(stage, hold) == "b", "it got a member that another process held")


@scenario(17, "mutex", "pools", "cancel", "tap", "default_ttl")
async def cancellation_frees_the_member(stage: Stage) -> None:
    """A wait for a pool is cancelled while its grant is in flight."""
    stage.tap.withhold("acquire")
    waiter = _request_member(stage, ["a"], cancellable=True)
    await until(stage.tap.withheld, "the client sent no acquire")

    await stage.driver.ask("cancel", hold=waiter.id)
    await asyncio.wait([waiter.answer], timeout=2)
    stage.tap.resume()
    if (await waiter.result())["result"] == "held":
        await waiter.release()

    is_free = await stage.rival.gets(f"{stage.name}:a", stage.ttl / 3)
    expect(is_free, "the lock of a cancelled wait was not free")


@scenario(17, "mutex", "pools", "default_ttl")
async def member_is_freed_after_agent_death(stage: Stage) -> None:
    """The release through the next agent names the member, not the pool."""
    hold = _request_member(stage, ["a"])
    await _member_of(stage, hold)
    await stage.kill_agent()
    await stage.start_agent()
    await until(lambda: _is_lost(hold), "the hold of a dead agent was not lost")

    require(await hold.release(), "lost", "the release of a dead agent's hold")

    expect(await stage.rival.gets(hold.name, stage.ttl / 3), "the release did not free the member")


@scenario(17, "mutex", "pools")
async def detached_member_is_resumed(stage: Stage) -> None:
    """The ticket of a member is that of its mutex."""
    hold = _request_member(stage, ["a"])
    await _member_of(stage, hold)
    ticket = require(await hold.detach(DETACHED), "detached", "detach")["ticket"]
    full = _request_member(stage, ["a"], wait_ms=0)
    require(await full.result(), "busy", "acquiring a pool whose member is detached")

    resumed = stage.resume(ticket)

    expect((await resumed.granted())["name"] == hold.name, "the resumed hold has another name")
    require(await resumed.release(), "released", "the release of a resumed hold")
    await stage.rival.acquire(hold.name, "the release of a resumed hold did not free the member")


@scenario(17, "mutex", "pools", "tap", "default_ttl")
async def pool_grant_needs_a_member(stage: Stage) -> None:
    """A grant without `member` is that of the lock `POOL`, which protects no member."""
    stage.tap.drops_members = True
    ignored = _request_member(stage, ["a"])
    require(await ignored.result(), "unsupported", "a grant without a member")

    is_free = await stage.rival.gets(stage.name, stage.ttl / 3)
    expect(is_free, "a grant without a member was not released")
