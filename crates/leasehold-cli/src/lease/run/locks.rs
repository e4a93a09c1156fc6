//! Takes all locks of a run, one by one.

use super::{held_lock, lease, release_leases};
use crate::args::{Run, Wait, WaitArgs};
use crate::keeper::messages::HeldLock;
use crate::keeper::standby::Standby;
use crate::lease::run::report::RunReport;
use crate::lease::set::{LeaseSet, NamedLease};
use crate::lease::{Lease, LeaseChange};
use crate::os::now;
use crate::os::signals::Signals;
use crate::output::exit;
use crate::output::fault::Fault;
use crate::output::view::{millis, timestamp};
use crate::store::Store;
use leasehold::Instant;
use std::time::Duration;

/// Joins or acquires all locks of the run. If one of them is not granted, gives the others back.
pub async fn take_all(
    args: &Run,
    store: &Store,
    signals: &Signals,
    report: &mut RunReport,
) -> Result<LeaseSet, Fault> {
    let begun = now();
    // Until the command has done its job, `--min-hold` must not close the locks.
    report.leaves_open = args.policy.min_hold.is_some();
    // Every client takes locks in this order. So no two of them wait for each other.
    let mut names = args.names.clone();
    names.sort_unstable();
    names.dedup();
    let mut set = LeaseSet::default();
    let mut standby = None;
    for name in names {
        if let Some(held) = set.leases.last().filter(|held| matches!(held.lease, Lease::Own { .. }))
        {
            cover(&mut standby, &held_lock(args, store, held));
        }
        let waiting = rest_of(&args.waiting, begun);
        let single = Run { names: vec![name.clone()], waiting, ..args.clone() };
        let taken = tokio::select! {
            taken = lease(&single, store, signals, report) => taken,
            (fault, why) = lost(&mut set, &name) => {
                report.lost = Some(why);
                Err(fault)
            }
        };
        report.waited = Some(now().since(begun));
        match taken {
            Ok(lease) => set.leases.push(NamedLease::new(name, lease)),
            Err(fault) => {
                tokio::select! {
                    () = release_leases(set, report) => {}
                    _ = signals.end() => {}
                }
                return Err(fault);
            }
        }
    }
    set.leases.sort_by_key(|held| args.names.iter().position(|name| *name == held.name));
    note_grant(report, &set);
    Ok(set)
}

/// Makes sure that a lock is released if this process is killed during the wait for the next one.
fn cover(standby: &mut Option<Standby>, hold: &HeldLock) {
    match standby {
        Some(standby) => standby.add(hold),
        // Without a standby, the lock expires by itself after a kill.
        None => *standby = Standby::start(hold).ok(),
    }
}

/// Writes down the grant of the last lock, and what the first name got.
fn note_grant(report: &mut RunReport, set: &LeaseSet) {
    report.granted_at = Some(timestamp());
    report.held_since = Some(now());
    report.waited_ms = report.waited.map(millis);
    report.claim = Some(set.first().claim());
    report.token = Some(set.first().token());
}

/// Returns the options for the next lock: all of them are waited for until the same instant.
fn rest_of(waiting: &WaitArgs, begun: Instant) -> WaitArgs {
    let wait = match waiting.wait {
        Wait::For(wait) if !wait.is_zero() => {
            // A wait of zero asks once, and has no limit for the store's answer.
            let left = wait.saturating_sub(now().since(begun));
            Wait::For(left.max(Duration::from_millis(1)))
        }
        wait => wait,
    };
    WaitArgs { wait, ..waiting.clone() }
}

/// Waits until one of the locks that are held already is lost. Returns the reason, too.
async fn lost(set: &mut LeaseSet, next: &str) -> (Fault, String) {
    loop {
        if let (name, LeaseChange::Lost(why)) = set.changed().await {
            let message = format!("lost the lock {name} while waiting for {next}: {why}");
            return (Fault { code: exit::LOST, message }, why);
        }
    }
}
