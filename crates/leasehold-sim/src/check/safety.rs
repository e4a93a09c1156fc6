//! Safety checks, which compare each grant with the current guards and apply under every fault.
//!
//! `jobs` calls the `on_` functions as a job acquires, works and releases. This file keeps a clone
//! of each guard, so it can ask at any instant which holders believe that they hold a lock.
//!
//! A *job* is one acquire of a simulated client (a *host*), with its work and release. A scenario is
//! the whole run. `now()` is the simulation's *true* time, from which the clock of a host may
//! drift.

use super::data_loss::{is_excused, protects_grants};
use super::{Guarantee, audit};
use crate::executor::{self, now};
use crate::history::{self, HoldRecord, report};
use crate::scenario::{LOCK_NAMES, LockKind, Scenario, StoreKind, lock_index};
use leasehold::{Guard, Instant};
use std::cell::RefCell;
use std::time::Duration;

/// A hold that its job has not released. Holds of crashed hosts stay until their deadlines.
struct OpenHold {
    record: HoldRecord,
    host: usize,
    kind: LockKind,
    /// `None` for a detached hold, whose deadline is in `record`.
    guard: Option<Guard>,
    /// True after a grant that is valid only because this hold has expired.
    is_superseded: bool,
}

#[derive(Clone, Copy)]
struct PastGrant {
    record: HoldRecord,
    is_exclusive: bool,
}

thread_local! {
    static HOLDS: RefCell<Vec<OpenHold>> = const { RefCell::new(Vec::new()) };
    static GRANTS: RefCell<Vec<PastGrant>> = const { RefCell::new(Vec::new()) };
}

/// Records the deadlines of the remaining holds, and returns their guards.
pub(crate) fn finish() -> Vec<Guard> {
    drop(GRANTS.take());
    let holds = HOLDS.take();
    holds.iter().for_each(OpenHold::record_deadline);
    holds.into_iter().filter_map(|hold| hold.guard).collect()
}

/// Records a new hold, and checks its lease, its token, and that it fits beside the other holds.
pub(crate) fn on_grant(job: usize, scenario: &Scenario, guard: &Guard) {
    let host = scenario.jobs[job].host;
    let kind = scenario.jobs[job].kind;
    // A process that was paused may receive a guard that has expired.
    if guard.remaining().is_zero() {
        return;
    }
    let lock = lock_index(guard.resource().as_str());
    let claim = guard.claim();
    let deadline = executor::to_true_time(host, guard.deadline());
    let requested = history::with(|history| history.earliest_request(scenario, job, lock, claim));
    let token = guard.token();
    let granted = now();
    let record = HoldRecord {
        job,
        lock,
        claim,
        token,
        requested,
        granted,
        deadline,
        detached: None,
    };
    history::with(|history| history.holds.push(record));
    audit::check_lease(scenario, &record);
    audit::check_grant_is_replicated(scenario, &record);
    audit::check_token_is_counted(scenario, &record);
    check_token(
        scenario,
        PastGrant {
            record,
            is_exclusive: kind.is_exclusive(),
        },
    );
    HOLDS.with_borrow_mut(|holds| {
        let guard = Some(guard.clone());
        holds.push(OpenHold {
            record,
            host,
            kind,
            guard,
            is_superseded: false,
        });
        let capacity = history::with(|history| history.max_permits(scenario, now()));
        let same_lock = holds.iter_mut().filter(|hold| hold.record.lock == lock);
        let (mut held, expired): (Vec<_>, Vec<_>) = same_lock.partition(|hold| hold.is_held());
        // A holder whose lock the store has lost may overlap with others until it can notice that,
        // unless it restores the lock in time.
        // With `replicas=auto`, the replicas have at least the lease with which it started.
        held.retain(|OpenHold { record, .. }| {
            let is_protected = now() < record.deadline && protects_grants(scenario);
            is_protected
                || !is_excused(scenario, record.job, |checker| {
                    checker.may_have_rival(record, now())
                })
        });
        if !LockKind::can_coexist(held.iter().map(|hold| hold.kind), capacity) {
            let jobs: Vec<_> = held
                .iter()
                .map(|hold| format!("#{} {:?}", hold.record.job, hold.kind))
                .collect();
            report(
                Guarantee::Exclusion,
                format!("{} hold at once", jobs.join(", ")),
            );
        }
        // An expired holder that conflicts with this one must already know of its loss, unless its
        // process is paused or dead.
        let conflicts = |old| !LockKind::can_coexist([old, kind].into_iter(), capacity);
        for old in expired.into_iter().filter(|old| conflicts(old.kind)) {
            old.is_superseded = true;
            if executor::resumes_at(old.host) < now() && old.guard.is_some() && !old.is_notified() {
                let details = format!(
                    "#{job} holds before #{} was notified of its loss",
                    old.record.job
                );
                report(Guarantee::LossComesFirst, details);
            }
        }
    });
}

/// Compares the holds of a job, or of all jobs, with what the store has.
pub(crate) fn audit_holds(scenario: &Scenario, job: Option<usize>) {
    HOLDS.with_borrow(|holds| {
        for hold in holds
            .iter()
            .filter(|hold| job.is_none_or(|job| job == hold.record.job))
        {
            let record = HoldRecord {
                deadline: hold.deadline(),
                ..hold.record
            };

            if hold.is_held() {
                audit::check_lease(scenario, &record);
            } else if !hold.is_notified() {
                audit::check_lock_delay(scenario, &record);
            }
        }
    });
}

/// Checks that `Guard::run` completed its work exactly if the job still holds all its locks, and
/// that it returned at once after a loss, or as soon as a paused process resumed.
pub(crate) fn on_work_end(job: usize, started: Duration, has_completed: bool) {
    let (host, loss) =
        history::with(|history| (history.attempts[job].job.host, history.attempts[job].loss));
    let is_held = HOLDS.with_borrow(|holds| {
        let job_holds: Vec<_> = holds.iter().filter(|hold| hold.record.job == job).collect();
        let is_held = |hold: &&OpenHold| {
            hold.guard
                .as_ref()
                .is_some_and(|guard| !guard.remaining().is_zero())
        };
        let is_set = history::with(|history| history.attempts[job].job.kind == LockKind::Set);
        let lock_count = if is_set { LOCK_NAMES.len() } else { 1 };
        job_holds.len() == lock_count && job_holds.iter().all(is_held)
    });
    let is_late =
        loss.is_some_and(|(at, _)| at.max(started).max(executor::resumes_at(host)) < now());
    if is_late || has_completed != is_held {
        let details =
            format!("#{job} lost its lock at {loss:.3?}; its work completed: {has_completed}");
        report(Guarantee::WorkIsCancelled, details);
    }
}

pub(crate) fn on_downgrade(job: usize) {
    HOLDS.with_borrow_mut(|holds| {
        let job_holds = holds.iter_mut().filter(|hold| hold.record.job == job);
        job_holds.for_each(|hold| hold.kind = LockKind::Read);
    });
}

/// The job has given up its guard, but keeps the lock until the deadline.
pub(crate) fn on_detach(job: usize, deadline: Instant) {
    let hold = history::with(|history| {
        let record = history.holds.iter_mut().find(|hold| hold.job == job)?;
        let host = history.attempts[job].job.host;
        let kind = history.attempts[job].job.kind;
        record.deadline = executor::to_true_time(host, deadline);
        record.detached = Some(now());
        Some(OpenHold {
            record: *record,
            host,
            kind,
            guard: None,
            is_superseded: false,
        })
    });
    HOLDS.with_borrow_mut(|holds| holds.extend(hold));
}

/// Closes a job's holds, and checks that none has come back to life after it was superseded.
pub(crate) fn on_release(job: usize) {
    let released: Vec<_> = HOLDS.with_borrow_mut(|holds| {
        holds
            .extract_if(.., |hold| hold.record.job == job)
            .collect()
    });
    released.iter().for_each(OpenHold::record_deadline);
    let mut superseded = released
        .iter()
        .filter(|hold| hold.is_superseded)
        .flat_map(|hold| &hold.guard);
    if superseded.any(|guard| !guard.remaining().is_zero()) {
        report(
            Guarantee::LossComesFirst,
            format!("#{job} holds again after its deadline"),
        );
    }
}

impl OpenHold {
    /// What the guard would report, without letting its process run.
    fn is_held(&self) -> bool {
        match &self.guard {
            Some(guard) => executor::clock_of(self.host) < guard.deadline(),
            None => now() < self.record.deadline,
        }
    }

    fn is_notified(&self) -> bool {
        history::with(|history| history.attempts[self.record.job].loss.is_some())
    }

    fn deadline(&self) -> Duration {
        let of_guard = |guard: &Guard| executor::to_true_time(self.host, guard.deadline());
        self.guard.as_ref().map_or(self.record.deadline, of_guard)
    }

    fn record_deadline(&self) {
        let deadline = self.deadline();
        history::with(|history| {
            let is_this_hold = |record: &&mut HoldRecord| {
                (record.job, record.lock) == (self.record.job, self.record.lock)
            };
            let records = history.holds.iter_mut().filter(is_this_hold);
            records.for_each(|record| record.deadline = deadline.max(record.granted));
        });
    }
}

/// Checks a grant's token against all earlier ones: those of its lock, and those of other locks if
/// the store has one order for all.
fn check_token(scenario: &Scenario, grant: PastGrant) {
    use StoreKind::{Bucket, BucketWithoutTimes, Cluster, Redlock};
    let has_global_order = !matches!(
        scenario.store,
        Bucket | BucketWithoutTimes | Cluster | Redlock
    );
    let new = &grant.record;
    let is_violation = |PastGrant {
                            record: old,
                            is_exclusive,
                        }: &&PastGrant| {
        let is_out_of_order = if old.lock == new.lock {
            // Holders that share a lock may receive their grants in any order.
            old.token == new.token || old.token > new.token && (*is_exclusive || grant.is_exclusive)
        } else {
            has_global_order && old.granted < new.requested && old.token >= new.token
        };
        let is_explained =
            || is_excused(scenario, new.job, |checker| checker.excuses_token(old, new));
        is_out_of_order && (protects_grants(scenario) || !is_explained())
    };
    GRANTS.with_borrow_mut(|grants| {
        if let Some(PastGrant { record: old, .. }) = grants.iter().find(is_violation) {
            let job = new.job;
            let earlier = old.job;
            let details = format!(
                "#{job} has {} after #{earlier} had {}",
                new.token, old.token
            );
            report(Guarantee::TokensRise, details);
        }
        grants.push(grant);
    });
}
