//! Runs several clients in parallel, each on its own thread and runtime, with one start and end.

use super::measure::all;
use super::progress::bar;
use super::{BenchContext, interrupted};
use crate::os;
use crate::output::fault::Fault;
use crate::output::{exit, view};
use crate::store::client::{block_on, disconnect};
use leasehold::Client;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

const STEP: Duration = Duration::from_millis(100);

/// How long requests in flight may take at the end. A dropped request is withdrawn in the
/// background, which is slower.
const GRACE: Duration = Duration::from_secs(2);

/// Signals the start and the end of the measurement to a client.
#[derive(Clone, Debug)]
pub struct PhaseSignal(watch::Receiver<Phase>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Before,
    Now,
    Over,
}

impl PhaseSignal {
    /// Waits until `GRACE_PERIOD` after the end, when pending requests may be dropped. Cancel safe.
    pub async fn long_over(&mut self) {
        // If the sender is gone, the measurement has finished too.
        let _ = self.0.wait_for(|phase| *phase == Phase::Over).await;
        sleep(GRACE).await;
    }

    /// True once the measurement has finished.
    pub fn is_over(&self) -> bool {
        *self.0.borrow() == Phase::Over
    }

    async fn begins(&mut self) {
        let _ = self.0.wait_for(|phase| *phase != Phase::Before).await;
    }
}

/// One of the clients.
#[derive(Debug)]
pub struct Worker {
    /// The index of the client.
    pub number: u32,
    /// The client.
    pub client: Client,
    /// Signals when to stop.
    pub phase: PhaseSignal,
}

/// Runs `work` on `count` clients for `--seconds`. Returns their results and the elapsed time.
///
/// # Errors
/// The first error of any client, or the signal that aborted the measurement.
pub async fn side_by_side<T: Send + 'static>(
    context: BenchContext<'_>,
    what: &str,
    count: u32,
    work: impl AsyncFnOnce(Worker) -> Result<T, Fault> + Clone + Send + 'static,
) -> Result<(Vec<T>, Duration), Fault> {
    let (phase, phases) = watch::channel(Phase::Before);
    let ready = Arc::new(Semaphore::new(0));
    let mut workers = JoinSet::new();
    for number in 0..count {
        let (store, mut phase) = (context.store.clone(), PhaseSignal(phases.clone()));
        let (ready, work) = (Arc::clone(&ready), work.clone());
        let run = async move || {
            // The connection for claims belongs to the runtime that opens it.
            let client = store.connect(Some("leasehold bench")).await?;
            ready.add_permits(1);
            phase.begins().await;
            let answer = work(Worker { number, client: client.clone(), phase }).await;
            // A client that waits while the store is down gets no error, but its results are
            // worthless. So check that the store responds.
            let is_there = client.inspect("leasehold-bench:end").await;
            disconnect(client).await;
            is_there?;
            answer
        };
        workers.spawn_blocking(move || block_on(run()));
    }
    let measuring = async {
        let _ = ready.acquire_many(count).await;
        phase.send_replace(Phase::Now);
        measure(context, what).await
    };
    let measured = tokio::select! {
        lasted = measuring => Ok(lasted),
        Some(ended) = workers.join_next() => Err(match ended {
            Ok(Err(fault)) => fault,
            _ => Fault::new(exit::LOST, "a client stopped unexpectedly"),
        }),
        signal = context.signals.next_terminating() => Err(interrupted(signal)),
    };
    phase.send_replace(Phase::Over);
    let elapsed = measured?;
    Ok((all(workers).await?, elapsed))
}

/// Shows a progress bar for `--seconds`. Returns the elapsed time.
async fn measure(context: BenchContext<'_>, what: &str) -> Duration {
    let begun = os::now();
    let whole = context.args.load.seconds;
    let bar = bar(context.args, view::millis(whole), what);
    loop {
        let lasted = os::now().since(begun);
        bar.set_position(view::millis(lasted));
        if lasted >= whole {
            bar.finish_and_clear();
            return lasted;
        }
        sleep(STEP.min(whole - lasted)).await;
    }
}
