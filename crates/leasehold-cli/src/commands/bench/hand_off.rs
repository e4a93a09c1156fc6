//! Measures the hand-off latency between two clients: from the call of `release` to the next grant.

use super::figures::Durations;
use super::measure::{FaultCounts, SharedOverlapCheck};
use super::report::HandOff;
use super::workers::{PhaseSignal, Worker, side_by_side};
use super::{BenchContext, fresh_name};
use crate::os;
use crate::output::fault::Fault;
use leasehold::{Client, Instant, Mutex};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex as StdMutex, PoisonError};
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::sleep;

/// How long the lock stays held after the other client has queued, so that it really waits.
const HOLD: Duration = Duration::from_millis(3);

/// Runs the measurement.
///
/// # Errors
/// A store error, or the signal that aborted the measurement.
pub async fn measure(
    context: BenchContext<'_>,
    faults: &Arc<FaultCounts>,
) -> Result<HandOff, Fault> {
    let pass = Arc::new(HandOffTest {
        check: SharedOverlapCheck::new(faults),
        turn: Semaphore::new(0),
        done: Semaphore::new(0),
        released_ns: AtomicU64::new(0),
        spans: StdMutex::default(),
    });
    let (name, ttl, shared) = (fresh_name(":pass"), context.ttl, Arc::clone(&pass));
    let work = async move |Worker { number, client, mut phase }| {
        let (lock, until) = (client.mutex(&name)?.ttl(ttl), phase.clone());
        tokio::select! {
            answer = shared.give(&client, &lock, &until), if number == 0 => answer,
            answer = shared.take(&lock), if number == 1 => answer,
            () = phase.long_over() => Ok(()),
        }
    };
    side_by_side(context, "hand-offs between two clients", 2, work).await?;
    pass.check.close();
    let spans = pass.spans.lock().unwrap_or_else(PoisonError::into_inner);
    Ok(HandOff { count: spans.count(), latency_us: spans.spread() })
}

struct HandOffTest {
    check: SharedOverlapCheck,
    /// Lets the taker request the lock.
    turn: Semaphore,
    /// Lets the giver start the next round.
    done: Semaphore,
    /// When the giver called `release`, or 0 if it has not yet.
    released_ns: AtomicU64,
    spans: StdMutex<Durations>,
}

impl HandOffTest {
    /// Repeatedly acquires, waits until the other client is in the queue, and releases.
    async fn give(&self, client: &Client, lock: &Mutex, until: &PhaseSignal) -> Result<(), Fault> {
        while !until.is_over() {
            let guard = lock.acquire().await?;
            let ticket = self.check.enter(&guard);
            self.released_ns.store(0, Ordering::SeqCst);
            self.turn.add_permits(1);
            while client.inspect(lock.resource()).await?.waiters.is_empty() {
                sleep(Duration::from_millis(1)).await;
            }
            sleep(HOLD).await;
            if let Some(ticket) = ticket {
                self.check.leave(ticket, &guard);
            }
            self.released_ns.store(os::now().as_nanos(), Ordering::SeqCst);
            let _ = guard.release().await;
            await_one(&self.done).await;
        }
        self.turn.close();
        Ok(())
    }

    /// Repeatedly acquires when the giver allows it, records the latency, and releases.
    async fn take(&self, lock: &Mutex) -> Result<(), Fault> {
        while await_one(&self.turn).await {
            let guard = lock.acquire().await?;
            let granted = os::now();
            let released = self.released_ns.load(Ordering::SeqCst);
            // A grant before the release means that the lease was lost, which is counted elsewhere.
            if released > 0 {
                let span = granted.since(Instant::from_nanos(released));
                self.spans.lock().unwrap_or_else(PoisonError::into_inner).record(span);
            }
            if let Some(ticket) = self.check.enter(&guard) {
                self.check.leave(ticket, &guard);
            }
            let _ = guard.release().await;
            self.done.add_permits(1);
        }
        Ok(())
    }
}

/// Returns false once the semaphore is closed.
async fn await_one(semaphore: &Semaphore) -> bool {
    semaphore.acquire().await.map(|permit| permit.forget()).is_ok()
}
