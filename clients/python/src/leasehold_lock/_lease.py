"""The state machine of one hold. It does no I/O and reads no clock.

    WAITING ─ grant ─▶ HELD ─ release ─▶ RELEASING ─ response ─▶ RELEASED
       └────────────────┴────── lose ───────┴───────────────────▶ LOST

RELEASED and LOST are final. The cited rules are those of `suites/conformance/rules.md`.

The agent renews the lock in the store. The client only learns the new deadline, from the response
to a `check`. A watched hold sends checks on a timer, which is called refreshing, and other holds
only when the user asks. Instants and durations are in seconds.
"""

from math import inf

WAITING = "waiting"
HELD = "held"
RELEASING = "releasing"
RELEASED = "released"
LOST = "lost"

CHECK_TIMEOUT = 0.2
"""How many seconds a check waits before the last known deadline decides."""

LATE_CHECK_TIMEOUT = 2.0
"""The check timeout of a hold that is not refreshed, once that deadline has passed.

Its caller does no work meanwhile, and only the agent knows whether the lock was renewed. With a
shorter timeout, a busy host would lose healthy locks.
"""

_MIN_REFRESH_INTERVAL = 0.01
"""The shortest time between two refreshes, in seconds."""


class Lease:
    """What a client knows about one hold."""

    def __init__(self) -> None:
        self.state = WAITING
        self.deadline = self._max_hold_start = self._confirmed_request_at = 0.0
        self.reason = self.why = ""
        self.is_granted = False
        """Whether user code has got it. A loss before that only makes it queue again."""
        self.is_watched = False
        """Whether the client reports a loss by itself, and thus calls `tick`."""
        self.due = inf
        """When a watched hold is refreshed or expires."""

        self.max_hold = inf
        """The limit on the whole hold. The agent enforces it, not this class."""
        self.silence: float | None = None
        """The option `silence` of a synchronous hold: it is lost if it is not checked for so long.

        Such a hold is never refreshed, since only the user's own checks show that the work goes on.
        """
        self._is_check_pending = False

    def left(self, now: float) -> float:
        """Return for how many seconds the lock is guaranteed to be held."""
        return self.deadline - now if self.state is HELD and now < self.deadline else 0.0

    def grant(self, sent: float, duration: float, now: float) -> None:
        """Apply the response to the `acquire`. A deadline counts from the request (rule 1)."""
        if self.state is WAITING:
            self.deadline = sent + duration
            self._confirmed_request_at = sent
            self._max_hold_start = now
            self.state = HELD

    def confirm(self, sent: float, duration: float, now: float) -> None:
        """Apply the response to a `check`. No response revives a hold (rule 5)."""
        if self.state is not HELD:
            return
        if duration <= 0:
            self.expire(now)
        elif sent >= self._confirmed_request_at:  # or else a later check has been applied already
            self.deadline = sent + duration
            self._confirmed_request_at = sent
            self._is_check_pending = False
            self._plan(sent)

    def start_watching(self) -> None:
        """Have `tick` called from now on."""
        if not self.is_watched and not self._is_check_pending:
            self._plan(max(self._max_hold_start, self._confirmed_request_at))
        self.is_watched = True

    def _plan(self, start: float) -> None:
        """Refresh after a third of the remaining time, which is not the TTL (rule 2)."""
        if self.silence is not None:
            self.due = max(self.deadline, start + self.silence)
        else:
            self.due = start + max((self.deadline - start) / 3, _MIN_REFRESH_INTERVAL)

    def reset_max_hold(self, max_hold: float, now: float) -> None:
        """Replace `max_hold`, counted from now."""
        self.max_hold = max_hold
        self._max_hold_start = now

    def ends(self) -> float:
        """Return when `max_hold` is over, or a little later."""
        return self._max_hold_start + self.max_hold

    def tick(self, now: float) -> bool:
        """Let time pass for a watched hold. Return whether to send a `check` now."""
        if self.state is not HELD:
            return False

        # Send no check if one is unanswered, if `silence` forbids it, or if the deadline comes
        # first. Only the expiry is left to detect.
        if self._is_check_pending or self.silence is not None or self.due >= self.deadline:
            if now >= self.next_tick():
                self.expire(now)
            return False

        # Refresh early by up to an eighth of the time from `due` to the deadline, so that one timer
        # serves many holds.
        if now < self.due - (self.deadline - self.due) / 8:
            return False

        # The response is due by the deadline. If that has already passed, a pause has kept the
        # client from asking, and the lock may well have been renewed: wait briefly (rule 4).
        self.due = self.deadline if now < self.deadline else now + CHECK_TIMEOUT
        self._is_check_pending = True
        return True

    def next_tick(self) -> float:
        """Return when `tick` has something to do."""
        if self.state is not HELD or not self.is_watched:
            return inf
        # In these two cases `due` is the time of the expiry, which may be after the deadline.
        is_exact = self._is_check_pending or self.silence is not None
        return self.due if is_exact else min(self.due, self.deadline)

    def check_timeout(self, now: float) -> float:
        """Return how many seconds the user's own `check` waits for its response."""
        left = self.left(now)
        if self.is_watched and self.silence is None:
            return min(CHECK_TIMEOUT, left or CHECK_TIMEOUT)
        if self._is_check_pending:
            return min(CHECK_TIMEOUT, left)
        return CHECK_TIMEOUT if left else LATE_CHECK_TIMEOUT

    def miss(self, now: float) -> None:
        """Note that the user's `check` got no response in time: the last known deadline decides."""
        if not self._is_check_pending and self.silence is None:
            self.due = self.deadline
        self._is_check_pending = True
        if now >= self.deadline:
            self.expire(now)

    def release(self) -> None:
        """Stop holding. The agent's response may still show that the lock was lost before."""
        if self.state is HELD:
            self.state = RELEASING
        elif self.state is WAITING:
            self.state = RELEASED

    def settle(self, was_held: bool, now: float) -> None:
        """Complete a release."""
        if not was_held:
            self.expire(now)
        elif self.state is RELEASING:
            self.state = RELEASED

    def expire(self, now: float) -> None:
        """Lose the hold without a message from the agent that says why."""
        # `ends` can be slightly later than the agent's own limit, so allow a margin.
        if now >= self.ends() - 5 * _MIN_REFRESH_INTERVAL:
            self.lose("max_hold", "its max_hold is over")
        elif self.silence is not None and now >= self._confirmed_request_at + self.silence:
            self.lose("silence", "it was not checked in time")
        elif self._is_check_pending:
            self.lose("expired", "the agent did not confirm it before its deadline")
        else:
            self.lose("expired", "its lease has expired")

    def lose(self, reason: str, why: str) -> None:
        """Lose the hold, unless it is over already."""
        if self.state is not LOST and self.state is not RELEASED:
            self.reason = reason
            self.why = why
            self.state = LOST

    def announce(self) -> None:
        """Notify the user of the loss. A subclass does that, once."""

    def abandon(self) -> None:
        """Give the request up. A subclass notifies the agent."""
