//! Renders the metrics of one scrape. They are built afresh, so unused locks disappear.

use super::monitor::StoreSnapshot;
use super::records::Records;
use crate::monitor::{ClaimEnd, EndCause, Ending, LockHistory, SeenClaim};
use crate::output::metrics::{label, render_metrics as render, set_gauge};
use leasehold::{ClaimInfo, Inspection};
use metrics::{Label, counter, describe_counter};
use std::cmp::Reverse;
use std::time::Duration;

const HAND_OFFS: &str = "Lower bound of holds: those that Redis clients report, or that polls see";
const RAN_OUT: &str = "Lower bound of lost or revoked holds: polls miss short ones";

/// Renders the totals and the counters of `records`, and per-lock metrics for at most `max` locks.
pub fn rendered(snapshot: StoreSnapshot, records: &Records, max: usize, now: Duration) -> String {
    render(|| {
        let (is_up, took) = (u8::from(snapshot.seen.is_ok()), snapshot.took.as_secs_f64());
        set_gauge("leasehold_store_up", "1 if the store responded", &[], is_up.into());
        let meaning = "Duration of the store query for this scrape";
        set_gauge("leasehold_store_look_seconds", meaning, &[], took);
        let version = [label("version", env!("CARGO_PKG_VERSION"))];
        set_gauge("leasehold_build_info", "Always 1, with the version as a label", &version, 1.0);
        set_counter("leasehold_store_hand_offs_total", HAND_OFFS, &[], records.history.hand_offs());
        set_counter("leasehold_store_ran_out_total", RAN_OUT, &[], records.history.ran_out);
        endings(records);
        let (mut locks, age) = match (snapshot.seen, records.last) {
            (Ok(Some(locks)), _) => (locks, Duration::ZERO),
            (Ok(None), Some((when, _))) => (last_listing(records), now - when.requested.min(now)),
            _ => return,
        };
        let meaning = "Age of the lock metrics; above 0 if listing the locks is slow";
        set_gauge("leasehold_store_listing_age_seconds", meaning, &[], age.as_secs_f64());
        totals(&locks, max);
        deadlocks(records, max);
        // If there are too many locks, those with waiters matter more.
        locks.sort_by_key(|lock| Reverse(lock.waiters.len()));
        locks.truncate(max);
        // A busy lock may be free at this moment.
        let is_busy = |it: &(_, &LockHistory)| it.1.rate >= 1.0;
        for (resource, _) in records.history.locks().filter(is_busy) {
            if locks.len() < max && locks.iter().all(|lock| lock.resource != *resource) {
                locks.push(Inspection::free(resource.clone()));
            }
        }
        for lock in &locks {
            let name = [label("resource", lock.resource.as_str())];
            one(lock, &name);
            past_of(lock, &name, records);
        }
    })
}

fn last_listing(records: &Records) -> Vec<Inspection> {
    let infos = |claims: &[SeenClaim]| claims.iter().map(|claim| claim.info.clone()).collect();
    let used = records.history.locks().filter(|(_, lock)| !lock.is_free());
    Vec::from_iter(used.map(|(resource, lock)| {
        let mut seen = Inspection::free(resource.clone());
        (seen.holders, seen.waiters) = (infos(&lock.holds), infos(&lock.waits));
        seen
    }))
}

fn endings(records: &Records) {
    let count = |is_wanted: &dyn Fn(Ending) -> bool| -> u64 {
        let wanted = records.endings.iter().filter(|(ending, _)| is_wanted(*ending));
        wanted.map(|(_, count)| count).sum()
    };
    let meaning = "Lower bound of lost or revoked holds, by cause: polls miss short ones";
    for (cause, ending) in [
        ("expired", ClaimEnd::Lost.by(EndCause::Expired)),
        ("outage", ClaimEnd::Lost.by(EndCause::Outage)),
        ("data_loss", ClaimEnd::Lost.by(EndCause::DataLoss)),
        ("crashed", ClaimEnd::Lost.by(EndCause::Crashed)),
        ("reported", ClaimEnd::Lost.by(EndCause::Reported)),
        ("revoked", ClaimEnd::Revoked.into()),
    ] {
        let lost = count(&|other| other == ending);
        set_counter("leasehold_store_losses_total", meaning, &[label("cause", cause)], lost);
    }
    let meaning = "Holds that may have been released or lost";
    let unknown = count(&|ending| ending.end == ClaimEnd::Unknown);
    set_counter("leasehold_store_unknown_endings_total", meaning, &[], unknown);
}

fn deadlocks(records: &Records, max: usize) {
    let meaning = "Lower bound of deadlocks: only cycles of `leasehold run` are detected";
    set_gauge("leasehold_store_deadlocks", meaning, &[], records.deadlocks.len() as f64);
    for step in records.deadlocks.iter().flatten().take(max) {
        let meaning = "1 if the lock is in a likely deadlock";
        set_gauge("leasehold_resource_deadlocked", meaning, &[label("resource", &step.name)], 1.0);
    }
}

fn past_of(lock: &Inspection, name: &[Label], records: &Records) {
    let blocked = records.blocked(lock.resource.as_str(), lock.waiters.iter());
    let meaning = "Waiters that are known to be blocked; the others may be standbys";
    set_gauge("leasehold_resource_blocked_waiters", meaning, name, blocked as f64);
    let Some(history) = records.history.lock(&lock.resource) else { return };
    set_counter("leasehold_resource_hand_offs_total", HAND_OFFS, name, history.hand_offs());
    set_counter("leasehold_resource_ran_out_total", RAN_OUT, name, history.ran_out.into());
}

fn totals(locks: &[Inspection], max: usize) {
    let set = |metric, meaning, count: usize| set_gauge(metric, meaning, &[], count as f64);
    let holders = locks.iter().map(|lock| lock.holders.len()).sum();
    let waiters = locks.iter().map(|lock| lock.waiters.len()).sum();
    set("leasehold_store_resources", "Locks in use; Redis lists them up to 1 s late", locks.len());
    set("leasehold_store_holders", "Holders of all locks", holders);
    set("leasehold_store_waiters", "Waiters of all locks", waiters);
    let meaning = "Locks beyond --max, which count only in the totals";
    set("leasehold_store_resources_not_shown", meaning, locks.len().saturating_sub(max));
}

fn one(Inspection { holders, waiters, .. }: &Inspection, name: &[Label]) {
    let set = |metric, meaning, count: usize| set_gauge(metric, meaning, name, count as f64);
    set("leasehold_resource_held", "1 if the lock is held", holders.len().min(1));
    set("leasehold_resource_waiters", "Queue length, often capped at 1000", waiters.len());
    let set_longest = |metric, meaning, claims: &[ClaimInfo], of: fn(&ClaimInfo) -> _| {
        if let Some(longest) = claims.iter().filter_map(of).max() {
            set_gauge(metric, meaning, name, Duration::as_secs_f64(&longest));
        }
    };
    let meaning = "How long the oldest holder has held the lock";
    set_longest("leasehold_resource_hold_seconds", meaning, holders, |claim| claim.since);
    let meaning = "Time until the holder's lease expires";
    set_longest("leasehold_resource_lease_left_seconds", meaning, holders, |it| it.lease_left);
    let meaning = "How long the oldest waiter has waited";
    set_longest("leasehold_resource_wait_seconds", meaning, waiters, |claim| claim.since);
}

fn set_counter(name: &'static str, meaning: &'static str, labels: &[Label], value: u64) {
    describe_counter!(name, meaning);
    counter!(name, labels.to_vec()).absolute(value);
}
