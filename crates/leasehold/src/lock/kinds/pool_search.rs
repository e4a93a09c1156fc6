//! One acquire of a pool: its turn in the queue, and its rounds over the members.
//!
//! A *round* tries each member once, without waiting. Members are tried one at a time, so the
//! search never has a second one to give back.

use super::pool::{LockPool, has_costly_requests};
use crate::driver::{ActiveHold, Driver, WaitLimit};
use crate::error::Error;
use crate::lock::guard::Guard;
use leasehold_core::{Instant, RequestError};
use std::sync::Arc;
use std::time::Duration;

/// The pause between two rounds is the time waited so far divided by this, within the limits below.
const PAUSE_DIVISOR: u32 = 20;
const MIN_PAUSE_INTERVAL: Duration = Duration::from_millis(20);
const MAX_PAUSE_INTERVAL: Duration = Duration::from_secs(1);

/// The time between two attempts once a round has failed: 200 a second, or 5 if they are costly.
const ATTEMPT_INTERVAL: Duration = Duration::from_millis(5);
const COSTLY_ATTEMPT_INTERVAL: Duration = Duration::from_millis(200);

/// In a larger pool, the engine may forget between two rounds that a member is busy. An attempt
/// then takes two requests, so its interval is doubled.
const MAX_SMALL_POOL_SIZE: usize = 100;

/// A waiter tries this many members at its timeout. One may have become free during its last pause,
/// or the waiter ahead of it may have crashed, and then the pool must not look busy.
const LAST_ROUND_SIZE: usize = 16;

/// How long those attempts may outlast the timeout.
const LAST_ROUND_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) struct MemberSearch<'a> {
    pool: &'a LockPool,
    driver: &'a Arc<Driver>,
    began_at: Instant,
    /// The index of the first member to try. It is random, so that a pool that is mostly free takes
    /// few attempts.
    start: usize,
    attempts: usize,
}

impl<'a> MemberSearch<'a> {
    /// Rejects invalid options now, and not only after the wait in the queue.
    pub(super) fn new(pool: &'a LockPool) -> Result<MemberSearch<'a>, Error> {
        pool.template.validate()?;

        let driver = pool.template.session().driver();
        Ok(MemberSearch {
            pool,
            driver,
            began_at: driver.runtime().now(),
            start: (driver.runtime().random() % pool.members.len() as u64) as usize,
            attempts: 0,
        })
    }

    /// Runs one round, outside the queue.
    pub(super) async fn try_each(mut self) -> Result<Option<Guard>, Error> {
        let request_timeout = self.pool.template.spec().policy.heartbeat_interval();
        let mut result = Ok(None);
        let mut give_up_at = Instant::FAR;

        while self.attempts < self.pool.members.len() && self.now() < give_up_at {
            let sent_at = self.now();
            match self.try_next(Instant::FAR).await {
                Ok(Some(guard)) => return Ok(Some(guard)),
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

    /// Waits for its turn in the queue, and then for a member.
    pub(super) async fn wait(mut self, timeout: Option<Duration>) -> Result<Option<Guard>, Error> {
        let limit = timeout.map_or(WaitLimit::Forever, WaitLimit::For);
        let deadline = timeout.map_or(Instant::FAR, |timeout| self.began_at + timeout);

        let queued = self.driver.acquire(&self.pool.queue, limit, None).await;
        let hold = queued.map_err(|error| error.with_resource(self.pool.name()))?;
        // A waiter that loses its turn continues, since it has waited longest.
        let turn = hold.map(|hold| QueueTurn {
            driver: self.driver,
            hold,
        });

        // Without a turn, only the last round remains.
        let deadline = if turn.is_some() { deadline } else { self.now() };
        self.run_rounds(deadline).await
    }

    async fn run_rounds(&mut self, deadline: Instant) -> Result<Option<Guard>, Error> {
        let size = self.pool.members.len();
        // The turn can come after the deadline, if the client first had to reconnect.
        let cutoff = deadline.max(self.now()) + LAST_ROUND_TIMEOUT;
        let mut was_busy = false;
        let mut max_attempts = usize::MAX;

        loop {
            let sent_at = self.now();
            if sent_at >= deadline {
                max_attempts = max_attempts.min(self.attempts + size.min(LAST_ROUND_SIZE));
            }

            let failure = match self.try_next(cutoff).await {
                Ok(Some(guard)) => return Ok(Some(guard)),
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
        let size = self.pool.members.len();
        let mut next_at = self.now();

        // A failure pauses too, so that an outage is not met with a flood of claims.
        if !was_busy || self.attempts.is_multiple_of(size) {
            next_at = next_at.max(deadline.min(next_at + self.pause()));
        }
        if self.attempts >= size {
            next_at = next_at.max(sent_at + self.attempt_interval());
        }
        next_at
    }

    /// Tries the next member as a probe, so that observers count no failed attempt if it is busy.
    async fn try_next(&mut self, cutoff: Instant) -> Result<Option<Guard>, Error> {
        let members = &self.pool.members;
        let member = &members[(self.start + self.attempts) % members.len()];
        self.attempts += 1;

        let lock = self.pool.template.to_member(self.pool.name(), member);
        let limit = WaitLimit::Probe(cutoff.since(self.now()));
        lock.acquire_with(limit, Some(self.began_at)).await
    }

    fn is_final(&self, error: &Error) -> bool {
        error.is_permanent() || self.driver.is_shut_down()
    }

    fn pause(&self) -> Duration {
        let waited = self.now().since(self.began_at);
        (waited / PAUSE_DIVISOR).clamp(MIN_PAUSE_INTERVAL, MAX_PAUSE_INTERVAL)
    }

    fn attempt_interval(&self) -> Duration {
        let interval = if has_costly_requests(self.pool.template.session()) {
            COSTLY_ATTEMPT_INTERVAL
        } else {
            ATTEMPT_INTERVAL
        };

        if self.pool.members.len() > MAX_SMALL_POOL_SIZE {
            return interval * 2;
        }
        interval
    }

    fn now(&self) -> Instant {
        self.driver.runtime().now()
    }
}

/// The hold on a pool's queue, which is released on drop. Unlike a guard, it has no tracing span.
struct QueueTurn<'a> {
    driver: &'a Arc<Driver>,
    hold: Arc<ActiveHold>,
}

impl Drop for QueueTurn<'_> {
    fn drop(&mut self) {
        self.driver.start_release(&self.hold, true);
    }
}
