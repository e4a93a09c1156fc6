//! `leasehold bench`: a store's throughput, latencies and hand-offs, through the public API.

use super::report::MeasureReport;
use super::{BenchContext, contended, hand_off, uncontended, unique_name};
use crate::os;
use crate::output::fault::Fault;
use crate::output::view::millis;
use crate::store::Store;
use crate::stress::overlap::OverlapCheck;
use leasehold::Guard;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The TTL without `--ttl`.
pub const DEFAULT_TTL: Duration = Duration::from_secs(10);

/// Runs three measurements: a lock per task, one lock for all, and hand-offs between two clients.
pub async fn measure(context: BenchContext<'_>) -> Result<MeasureReport, Fault> {
    let BenchContext {
        args, store, ttl, ..
    } = context;

    // Without a name, every client would have its own in-memory store.
    let shared = if store.url().text() == "memory:" {
        Store::from_url(&format!("memory:{}", unique_name("")))?
    } else {
        store.clone()
    };
    let context = BenchContext {
        store: &shared,
        ..context
    };

    let anomalies = Arc::default();
    let uncontended = uncontended::measure(context, &anomalies).await?;
    let contended = contended::measure(context, &anomalies).await?;
    let hand_off = hand_off::measure(context, &anomalies).await?;

    Ok(MeasureReport {
        store: format!("{store:?}"),
        tasks: args.load.tasks,
        clients: args.load.busy_clients(),
        ttl_ms: millis(ttl),
        uncontended,
        contended,
        hand_off,
        overlaps: anomalies.overlaps.load(Ordering::Relaxed),
        tokens_out_of_order: anomalies.out_of_order.load(Ordering::Relaxed),
        lost: anomalies.lost.load(Ordering::Relaxed),
    })
}

/// Counts safety violations and lost leases.
#[derive(Debug, Default)]
pub struct Anomalies {
    overlaps: AtomicU64,
    out_of_order: AtomicU64,
    lost: AtomicU64,
}

impl Anomalies {
    /// Counts a lease that ended without a release.
    pub fn add_lost(&self) {
        self.lost.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a token that was not greater than an earlier one.
    pub fn add_out_of_order(&self) {
        self.out_of_order.fetch_add(1, Ordering::Relaxed);
    }
}

/// The overlap check of one lock, shared by the tasks of all threads.
#[derive(Clone, Debug)]
pub struct SharedOverlapCheck {
    inner: Arc<Mutex<OverlapCheck>>,
    anomalies: Arc<Anomalies>,
}

impl SharedOverlapCheck {
    /// Creates a check that reports to `anomalies`.
    pub fn new(anomalies: &Arc<Anomalies>) -> SharedOverlapCheck {
        SharedOverlapCheck {
            inner: Arc::default(),
            anomalies: Arc::clone(anomalies),
        }
    }

    /// Records the start of a hold and returns its id, unless its lease has already expired.
    pub fn enter(&self, guard: &Guard) -> Option<u64> {
        let mut check = self.lock();
        let now = os::now();

        // Check after reading the clock: a guard that holds now also held then.
        if guard.check(Duration::ZERO).is_err() {
            self.anomalies.add_lost();
            return None;
        }

        Some(check.enter(now, Some(guard.token().as_u64())))
    }

    /// Records the end of a hold. Call this before the release.
    pub fn leave(&self, hold_id: u64, guard: &Guard) {
        let until = os::now().min(guard.deadline());
        self.lock().leave(hold_id, until);
    }

    /// Adds the violations of this lock to the total.
    pub fn finish(&self) {
        let check = self.lock();
        self.anomalies
            .overlaps
            .fetch_add(check.overlaps, Ordering::Relaxed);
        self.anomalies
            .out_of_order
            .fetch_add(check.out_of_order, Ordering::Relaxed);
    }

    fn lock(&self) -> MutexGuard<'_, OverlapCheck> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
