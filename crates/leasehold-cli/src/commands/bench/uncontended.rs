//! Measures an uncontended cycle: every task has its own lock.

use super::measure::Anomalies;
use super::report::Uncontended;
use super::workers::{PhaseSignal, Worker, run_workers};
use super::{BenchContext, unique_name};
use crate::os;
use crate::output::fault::Fault;
use crate::stress::join_tasks;
use crate::stress::stats::{Durations, per_second};
use leasehold::{Mutex, Released};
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
) -> Result<Uncontended, Fault> {
    let tasks = context.args.load.tasks;
    let clients = context.args.load.busy_clients();
    let ttl = context.ttl;
    let prefix = unique_name(":own:");
    let anomalies = Arc::clone(anomalies);

    let work = async move |worker: Worker| {
        let cycle = CycleTask {
            phase: worker.phase,
            last_token: 0,
            anomalies,
            times: Rc::default(),
        };

        let mut running = JoinSet::new();
        for task in (0..tasks).filter(|task| task % clients == worker.number) {
            let lock = worker.client.mutex(format!("{prefix}{task}"))?.ttl(ttl);
            running.spawn_local(cycle.clone().run(lock));
        }

        join_tasks(running).await?;
        Ok(cycle.times.take())
    };

    let (results, elapsed) = run_workers(context, "a lock for each task", clients, work).await?;

    let mut total = CycleTimes::default();
    for times in &results {
        total.acquire.merge(&times.acquire);
        total.release.merge(&times.release);
    }

    let cycles = total.release.count();
    Ok(Uncontended {
        cycles,
        cycles_per_s: per_second(cycles, elapsed),
        acquire_us: total.acquire.percentiles(),
        release_us: total.release.percentiles(),
    })
}

#[derive(Debug, Default)]
struct CycleTimes {
    acquire: Durations,
    release: Durations,
}

#[derive(Clone)]
struct CycleTask {
    phase: PhaseSignal,
    /// Kept per task, because in some stores the tokens of different locks are not ordered.
    last_token: u64,
    anomalies: Arc<Anomalies>,
    times: Rc<RefCell<CycleTimes>>,
}

impl CycleTask {
    async fn run(mut self, lock: Mutex) -> Result<(), Fault> {
        while !self.phase.is_finished() {
            let requested_at = os::now();
            let guard = tokio::select! {
                guard = lock.acquire() => guard?,
                () = self.phase.grace_expired() => break,
            };
            let granted_at = os::now();

            let token = guard.token().as_u64();
            if token <= std::mem::replace(&mut self.last_token, token) {
                self.anomalies.add_out_of_order();
            }

            let release_start = os::now();
            let result = guard.release().await;
            let released_at = os::now();
            if !matches!(result, Ok(Released::Released)) {
                self.anomalies.add_lost();
                continue;
            }

            let mut times = self.times.borrow_mut();
            times.acquire.record(granted_at.since(requested_at));
            times.release.record(released_at.since(release_start));
        }

        Ok(())
    }
}
