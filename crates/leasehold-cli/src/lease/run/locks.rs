//! Acquires all locks of a run, one by one.
//!
//! A lock that an outer `leasehold run` holds is joined, one from `--claim` is resumed, and any
//! other is requested from the store. Until the keeper starts, a *standby* process releases the
//! earlier locks if this one is killed.
//!
//! `LockSet` is not used, since hooks for these steps, and for reporting who holds the next lock,
//! would be longer than the loop here.

use super::report::RunReport;
use super::{RunPlan, held_lock};
use crate::args::parse_claim;
use crate::keeper::messages::HeldLock;
use crate::keeper::standby::Standby;
use crate::lease::acquire::{LockClient, unless_signalled};
use crate::lease::detached::Resumption;
use crate::lease::nested::OuterRun;
use crate::lease::set::{Lease, LeaseChange, LeaseSet, LeaseSource};
use crate::os::now;
use crate::os::signals::Signals;
use crate::output::exit;
use crate::output::fault::Fault;
use crate::output::view::{millis, timestamp};
use leasehold::{Guard, Instant};
use std::collections::BTreeMap;
use std::time::Duration;

/// A run that is acquiring its locks.
pub struct Acquisition<'a, 'c> {
    /// The plan of the run.
    pub plan: &'a RunPlan,
    /// The run's client.
    pub client: &'a mut LockClient<'c>,
    /// The signals that cancel the wait.
    pub signals: &'a Signals,
}

/// Joins or acquires all locks of the run. After an error, `set` contains the locks to release.
pub async fn acquire_all(
    mut run: Acquisition<'_, '_>,
    set: &mut LeaseSet,
    report: &mut RunReport,
) -> Result<(), Fault> {
    let plan = run.plan;

    // The `--min-hold` cooldown applies only once the command has finished its job, which clears
    // this flag. A release before that skips it.
    report.skips_cooldown = plan.request.lock.min_hold.is_some();

    // Every client acquires locks in the order of their names, so clients cannot deadlock. The map
    // sorts them, and keeps each name's position on the command line. The last insert wins, so with
    // `rev` a repeated name keeps its first position.
    let positions: BTreeMap<&String, usize> = plan
        .names
        .iter()
        .enumerate()
        .rev()
        .map(|(position, name)| (name, position))
        .collect();

    // A lock goes to the standby only when the wait for the next begins, so a run with one lock
    // starts none. Returning from this function kills the standby.
    let mut standby = None;
    let mut previous = None;
    for (name, position) in positions {
        if let Some(hold) = &previous {
            add_to_standby(&mut standby, hold);
        }

        let acquired = tokio::select! {
            acquired = acquire_one(&mut run, name, report) => acquired,
            (fault, reason) = wait_for_loss(set, name) => {
                report.lost = Some(reason);
                Err(fault)
            }
        };

        report.waited = Some(run.client.waited());
        // Only a pool has several leases, and it is the only name.
        for (position, lease) in (position..).zip(acquired?) {
            previous = held_lock(plan, run.client.store, &lease);
            set.insert(position, lease);
        }
    }

    record_grant(report, set);
    Ok(())
}

/// Joins the lease of an outer run, resumes a detached hold, or acquires the lock.
async fn acquire_one(
    Acquisition {
        plan,
        client,
        signals,
    }: &mut Acquisition<'_, '_>,
    name: &str,
    report: &mut RunReport,
) -> Result<Vec<Lease>, Fault> {
    let lock = &plan.request.lock;
    let outer = find_outer_run(plan, name, client)?;
    report.joined |= outer.is_some();

    let (claim_text, ttl) = match (&outer, &plan.claim) {
        (Some(outer), _) if outer.held.kill_on_loss => {
            return Ok(vec![joined_lease(outer.clone())]);
        }
        // With `--on-lost warn`, the outer keeper terminates nothing. So resume its claim like a
        // detached hold, which gives this run a deadline for its own keeper.
        (Some(OuterRun { held, .. }), _) => (&held.claim, Some(Duration::from_millis(held.ttl_ms))),
        (None, Some(claim_text)) => (claim_text, lock.ttl),
        (None, None) => {
            let granted = client.acquire(name, signals).await;
            report.was_busy = matches!(&granted, Err(fault) if fault.code == exit::BUSY);
            let guards = granted.map_err(|fault| plan.request.waiting.apply_busy_exit(fault))?;
            let own_lease = |guard: Guard| Lease {
                name: guard.resource().to_string(),
                claim: guard.claim().to_string(),
                token: guard.token().as_u64(),
                ttl: lock.ttl(),
                partial_permits: lock.share.partial_permits(),
                deadline: guard.deadline(),
                source: LeaseSource::Own(guard),
            };
            return Ok(guards.into_iter().map(own_lease).collect());
        }
    };

    client.first_pause.skip();
    let resuming = async {
        let connected = client.connect(name).await?;
        let resumption = Resumption {
            name,
            claim: parse_claim(claim_text)?,
            ttl,
            outer: outer.clone(),
        };
        resumption.resume(&connected).await
    };
    Ok(vec![unless_signalled(signals, resuming).await?])
}

fn find_outer_run(
    plan: &RunPlan,
    name: &str,
    client: &LockClient<'_>,
) -> Result<Option<OuterRun>, Fault> {
    // A pool is not re-entrant, and has nothing to do with a lock of its name.
    if plan.request.members.is_some() {
        return Ok(None);
    }

    match (OuterRun::find(name, client.store), &plan.claim) {
        (outer, Some(claim)) => Ok(outer.filter(|outer| outer.held.claim == *claim)),
        (Some(outer), None) if !outer.held.covers(plan.request.lock.share.partial_permits()) => {
            Err(Fault::usage(format!(
                "the outer `leasehold run` holds only part of {name}, so a wait for more would deadlock"
            )))
        }
        (outer, None) => Ok(outer),
    }
}

fn joined_lease(outer: OuterRun) -> Lease {
    Lease {
        name: outer.held.name.clone(),
        claim: outer.held.claim.clone(),
        token: outer.held.token,
        ttl: Duration::from_millis(outer.held.ttl_ms),
        partial_permits: outer.held.partial_permits(),
        // The outer keeper terminates this run in time, so it needs no deadline of its own.
        deadline: Instant::FAR,
        source: LeaseSource::Outer(outer),
    }
}

/// Makes sure that a lock is released if this process is killed during the wait for the next one.
fn add_to_standby(standby: &mut Option<Standby>, hold: &HeldLock) {
    match standby {
        Some(standby) => standby.add(hold),
        // Without a standby, a killed run leaves the lock to expire.
        None => *standby = Standby::start(hold).ok(),
    }
}

/// Records the time of the last grant, and the claim and token of the first name.
fn record_grant(report: &mut RunReport, set: &LeaseSet) {
    report.granted_at = Some(timestamp());
    report.held_since = Some(now());
    report.waited_ms = report.waited.map(millis);
    report.claim = Some(set.first().claim.clone());
    report.token = Some(set.first().token);

    if let Some(member) = set.first().member() {
        report.member = Some(member.to_owned());
        report.name.clone_from(&set.first().name);
        report.names = set.iter().map(|lease| lease.name.clone()).collect();
    }
}

/// Waits until a lock that is already held is lost. Returns the fault and the reason.
async fn wait_for_loss(set: &mut LeaseSet, next: &str) -> (Fault, String) {
    loop {
        if let (name, LeaseChange::Lost(reason)) = set.next_change().await {
            let message = format!("lost the lock {name} while waiting for {next}: {reason}");
            return (
                Fault {
                    code: exit::LOST,
                    message,
                },
                reason,
            );
        }
    }
}
