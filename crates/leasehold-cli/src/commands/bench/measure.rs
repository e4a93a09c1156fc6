//! `leasehold bench`: a store's throughput, latencies and hand-offs, through the public API.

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

/// The TTL without `--ttl`.
pub const TTL: Duration = Duration::from_secs(10);

/// Runs three measurements: a lock per task, one lock for all, and hand-offs between two clients.
pub async fn measure(context: BenchContext<'_>) -> Result<MeasureReport, Fault> {
    let BenchContext { args, store, ttl, .. } = context;
    // Without a name, every client would have its own in-memory store.
    let shared = if store.url() == "memory:" {
        Store::from_url(format!("memory:{}", fresh_name("")))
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

/// Counts safety violations and lost leases.
#[derive(Debug, Default)]
pub struct FaultCounts {
    overlaps: AtomicU64,
    disorder: AtomicU64,
    lost: AtomicU64,
}

impl FaultCounts {
    /// Counts a lease that ended without a release.
    pub fn lost(&self) {
        self.lost.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a token that was not greater than an earlier one.
    pub fn disorder(&self) {
        self.disorder.fetch_add(1, Ordering::Relaxed);
    }
}

/// The overlap check of one lock, shared by the tasks of all threads.
#[derive(Clone, Debug)]
pub struct SharedOverlapCheck {
    door: Arc<Mutex<OverlapCheck>>,
    faults: Arc<FaultCounts>,
}

impl SharedOverlapCheck {
    /// Creates a check that reports to `anomalies`.
    pub fn new(faults: &Arc<FaultCounts>) -> SharedOverlapCheck {
        SharedOverlapCheck { door: Arc::default(), faults: Arc::clone(faults) }
    }

    /// Records the start of a hold and returns its id, unless its lease has already expired.
    pub fn enter(&self, guard: &Guard) -> Option<u64> {
        let mut door = self.door();
        let now = os::now();
        // Check after reading the clock: a guard that holds now also held then.
        if guard.check(Duration::ZERO).is_err() {
            self.faults.lost();
            return None;
        }
        Some(door.enter(now, Some(guard.token().as_u64())))
    }

    /// Records the end of a hold. Call this before the release.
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
        let broke_down = |error| Fault::new(exit::LOST, format!("a task failed: {error}"));
        results.push(ended.map_err(broke_down)??);
    }
    Ok(results)
}
