//! Checks how leases end: cooldowns, `max_hold` and force-releases.

use super::{Breach, Checker, Period, SECOND};
use crate::history::HoldRecord;
use crate::scene::{JobEnd, LockKind, OperatorAction};
use leasehold::LostWhy;
use std::time::Duration;

impl Checker<'_> {
    pub(super) fn granted_during_min_hold(&self, hold: &HoldRecord) -> Breach {
        self.granted_during(hold, "min_hold", |old| {
            let (attempt, job) = (self.attempt(old), self.attempt(old).job);
            let released = attempt.released.filter(|at| *at <= self.held_until(old))?;
            let is_kept = attempt.lost.is_none() && !matches!(job.end, JobEnd::Detach(_));
            let span = attempt.began?..released + self.slack();
            // The store grants a set's first lock, or a paused job's, long before the job has it.
            let is_prompt = job.kind != LockKind::Set && self.is_undisturbed(job.host, &span);
            let granted =
                if is_prompt { old.granted.saturating_sub(self.slack()) } else { span.start };
            let end = granted + job.options.min_hold.mul_f64(0.99);
            // A release that never arrives leaves only the lease.
            let end = if self.release_arrives(old, released) { end } else { end.min(old.deadline) };
            (is_kept && !self.may_be_revoked(&job, &(span.start..end))).then_some(released..end)
        })
    }

    /// A release is retried while its client runs, until the lease would expire.
    fn release_arrives(&self, hold: &HoldRecord, released: Duration) -> bool {
        let (attempt, host) = (self.attempt(hold), self.attempt(hold).job.host);
        let is_retried = self.history.crashes[host].is_none();
        let is_in_time = |outage: Period| {
            outage.end.max(released) + SECOND * 4 + self.reconnect_time() < hold.deadline
        };
        let span = released..released + self.slack();
        let has_time = span.end < hold.deadline && super::is_fast_enough(self.scene);
        has_time && self.crash(attempt).is_none() && self.is_undisturbed(host, &span)
            || has_time
                && is_retried
                && self.outage(host, &(released..hold.deadline)).is_some_and(is_in_time)
    }

    pub(super) fn granted_during_lock_delay(&self, hold: &HoldRecord) -> Breach {
        self.granted_during(hold, "lock_delay", |old| {
            let attempt = self.attempt(old);
            let end = old.deadline + attempt.job.options.lock_delay.mul_f64(0.99);
            // The holder's release ends the delay, since it shows that the work has stopped.
            Some(old.deadline..end.min(attempt.released.unwrap_or(end)))
        })
    }

    /// Checks that a grant fits beside the cooldowns and the other holds at that time.
    fn granted_during(
        &self,
        hold: &HoldRecord,
        option: &str,
        cooldown: impl Fn(&HoldRecord) -> Option<Period>,
    ) -> Breach {
        let (at, kind) = (hold.granted, self.attempt(hold).job.kind);
        let earlier = self.history.holds.iter().take_while(|old| !std::ptr::eq(*old, hold));
        let (cooling, others): (Vec<_>, Vec<_>) = earlier
            .filter(|old| old.name == hold.name && !self.may_be_forgotten(old, at))
            // A cooldown does not survive a fallback's switch of stores, which starts a new epoch.
            .filter(|old| old.token.epoch() == hold.token.epoch())
            .partition(|old| cooldown(old).is_some_and(|span| span.contains(&at)));
        let first = cooling.first().filter(|_| !self.may_be_stale(hold, at))?;
        let held = others.iter().filter(|old| at < self.held_until(old));
        let kinds = cooling.iter().chain(held).map(|old| match self.attempt(old).job.kind {
            LockKind::Downgrade => LockKind::Read,
            kind => kind,
        });
        (!LockKind::fit(kinds.chain([kind]), self.history.max_permits(self.scene, at)))
            .then(|| (at, format!("holds during the {option} of #{}", first.job)))
    }

    pub(super) fn held_too_long(&self, hold: &HoldRecord) -> Breach {
        let options = self.attempt(hold).job.options;
        let renewed_for = if options.renews { options.max_hold? } else { Duration::ZERO };
        let (lease, limit) = (hold.deadline - hold.granted, renewed_for + options.ttl);
        (hold.detached.is_none() && lease > limit.mul_f64(1.005))
            .then(|| (hold.granted + limit, format!("has a {lease:.1?} lease, limit {limit:.1?}")))
    }

    /// The last renewal before `max_hold` is at most a third of the TTL earlier.
    pub(super) fn ended_too_early(&self, hold: &HoldRecord) -> Breach {
        let (attempt, job) = (self.attempt(hold), self.attempt(hold).job);
        let (at, _) = attempt.lost.filter(|(_, why)| *why == LostWhy::Ended)?;
        let ttl = job.options.ttl;
        let limit =
            job.options.max_hold.filter(|_| job.options.renews).map_or(ttl, |it| it + ttl * 2 / 3);
        // With a fallback, the client's access lease limits a fixed lease.
        let is_checked = job.kind != LockKind::Set && !self.scene.store.has_fallback();
        let is_early = at + self.slack() < hold.granted + limit.mul_f64(0.98);
        (is_checked && is_early && self.is_undisturbed(job.host, &(attempt.began?..at)))
            .then(|| (at, format!("held for {:.1?}, not {limit:.1?}", at - hold.granted)))
    }

    /// Only a store with a clock knows the age of a lease immediately.
    pub(super) fn renewed_after_expiry(&self, hold: &HoldRecord) -> Breach {
        let (attempt, job) = (self.attempt(hold), self.attempt(hold).job);
        let (renewal, true) = attempt.renewal.clone()? else { return None };
        let expiry = hold.detached? + job.options.ttl + self.slack();
        let is_known = self.scene.store.has_clock()
            && self.is_undisturbed(job.host, &(hold.granted..renewal.end));
        (is_known && expiry < renewal.start)
            .then(|| (renewal.end, "renewed an expired lease".to_owned()))
    }

    pub(super) fn lost_detached_lock(&self, hold: &HoldRecord) -> Breach {
        let (renewal, false) = self.attempt(hold).renewal.clone()? else { return None };
        let span = self.attempt(hold).began?..renewal.end;
        let is_healthy = self.is_undisturbed(self.attempt(hold).job.host, &span);
        (renewal.end < hold.deadline
            && is_healthy
            && !self.may_be_revoked(&self.attempt(hold).job, &span))
        .then(|| (renewal.end, "lost its detached lock".to_owned()))
    }

    pub(super) fn outlived_revocation(&self, hold: &HoldRecord) -> Breach {
        let revocation = self.history.interventions.iter().find(|it| {
            let is_revocation =
                it.intervention.action == OperatorAction::Revoke && it.has_succeeded;
            is_revocation && it.intervention.name == hold.name && hold.granted < it.span.start
        })?;
        let (operator, span) = (revocation.intervention.host, revocation.span.clone());
        let at = self.outlived(hold, span.end)?;
        let is_seen = self.obstacles(operator, span).next().is_none();
        (is_seen && !self.may_be_forgotten(hold, at))
            .then(|| (at, "still holds after a force-release".to_owned()))
    }

    /// When a hold that the store dropped at `removed` should have been reported lost, if it was
    /// not. Faults can delay the report until the lease expires.
    fn outlived(&self, hold: &HoldRecord, ended: Duration) -> Option<Duration> {
        let job = self.attempt(hold).job;
        let is_answered = |at: &Duration| self.obstacles(job.host, ended..*at).next().is_none();
        let expiry = ended + job.options.ttl.mul_f64(1.005);
        let noticed = self.next_renewal(hold, ended).filter(is_answered).unwrap_or(expiry);
        let renewed = self.renewed_by_claim_after(hold, ended).filter(is_answered);
        renewed.or(Some(noticed.min(expiry)).filter(|at| *at < self.held_until(hold)))
    }

    /// When another client finished renewing a detached hold, if it started after `at`.
    pub(super) fn renewed_by_claim_after(
        &self,
        hold: &HoldRecord,
        at: Duration,
    ) -> Option<Duration> {
        let (renewal, true) = self.attempt(hold).renewal.clone()? else { return None };
        (at < renewal.start).then_some(renewal.end)
    }

    /// The latest time at which a healthy store replies to the next renewal, if one is sent.
    pub(super) fn next_renewal(&self, hold: &HoldRecord, after: Duration) -> Option<Duration> {
        let (attempt, options) = (self.attempt(hold), self.attempt(hold).job.options);
        let at = after + options.ttl.mul_f64(0.34) + self.slack();
        let stops = self.crash(attempt).into_iter().chain(hold.detached).any(|stop| stop <= at);
        (options.renews && options.max_hold.is_none() && !stops).then_some(at)
    }
}
