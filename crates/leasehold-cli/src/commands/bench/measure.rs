//! `leasehold bench`: throughput, latencies and hand-offs of a store, through the public API.

use super::overlap::OverlapCheck;
use super::report::MeasureReport;
use super::{BenchContext, contended, fresh_name, hand_off, uncontended};
use crate::os;
use crate::output::exit;
use crate::output::fault::Fault;
use crate::output::view::millis;
use crate::store::Store;
use leasehold::Guard;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::task::JoinSet;

/// The default TTL.
pub const TTL: Duration = Duration::from_secs(10);

/// Runs the three measurements one after the other: a lock for each task; one lock for all tasks;
/// two clients that hand one lock on.
pub async fn measure(context: BenchContext<'_>) -> Result<MeasureReport, Fault> {
    let BenchContext { args, store, ttl, .. } = context;
    // Without a name, every client would have a store of its own in memory.
    let shared = if store.url() == "memory:" {
        Store::at(format!("memory:{}", fresh_name("")))
    } else {
        store.clone()
    };
    let (context, faults) = (BenchContext { store: &shared, ..context }, Arc::default());
    let uncontended = uncontended::measure(context, &faults).await?;
    let contended = contended::measure(context, &faults).await?;
    let hand_off = hand_off::measure(context, &faults).await?;
    Ok(MeasureReport {
        store: format!("{store:?}"),
        tasks: args.load.tasks,
        clients: args.load.clients,
        ttl_ms: millis(ttl),
        uncontended,
        contended,
        hand_off,
        overlaps: faults.overlaps.load(Ordering::Relaxed),
        tokens_out_of_order: faults.disorder.load(Ordering::Relaxed),
        lost: faults.lost.load(Ordering::Relaxed),
    })
}

/// Counts broken promises of the lock, and lost leases.
#[derive(Debug, Default)]
pub struct FaultCounts {
    overlaps: AtomicU64,
    disorder: AtomicU64,
    lost: AtomicU64,
}

impl FaultCounts {
    /// A lease ended without a release.
    pub fn lost(&self) {
        self.lost.fetch_add(1, Ordering::Relaxed);
    }

    /// A token was not larger than one before it.
    pub fn disorder(&self) {
        self.disorder.fetch_add(1, Ordering::Relaxed);
    }
}

/// The record of one lock's holds. All tasks of all threads share it.
#[derive(Clone, Debug)]
pub struct SharedOverlapCheck {
    door: Arc<Mutex<OverlapCheck>>,
    faults: Arc<FaultCounts>,
}

impl SharedOverlapCheck {
    /// A record without any hold.
    pub fn new(faults: &Arc<FaultCounts>) -> SharedOverlapCheck {
        SharedOverlapCheck { door: Arc::default(), faults: Arc::clone(faults) }
    }

    /// Records that a hold begins, unless its lease is over already.
    pub fn enter(&self, guard: &Guard) -> Option<u64> {
        let mut door = self.door();
        let now = os::now();
        // Checked after the clock was read: a guard that holds now also held then.
        if guard.check(Duration::ZERO).is_err() {
            self.faults.lost();
            return None;
        }
        Some(door.enter(now, Some(guard.token().as_u64())))
    }

    /// Records that the hold ends, before its release.
    pub fn leave(&self, ticket: u64, guard: &Guard) {
        let until = os::now().min(guard.deadline());
        self.door().leave(ticket, until);
    }

    /// Adds the violations of this lock to the total.
    pub fn close(&self) {
        let door = self.door();
        self.faults.overlaps.fetch_add(door.overlaps, Ordering::Relaxed);
        self.faults.disorder.fetch_add(door.disorder, Ordering::Relaxed);
    }

    fn door(&self) -> MutexGuard<'_, OverlapCheck> {
        self.door.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Waits for all tasks, and returns their results.
///
/// # Errors
/// The first error of any task.
pub async fn all<T: 'static>(mut tasks: JoinSet<Result<T, Fault>>) -> Result<Vec<T>, Fault> {
    let mut results = Vec::with_capacity(tasks.len());
    while let Some(ended) = tasks.join_next().await {
        let broke_down = |error| Fault::new(exit::LOST, format!("a task broke down: {error}"));
        results.push(ended.map_err(broke_down)??);
    }
    Ok(results)
}
