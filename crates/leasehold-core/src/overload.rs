//! Detects that a client's waiters cannot get through a lock's queue, and keeps new ones out of it.
//!
//! If a queue takes longer than its waiters' timeout, the first waiter is always about to leave.
//! Its grant is then wasted, and its withdrawal competes with the holder's writes. A lock is
//! *overloaded* for a client whose waiters keep doing that. Its new claims are then *restricted*:
//! after a grant they join only a short queue, and after a timeout in the queue they only poll.
//! They may always join a [harmless](Restriction::harmless_len) queue.
//!
//! Other clients may keep the queue long, so a restriction ends by itself. After a backoff, the limit
//! doubles a few times, and is then lifted. Only a timeout *in* the queue starts that again.

use crate::{Instant, Operation};
use core::time::Duration;

/// An overload needs so many more timeouts, and so many more wasted writes, than grants.
const OVERLOAD_TIMEOUTS: u32 = 2;
const OVERLOAD_WASTED_WRITES: u32 = 2;

/// The waiters of a short queue need fewer than so many turns of the whole lock.
const SHORT_QUEUE_TURNS: u32 = 2;

const HARMLESS_WRITES_PER_ENTRY: u32 = 20;

const MIN_BACKOFF_DELAY: Duration = Duration::from_secs(1);
/// The longest backoff grows from the first to the second, so that a single burst costs little.
/// If it did not grow, a busy client would lose its turns in a lasting overload.
const INITIAL_MAX_BACKOFF_DELAY: Duration = Duration::from_millis(2500);
const MAX_BACKOFF_DELAY: Duration = Duration::from_secs(5);

/// How many limits follow the backoff, each twice as high as the last. Without them, all waiters
/// would return at once, and readers or writers would starve.
const RECOVERY_STEPS: u32 = 4;
const MIN_STEP_INTERVAL: Duration = Duration::from_secs(1);

/// How long after a wasted write and the recovery from it timeouts still count as harmful.
const SUSPICION_TIMEOUT: Duration = Duration::from_secs(15);

/// What one client has seen of the waits for one lock.
#[derive(Debug, Default)]
pub struct LockHistory {
    timeouts: u32,
    wasted_writes: u32,
    last_wait: AbandonedWait,
    /// True if the client has got a grant since its last timeout in the queue.
    is_served: bool,
    overload: Option<Overload>,
}

/// A wait that has timed out or was cancelled in the store's queue.
#[derive(Clone, Copy, Debug, Default)]
pub struct AbandonedWait {
    /// How long its caller was prepared to wait.
    pub timeout: Duration,
    /// Shorter than the timeout after a cancellation.
    pub waited: Duration,
}

/// Limits the queues that a claim may join.
#[derive(Clone, Copy, Debug)]
pub struct Restriction {
    turns: u32,
    /// When the claim will probably time out or be cancelled.
    pub gives_up_at: Instant,
    /// From then on, the claim joins any queue.
    pub ends_at: Instant,
}

#[derive(Clone, Copy, Debug)]
struct Overload {
    began_at: Instant,
    backoff_until: Instant,
    /// Until then, one timeout in the queue is enough to show that the overload continues.
    suspected_until: Instant,
}

/// An overload begins with `Polling`, and passes through the later states back to `Normal`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Normal,
    /// In the backoff, after a timeout in the queue.
    Polling,
    /// In the backoff, after a grant.
    ShortQueue,
    Recovering {
        step: u32,
    },
}

impl LockHistory {
    /// Decides on a new claim whose caller waits for `timeout`.
    pub fn restriction(&self, now: Instant, timeout: Duration) -> Option<Restriction> {
        if self.is_patient(timeout) {
            return None;
        }

        let turns = match self.state(now) {
            State::Normal => return None,
            State::Polling => 0,
            State::ShortQueue => SHORT_QUEUE_TURNS,
            State::Recovering { step } => SHORT_QUEUE_TURNS << step,
        };

        // A caller that might have cancelled proves to be patient by waiting longer.
        let waited = self.last_wait.waited;
        Some(Restriction {
            turns,
            gives_up_at: now + waited.min(timeout),
            ends_at: now + patient_timeout(waited),
        })
    }

    /// True if a waiter with this timeout outlasts those ahead of it, and so is never restricted.
    /// Outside the queue, it would lose a turn that it could have had.
    pub fn is_patient(&self, timeout: Duration) -> bool {
        timeout > patient_timeout(self.last_wait.timeout)
    }

    /// True if the lock was overloaded recently.
    pub fn is_suspected(&self, now: Instant) -> bool {
        self.suspected_overload(now).is_some()
    }

    /// Records that a task has got the lock.
    pub fn on_grant(&mut self) {
        self.timeouts = self.timeouts.saturating_sub(1);
        self.wasted_writes = self.wasted_writes.saturating_sub(1);
        self.is_served = true;
    }

    /// Records a timeout in the queue. `random` is called only if the client backs off.
    pub fn on_timeout(&mut self, now: Instant, wait: AbandonedWait, random: impl FnOnce() -> u64) {
        self.timeouts = (self.timeouts + 1).min(OVERLOAD_TIMEOUTS);
        self.last_wait = wait;
        self.is_served = false;
        if let Some(overload) = self.suspected_overload(now) {
            self.back_off(now, overload.suspected_until, random());
        }
    }

    /// Records a grant that no task has taken, or a withdrawal that has competed with other writes.
    /// `random` is called only if the client backs off.
    pub fn on_wasted_write(&mut self, now: Instant, random: impl FnOnce() -> u64) {
        self.wasted_writes = (self.wasted_writes + 1).min(OVERLOAD_WASTED_WRITES);

        let is_harmful =
            self.timeouts == OVERLOAD_TIMEOUTS && self.wasted_writes == OVERLOAD_WASTED_WRITES;
        if is_harmful || self.is_suspected(now) {
            let recovery = self.last_wait.waited * (RECOVERY_STEPS + 1);
            self.back_off(now, now + recovery + SUSPICION_TIMEOUT, random());
        }
    }

    fn back_off(&mut self, now: Instant, suspected_until: Instant, random: u64) {
        let ongoing = self.suspected_overload(now);
        let began_at = ongoing.map_or(now, |overload| overload.began_at);
        let max_delay = MAX_BACKOFF_DELAY.min(INITIAL_MAX_BACKOFF_DELAY + now.since(began_at));

        // Clients notice an overload together, and must not all return at once.
        let jitter = (max_delay - MIN_BACKOFF_DELAY) / 1000 * (random % 1000) as u32;
        self.overload = Some(Overload {
            began_at,
            backoff_until: now + MIN_BACKOFF_DELAY + jitter,
            suspected_until,
        });
    }

    fn state(&self, now: Instant) -> State {
        let Some(overload) = self.overload else {
            return State::Normal;
        };
        if now < overload.backoff_until && self.is_served {
            return State::ShortQueue;
        }
        if now < overload.backoff_until {
            return State::Polling;
        }

        // It takes a whole wait to find out that a limit is too high.
        let interval = self.last_wait.waited.max(MIN_STEP_INTERVAL);
        match now.since(overload.backoff_until).div_duration_f64(interval) as u32 {
            step @ ..RECOVERY_STEPS => State::Recovering { step },
            _ => State::Normal,
        }
    }

    fn suspected_overload(&self, now: Instant) -> Option<Overload> {
        self.overload.filter(|last| now < last.suspected_until)
    }
}

fn patient_timeout(timeout: Duration) -> Duration {
    timeout.saturating_add(timeout / 2)
}

impl Restriction {
    /// A queue is *short* if its waiters need fewer turns of the whole lock. After its first
    /// request, a claim has too little time left for any turn.
    pub fn turn_limit(self, operation: Operation) -> u32 {
        match operation {
            Operation::Claim(options) if options.first => self.turns,
            _ => 0,
        }
    }

    /// A queue of so many entries is *harmless*, and any request may join it: even if they all
    /// time out, their withdrawals leave the store mostly idle. Without this, callers would stay
    /// outside for seconds after a burst.
    pub fn harmless_len(self, write_time: Duration, now: Instant) -> u32 {
        let time_left = self.gives_up_at.since(now);
        time_left.div_duration_f64(write_time * HARMLESS_WRITES_PER_ENTRY) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Instant = Instant::from_nanos(0);

    const WAIT: AbandonedWait = AbandonedWait {
        timeout: Duration::from_mins(1),
        waited: Duration::from_mins(1),
    };

    /// Plays timeouts (`t`), wasted writes (`w`) and grants (`g`), with the longest backoff.
    fn play(history: &mut LockHistory, now: Instant, events: &str) {
        for event in events.chars() {
            match event {
                't' => history.on_timeout(now, WAIT, || 999),
                'w' => history.on_wasted_write(now, || 999),
                _ => history.on_grant(),
            }
        }
    }

    fn is_restricted_after(events: &str, timeout: Duration, delay: Duration) -> bool {
        let mut history = LockHistory::default();
        play(&mut history, START, events);
        history.restriction(START + delay, timeout).is_some()
    }

    #[test]
    fn overload_needs_repeated_timeouts_that_do_harm() {
        for (events, expected) in [
            ("twtwtw", true),
            ("twwwww", false),
            ("tttttt", false),
            ("twgtwgtwgtw", false),
        ] {
            assert_eq!(
                is_restricted_after(events, WAIT.timeout, Duration::ZERO),
                expected,
                "{events}"
            );
        }
    }

    #[test]
    fn patient_and_later_claims_are_not_restricted() {
        let recovery = MAX_BACKOFF_DELAY + WAIT.waited * RECOVERY_STEPS;

        assert!(!is_restricted_after(
            "twtwtw",
            WAIT.timeout * 2,
            Duration::ZERO
        ));
        assert!(!is_restricted_after("twtwtw", WAIT.timeout, recovery));
    }

    #[test]
    fn only_a_lasting_overload_lengthens_the_backoff() {
        let is_polling_after = |pause: Duration| {
            let mut history = LockHistory::default();
            play(&mut history, START, "twtw");
            play(&mut history, START + pause, "twtw");
            history.state(START + pause + INITIAL_MAX_BACKOFF_DELAY) == State::Polling
        };
        let suspicion = WAIT.waited * (RECOVERY_STEPS + 1) + SUSPICION_TIMEOUT;

        assert!(is_polling_after(suspicion / 2));
        assert!(!is_polling_after(suspicion));
    }
}
