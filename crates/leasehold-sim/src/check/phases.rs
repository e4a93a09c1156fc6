//! Splits a run at its calm phase, and decides when that can start.
//!
//! A run has three phases (see `calm`). The first has the faults. In the *recovery* phase, a new
//! client acquires each lock, and so waits out the leases that were left behind. In the *calm*
//! phase, the clients compete again without faults.
//!
//! The liveness checks see the calm phase as a separate run, so that no earlier fault excuses
//! anything in it. Known delays that are not faults of the scenario are added to the part before it as
//! `Unavailable` faults.
//!
//! A *job* is one acquire. `fast_since` is when
//! the simulator sped up a network that was too slow for the scenario's TTLs.

use super::health::{FAILBACK_DELAY, QUARANTINE_DELAY, is_too_slow_for};
use super::{Checker, SECOND};
use crate::fault::{Fault, FaultKind};
use crate::history::History;
use crate::network::KEEPALIVE_TIMEOUT;
use crate::scenario::{Job, Phase, Scenario, StoreKind};
use std::ops::Range;
use std::time::Duration;

/// A part of a run, as if it were the whole.
pub(super) struct PhaseView {
    pub(super) scenario: Scenario,
    pub(super) history: History,
    /// The number of the first job in the whole scenario.
    pub(super) first_job: usize,
}

impl PhaseView {
    /// Returns the part before the calm phase, or `None` if the network stayed too slow for a job.
    pub(super) fn before_calm(scenario: &Scenario, history: &History) -> Option<PhaseView> {
        let mut view = PhaseView::new(scenario, history, 0..first_calm_job(scenario));

        // To a job whose TTL is too short for the network, the store is unavailable.
        for attempt in history
            .attempts
            .iter()
            .filter(|attempt| is_too_slow_for(scenario, &attempt.job))
        {
            let Job { host, start, .. } = attempt.job;
            let fast_since = history.fast_since?;

            // The outage ends when the job ends, its host crashes, or the network becomes fast.
            let earlier_ends = [attempt.finished, history.crashes[host]];
            let end = earlier_ends
                .into_iter()
                .flatten()
                .fold(fast_since, Duration::min);

            if attempt.started.is_some() && start <= end {
                view.history.faults.push(Fault {
                    host: Some(host),
                    ..Fault::new(FaultKind::Unavailable, start, end - start)
                });
            }
        }

        view.history
            .faults
            .extend(failback_attempts(scenario, &view.history));
        Some(view)
    }

    /// Returns the calm phase, without the faults and interventions that could excuse a delay.
    pub(super) fn calm(scenario: &Scenario, history: &History) -> PhaseView {
        let mut view = PhaseView::new(
            scenario,
            history,
            first_calm_job(scenario)..scenario.jobs.len(),
        );

        if history.fast_since.is_some() {
            view.scenario.round_trip = scenario.fast_round_trip();
        }
        view.history.faults.clear();
        view.history.data_losses.clear();
        view.history.interventions.clear();
        view
    }

    fn new(scenario: &Scenario, history: &History, jobs: Range<usize>) -> PhaseView {
        let scenario = Scenario {
            jobs: scenario.jobs[jobs.clone()].to_vec(),
            ..scenario.clone()
        };

        let mut history = history.clone();
        history.attempts = history.attempts[jobs.clone()].to_vec();
        history.holds.retain(|hold| jobs.contains(&hold.job));
        history
            .holds
            .iter_mut()
            .for_each(|hold| hold.job -= jobs.start);

        PhaseView {
            scenario,
            history,
            first_job: jobs.start,
        }
    }
}

/// Returns a short outage for each attempt of a fallback to move back to its first store. After a
/// switch, its clients pause their new claims around each full minute of the database's clock,
/// since the store can change only while none of them holds a lock.
fn failback_attempts(scenario: &Scenario, history: &History) -> Vec<Fault> {
    // Epochs start at 1, and each switch begins a new one.
    let has_switched =
        scenario.store.has_fallback() && history.holds.iter().any(|hold| hold.token.epoch() > 1);
    if !has_switched {
        return Vec::new();
    }
    let Some(first_fault) = history.faults.iter().map(|fault| fault.from).min() else {
        return Vec::new();
    };

    let minutes = first_fault.as_secs() / 60 + 1..=history.end.as_secs() / 60;
    let starts = minutes.map(|minute| Duration::from_secs(60 * minute - 1));
    starts
        .map(|start| Fault::new(FaultKind::Unavailable, start, SECOND))
        .collect()
}

fn first_calm_job(scenario: &Scenario) -> usize {
    scenario.jobs.partition_point(|job| job.phase < Phase::Calm)
}

/// When the last delayed message has arrived, and all clients have reconnected.
pub(crate) fn end_of_faults(scenario: &Scenario, history: &History) -> Duration {
    let checker = Checker::new(scenario, history);
    let ends = checker.faults().map(|fault| match fault.kind {
        FaultKind::DeadConnections => checker.end_of_messages(fault) + KEEPALIVE_TIMEOUT,
        _ => checker.end_of_messages(fault),
    });

    ends.chain(history.fast_since.map(|at| at + checker.slack()))
        .max()
        .unwrap_or_default()
}

/// How long after the recovery phase the faults may still have an effect. A restarted Redlock
/// server may not vote yet, and a fallback may not have moved back.
pub(crate) fn settling_time(scenario: &Scenario, history: &History) -> Duration {
    let checker = Checker::new(scenario, history);
    let had_faults = checker.faults().next().is_some() || history.fast_since.is_some();

    // The queue entries of dead waiters last for three heartbeats.
    checker.max_heartbeat * 3
        + match scenario.store {
            StoreKind::Redlock if had_faults => QUARANTINE_DELAY,
            store if store.has_fallback() && had_faults => FAILBACK_DELAY,
            _ => SECOND,
        }
}
