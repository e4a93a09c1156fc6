"""Enters a lock inside of Django's `atomic()`, whose transaction may still keep an earlier hold."""

from collections.abc import Callable
from dataclasses import dataclass
from math import inf

from . import _django as django
from . import _flows as flows
from ._flows import Connect
from ._held import Held
from ._hold import Hold
from ._options import Terms, fields
from ._protocol import Message, now
from ._scope import Scope
from ._section import Section
from ._threads import Flow

_TIMEOUT_REASON = (
    "this transaction has written or locked a row, so it may be in a deadlock: retry it, take the "
    "locks outside of atomic(), or set a longer timeout"
)


@dataclass(frozen=True)
class AtomicEntry:
    """One blocking acquire in a thread that has open transactions."""

    scope: Scope
    kind: Message
    terms: Terms
    section: Section
    connect: Connect
    acquire: Callable[[Message], Flow[bool]]
    """Sends a request for the section, as outside of a transaction."""

    def run(
        self, name: str, request: Message, transactions: list[django.OuterTransaction]
    ) -> Flow[bool]:
        """Give the section its hold. Return whether the lock was granted in time."""
        until = now() + request.get("wait_ms", inf) / 1000
        kept = (each.find_kept(self.scope.pool, self.kind, until) for each in transactions)
        can_wait_forever = "wait_ms" not in request and "ticket" not in request

        if hold := next(filter(None, kept), None):
            # Another permit or member may be free before the cooldown of the kept one is over.
            cooldown = max(hold.cooldown_end - now(), 0.0)
            may_be_free = cooldown > 0 and ("members" in request or not hold.is_exclusive())
            attempt = self.acquire(request | fields({"timeout": cooldown}))
            if not (may_be_free and (yield from attempt)):
                yield from self._reenter(hold, request)
        elif can_wait_forever and any(each.has_locked_rows for each in transactions):
            yield from self._acquire_or_give_up(name, request)
        elif not (yield from self.acquire(request)):
            return False

        for transaction in transactions:
            transaction.watch(self.section.held._hold, self.kind)
        return True

    def _reenter(self, hold: Hold, request: Message) -> Flow[None]:
        """Give the section a hold that a transaction has kept after an earlier block."""
        # `min_hold` keeps this transaction out too.
        if (cooldown := hold.cooldown_end - now()) > 0:
            yield cooldown

        section = self.section
        section.hold = hold
        hold.withdraw_release()
        yield from hold.check(0.0)

        hold.sections.add(section)
        section.held = Held(hold)
        if "max_hold_ms" in request:
            yield from hold.set_max_hold(request["max_hold_ms"] / 1000)
        if min_hold := self.terms.get("min_hold"):
            yield from section.held._set_min_hold(min_hold)

        if self.terms.get("reentrant"):
            self.scope.reentrant.add(section.owner(), self.kind, section.held)
        if callback := self.terms.get("on_lost"):
            hold.on_lost(callback, is_option=True)

    def _acquire_or_give_up(self, name: str, request: Message) -> Flow[None]:
        """Raise `Busy` even for `acquire()`, whose caller expects no timeout and tests nothing."""
        request = request | fields({"timeout": django.ACQUIRE_TIMEOUT})
        if (yield from self.acquire(request)):
            return

        pool = self.scope.pool
        error = yield from flows.busy(pool, self.connect, name, request, self.section.refusal)
        error.args = (f"{error}; {_TIMEOUT_REASON}",)
        raise error
