//! Two clients hand one lock on: measures from the call of the release to the other client's grant.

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

/// How long the lock is held after the other client waits. Like a real wait, this is not a race.
const HOLD: Duration = Duration::from_millis(3);

/// Runs the measurement.
///
/// # Errors
/// Errors of the store, or the signal that ended it.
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
    side_by_side(context, "two clients that pass one lock on", 2, work).await?;
    pass.check.close();
    let spans = pass.spans.lock().unwrap_or_else(PoisonError::into_inner);
    Ok(HandOff { count: spans.count(), latency_us: spans.spread() })
}

struct HandOffTest {
    check: SharedOverlapCheck,
    /// A permit for the taker to request the lock.
    turn: Semaphore,
    /// A permit for the giver: the taker has released the lock.
    done: Semaphore,
    /// The time when the giver called release; 0 before.
    released_ns: AtomicU64,
    spans: StdMutex<Durations>,
}

impl HandOffTest {
    /// Acquires, waits until the other client is in the queue, and releases. Repeats this until the
    /// end.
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

    /// Acquires when it is its turn, records the time, and releases.
    async fn take(&self, lock: &Mutex) -> Result<(), Fault> {
        while await_one(&self.turn).await {
            let guard = lock.acquire().await?;
            let granted = os::now();
            let released = self.released_ns.load(Ordering::SeqCst);
            // Before that release the lock becomes free only if it is lost. Lost leases are counted
            // elsewhere.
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

/// Waits for a permit. Returns false once there will be no more.
async fn await_one(semaphore: &Semaphore) -> bool {
    semaphore.acquire().await.map(|permit| permit.forget()).is_ok()
}
