//! Checks each grant against the guards that exist at that moment. These hold under all faults.

use super::{Promise, Violation};
use crate::executor::{self, now};
use crate::history;
use crate::scene::{LockKind, Scene};
use leasehold::{Guard, ResourceName, Token};
use std::cell::RefCell;

/// A guard that its job has not released. Those of crashed hosts stay until their deadlines.
struct OpenHold {
    job: usize,
    host: usize,
    kind: LockKind,
    guard: Guard,
    /// True once a grant was made that only this hold's expiry allows.
    is_superseded: bool,
}

struct PastGrant {
    job: usize,
    name: ResourceName,
    token: Token,
    is_exclusive: bool,
}

thread_local! {
    static HOLDS: RefCell<Vec<OpenHold>> = const { RefCell::new(Vec::new()) };
    static GRANTS: RefCell<Vec<PastGrant>> = const { RefCell::new(Vec::new()) };
}

/// Drops the guards that are left.
pub(crate) fn finish() {
    drop((HOLDS.take(), GRANTS.take()));
}

/// Checks a guard that a job has just received.
pub(crate) fn grant(job: usize, scene: &Scene, guard: &Guard) {
    let (host, kind) = (scene.jobs[job].host, scene.jobs[job].kind);
    // A process that was paused may receive a guard that has expired.
    if guard.remaining().is_zero() {
        return;
    }
    check_token(PastGrant {
        job,
        name: guard.resource().clone(),
        token: guard.token(),
        is_exclusive: is_exclusive(kind),
    });
    HOLDS.with_borrow_mut(|holds| {
        holds.push(OpenHold { job, host, kind, guard: guard.clone(), is_superseded: false });
        let on_name = holds.iter_mut().filter(|hold| hold.guard.resource() == guard.resource());
        let (held, expired): (Vec<_>, Vec<_>) = on_name.partition(|hold| hold.is_held());
        if !fit(held.iter().map(|hold| hold.kind), scene.permits) {
            let jobs: Vec<_> = held.iter().map(|it| format!("#{} {:?}", it.job, it.kind)).collect();
            report(Promise::Exclusion, format!("{} hold at once", jobs.join(", ")));
        }
        for old in
            expired.into_iter().filter(|old| !fit([old.kind, kind].into_iter(), scene.permits))
        {
            old.is_superseded = true;
            if executor::resumes(old.host) < now() && !old.is_notified() {
                let details = format!("#{job} holds before #{} was notified of its loss", old.job);
                report(Promise::LossComesFirst, details);
            }
        }
    });
}

/// From now on the job counts as a reader.
pub(crate) fn downgrade(job: usize) {
    HOLDS.with_borrow_mut(|holds| {
        holds.iter_mut().filter(|hold| hold.job == job).for_each(|it| it.kind = LockKind::Read);
    });
}

/// The job no longer uses its guards.
pub(crate) fn release(job: usize) {
    let ended: Vec<_> =
        HOLDS.with_borrow_mut(|holds| holds.extract_if(.., |hold| hold.job == job).collect());
    if ended.iter().any(|hold| hold.is_superseded && !hold.guard.remaining().is_zero()) {
        report(Promise::LossComesFirst, format!("#{job} holds again after its deadline"));
    }
}

impl OpenHold {
    /// What the guard would report, without letting its process run.
    fn is_held(&self) -> bool {
        executor::clock_of(self.host) < self.guard.deadline()
    }

    fn is_notified(&self) -> bool {
        history::with(|history| history.attempts[self.job].lost.is_some())
    }
}

fn is_exclusive(kind: LockKind) -> bool {
    !matches!(kind, LockKind::Read | LockKind::Permits(_))
}

/// True if all these may hold at once.
fn fit(kinds: impl Iterator<Item = LockKind> + Clone, capacity: u32) -> bool {
    let permits = |kind| if let LockKind::Permits(permits) = kind { permits } else { 0 };
    let is_alone = kinds.clone().count() == 1;
    is_alone || !kinds.clone().any(is_exclusive) && kinds.map(permits).sum::<u32>() <= capacity
}

fn check_token(new: PastGrant) {
    GRANTS.with_borrow_mut(|grants| {
        // Holders that share a lock may receive their grants in any order.
        let is_wrong = |old: &&PastGrant| {
            old.token == new.token
                || old.token > new.token && (old.is_exclusive || new.is_exclusive)
        };
        if let Some(old) = grants.iter().filter(|old| old.name == new.name).find(is_wrong) {
            let details =
                format!("#{} has {} after #{} had {}", new.job, new.token, old.job, old.token);
            report(Promise::TokensRise, details);
        }
        grants.push(new);
    });
}

fn report(promise: Promise, details: String) {
    history::with(|history| history.violations.push(Violation { promise, at: now(), details }));
}
