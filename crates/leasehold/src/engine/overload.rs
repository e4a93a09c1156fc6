//! Keeps a client's waiters out of a queue that they cannot get through.
//!
//! If a queue takes longer than its waiters' timeout, the first waiter is always about to leave.
//! Its grant is then wasted, and its withdrawal competes with the holder's writes. A lock is
//! *overloaded* for a client whose waiters keep doing that. Its new claims are then *restricted*:
//! after a grant they join only a short queue, and after a timeout in the queue they only poll.
//!
//! Other clients may keep the queue long, so a restriction ends by itself. After a backoff, the limit
//! doubles a few times, and is then lifted. Only a timeout *in* the queue starts that again.
//!
//! The driver reports how waits end, and the engine enforces the restriction.

use super::{Operation, Request};
use crate::runtime::{Runtime, Unpoisoned};
use leasehold_core::{ClaimId, Instant, ResourceName};
use rustc_hash::FxHashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// An overload needs so many more timeouts, and so many more wasted writes, than grants.
const OVERLOAD_TIMEOUTS: u32 = 2;
const OVERLOAD_WASTED_WRITES: u32 = 2;

/// The waiters of a short queue need fewer than so many turns of the whole lock.
const SHORT_QUEUE_TURNS: u32 = 2;

const MIN_BACKOFF_DELAY: Duration = Duration::from_secs(1);
/// The longest backoff grows from the first to the second, so that a single burst costs little.
const INITIAL_MAX_BACKOFF_DELAY: Duration = Duration::from_millis(2500);
const MAX_BACKOFF_DELAY: Duration = Duration::from_secs(5);

/// How many limits follow the backoff, each twice as high as the last.
const RECOVERY_STEPS: u32 = 4;
const MIN_STEP_INTERVAL: Duration = Duration::from_secs(1);

/// How long after a wasted write and the recovery from it timeouts still count as harmful.
const SUSPICION_TIMEOUT: Duration = Duration::from_secs(15);

/// A lock's history is kept for so long after its last timeout or failed write.
const HISTORY_TTL: Duration = Duration::from_secs(30);

/// The overloads of one client. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Overloads(Arc<Mutex<OverloadTable>>);

#[derive(Debug, Default)]
struct OverloadTable {
    locks: FxHashMap<ResourceName, LockHistory>,
    /// Above this size, expired histories are removed.
    prune_at: usize,
    restrictions: FxHashMap<ClaimId, Restriction>,
}

#[derive(Debug)]
struct Restriction {
    turns: u32,
    ends_at: Instant,
}

/// A wait that has timed out or was cancelled in the store's queue.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct AbandonedWait {
    pub(crate) timeout: Duration,
    /// Shorter than the timeout after a cancellation.
    pub(crate) waited: Duration,
}

#[derive(Debug, Default)]
struct LockHistory {
    timeouts: u32,
    wasted_writes: u32,
    last_wait: AbandonedWait,
    /// True if the client has got a grant since its last timeout in the queue.
    is_served: bool,
    overloaded_since: Option<Instant>,
    backoff_until: Option<Instant>,
    /// Until then, one timeout in the queue is enough to show that the overload continues.
    suspected_until: Option<Instant>,
    seen_busy_at: Option<Instant>,
    expires_at: Option<Instant>,
}

impl Overloads {
    /// Decides on a new claim. If it is restricted, returns how long it will probably wait.
    pub(crate) fn restrict(
        &self,
        name: &ResourceName,
        claim: ClaimId,
        timeout: Duration,
        now: Instant,
    ) -> Option<Duration> {
        let mut table = self.0.locked();
        let lock = table.locks.get(name)?;
        if lock.is_patient(timeout) {
            return None;
        }

        // A caller that might have cancelled proves to be patient by waiting longer.
        let waited = lock.last_wait.waited;
        let restriction = Restriction {
            turns: lock.turn_limit(now)?,
            ends_at: now + patient_timeout(waited),
        };
        table.restrictions.insert(claim, restriction);
        Some(waited.min(timeout))
    }

    /// A restricted claim may join only a queue whose waiters need fewer turns of the whole lock.
    /// After its first request, it has too little time left for any queue.
    pub(crate) fn turn_limit(&self, request: &Request, now: Instant) -> Option<u32> {
        let table = self.0.locked();
        let restriction = table.restrictions.get(&request.claim)?;
        match request.operation {
            _ if restriction.ends_at <= now => None,
            Operation::Claim(options) if options.first => Some(restriction.turns),
            _ => Some(0),
        }
    }

    /// Lifts the restriction of a claim that a patient task now shares. True if it had one.
    pub(crate) fn lift_if_patient(
        &self,
        name: &ResourceName,
        claim: ClaimId,
        timeout: Duration,
    ) -> bool {
        let mut table = self.0.locked();
        let is_patient = table
            .locks
            .get(name)
            .is_some_and(|lock| lock.is_patient(timeout));
        is_patient && table.restrictions.remove(&claim).is_some()
    }

    pub(crate) fn forget(&self, claim: ClaimId) {
        self.0.locked().restrictions.remove(&claim);
    }

    pub(crate) fn on_grant(&self, name: &ResourceName) {
        if let Some(lock) = self.0.locked().locks.get_mut(name) {
            lock.timeouts = lock.timeouts.saturating_sub(1);
            lock.wasted_writes = lock.wasted_writes.saturating_sub(1);
            lock.is_served = true;
        }
    }

    pub(crate) fn on_timeout(&self, name: &ResourceName, wait: AbandonedWait, runtime: &Runtime) {
        let now = runtime.now();
        let mut table = self.0.locked();
        let lock = table.history(name, now);

        lock.timeouts = (lock.timeouts + 1).min(OVERLOAD_TIMEOUTS);
        lock.last_wait = wait;
        lock.is_served = false;
        if lock.suspected_until > Some(now) {
            lock.back_off(runtime);
        }
    }

    /// Records a grant that no task has taken, or a withdrawal that has competed with other writes.
    pub(crate) fn on_wasted_write(&self, name: &ResourceName, runtime: &Runtime) {
        let now = runtime.now();
        let mut table = self.0.locked();
        let lock = table.history(name, now);

        lock.wasted_writes = (lock.wasted_writes + 1).min(OVERLOAD_WASTED_WRITES);
        let is_harmful =
            lock.timeouts == OVERLOAD_TIMEOUTS && lock.wasted_writes == OVERLOAD_WASTED_WRITES;
        if is_harmful || lock.suspected_until > Some(now) {
            let recovery = lock.last_wait.waited * (RECOVERY_STEPS + 1);
            lock.suspected_until = Some(now + recovery + SUSPICION_TIMEOUT);
            lock.back_off(runtime);
        }
    }

    /// Records that the store has shown the lock as busy to a request that may delay later ones.
    pub(crate) fn on_busy(&self, name: &ResourceName, now: Instant) {
        self.0.locked().history(name, now).seen_busy_at = Some(now);
    }

    /// True if the lock was overloaded recently.
    pub(crate) fn is_suspected(&self, name: &ResourceName, now: Instant) -> bool {
        let table = self.0.locked();
        table
            .locks
            .get(name)
            .is_some_and(|lock| lock.suspected_until > Some(now))
    }

    pub(crate) fn was_busy_since(&self, name: &ResourceName, start: Instant) -> bool {
        let table = self.0.locked();
        table
            .locks
            .get(name)
            .is_some_and(|lock| lock.seen_busy_at >= Some(start))
    }
}

impl OverloadTable {
    fn history(&mut self, name: &ResourceName, now: Instant) -> &mut LockHistory {
        if self.locks.len() > self.prune_at {
            self.locks.retain(|_, lock| !lock.is_expired(now));
            self.prune_at = self.locks.len() * 2;
        }

        let lock = self.locks.entry(name.clone()).or_default();
        if lock.is_expired(now) {
            *lock = LockHistory::default();
        }
        lock.expires_at = Some(now + HISTORY_TTL);
        lock
    }
}

impl LockHistory {
    fn back_off(&mut self, runtime: &Runtime) {
        let now = runtime.now();
        let age = now.since(*self.overloaded_since.get_or_insert(now));
        let max_delay = MAX_BACKOFF_DELAY.min(INITIAL_MAX_BACKOFF_DELAY + age);

        // Clients notice an overload together, and must not all return at once.
        let jitter = (max_delay - MIN_BACKOFF_DELAY) / 1000 * (runtime.random() % 1000) as u32;
        self.backoff_until = Some(now + MIN_BACKOFF_DELAY + jitter);
    }

    /// `None` if new claims are not restricted.
    fn turn_limit(&self, now: Instant) -> Option<u32> {
        let backoff_until = self.backoff_until?;
        if now < backoff_until {
            return Some(if self.is_served { SHORT_QUEUE_TURNS } else { 0 });
        }

        // It takes a whole wait to find out that a limit is too high.
        let interval = self.last_wait.waited.max(MIN_STEP_INTERVAL);
        let step = now.since(backoff_until).as_micros() / interval.as_micros();
        (step < RECOVERY_STEPS.into()).then(|| SHORT_QUEUE_TURNS << step)
    }

    fn is_expired(&self, now: Instant) -> bool {
        self.expires_at.max(self.suspected_until) <= Some(now)
    }

    fn is_patient(&self, timeout: Duration) -> bool {
        timeout > patient_timeout(self.last_wait.timeout)
    }
}

/// A waiter with a longer timeout than this outlasts those ahead of it.
fn patient_timeout(timeout: Duration) -> Duration {
    timeout.saturating_add(timeout / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WAIT: AbandonedWait = AbandonedWait {
        timeout: Duration::from_secs(60),
        waited: Duration::from_secs(60),
    };

    /// Plays timeouts (`t`), wasted writes (`w`) and grants (`g`), and starts a claim.
    fn is_restricted_after(events: &str, timeout: Duration, delay: Duration) -> bool {
        let runtime = Runtime::with_thread("overload").unwrap();
        let name = ResourceName::new("a").unwrap();
        let overloads = Overloads::default();

        for event in events.chars() {
            match event {
                't' => overloads.on_timeout(&name, WAIT, &runtime),
                'w' => overloads.on_wasted_write(&name, &runtime),
                _ => overloads.on_grant(&name),
            }
        }
        overloads
            .restrict(&name, ClaimId::new(1, 1), timeout, runtime.now() + delay)
            .is_some()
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
}
