//! Measures an uncontended cycle: every task has its own lock.

use super::figures::{Durations, rate};
use super::measure::{FaultCounts, all};
use super::report::Uncontended;
use super::workers::{PhaseSignal, Worker, side_by_side};
use super::{BenchContext, fresh_name};
use crate::os;
use crate::output::fault::Fault;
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
    faults: &Arc<FaultCounts>,
) -> Result<Uncontended, Fault> {
    let (tasks, clients, ttl) = (context.args.load.tasks, context.args.load.clients, context.ttl);
    let (prefix, faults) = (fresh_name(":own:"), Arc::clone(faults));
    let work = async move |worker: Worker| {
        let cycle = CycleTask { phase: worker.phase, greatest: 0, faults, tally: Rc::default() };
        let mut running = JoinSet::new();
        for task in (0..tasks).filter(|task| task % clients == worker.number) {
            let lock = worker.client.mutex(format!("{prefix}{task}"))?.ttl(ttl);
            running.spawn_local(cycle.clone().repeat(lock));
        }
        all(running).await?;
        Ok(cycle.tally.take())
    };
    let (tallies, elapsed) = side_by_side(context, "a lock for each task", clients, work).await?;
    let mut total = CycleTimes::default();
    for tally in &tallies {
        total.acquire.add(&tally.acquire);
        total.release.add(&tally.release);
    }
    let cycles = total.release.count();
    Ok(Uncontended {
        cycles,
        cycles_per_s: rate(cycles, elapsed),
        acquire_us: total.acquire.spread(),
        release_us: total.release.spread(),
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
    greatest: u64,
    faults: Arc<FaultCounts>,
    tally: Rc<RefCell<CycleTimes>>,
}

impl CycleTask {
    async fn repeat(mut self, lock: Mutex) -> Result<(), Fault> {
        while !self.phase.is_over() {
            let asked = os::now();
            let guard = tokio::select! {
                guard = lock.acquire() => guard?,
                () = self.phase.long_over() => break,
            };
            let granted = os::now();
            let token = guard.token().as_u64();
            if token <= std::mem::replace(&mut self.greatest, token) {
                self.faults.disorder();
            }
            let released_from = os::now();
            let answer = guard.release().await;
            let released = os::now();
            if !matches!(answer, Ok(Released::Released)) {
                self.faults.lost();
                continue;
            }
            let mut tally = self.tally.borrow_mut();
            tally.acquire.record(granted.since(asked));
            tally.release.record(released.since(released_from));
        }
        Ok(())
    }
}
