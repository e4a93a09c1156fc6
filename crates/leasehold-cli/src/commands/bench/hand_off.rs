//! Measures the hand-off latency between two clients: from the call of `release` to the next grant.
//!
//! In each round the *giver* holds the lock until the *taker* is queued, and then releases it. Both
//! run in this process, so they share a clock, and take turns through two local semaphores.

use super::measure::{Anomalies, SharedOverlapCheck};
use super::report::HandOff;
use super::workers::{PhaseSignal, Worker, run_workers};
use super::{BenchContext, unique_name};
use crate::os;
use crate::output::fault::Fault;
use crate::stress::stats::Durations;
use leasehold::{Client, Instant, Mutex};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex as StdMutex, PoisonError};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::sleep;

/// How long the lock stays held after the other client has queued, so that it really waits.
const RELEASE_DELAY: Duration = Duration::from_millis(3);

/// Runs the measurement.
///
/// # Errors
/// A store error, or the signal that aborted the measurement.
pub async fn measure(
    context: BenchContext<'_>,
    anomalies: &Arc<Anomalies>,
) -> Result<HandOff, Fault> {
    let test = Arc::new(HandOffTest {
        check: SharedOverlapCheck::new(anomalies),
        may_acquire: Semaphore::new(0),
        taker_released: Semaphore::new(0),
        released_ns: AtomicU64::new(0),
        latencies: StdMutex::default(),
    });

    let name = unique_name(":pass");
    let ttl = context.ttl;
    let shared = Arc::clone(&test);
    let work = async move |Worker {
                               number,
                               client,
                               mut phase,
                           }| {
        let lock = client.mutex(&name)?.ttl(ttl);
        let giver_phase = phase.clone();
        tokio::select! {
            result = shared.give(&client, &lock, &giver_phase), if number == 0 => result,
            result = shared.take(&lock), if number == 1 => result,
            () = phase.grace_expired() => Ok(()),
        }
    };

    run_workers(context, "hand-offs between two clients", 2, work).await?;
    test.check.finish();

    let latencies = test
        .latencies
        .lock()
        .unwrap_or_else(PoisonError::into_inner);
    Ok(HandOff {
        count: latencies.count(),
        latency_us: latencies.percentiles(),
    })
}

struct HandOffTest {
    check: SharedOverlapCheck,
    /// Lets the taker request the lock.
    may_acquire: Semaphore,
    /// Lets the giver start the next round.
    taker_released: Semaphore,
    /// When the giver called `release`, or 0 if it has not yet.
    released_ns: AtomicU64,
    latencies: StdMutex<Durations>,
}

impl HandOffTest {
    /// Repeatedly acquires, waits until the other client is in the queue, and releases.
    async fn give(&self, client: &Client, lock: &Mutex, phase: &PhaseSignal) -> Result<(), Fault> {
        while !phase.is_finished() {
            let guard = lock.acquire().await?;
            let hold_id = self.check.enter(&guard);

            self.released_ns.store(0, Ordering::SeqCst);
            self.may_acquire.add_permits(1);
            while client.inspect(lock.resource()).await?.waiters.is_empty() {
                sleep(Duration::from_millis(1)).await;
            }
            sleep(RELEASE_DELAY).await;

            if let Some(hold_id) = hold_id {
                self.check.leave(hold_id, &guard);
            }
            self.released_ns
                .store(os::now().as_nanos(), Ordering::SeqCst);
            let _ = guard.release().await;
            take_permit(&self.taker_released).await;
        }

        self.may_acquire.close();
        Ok(())
    }

    /// Repeatedly acquires when the giver allows it, records the latency, and releases.
    async fn take(&self, lock: &Mutex) -> Result<(), Fault> {
        while take_permit(&self.may_acquire).await {
            let guard = lock.acquire().await?;
            let granted_at = os::now();
            let released_ns = self.released_ns.load(Ordering::SeqCst);

            // A grant before the release means that the lease was lost, which is counted elsewhere.
            if released_ns > 0 {
                let latency = granted_at.since(Instant::from_nanos(released_ns));
                self.latencies
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .record(latency);
            }

            if let Some(hold_id) = self.check.enter(&guard) {
                self.check.leave(hold_id, &guard);
            }
            let _ = guard.release().await;
            self.taker_released.add_permits(1);
        }

        Ok(())
    }
}

/// Returns false once the semaphore is closed.
async fn take_permit(semaphore: &Semaphore) -> bool {
    semaphore
        .acquire()
        .await
        .map(|permit| permit.forget())
        .is_ok()
}
