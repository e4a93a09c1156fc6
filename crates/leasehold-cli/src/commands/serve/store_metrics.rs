//! Renders the metrics of one scrape. They are built afresh, so unused locks disappear.
//!
//! This is `/metrics` of `leasehold serve`. The claims come from a listing of the locks, or from
//! the last poll if listing is slow. The counters come from `Records`, which the polls keep up to
//! date.

use super::monitor::Scrape;
use super::records::Records;
use crate::monitor::{ClaimEnd, EndCause, Ending, LockTracker};
use crate::output::metrics::{label, render_metrics as render, set_gauge};
use leasehold::{ClaimInfo, Inspection};
use metrics::{Label, counter, describe_counter};
use std::cmp::Reverse;
use std::time::Duration;

const HOLDS_HELP: &str = "Lower bound of holds: those that Redis clients report, or that polls see";
const LOSS_HELP: &str = "Lower bound of lost or revoked holds: polls miss short ones";

/// Renders the totals and the counters of `records`, and per-lock metrics for at most `max` locks.
pub fn to_text(scrape: Scrape, records: &Records, max: usize, now: Duration) -> String {
    render(|| {
        let is_up = u8::from(scrape.locks.is_ok());
        let seconds = scrape.duration.as_secs_f64();
        set_gauge(
            "leasehold_store_up",
            "1 if the store responded",
            &[],
            is_up.into(),
        );

        let help = "Duration of the store query for this scrape";
        set_gauge("leasehold_store_look_seconds", help, &[], seconds);

        let help = "Redis primaries that grant no lock because their replicas are silent";
        let stalls = records.replica_stalls.len() as f64;
        set_gauge("leasehold_store_replica_stalls", help, &[], stalls);

        let version = [label("version", env!("CARGO_PKG_VERSION"))];
        set_gauge(
            "leasehold_build_info",
            "Always 1, with the version as a label",
            &version,
            1.0,
        );

        set_counter(
            "leasehold_store_hand_offs_total",
            HOLDS_HELP,
            &[],
            records.tracker.hand_offs(),
        );
        set_counter(
            "leasehold_store_ran_out_total",
            LOSS_HELP,
            &[],
            records.tracker.losses,
        );
        record_endings(records);

        // `Ok(None)` means that the store is up, but too slow to list. Without any listing, the
        // metrics of the locks are left out.
        let (mut locks, age) = match (scrape.locks, records.last_poll) {
            (Ok(Some(locks)), _) => (locks, Duration::ZERO),
            (Ok(None), Some((time, _))) => (last_listing(records), now - time.requested.min(now)),
            _ => return,
        };

        let help = "Age of the lock metrics; above 0 if listing the locks is slow";
        set_gauge(
            "leasehold_store_listing_age_seconds",
            help,
            &[],
            age.as_secs_f64(),
        );

        record_totals(&locks, max);
        record_deadlocks(records, max);

        // If there are too many locks, those with waiters matter more.
        locks.sort_by_cached_key(|lock| {
            Reverse((is_overloaded(lock, records), lock.waiter_count()))
        });
        locks.truncate(max);

        // A busy lock may be free at this moment, and so missing from the listing. Add it, so that
        // its series do not come and go.
        let is_busy = |entry: &(_, &LockTracker)| entry.1.rate >= 1.0 || entry.1.is_overloaded();
        for (resource, _) in records.tracker.locks().filter(is_busy) {
            if locks.len() < max && locks.iter().all(|lock| lock.resource != *resource) {
                locks.push(Inspection::free(resource.clone()));
            }
        }

        for lock in &locks {
            let labels = [label("resource", lock.resource.as_str())];
            record_lock(lock, &labels);
            record_lock_history(lock, &labels, records);
        }
    })
}

fn is_overloaded(lock: &Inspection, records: &Records) -> bool {
    lock.is_overloaded || records.tracker.is_overloaded(&lock.resource)
}

fn last_listing(records: &Records) -> Vec<Inspection> {
    let in_use = records.tracker.locks().filter(|(_, lock)| !lock.is_free());
    Vec::from_iter(in_use.map(|(resource, lock)| lock.to_inspection(resource)))
}

fn record_endings(records: &Records) {
    let count = |filter: &dyn Fn(Ending) -> bool| -> u64 {
        let matching = records.endings.iter().filter(|(ending, _)| filter(*ending));
        matching.map(|(_, count)| count).sum()
    };

    let help = "Lower bound of lost or revoked holds, by cause: polls miss short ones";
    for (cause, ending) in [
        ("expired", ClaimEnd::Lost.due_to(EndCause::Expired)),
        ("outage", ClaimEnd::Lost.due_to(EndCause::Outage)),
        ("data_loss", ClaimEnd::Lost.due_to(EndCause::DataLoss)),
        ("crashed", ClaimEnd::Lost.due_to(EndCause::Crashed)),
        ("reported", ClaimEnd::Lost.due_to(EndCause::Reported)),
        ("revoked", ClaimEnd::Revoked.into()),
    ] {
        // The label `crashed` includes the commands that reached `--max-runtime`.
        let is_timeout = |other: Ending| other.cause == Some(EndCause::TimedOut);
        let lost = count(&|other| other == ending || (cause == "crashed" && is_timeout(other)));
        set_counter(
            "leasehold_store_losses_total",
            help,
            &[label("cause", cause)],
            lost,
        );
    }

    let help = "Holds that may have been released or lost";
    let unknown = count(&|ending| ending.end == ClaimEnd::Unknown);
    set_counter("leasehold_store_unknown_endings_total", help, &[], unknown);
}

fn record_deadlocks(records: &Records, max: usize) {
    let help = "Deadlocks that have ended with a failed wait";
    let victims = records.deadlocks.victims;
    set_counter("leasehold_store_deadlock_victims_total", help, &[], victims);

    let help = "Likely deadlocks, which no victim ends";
    set_gauge(
        "leasehold_store_deadlocks",
        help,
        &[],
        records.deadlocks.cycles.len() as f64,
    );

    for step in records.deadlocks.cycles.iter().flatten().take(max) {
        let help = "1 if the lock is in a likely deadlock";
        set_gauge(
            "leasehold_resource_deadlocked",
            help,
            &[label("resource", &step.name)],
            1.0,
        );
    }
}

/// Records what only the polls know about a lock. A waiter is *blocked* if it is known not to be a
/// *standby*, such as a candidate of an election, for which a long wait is normal.
fn record_lock_history(lock: &Inspection, labels: &[Label], records: &Records) {
    let blocked = records.count_blocked(lock.resource.as_str(), &lock.holders, &lock.waiters);
    let help = "Waiters that are known to be blocked; the others may be standbys";
    set_gauge(
        "leasehold_resource_blocked_waiters",
        help,
        labels,
        blocked as f64,
    );

    if is_overloaded(lock, records) {
        let help = "1 if more requests may wait than the queue shows";
        set_gauge("leasehold_resource_overloaded", help, labels, 1.0);
    }

    let Some(tracker) = records.tracker.lock(&lock.resource) else {
        return;
    };
    set_counter(
        "leasehold_resource_hand_offs_total",
        HOLDS_HELP,
        labels,
        tracker.hand_offs(),
    );
    set_counter(
        "leasehold_resource_ran_out_total",
        LOSS_HELP,
        labels,
        tracker.losses.into(),
    );
}

fn record_totals(locks: &[Inspection], max: usize) {
    let set = |metric, help, count: usize| set_gauge(metric, help, &[], count as f64);
    let holders = locks.iter().map(|lock| lock.holders.len()).sum();
    let waiters = locks.iter().map(Inspection::waiter_count).sum();

    set(
        "leasehold_store_resources",
        "Locks in use; Redis lists them up to 1 s late",
        locks.len(),
    );
    set("leasehold_store_holders", "Holders of all locks", holders);
    set("leasehold_store_waiters", "Waiters of all locks", waiters);

    let help = "Locks beyond --max, which count only in the totals";
    set(
        "leasehold_store_resources_not_shown",
        help,
        locks.len().saturating_sub(max),
    );
}

fn record_lock(lock: &Inspection, labels: &[Label]) {
    let Inspection {
        holders, waiters, ..
    } = lock;
    let set = |metric, help, count: usize| set_gauge(metric, help, labels, count as f64);
    set(
        "leasehold_resource_held",
        "1 if the lock is held",
        holders.len().min(1),
    );
    set(
        "leasehold_resource_waiters",
        "Waiting claims, and tasks behind any claim; an overloaded lock has more",
        lock.waiter_count(),
    );

    let set_max = |metric, help, claims: &[ClaimInfo], field: fn(&ClaimInfo) -> _| {
        if let Some(longest) = claims.iter().filter_map(field).max() {
            set_gauge(metric, help, labels, Duration::as_secs_f64(&longest));
        }
    };

    let help = "How long the oldest holder has held the lock";
    set_max("leasehold_resource_hold_seconds", help, holders, |claim| {
        claim.since
    });

    let help = "Time until the holder's lease expires";
    set_max(
        "leasehold_resource_lease_left_seconds",
        help,
        holders,
        |hold| hold.lease_left,
    );

    let help = "How long the oldest waiter has waited";
    set_max("leasehold_resource_wait_seconds", help, waiters, |claim| {
        claim.since
    });
}

fn set_counter(name: &'static str, help: &'static str, labels: &[Label], value: u64) {
    describe_counter!(name, help);
    counter!(name, labels.to_vec()).absolute(value);
}
