//! One acquire of a pool: its turn in the queue, and the pace of its rounds over the members.

use super::pool_queue::{has_costly_requests, reservation};
use super::pool_round::Rounds;
use super::{GuardSet, LockPool};
use crate::driver::{ActiveHold, Driver, PoolWait, WaitLimit};
use crate::error::Error;
use crate::lock::session::SetProgress;
use crate::lock::waits::{Demand, PoolDemand, WaitStart, Waits};
use futures_util::future::{Either, select};
use leasehold_core::{ClaimId, Instant, RequestError};
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// In a pool of this size, a waiter tries [`EARLY_ATTEMPTS`] members before it queues. Such a pool is
/// often mostly free, and its waiters would otherwise get their members one after the other.
const MIN_LARGE_POOL_SIZE: usize = 32;
const EARLY_ATTEMPTS: usize = 2;

/// How long those attempts may take. A waiter makes them only if as much is then left for the queue.
const EARLY_TIMEOUT: Duration = Duration::from_secs(1);

/// The pause between two rounds is the time since the waiter's turn began divided by this, within
/// the limits below. Its time in the queue does not count, or each pause would lengthen the next.
const PAUSE_DIVISOR: u32 = 20;
const MIN_PAUSE_INTERVAL: Duration = Duration::from_millis(5);
const MAX_PAUSE_INTERVAL: Duration = Duration::from_secs(1);

/// The time between two attempts once a round has failed: 200 a second, or 5 if they are costly.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(5);
const COSTLY_ATTEMPT_INTERVAL: Duration = Duration::from_millis(200);

/// In a larger pool, the engine may forget between two rounds that a member is busy. An attempt
/// then takes two requests, so its interval is doubled.
const MAX_SMALL_POOL_SIZE: usize = 100;

/// At its timeout, a waiter tries this many members for each that it needs.
/// One may have become free during its last pause,
/// or the waiter ahead of it may have crashed, and then the pool must not look busy.
const LAST_ROUND_SIZE: usize = 16;

/// How long those attempts may outlast the timeout.
const LAST_ROUND_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) struct MemberSearch<'a> {
    pool: &'a LockPool,
    driver: &'a Arc<Driver>,
    began_at: Instant,
    turn_at: Instant,
    rounds: Rounds,
    attempts: usize,
    /// The claim that holds the pool's queue for this acquire.
    turn: Arc<OnceLock<ClaimId>>,
}

impl MemberSearch<'_> {
    /// Acquires the members within `timeout`. If that is zero, runs one round outside the queue.
    pub(super) async fn run(
        pool: &LockPool,
        timeout: Option<Duration>,
    ) -> Result<Option<GuardSet>, Error> {
        // Invalid options are rejected now, and not only after the wait in the queue.
        pool.template.validate()?;

        let driver = pool.template.session().driver();
        let size = pool.members.names.len();
        // A random start takes few attempts in a pool that is mostly free.
        let start = (driver.runtime().random() % size as u64) as usize;
        let mut search = MemberSearch {
            pool,
            driver,
            began_at: driver.runtime().now(),
            turn_at: driver.runtime().now(),
            rounds: Rounds::new(size, pool.count, start),
            attempts: 0,
            turn: Arc::default(),
        };

        let is_waiting = timeout != Some(Duration::ZERO);
        let report = PoolWait::start(driver, pool.name(), is_waiting);
        let result = search.watch(timeout).await;
        report.finish(&result);
        result
    }

    /// Searches, unless the wait is a deadlock.
    async fn watch(&mut self, timeout: Option<Duration>) -> Result<Option<GuardSet>, Error> {
        let pool = self.pool;
        let turn = Arc::clone(&self.turn);
        let demand = || {
            Demand::Pool(PoolDemand {
                name: pool.name().clone(),
                members: Arc::clone(&pool.members.names),
                checksum: pool.members.checksum,
                count: pool.count,
                queue: pool.queue.resource.clone(),
                turn: Arc::clone(&turn),
            })
        };

        let waits = &pool.template.session().waits;
        let caller = pool.template.caller();
        if Waits::is_under_run(caller, &pool.members.names) {
            Box::pin(waits.check_own_run(caller, demand())).await?;
        }
        if timeout == Some(Duration::ZERO) {
            return self.try_each().await;
        }

        let start = WaitStart {
            caller,
            limit: timeout.map_or(WaitLimit::Forever, WaitLimit::For),
            describe: || (demand(), Vec::new()),
        };
        waits.watch(start, pin!(self.wait(timeout))).await
    }

    async fn try_each(&mut self) -> Result<Option<GuardSet>, Error> {
        let request_timeout = self.pool.template.spec().policy.heartbeat_interval();
        let mut result = Ok(None);
        let mut give_up_at = Instant::FAR;

        while self.rounds.failed == 0 && self.now() < give_up_at {
            let sent_at = self.now();
            match self.try_next(Instant::FAR).await {
                Ok(Some(guards)) => return Ok(Some(guards)),
                Ok(None) => {}
                Err(error) if self.is_final(&error) => return Err(error),
                // Another member may be on a server that is up. But a store that is silent must not
                // cost one timeout per member.
                Err(error) => {
                    give_up_at = give_up_at.min(sent_at + request_timeout);
                    result = Err(error);
                }
            }
        }

        result
    }

    /// Waits for its turn in the queue, and then for its members.
    async fn wait(&mut self, timeout: Option<Duration>) -> Result<Option<GuardSet>, Error> {
        let deadline = timeout.map_or(Instant::FAR, |timeout| self.began_at + timeout);
        let mut limit = timeout.map_or(WaitLimit::Forever, WaitLimit::For);

        let has_time = timeout.is_none_or(|timeout| timeout >= EARLY_TIMEOUT * 2);
        if self.pool.count == 1 && self.size() >= MIN_LARGE_POOL_SIZE && has_time {
            if let Some(guards) = self.try_early().await {
                return Ok(Some(guards));
            }
            if timeout.is_some() {
                limit = WaitLimit::For(deadline.since(self.now()));
            }
        }

        // A waiter that loses its turn continues, since it has waited longest.
        let driver = self.driver;
        let queued = driver.acquire(&self.pool.queue, limit, None, None).await;
        let hold = queued.map_err(|error| error.with_resource(self.pool.name()))?;
        let turn = hold.map(|hold| HiddenHold { driver, hold });
        self.turn_at = self.now();
        if let Some(turn) = &turn {
            self.turn.get_or_init(|| turn.hold.claim);
        }

        // The turn can come after the deadline, if the client first had to reconnect.
        let cutoff = deadline.max(self.turn_at) + LAST_ROUND_TIMEOUT;

        if turn.is_none() {
            // Only the last round remains.
            if self.is_reserved(LAST_ROUND_TIMEOUT / 2).await == Some(true) {
                return Ok(None);
            }
            return self
                .run_rounds(self.turn_at, self.turn_at + LAST_ROUND_TIMEOUT)
                .await;
        }
        if self.pool.count == 1 {
            return self.run_rounds(deadline, cutoff).await;
        }

        let lock = reservation(&self.pool.members, self.pool.template.session());
        let reserve = pin!(async {
            let hold = driver.acquire(&lock, WaitLimit::Forever, None, None).await;
            let _hold = hold.ok().flatten().map(|hold| HiddenHold { driver, hold });
            std::future::pending::<()>().await;
        });
        match select(pin!(self.run_rounds(deadline, cutoff)), reserve).await {
            Either::Left((result, _)) => result,
            Either::Right(((), rounds)) => rounds.await,
        }
    }

    /// Tries a few members, unless the first waiter has reserved the free ones. An error is left for
    /// the queue to report.
    async fn try_early(&mut self) -> Option<GuardSet> {
        if self.is_reserved(EARLY_TIMEOUT).await? {
            return None;
        }

        for _ in 0..EARLY_ATTEMPTS {
            if let Some(guards) = self.try_next(self.began_at + EARLY_TIMEOUT).await.ok()? {
                return Some(guards);
            }
        }
        None
    }

    /// Returns whether the first waiter collects several members, unless the store does not tell.
    async fn is_reserved(&self, timeout: Duration) -> Option<bool> {
        let lock = reservation(&self.pool.members, self.pool.template.session());
        let inspection = pin!(self.driver.inspect(&lock.resource));
        let expiry = pin!(self.driver.runtime().sleep_anywhere(timeout));

        match select(inspection, expiry).await {
            Either::Left((state, _)) => Some(!state.ok()?.holders.is_empty()),
            Either::Right(_) => None,
        }
    }

    /// The last round begins at the `deadline`, and no attempt outlasts the `cutoff`.
    async fn run_rounds(
        &mut self,
        deadline: Instant,
        cutoff: Instant,
    ) -> Result<Option<GuardSet>, Error> {
        let last_round_size = self.size().min(LAST_ROUND_SIZE * self.pool.count);
        let mut was_busy = false;
        let mut max_attempts = usize::MAX;

        loop {
            let sent_at = self.now();
            if sent_at >= deadline {
                max_attempts = max_attempts.min(self.attempts + last_round_size);
            }

            let failure = match self.try_next(cutoff).await {
                Ok(Some(guards)) => return Ok(Some(guards)),
                Ok(None) => None,
                Err(error) if self.is_final(&error) => return Err(error),
                // The cutoff left the store no time to reply, which is no sign of an outage.
                Err(_) if was_busy && self.now() >= cutoff => return Ok(None),
                Err(error) => Some(error),
            };
            was_busy = failure.is_none();

            let next_at = self.next_attempt_at(sent_at, deadline, was_busy);
            if self.attempts >= max_attempts || next_at >= cutoff {
                return failure.map_or(Ok(None), Err);
            }

            let delay = next_at.since(self.now());
            if !delay.is_zero() {
                self.driver.runtime().sleep_anywhere(delay).await;
            }
        }
    }

    /// A pause ends at the `deadline`, but the limit on the rate applies to the last round too.
    fn next_attempt_at(&self, sent_at: Instant, deadline: Instant, was_busy: bool) -> Instant {
        let mut next_at = self.now();
        if self.rounds.holds_members() {
            return next_at;
        }

        // A failure pauses too, so that an outage is not met with a flood of claims.
        if !was_busy || self.rounds.is_at_start() {
            next_at = next_at.max(deadline.min(next_at + self.pause()));
        }
        if self.rounds.failed > 0 {
            next_at = next_at.max(sent_at + self.attempt_interval());
        }
        next_at
    }

    /// Tries the next member as a probe, so that observers count no failed attempt if it is busy.
    /// Returns the members once there are enough.
    async fn try_next(&mut self, cutoff: Instant) -> Result<Option<GuardSet>, Error> {
        let member = &self.pool.members.names[self.rounds.current()];
        let is_probably_busy = self.attempts > 0 && !self.rounds.holds_members();
        self.attempts += 1;

        let template = &self.pool.template;
        let lock = template.to_member(&self.pool.members, member, is_probably_busy);
        let limit = WaitLimit::Probe(cutoff.since(self.now()));
        let set = SetProgress {
            began_at: self.began_at,
            taken: &[],
        };
        match lock.acquire_with(limit, Some(set)).await {
            Ok(guard) => Ok(self.rounds.record(guard)),
            Err(error) => {
                self.rounds.record(None);
                Err(error)
            }
        }
    }

    fn size(&self) -> usize {
        self.pool.members.names.len()
    }

    fn is_final(&self, error: &Error) -> bool {
        error.is_permanent() || self.driver.is_shut_down()
    }

    fn pause(&self) -> Duration {
        let waited = self.now().since(self.turn_at);
        (waited / PAUSE_DIVISOR).clamp(MIN_PAUSE_INTERVAL, MAX_PAUSE_INTERVAL)
    }

    fn attempt_interval(&self) -> Duration {
        let interval = if has_costly_requests(self.pool.template.session()) {
            COSTLY_ATTEMPT_INTERVAL
        } else {
            ATTEMPT_INTERVAL
        };

        if self.size() > MAX_SMALL_POOL_SIZE {
            return interval * 2;
        }
        interval
    }

    fn now(&self) -> Instant {
        self.driver.runtime().now()
    }
}

/// A hold on a pool's queue or reservation, which is released on drop. Unlike a guard, it has no
/// tracing span.
struct HiddenHold<'a> {
    driver: &'a Arc<Driver>,
    hold: Arc<ActiveHold>,
}

impl Drop for HiddenHold<'_> {
    fn drop(&mut self) {
        self.driver.start_release(&self.hold, true);
    }
}
