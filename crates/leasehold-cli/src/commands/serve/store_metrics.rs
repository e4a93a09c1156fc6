//! Makes metrics of one inspection of the store.
//! Each inspection has new metrics, so locks that are gone disappear.

use super::monitor::StoreSnapshot;
use super::records::Records;
use crate::monitor::{ClaimEnd, EndCause, Ending};
use crate::output::metrics::{label, rendered as render};
use leasehold::{ClaimInfo, Inspection};
use metrics::{counter, describe_counter, describe_gauge, gauge};
use std::cmp::Reverse;
use std::time::Duration;

/// Returns the metrics of all locks, and the figures that `records` have of their past. Shows at most
/// `max` locks one by one.
pub fn rendered(snapshot: &StoreSnapshot, records: &Records, max: usize) -> String {
    render(|| {
        describe_gauge!("leasehold_store_up", "1 if the store answered this look");
        gauge!("leasehold_store_up").set(if snapshot.seen.is_ok() { 1.0 } else { 0.0 });
        describe_gauge!("leasehold_store_look_seconds", "How long this look into the store took");
        gauge!("leasehold_store_look_seconds").set(snapshot.took.as_secs_f64());
        describe_gauge!("leasehold_build_info", "1, with the version of this program");
        gauge!("leasehold_build_info", "version" => env!("CARGO_PKG_VERSION")).set(1.0);
        past(records);
        endings(records);
        if let Ok(seen) = &snapshot.seen {
            let mut locks: Vec<&Inspection> = seen.iter().collect();
            totals(&locks, max);
            deadlocks(records, max);
            // If there are too many locks, those with waiters matter more.
            locks.sort_by_key(|lock| Reverse(lock.waiters.len()));
            for lock in locks.into_iter().take(max) {
                one(lock);
                past_of(lock, records);
            }
        }
    })
}

/// Counts what changed between the looks of the page, whose figures are the same.
fn past(records: &Records) {
    describe_counter!(
        "leasehold_store_hand_offs_total",
        "Changes of a lock's holder or token, at most one for each lock and look"
    );
    counter!("leasehold_store_hand_offs_total").absolute(records.history.hand_offs());
    describe_counter!("leasehold_store_ran_out_total", "Holds that were lost or revoked");
    counter!("leasehold_store_ran_out_total").absolute(records.history.of_all(Duration::ZERO).1);
}

fn endings(records: &Records) {
    let count = |is_wanted: &dyn Fn(Ending) -> bool| -> u64 {
        records
            .endings
            .iter()
            .filter(|(ending, _)| is_wanted(*ending))
            .map(|(_, count)| count)
            .sum()
    };
    describe_counter!("leasehold_store_losses_total", "Holds that were lost or revoked, by cause");
    for (cause, ending) in [
        ("expired", ClaimEnd::Lost.by(EndCause::Expired)),
        ("outage", ClaimEnd::Lost.by(EndCause::Outage)),
        ("data_loss", ClaimEnd::Lost.by(EndCause::DataLoss)),
        ("crashed", ClaimEnd::Lost.by(EndCause::Crashed)),
        ("reported", ClaimEnd::Lost.by(EndCause::Reported)),
        ("revoked", ClaimEnd::Revoked.into()),
    ] {
        counter!("leasehold_store_losses_total", "cause" => cause)
            .absolute(count(&|other| other == ending));
    }
    describe_counter!(
        "leasehold_store_unknown_endings_total",
        "Holds that may have been released or lost"
    );
    counter!("leasehold_store_unknown_endings_total")
        .absolute(count(&|ending| ending.end == ClaimEnd::Unknown));
}

fn deadlocks(records: &Records, max: usize) {
    describe_gauge!("leasehold_store_deadlocks", "Likely deadlocks: cycles of waiting processes");
    gauge!("leasehold_store_deadlocks").set(records.deadlocks.len() as f64);
    for step in records.deadlocks.iter().flatten().take(max) {
        describe_gauge!("leasehold_resource_deadlocked", "1 if the lock is in a likely deadlock");
        gauge!("leasehold_resource_deadlocked", "resource" => label(&step.name)).set(1.0);
    }
}

fn past_of(lock: &Inspection, records: &Records) {
    let Some(history) = records.history.lock(&lock.resource) else { return };
    let name = label(lock.resource.as_str());
    describe_counter!(
        "leasehold_resource_hand_offs_total",
        "Changes of the lock's holder or token, at most one for each look"
    );
    counter!("leasehold_resource_hand_offs_total", "resource" => name.clone())
        .absolute(history.hand_offs);
    describe_counter!(
        "leasehold_resource_ran_out_total",
        "Holds of the lock that were lost or revoked"
    );
    counter!("leasehold_resource_ran_out_total", "resource" => name)
        .absolute(u64::from(history.ran_out));
}

fn totals(locks: &[&Inspection], max: usize) {
    let count =
        |of: fn(&Inspection) -> usize| locks.iter().map(|lock| of(lock)).sum::<usize>() as f64;
    describe_gauge!("leasehold_store_resources", "Locks that are held or waited for");
    gauge!("leasehold_store_resources").set(locks.len() as f64);
    describe_gauge!("leasehold_store_holders", "Claims that hold, of all locks");
    gauge!("leasehold_store_holders").set(count(|lock| lock.holders.len()));
    describe_gauge!("leasehold_store_waiters", "Claims that wait, of all locks");
    gauge!("leasehold_store_waiters").set(count(|lock| lock.waiters.len()));
    describe_gauge!(
        "leasehold_store_resources_not_shown",
        "Locks beyond --max, which are in the totals only"
    );
    gauge!("leasehold_store_resources_not_shown").set(locks.len().saturating_sub(max) as f64);
}

fn one(lock: &Inspection) {
    let name = label(lock.resource.as_str());
    describe_gauge!("leasehold_resource_held", "1 if the lock is held");
    gauge!("leasehold_resource_held", "resource" => name.clone()).set(if lock.holders.is_empty() {
        0.0
    } else {
        1.0
    });
    describe_gauge!("leasehold_resource_waiters", "Claims in line for the lock");
    gauge!("leasehold_resource_waiters", "resource" => name.clone()).set(lock.waiters.len() as f64);
    let longest = |of: fn(&ClaimInfo) -> Option<Duration>, claims: &[ClaimInfo]| {
        claims.iter().filter_map(of).max()
    };
    if let Some(held) = longest(|claim| claim.since, &lock.holders) {
        describe_gauge!(
            "leasehold_resource_hold_seconds",
            "How long the lock has been held by its holder"
        );
        gauge!("leasehold_resource_hold_seconds", "resource" => name.clone())
            .set(held.as_secs_f64());
    }
    if let Some(left) = longest(|claim| claim.lease_left, &lock.holders) {
        describe_gauge!(
            "leasehold_resource_lease_left_seconds",
            "What is left of the holder's lease"
        );
        gauge!("leasehold_resource_lease_left_seconds", "resource" => name.clone())
            .set(left.as_secs_f64());
    }
    if let Some(waited) = longest(|claim| claim.since, &lock.waiters) {
        describe_gauge!(
            "leasehold_resource_wait_seconds",
            "How long the lock has been waited for, by who waits longest"
        );
        gauge!("leasehold_resource_wait_seconds", "resource" => name).set(waited.as_secs_f64());
    }
}
