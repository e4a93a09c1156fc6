//! Measures the hand-off rate, the waits and the fairness when all tasks share one lock.

use super::figures::{Durations, jain, rate};
use super::measure::{FaultCounts, SharedOverlapCheck, all};
use super::report::Contended;
use super::workers::{PhaseSignal, Worker, side_by_side};
use super::{BenchContext, fresh_name};
use crate::os;
use crate::output::fault::Fault;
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
    faults: &Arc<FaultCounts>,
) -> Result<Contended, Fault> {
    let (tasks, clients, ttl) = (context.args.load.tasks, context.args.load.clients, context.ttl);
    let (name, check) = (fresh_name(":one"), SharedOverlapCheck::new(faults));
    let shared = check.clone();
    let work = async move |worker: Worker| {
        let task = ContendedTask { phase: worker.phase, check: shared, waits: Rc::default() };
        let mut running = JoinSet::new();
        for _ in (0..tasks).filter(|task| task % clients == worker.number) {
            running.spawn_local(task.clone().repeat(worker.client.mutex(&name)?.ttl(ttl)));
        }
        Ok((all(running).await?, task.waits.take()))
    };
    let (found, elapsed) = side_by_side(context, "one lock for all", clients, work).await?;
    check.close();
    let (mut turns, mut waits) = (Vec::new(), Durations::default());
    for (counts, spans) in &found {
        turns.extend(counts);
        waits.add(spans);
    }
    let hand_offs = turns.iter().sum();
    Ok(Contended {
        hand_offs,
        hand_offs_per_s: rate(hand_offs, elapsed),
        wait_us: waits.spread(),
        jain: jain(&turns),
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
    async fn repeat(mut self, lock: Mutex) -> Result<u64, Fault> {
        let mut turns = 0;
        while !self.phase.is_over() {
            let asked = os::now();
            let guard = tokio::select! {
                guard = lock.acquire() => guard?,
                () = self.phase.long_over() => break,
            };
            // Tasks that are still waiting at the end get the lock too, but are not counted.
            let counts = u64::from(!self.phase.is_over());
            if counts > 0 {
                self.waits.borrow_mut().record(os::now().since(asked));
            }
            if let Some(ticket) = self.check.enter(&guard) {
                turns += counts;
                self.check.leave(ticket, &guard);
            }
            // An unconfirmed release is retried in the background.
            let _ = guard.release().await;
        }
        Ok(turns)
    }
}
