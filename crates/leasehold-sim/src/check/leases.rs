//! Checks how leases end: cooldowns, `max_hold` and force-releases.
//!
//! Each `check_` method looks at one hold of a finished run. It returns the time and the text of a
//! violation, or `None` if the check passes or does not apply. Factors close to 1, such as 0.99,
//! leave room for clocks that drift.
//!
//! A *job* is one acquire of a simulated client, and `attempt` returns its record. `slack` is the
//! time allowed for the requests of one operation. A host is *undisturbed* while no fault can delay
//! its requests. A hold is *erased* if a data loss removed it from the store, and *stale* until its
//! holder notices.

use super::{Breach, Checker, Period, SECOND};
use crate::history::HoldRecord;
use crate::scenario::{JobEnd, LockKind, OperatorAction};
use leasehold::LossReason;
use std::time::Duration;

impl Checker<'_> {
    /// Checks that the hold was not granted during the `min_hold` cooldown of an earlier one.
    pub(super) fn check_min_hold(&self, hold: &HoldRecord) -> Breach {
        self.check_cooldown(hold, "min_hold", |old| {
            let attempt = self.attempt(old);
            let job = self.attempt(old).job;
            let released = attempt.released.filter(|at| *at <= self.held_until(old))?;
            let applies = attempt.loss.is_none() && !matches!(job.end, JobEnd::Detach(_));
            let period = attempt.started?..released + self.slack();
            // The store grants a set's first lock, or a paused job's, long before the job has it.
            let is_timely = job.kind != LockKind::Set && self.is_undisturbed(job.host, &period);
            let granted = if is_timely {
                old.granted.saturating_sub(self.slack())
            } else {
                period.start
            };
            let end = granted + job.options.min_hold.mul_f64(0.99);
            // A release that never arrives leaves only the lease.
            let end = if self.release_arrives(old, released) {
                end
            } else {
                end.min(old.deadline)
            };
            (applies && !self.may_be_revoked(&job, &(period.start..end))).then_some(released..end)
        })
    }

    /// True if the store certainly receives a release. It is retried while its client runs, until
    /// the lease would expire.
    fn release_arrives(&self, hold: &HoldRecord, released: Duration) -> bool {
        let attempt = self.attempt(hold);
        let host = self.attempt(hold).job.host;
        let is_retried = self.history.crashes[host].is_none();
        let is_in_time = |outage: Period| {
            // A retry takes up to 3 s for the timeout of a request, and 1 s of backoff.
            outage.end.max(released) + SECOND * 4 + self.reconnect_time() < hold.deadline
        };
        let period = released..released + self.slack();
        let has_time = period.end < hold.deadline && super::has_time_for_conflicts(self.scenario);
        // Either the first request gets through, or the client survives an outage that ends early
        // enough for a retry.
        has_time && self.crash_time(attempt).is_none() && self.is_undisturbed(host, &period)
            || has_time
                && is_retried
                && self
                    .outage_period(host, &(released..hold.deadline))
                    .is_some_and(is_in_time)
    }

    /// Checks that the hold was not granted during the `lock_delay` of an expired one.
    pub(super) fn check_lock_delay(&self, hold: &HoldRecord) -> Breach {
        self.check_cooldown(hold, "lock_delay", |old| {
            let attempt = self.attempt(old);
            let end = old.deadline + attempt.job.options.lock_delay.mul_f64(0.99);
            // The holder's release ends the delay, since it shows that the work has stopped.
            Some(old.deadline..end.min(attempt.released.unwrap_or(end)))
        })
    }

    /// Checks that a grant fits beside the cooldowns and the other holds at that time. `cooldown`
    /// returns the period in which an earlier hold certainly still keeps others out.
    fn check_cooldown(
        &self,
        hold: &HoldRecord,
        option: &str,
        cooldown: impl Fn(&HoldRecord) -> Option<Period>,
    ) -> Breach {
        let at = hold.granted;
        let kind = self.attempt(hold).job.kind;
        let earlier = self
            .history
            .holds
            .iter()
            .take_while(|old| !std::ptr::eq(*old, hold));
        let (in_cooldown, others): (Vec<_>, Vec<_>) = earlier
            .filter(|old| old.lock == hold.lock && !self.may_be_erased(old, at))
            // A cooldown does not survive a fallback's switch of stores, which starts a new epoch.
            .filter(|old| old.token.epoch() == hold.token.epoch())
            .partition(|old| cooldown(old).is_some_and(|period| period.contains(&at)));
        let first = in_cooldown.first()?;
        if self.may_be_stale(hold, at) {
            return None;
        }
        let held = others.iter().filter(|old| at < self.held_until(old));
        let kinds = in_cooldown
            .iter()
            .chain(held)
            .map(|old| match self.attempt(old).job.kind {
                // A writer that downgrades may be only a reader by now.
                LockKind::Downgrade => LockKind::Read,
                kind => kind,
            });
        (!LockKind::can_coexist(
            kinds.chain([kind]),
            self.history.max_permits(self.scenario, at),
        ))
        .then(|| (at, format!("holds during the {option} of #{}", first.job)))
    }

    /// Checks that a lease was not renewed after `max_hold`, and a fixed lease not at all.
    pub(super) fn check_max_hold(&self, hold: &HoldRecord) -> Breach {
        let options = self.attempt(hold).job.options;
        let renewal_limit = if options.renews {
            options.max_hold?
        } else {
            Duration::ZERO
        };
        let lease = hold.deadline - hold.granted;
        let limit = renewal_limit + options.ttl;
        (hold.detached.is_none() && lease > limit.mul_f64(1.005)).then(|| {
            (
                hold.granted + limit,
                format!("has a {lease:.1?} lease, limit {limit:.1?}"),
            )
        })
    }

    /// Checks that `max_hold` or a fixed lease did not end a hold too early. The last renewal
    /// before `max_hold` is at most a third of the TTL earlier.
    pub(super) fn check_early_expiry(&self, hold: &HoldRecord) -> Breach {
        let attempt = self.attempt(hold);
        let job = self.attempt(hold).job;
        let (at, _) = attempt
            .loss
            // `Ended` means that the lease expired as planned.
            .filter(|(_, reason)| *reason == LossReason::Ended)?;
        let ttl = job.options.ttl;
        let limit = match job.options.max_hold {
            Some(max_hold) if job.options.renews => max_hold + ttl * 2 / 3,
            _ => ttl,
        };
        // With a fallback, the client's access lease limits a fixed lease.
        let is_checked = job.kind != LockKind::Set && !self.scenario.store.has_fallback();
        let is_early = at + self.slack() < hold.granted + limit.mul_f64(0.98);
        (is_checked && is_early && self.is_undisturbed(job.host, &(attempt.started?..at))).then(
            || {
                (
                    at,
                    format!("held for {:.1?}, not {limit:.1?}", at - hold.granted),
                )
            },
        )
    }

    /// Checks that a detached hold was not renewed after it had expired. This applies only to a
    /// store with a clock, since no other knows the age of a lease immediately.
    pub(super) fn check_expiry_is_final(&self, hold: &HoldRecord) -> Breach {
        let attempt = self.attempt(hold);
        let job = self.attempt(hold).job;
        let (renewal, true) = attempt.detached_renewal.clone()? else {
            return None;
        };
        let expiry = hold.detached? + job.options.ttl + self.slack();
        let is_age_known = self.scenario.store.has_clock()
            && self.is_undisturbed(job.host, &(hold.granted..renewal.end));
        (is_age_known && expiry < renewal.start)
            .then(|| (renewal.end, "renewed an expired lease".to_owned()))
    }

    /// Checks that a healthy store did not reject the renewal of a detached hold before its
    /// deadline.
    pub(super) fn check_detached_hold(&self, hold: &HoldRecord) -> Breach {
        // The flag says whether the store still had the hold.
        let (renewal, false) = self.attempt(hold).detached_renewal.clone()? else {
            return None;
        };
        let period = self.attempt(hold).started?..renewal.end;
        let is_healthy = self.is_undisturbed(self.attempt(hold).job.host, &period);
        (renewal.end < hold.deadline
            && is_healthy
            && !self.may_be_revoked(&self.attempt(hold).job, &period))
        .then(|| (renewal.end, "lost its detached lock".to_owned()))
    }

    /// Checks that the holder of a force-released lock learned of its loss in time.
    pub(super) fn check_revocation(&self, hold: &HoldRecord) -> Breach {
        let revocation = self.history.interventions.iter().find(|op| {
            let is_revocation =
                op.intervention.action == OperatorAction::Revoke && op.has_succeeded;
            is_revocation && op.intervention.lock == hold.lock && hold.granted < op.period.start
        })?;
        let operator = revocation.intervention.host;
        let period = revocation.period.clone();
        let at = self.missed_loss_time(hold, period.end)?;
        let is_delivered = self.delivery_faults(operator, period).next().is_none();
        (is_delivered && !self.may_be_erased(hold, at))
            .then(|| (at, "still holds after a force-release".to_owned()))
    }

    /// When a hold that the store dropped at `removed` should have been reported lost, if it was
    /// not. Faults can delay the report until the lease expires.
    fn missed_loss_time(&self, hold: &HoldRecord, removed: Duration) -> Option<Duration> {
        let job = self.attempt(hold).job;
        let has_reply = |at: &Duration| {
            self.delivery_faults(job.host, removed..*at)
                .next()
                .is_none()
        };
        let expiry = removed + job.options.ttl.mul_f64(1.005);
        let detected = self
            .next_renewal(hold, removed)
            .filter(has_reply)
            .unwrap_or(expiry);
        let renewed = self.detached_renewal_after(hold, removed).filter(has_reply);
        renewed.or(Some(detected.min(expiry)).filter(|at| *at < self.held_until(hold)))
    }

    /// When another client finished renewing a detached hold, if it started after `at`.
    pub(super) fn detached_renewal_after(
        &self,
        hold: &HoldRecord,
        at: Duration,
    ) -> Option<Duration> {
        let (renewal, true) = self.attempt(hold).detached_renewal.clone()? else {
            return None;
        };
        (at < renewal.start).then_some(renewal.end)
    }

    /// The latest time at which a healthy store replies to the next renewal, if one is sent.
    pub(super) fn next_renewal(&self, hold: &HoldRecord, after: Duration) -> Option<Duration> {
        let attempt = self.attempt(hold);
        let options = self.attempt(hold).job.options;
        // A holder renews after each third of the TTL.
        let at = after + options.ttl.mul_f64(0.34) + self.slack();
        let stops = self
            .crash_time(attempt)
            .into_iter()
            .chain(hold.detached)
            .any(|stop| stop <= at);
        (options.renews && options.max_hold.is_none() && !stops).then_some(at)
    }
}
