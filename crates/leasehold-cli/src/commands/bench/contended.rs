//! Measures the hand-off rate, the waits and the fairness when all tasks share one lock.

use super::measure::{Anomalies, SharedOverlapCheck};
use super::report::Contended;
use super::workers::{PhaseSignal, Worker, run_workers};
use super::{BenchContext, unique_name};
use crate::os;
use crate::output::fault::Fault;
use crate::stress::join_tasks;
use crate::stress::stats::{Durations, jain_index, per_second};
use leasehold::Mutex;
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use tokio::task::JoinSet;

/// Runs the measurement.
///
/// # Errors
/// A store error, or the signal that aborted the measurement.
pub async fn measure(
    context: BenchContext<'_>,
    anomalies: &Arc<Anomalies>,
) -> Result<Contended, Fault> {
    let tasks = context.args.load.tasks;
    let clients = context.args.load.busy_clients();
    let ttl = context.ttl;
    let name = unique_name(":one");
    let check = SharedOverlapCheck::new(anomalies);

    let task_check = check.clone();
    let work = async move |worker: Worker| {
        let task = ContendedTask {
            phase: worker.phase,
            check: task_check,
            waits: Rc::default(),
        };

        let mut running = JoinSet::new();
        for _ in (0..tasks).filter(|task| task % clients == worker.number) {
            running.spawn_local(task.clone().run(worker.client.mutex(&name)?.ttl(ttl)));
        }

        Ok((join_tasks(running).await?, task.waits.take()))
    };

    let (results, elapsed) = run_workers(context, "one lock for all", clients, work).await?;
    check.finish();

    let mut grants = Vec::new();
    let mut waits = Durations::default();
    for (task_grants, task_waits) in &results {
        grants.extend(task_grants);
        waits.merge(task_waits);
    }

    let hand_offs = grants.iter().sum();
    Ok(Contended {
        hand_offs,
        hand_offs_per_s: per_second(hand_offs, elapsed),
        wait_us: waits.percentiles(),
        jain: jain_index(&grants),
    })
}

#[derive(Clone)]
struct ContendedTask {
    phase: PhaseSignal,
    check: SharedOverlapCheck,
    waits: Rc<RefCell<Durations>>,
}

impl ContendedTask {
    /// Acquires and releases the lock until the measurement ends. Returns the number of grants.
    async fn run(mut self, lock: Mutex) -> Result<u64, Fault> {
        let mut grants = 0;
        while !self.phase.is_finished() {
            let requested_at = os::now();
            let guard = tokio::select! {
                guard = lock.acquire() => guard?,
                () = self.phase.grace_expired() => break,
            };

            // Tasks that are still waiting at the end get the lock too, but are not counted.
            let counted = u64::from(!self.phase.is_finished());
            if counted > 0 {
                self.waits
                    .borrow_mut()
                    .record(os::now().since(requested_at));
            }

            if let Some(hold_id) = self.check.enter(&guard) {
                grants += counted;
                self.check.leave(hold_id, &guard);
            }

            // An unconfirmed release is retried in the background.
            let _ = guard.release().await;
        }

        Ok(grants)
    }
}
