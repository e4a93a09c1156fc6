//! Checks for lost locks, slow recovery and excessive requests while the store is healthy.

use super::health::{heartbeats, lease};
use super::{Breach, Checker, NEVER, SECOND, overlap};
use crate::history::{AcquireAnswer, Attempt};
use crate::scene::{LockKind, StoreKind};
use leasehold::LostWhy;
use std::time::Duration;

/// On object storage and Kubernetes, further waiters poll outside the queue.
const LONGEST_HTTP_QUEUE: usize = 32;

impl Checker<'_> {
    pub(super) fn lost_lock(&self, attempt: &Attempt) -> Breach {
        let (at, why) = self.unexplained_loss(attempt)?;
        let span = at.saturating_sub(attempt.job.options.ttl)..at;
        self.is_healthy(attempt.job.host, &span).then(|| (at, format!("lost its lock: {why:?}")))
    }

    /// Checks the bound from "Choosing a TTL" in `docs/operations/operating.md`.
    pub(super) fn lost_lock_in_short_outage(&self, attempt: &Attempt) -> Breach {
        let ((at, why), ttl) = (self.unexplained_loss(attempt)?, attempt.job.options.ttl);
        let outage = self.outage(attempt.job.host, &(at.saturating_sub(ttl)..at))?;
        let length = outage.end - outage.start;
        // After `max_hold`, a failed renewal is not retried.
        (is_unlimited(attempt) && length + SECOND + self.reconnect_time() < ttl.mul_f64(0.65))
            .then(|| (at, format!("lost its lock in an outage of {length:.1?}: {why:?}")))
    }

    /// Returns the attempt's loss, unless an option, an operator or a flood of waiters caused it.
    fn unexplained_loss(&self, attempt: &Attempt) -> Option<(Duration, LostWhy)> {
        let (at, why) = attempt.lost.filter(|(_, why)| *why != LostWhy::Ended)?;
        let span = at.saturating_sub(attempt.job.options.ttl)..at;
        // Except over HTTP, a waiter's first request appends to the queue without reading it.
        let appends = !self.scene.store.is_http();
        let arrivals =
            self.rivals(attempt).filter(|it| it.began.is_some_and(|at| span.contains(&at)));
        let is_flooded = appends
            && self.scene.round_trip * arrivals.count() as u32 > attempt.job.options.ttl / 2;
        // Detaching renews once more, which may be too late if the policy lets the lease expire.
        let is_due =
            attempt.released.is_some_and(|it| it <= at) && self.may_have_ended(attempt, at);
        (!is_flooded && !is_due && !self.may_be_revoked(&attempt.job, &span)).then_some((at, why))
    }

    /// True if a fixed lease, or one with a `max_hold`, may have expired by `at`.
    fn may_have_ended(&self, attempt: &Attempt, at: Duration) -> bool {
        let is_old = |began| began + attempt.job.options.ttl.mul_f64(0.98) <= at + self.slack();
        // With a fallback, the client's access lease limits a fixed lease.
        !is_unlimited(attempt)
            && (self.scene.store.has_fallback() || attempt.began.is_some_and(is_old))
    }

    pub(super) fn failed(&self, attempt: &Attempt) -> Breach {
        let Some((at, AcquireAnswer::Failed(error))) = &attempt.answer else { return None };
        // A timeout may expire before the store can reply. A non-blocking acquire times out after
        // one heartbeat interval, in which it may lose many races.
        let races = self.scene.round_trip * 8 * self.scene.jobs.len() as u32;
        let min_timeout = self.heartbeat.max(races);
        let is_hurried = attempt
            .job
            .timeout
            .is_some_and(|it| if it.is_zero() { self.heartbeat < races } else { it < min_timeout });
        // A set's second lock gets only what is left of the timeout after the first one.
        let began = attempt.began?;
        let is_late = attempt.job.timeout.is_some_and(|timeout| {
            let last_moments = (began + timeout).saturating_sub(min_timeout)..began + timeout;
            let mut ends = self.rivals(attempt).map(|it| self.end_of(it, Some(began)));
            ends.any(|end| last_moments.contains(&end.saturating_sub(self.slack())))
        });
        // A set fails if it loses its first lock while waiting for the second. A non-blocking
        // acquire fails if its grant is revoked in flight.
        let span = began..*at;
        let is_revoked = self.may_be_revoked(&attempt.job, &span);
        let is_expected = match attempt.job.kind {
            LockKind::Set => is_late || is_revoked || self.may_have_ended(attempt, *at),
            _ => is_revoked && attempt.job.timeout == Some(Duration::ZERO),
        };
        let is_healthy = self.is_healthy(attempt.job.host, &span);
        (is_healthy && !is_hurried && !is_expected).then(|| (*at, format!("failed: {error}")))
    }

    pub(super) fn never_finished(&self, attempt: &Attempt) -> Breach {
        let is_stuck = attempt.finished.is_none() && self.crash(attempt).is_none();
        is_stuck.then(|| (self.history.end, "never finished".to_owned()))
    }

    /// A `Busy` outcome must be explained by another claim, its leftover lease, or a fault.
    pub(super) fn refused_free_lock(&self, attempt: &Attempt) -> Breach {
        let Some((at, AcquireAnswer::Busy)) = attempt.answer else { return None };
        let span = attempt.began?..at;
        let claims = self.rivals(attempt).filter_map(|it| Some(it.began?..self.end_of(it, None)));
        let is_explained =
            claims.chain(self.recoveries(attempt)).any(|other| overlap(&other, &span));
        (!is_explained).then(|| (at, "was refused a lock that should be free".to_owned()))
    }

    /// While a job waits, the lock is never without a holder for longer than a hand-off takes.
    pub(super) fn waited_for_free_lock(&self, attempt: &Attempt) -> Breach {
        let wait = self.wait(attempt)?;
        let is_other_name = |it: &Attempt| it.job.kind == LockKind::Set;
        let holds = self.rivals(attempt).filter_map(|rival| {
            // A set holds its first lock while it waits, and a dead waiter may have been granted.
            let unseen = rival.began.filter(|_| is_other_name(rival)).or(self.crash(rival));
            let from = rival.granted().into_iter().chain(unseen).min()?;
            rival.began.map(|_| from..self.end_of(rival, Some(wait.start)))
        });
        // A polling waiter may be granted the lock and give up before its next poll, which starts a
        // second hand-off.
        let withdrawals = self.rivals(attempt).filter_map(|rival| match rival.answer {
            Some((at, AcquireAnswer::Busy | AcquireAnswer::Cancelled))
                if self.scene.store.is_http() && rival.job.timeout != Some(Duration::ZERO) =>
            {
                Some(at..at)
            }
            _ => None,
        });
        let mut excused: Vec<_> =
            holds.chain(withdrawals).chain(self.recoveries(attempt)).collect();
        // Force-releasing such a grant starts one too, once its waiter has noticed.
        let noticed = if self.scene.store.is_http() { SECOND * 2 } else { Duration::ZERO };
        let calls = self.history.interventions.iter().map(|it| &it.span);
        excused.extend(calls.map(|it| it.start..it.end.min(it.start + self.slack()) + noticed));
        excused.push(wait.end..NEVER);
        excused.sort_by_key(|span| span.start);
        let mut free_since = wait.start;
        for span in excused.into_iter().filter(|span| span.start <= wait.end) {
            let idle = span.start.saturating_sub(free_since);
            if idle > self.longest_hand_off() && !is_other_name(attempt) {
                let details = format!("waited {idle:.1?} for a lock that should be free");
                return Some((span.start, details));
            }
            free_since = free_since.max(span.end);
        }
        None
    }

    /// Checks the bound from "Many waiters" in `docs/reference/guarantees.md`.
    pub(super) fn sent_too_much(&self, attempt: &Attempt) -> Breach {
        let (wait, host) = (self.wait(attempt)?, attempt.job.host);
        let is_active = |it: &&Attempt| {
            let end = it.finished.map_or(NEVER, |at| at + self.slack());
            overlap(&(it.job.at..end), &wait)
        };
        let active: Vec<_> = self.history.attempts.iter().filter(is_active).collect();
        let is_alone_on_host = active.iter().filter(|it| it.job.host == host).count() == 1;
        let is_disturbed = self.recoveries(attempt).any(|fault| overlap(&fault, &wait));
        let ends = active.iter().filter(|it| it.finished.is_none_or(|at| at <= wait.end)).count();
        // A force-release can add a change of holder.
        let ends = ends + usize::from(self.may_be_revoked(&attempt.job, &wait));
        let seconds = (wait.end - wait.start).as_secs_f64();
        let polls = match self.scene.store {
            StoreKind::Bucket | StoreKind::BucketWithoutTimes => seconds / 2.0,
            _ => 0.0,
        };
        let each = 4.0 * seconds / self.heartbeat.as_secs_f64() + polls + 10.0 * (ends + 3) as f64;
        let most = each * if self.scene.store == StoreKind::Redlock { 3.0 } else { 1.0 };
        let (sent, is_checked) = (attempt.requests, is_alone_on_host && !is_disturbed);
        (is_checked && sent as f64 > most)
            .then(|| (wait.end, format!("sent {sent} requests in {seconds:.0} s, limit {most:.0}")))
    }

    /// When a claim stops blocking a waiter, or a newly arriving client if `wait_start` is `None`.
    pub(super) fn end_of(&self, attempt: &Attempt, watched: Option<Duration>) -> Duration {
        let options = attempt.job.options;
        let (last_sign, left) = match (self.crash(attempt), attempt.finished) {
            (Some(crash), _) => (crash, lease(&attempt.job)),
            (None, Some(at)) if attempt.lost.is_some() => {
                (at, options.lock_delay.max(options.min_hold))
            }
            (None, Some(at)) => {
                (at, attempt.granted().map_or(Duration::ZERO, |_| options.min_hold))
            }
            (None, None) => return NEVER,
        };
        let for_newcomer = last_sign + self.recovery(left);
        let for_waiter = watched
            .map_or(NEVER, |since| since.max(last_sign + self.blind_spot()) + left.mul_f64(1.01));
        // A waiter learns of a holder newer than its last request only at its next heartbeat.
        let came = attempt.granted().or(self.crash(attempt));
        let is_unseen = |came: &Duration| {
            self.crash(attempt).is_some() && watched.is_some_and(|since| since < *came)
        };
        let heartbeat = heartbeats(self.scene).max().unwrap_or_default().mul_f64(1.1);
        let seen = came.filter(is_unseen).map_or(Duration::ZERO, |came| came + heartbeat);
        for_newcomer.min(for_waiter).max(seen) + self.slack()
    }

    /// If the store has no clock, a waiter times a lease from its first poll after the renewal.
    fn blind_spot(&self) -> Duration {
        let heartbeat = heartbeats(self.scene).max().filter(|_| !self.scene.store.has_clock());
        heartbeat.unwrap_or_default().mul_f64(1.1)
    }

    /// How long a lease of this length blocks non-blocking acquires after its last renewal.
    pub(super) fn recovery(&self, lease: Duration) -> Duration {
        let lags = self.scene.hosts.iter().map(|host| host.gateway_offset_s.min(0).unsigned_abs());
        let lag = Duration::from_secs(lags.max().unwrap_or(0));
        match self.scene.store {
            _ if lease.is_zero() => lease,
            store if store.has_clock() => lease.mul_f64(1.01),
            StoreKind::Etcd => lease * 3 + SECOND * 10,
            StoreKind::BucketWithoutTimes => NEVER,
            _ => lease.mul_f64(1.01) + SECOND * 3 + lag,
        }
    }

    /// Waiters outside a full queue poll once per heartbeat, and queued ones at least every 2 s.
    pub(super) fn longest_hand_off(&self) -> Duration {
        let is_crowded = self.is_crowded(self.scene.jobs.len());
        let outside = heartbeats(self.scene).max().filter(|_| is_crowded).unwrap_or_default() * 4;
        let poll = if self.scene.store.is_http() { SECOND * 2 } else { Duration::ZERO };
        outside + poll + self.slack()
    }

    pub(super) fn is_crowded(&self, waiters: usize) -> bool {
        self.scene.round_trip * waiters as u32 * 16 > self.heartbeat
            || self.scene.store.is_http() && waiters > LONGEST_HTTP_QUEUE
    }
}

fn is_unlimited(attempt: &Attempt) -> bool {
    attempt.job.options.renews && attempt.job.options.max_hold.is_none()
}
