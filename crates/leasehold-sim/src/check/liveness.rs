//! Checks for lost locks, slow recovery and excessive requests while the store is healthy.
//!
//! Each `check_` method looks at one *attempt*, the record of one job, and its *contenders*, the
//! other attempts on its lock. It returns the time and the text of a violation, or `None` if the
//! check passes or something excuses it. Most numbers come from `docs/reference/timing.md`.
//!
//! A *job* is one acquire of a simulated client (a *host*), with its work and release. `slack` is
//! the time allowed for the requests of one operation. The *HTTP stores* are object storage and
//! Kubernetes. Factors close to 1 allow for clock drift, and 1.1 for the jitter of heartbeats.

use super::health::max_blocking_time;
use super::{Breach, Checker, MAX_TIME, SECOND, overlap};
use crate::history::{AcquireOutcome, Attempt};
use crate::scenario::{Job, LockKind, StoreKind};
use leasehold::LossReason;
use std::time::Duration;

/// On object storage and Kubernetes, further waiters poll outside the queue.
const MAX_HTTP_QUEUE_LEN: usize = 32;

impl Checker<'_> {
    /// Checks that a holder did not lose its lock after a whole TTL on a healthy store.
    pub(super) fn check_keeps_lock(&self, attempt: &Attempt) -> Breach {
        let (at, reason) = self.unexplained_loss(attempt)?;
        let period = at.saturating_sub(attempt.job.options.ttl)..at;
        self.is_healthy(attempt.job.host, &period)
            .then(|| (at, format!("lost its lock: {reason:?}")))
    }

    /// Checks that a holder survived an outage shorter than `0.65 × ttl − 1 s`, the bound from
    /// `docs/concepts/choosing-a-ttl.md`.
    pub(super) fn check_survives_outage(&self, attempt: &Attempt) -> Breach {
        let (at, reason) = self.unexplained_loss(attempt)?;
        let ttl = attempt.job.options.ttl;
        let outage = self.outage_period(attempt.job.host, &(at.saturating_sub(ttl)..at))?;
        let length = outage.end - outage.start;
        // After `max_hold`, a failed renewal is not retried.
        (renews_forever(attempt) && length + SECOND + self.reconnect_time() < ttl.mul_f64(0.65))
            .then(|| {
                (
                    at,
                    format!("lost its lock in an outage of {length:.1?}: {reason:?}"),
                )
            })
    }

    /// Returns the attempt's loss, unless an option, an operator or a flood of waiters caused it.
    fn unexplained_loss(&self, attempt: &Attempt) -> Option<(Duration, LossReason)> {
        let (at, reason) = attempt
            .loss
            .filter(|(_, reason)| *reason != LossReason::Ended)?;
        let period = at.saturating_sub(attempt.job.options.ttl)..at;
        // Except over HTTP, a waiter's first request appends to the queue without reading it, so no
        // limit on the queue holds it back. Waiters that arrive more often than every two round
        // trips can then make each renewal lose its write conflict.
        let skips_read = !self.scenario.store.is_http();
        let arrivals = self
            .contenders(attempt)
            .filter(|other| other.started.is_some_and(|at| period.contains(&at)));
        let is_flooded = skips_read
            && self.scenario.round_trip * arrivals.count() as u32 > attempt.job.options.ttl / 2;
        // Detaching renews once more, which may be too late if the policy lets the lease expire.
        let is_late_detach = attempt.released.is_some_and(|released| released <= at)
            && self.may_have_expired(attempt, at);
        (super::has_time_for_conflicts(self.scenario)
            && !is_flooded
            && !is_late_detach
            && !self.may_be_revoked(&attempt.job, &period))
        .then_some((at, reason))
    }

    /// True if a fixed lease, or one with a `max_hold`, may have expired by `at`.
    fn may_have_expired(&self, attempt: &Attempt, at: Duration) -> bool {
        let is_old = |start| start + attempt.job.options.ttl.mul_f64(0.98) <= at + self.slack();
        // With a fallback, the client's access lease limits a fixed lease.
        !renews_forever(attempt)
            && (self.scenario.store.has_fallback() || attempt.started.is_some_and(is_old))
    }

    /// Checks that an acquire on a healthy store returned no error, unless its timeout was too
    /// short.
    pub(super) fn check_acquire_succeeds(&self, attempt: &Attempt) -> Breach {
        let Some((at, AcquireOutcome::Failed(error))) = &attempt.outcome else {
            return None;
        };
        // The manual allows an error if the timeout is below one heartbeat interval, or below eight
        // round trips for each competing client. A non-blocking acquire has no timeout of its own:
        // its request times out after one heartbeat interval.
        let retry_time = self.scenario.round_trip * 8 * self.job_count() as u32;
        let min_timeout = self.min_heartbeat.max(retry_time);
        let is_too_short = attempt.job.timeout.is_some_and(|timeout| {
            if timeout.is_zero() {
                self.min_heartbeat < retry_time
            } else {
                timeout < min_timeout
            }
        });
        // A set's second lock gets only what is left of the timeout after the first one.
        let start = attempt.started?;
        let is_late = attempt.job.timeout.is_some_and(|timeout| {
            let final_period = (start + timeout).saturating_sub(min_timeout)..start + timeout;
            let mut ends = self
                .contenders(attempt)
                .map(|other| self.blocks_until(other, Some(start)));
            ends.any(|end| final_period.contains(&end.saturating_sub(self.slack())))
        });
        // A set fails if it loses its first lock while waiting for the second. A non-blocking
        // acquire fails if its grant is revoked in flight.
        let period = start..*at;
        let is_revoked = self.may_be_revoked(&attempt.job, &period);
        let is_expected = match attempt.job.kind {
            LockKind::Set => is_late || is_revoked || self.may_have_expired(attempt, *at),
            _ => is_revoked && attempt.job.timeout == Some(Duration::ZERO),
        };
        let is_healthy = self.is_healthy(attempt.job.host, &period)
            && !self.pauses().any(|pause| pause.contains(at));
        (is_healthy && !is_too_short && !is_expected).then(|| (*at, format!("failed: {error}")))
    }

    pub(super) fn check_finishes(&self, attempt: &Attempt) -> Breach {
        let is_stuck = attempt.finished.is_none() && self.crash_time(attempt).is_none();
        is_stuck.then(|| (self.history.end, "never finished".to_owned()))
    }

    /// A `Busy` outcome must be explained by another claim, its leftover lease, or a fault.
    pub(super) fn check_busy_outcome(&self, attempt: &Attempt) -> Breach {
        let Some((at, AcquireOutcome::Busy)) = attempt.outcome else {
            return None;
        };
        let period = attempt.started?..at;
        let claims = self
            .contenders(attempt)
            .filter_map(|other| Some(other.started?..self.blocks_until(other, None)));
        let is_explained = claims
            .chain(self.recovery_periods(attempt))
            .any(|other| overlap(&other, &period));
        (!is_explained).then(|| (at, "was refused a lock that should be free".to_owned()))
    }

    /// While a job waits, the lock is never without a holder for longer than a hand-off takes.
    pub(super) fn check_hand_off_time(&self, attempt: &Attempt) -> Breach {
        let wait = self.wait_period(attempt)?;
        let is_lock_set = |other: &Attempt| other.job.kind == LockKind::Set;
        let holds = self.contenders(attempt).filter_map(|other| {
            // A set holds its first lock while it waits, and a dead waiter may have been granted.
            let unseen_hold = match other.started {
                Some(started) if is_lock_set(other) => Some(started),
                _ => self.crash_time(other),
            };
            let from = other.granted().into_iter().chain(unseen_hold).min()?;
            other
                .started
                .map(|_| from..self.blocks_until(other, Some(wait.start)))
        });
        // A polling waiter may be granted the lock and give up before its next poll. That starts a
        // second hand-off, so an empty period at that instant restarts the count of idle time.
        let withdrawals = self
            .contenders(attempt)
            .filter_map(|other| match other.outcome {
                Some((at, AcquireOutcome::Busy | AcquireOutcome::Cancelled))
                    if self.scenario.store.is_http()
                        && other.job.timeout != Some(Duration::ZERO) =>
                {
                    Some(at..at)
                }
                _ => None,
            });
        let mut excused: Vec<_> = holds
            .chain(withdrawals)
            .chain(self.recovery_periods(attempt))
            .collect();
        // An operator may force-release a grant that its waiter has not seen yet. That starts
        // another hand-off too, after the waiter's next poll.
        let poll_delay = if self.scenario.store.is_http() {
            SECOND * 2
        } else {
            Duration::ZERO
        };
        let calls = self
            .history
            .interventions
            .iter()
            .map(|record| &record.period);
        excused.extend(
            calls.map(|call| call.start..call.end.min(call.start + self.slack()) + poll_delay),
        );
        excused.push(wait.end..MAX_TIME);
        excused.sort_by_key(|period| period.start);
        // In the gaps between the excused periods, the lock was free while the job waited.
        let mut free_since = wait.start;
        for period in excused
            .into_iter()
            .filter(|period| period.start <= wait.end)
        {
            let idle = period.start.saturating_sub(free_since);
            let limit = self.max_hand_off_time() + self.standstill_delay(attempt, free_since);
            if idle > limit && !is_lock_set(attempt) {
                let details = format!("waited {idle:.1?} for a lock that should be free");
                return Some((period.start, details));
            }
            free_since = free_since.max(period.end);
        }
        None
    }

    /// How much later than usual a waiter for this attempt's lock may poll at `at`: a twentieth of the
    /// longest wait so far, up to 500 ms. See `docs/stores/mysql.md`.
    pub(super) fn standstill_delay(&self, attempt: &Attempt, at: Duration) -> Duration {
        if !self.scenario.is_polled {
            return Duration::ZERO;
        }

        let waits = self
            .contenders(attempt)
            .chain([attempt])
            .filter_map(|waiter| self.wait_period(waiter));
        let longest = waits
            .filter(|wait| at <= wait.end)
            .map(|wait| at.saturating_sub(wait.start))
            .max();
        (longest.unwrap_or_default() / 20).min(SECOND / 2)
    }

    /// Checks the bound from "How much load do waiters cause?" in `DESIGN.md`.
    pub(super) fn check_request_count(&self, attempt: &Attempt) -> Breach {
        let wait = self.wait_period(attempt)?;
        let host = attempt.job.host;
        let is_active = |other: &&Attempt| {
            let end = other.finished.map_or(MAX_TIME, |at| at + self.slack());
            overlap(&(other.job.start..end), &wait)
        };
        let active: Vec<_> = self.history.attempts.iter().filter(is_active).collect();
        // Requests are counted per host, so another job of the host would distort the count.
        let is_alone_on_host = active.iter().filter(|other| other.job.host == host).count() == 1;
        let is_disturbed = self
            .disturbed_periods(attempt)
            .any(|fault| overlap(&fault, &wait));
        let hand_offs = active
            .iter()
            .filter(|other| other.finished.is_none_or(|at| at <= wait.end))
            .count();
        // A force-release can add a change of holder.
        let hand_offs = hand_offs + usize::from(self.may_be_revoked(&attempt.job, &wait));
        let seconds = (wait.end - wait.start).as_secs_f64();
        let polls = match self.scenario.store {
            StoreKind::Bucket | StoreKind::BucketWithoutTimes => seconds / 2.0,
            StoreKind::Database if self.scenario.is_polled => seconds * 100.0,
            _ => 0.0,
        };
        // A waiter may send four requests per heartbeat, and ten for each change of holder. Three
        // extra changes cover its arrival, with a margin. Redlock has three servers.
        let per_server = 4.0 * seconds / self.min_heartbeat.as_secs_f64()
            + polls
            + self.max_detection_requests(&attempt.job, &active, seconds)
            + 10.0 * (hand_offs + 3) as f64;
        let limit = per_server
            * if self.scenario.store == StoreKind::Redlock {
                3.0
            } else {
                1.0
            };
        let sent = attempt.requests;
        let is_checked = is_alone_on_host && !is_disturbed;
        (is_checked && sent as f64 > limit).then(|| {
            (
                wait.end,
                format!("sent {sent} requests in {seconds:.0} s, limit {limit:.0}"),
            )
        })
    }

    /// What deadlock detection may add for a wait without a timeout that can hold up other waits.
    fn max_detection_requests(&self, job: &Job, active: &[&Attempt], seconds: f64) -> f64 {
        let store = self.scenario.store;
        let mut kinds = active.iter().map(|other| other.job.kind);
        let posts_notices = match job.kind {
            _ if job.timeout.is_some() && !job.cancels => false,
            _ if store.is_bucket() || store == StoreKind::Redlock => false,
            LockKind::Read | LockKind::Permits(1) => false,
            LockKind::Mutex | LockKind::Leader => kinds.clone().any(|kind| !kind.is_mutex()),
            LockKind::Set | LockKind::Write | LockKind::Downgrade | LockKind::Permits(_) => true,
        };
        if !posts_notices {
            return 0.0;
        }

        // It polls the notices of its lock each second, and six more times at first. Behind a set,
        // it also reads those of the set's next lock, and its own queue.
        let has_set = kinds.any(|kind| kind == LockKind::Set);
        let reads = (seconds + 6.0) * if has_set { 3.0 } else { 1.0 };
        // A fallback asks which store is in use before each read.
        let reads = reads * if store.has_fallback() { 2.0 } else { 1.0 };

        // Its notice is a lock, which is renewed every 10 s with up to four requests.
        reads + 4.0 * (1.0 + seconds / 10.0)
    }

    /// When a claim stops blocking a waiter, or a newly arriving client if `wait_start` is `None`.
    pub(super) fn blocks_until(&self, attempt: &Attempt, wait_start: Option<Duration>) -> Duration {
        let options = attempt.job.options;
        // The claim blocks for `remaining` after `last_active`: for its lease and cooldown after a
        // crash, and otherwise only for its cooldown.
        let (last_active, remaining) = match (self.crash_time(attempt), attempt.finished) {
            (Some(crash), _) => (crash, max_blocking_time(&attempt.job)),
            (None, Some(at)) if attempt.loss.is_some() => {
                (at, options.lock_delay.max(options.min_hold))
            }
            (None, Some(at)) => (
                at,
                attempt
                    .granted()
                    .map_or(Duration::ZERO, |_| options.min_hold),
            ),
            (None, None) => return MAX_TIME,
        };
        // A waiter learns of a holder newer than its last request only at its next heartbeat.
        let joined = attempt.granted().or(self.crash_time(attempt));
        let is_unseen = |joined: &Duration| {
            self.crash_time(attempt).is_some() && wait_start.is_some_and(|since| since < *joined)
        };
        let heartbeat = self.max_heartbeat.mul_f64(1.1);
        let seen_at = joined
            .filter(is_unseen)
            .map_or(Duration::ZERO, |joined| joined + heartbeat);
        self.expiry_seen_by(wait_start, last_active, remaining)
            .max(seen_at)
            + self.slack()
    }

    /// When a lease has expired for a waiter, or for a new client if `wait_start` is `None`.
    pub(super) fn expiry_seen_by(
        &self,
        wait_start: Option<Duration>,
        renewed: Duration,
        lease: Duration,
    ) -> Duration {
        let for_newcomer = renewed + self.recovery_time(lease);
        let for_waiter = wait_start.map_or(MAX_TIME, |since| {
            since.max(renewed + self.observation_delay()) + lease.mul_f64(1.01)
        });
        for_newcomer.min(for_waiter)
    }

    /// If the store has no clock, a waiter times a lease from its first poll after the renewal.
    fn observation_delay(&self) -> Duration {
        if self.scenario.store.has_clock() {
            Duration::ZERO
        } else {
            self.max_heartbeat.mul_f64(1.1)
        }
    }

    /// How long a lease of this length blocks non-blocking acquires after its last renewal. See
    /// "Recovery without a waiter" in the manual. `MAX_TIME` stands for no bound.
    fn recovery_time(&self, lease: Duration) -> Duration {
        match self.scenario.store {
            _ if lease.is_zero() => lease,
            store if store.has_clock() => lease.mul_f64(1.01),
            StoreKind::Etcd => lease * 3 + SECOND * 10,
            StoreKind::BucketWithoutTimes => MAX_TIME,
            _ => lease.mul_f64(1.01) + SECOND * 3 + self.max_gateway_lag,
        }
    }

    /// The longest time for which a lock may stay free while a job waits. It grows if waiters may
    /// be outside a full queue, where they poll once per heartbeat, and on the HTTP stores, where
    /// even queued waiters may take 2 s to poll.
    pub(super) fn max_hand_off_time(&self) -> Duration {
        let is_full = self.queue_may_overflow(self.job_count());
        let backoff = if is_full {
            self.max_heartbeat * 4
        } else {
            Duration::ZERO
        };
        let poll_delay = if self.scenario.store.is_http() {
            SECOND * 2
        } else {
            Duration::ZERO
        };
        let attempts = if super::has_time_for_conflicts(self.scenario) {
            1
        } else {
            2
        };
        backoff * attempts + poll_delay + self.backlog_delay + self.slack()
    }

    /// True if the clients' limit on the queue length may leave some of these waiters outside.
    pub(super) fn queue_may_overflow(&self, waiters: usize) -> bool {
        // Clients admit one waiter for every 4 round trips in a heartbeat interval, or 8 over HTTP.
        // Counting 16 errs on the side of an overflow.
        self.scenario.round_trip * waiters as u32 * 16 > self.min_heartbeat
            || self.scenario.store.is_http() && waiters > MAX_HTTP_QUEUE_LEN
    }
}

fn renews_forever(attempt: &Attempt) -> bool {
    attempt.job.options.renews && attempt.job.options.max_hold.is_none()
}
