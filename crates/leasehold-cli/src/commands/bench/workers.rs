//! Runs several clients in parallel, each on its own thread and runtime, with one start and end.

use super::{BenchContext, interrupted};
use crate::os;
use crate::output::fault::Fault;
use crate::output::{exit, view};
use crate::store::client::{block_on, disconnect};
use crate::stress::join_tasks;
use crate::stress::progress::progress_bar;
use leasehold::Client;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);

/// How long requests in flight may take at the end. A dropped request is withdrawn in the
/// background, which is slower.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Signals the start and the end of the measurement to a client.
#[derive(Clone, Debug)]
pub struct PhaseSignal(watch::Receiver<Phase>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Starting,
    Running,
    Finished,
}

impl PhaseSignal {
    /// Waits until `DRAIN_TIMEOUT` after the end, when pending requests may be dropped. Cancel safe.
    pub async fn grace_expired(&mut self) {
        // If the sender is gone, the measurement has finished too.
        let _ = self.0.wait_for(|phase| *phase == Phase::Finished).await;
        sleep(DRAIN_TIMEOUT).await;
    }

    /// True once the measurement has finished.
    pub fn is_finished(&self) -> bool {
        *self.0.borrow() == Phase::Finished
    }

    async fn started(&mut self) {
        let _ = self.0.wait_for(|phase| *phase != Phase::Starting).await;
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
pub async fn run_workers<T: Send + 'static>(
    context: BenchContext<'_>,
    label: &str,
    count: u32,
    work: impl AsyncFnOnce(Worker) -> Result<T, Fault> + Clone + Send + 'static,
) -> Result<(Vec<T>, Duration), Fault> {
    let (phase_tx, phase_rx) = watch::channel(Phase::Starting);
    let ready = Arc::new(Semaphore::new(0));

    let mut workers = JoinSet::new();
    for number in 0..count {
        let store = context.store.clone();
        let mut phase = PhaseSignal(phase_rx.clone());
        let ready = Arc::clone(&ready);
        let work = work.clone();

        let run = async move || {
            // The connection for claims belongs to the runtime that opens it.
            let client = store.connect(Some("leasehold bench")).await?;
            ready.add_permits(1);
            phase.started().await;

            let result = work(Worker {
                number,
                client: client.clone(),
                phase,
            })
            .await;

            // A client that waits while the store is down gets no error, but its results are
            // worthless. So check that the store responds.
            let probe = client.inspect("leasehold-bench:end").await;
            disconnect(client).await;
            probe?;
            result
        };

        workers.spawn_blocking(move || block_on(run()));
    }

    // The clock starts once all clients are connected, so that connecting is not measured.
    let measuring = async {
        let _ = ready.acquire_many(count).await;
        phase_tx.send_replace(Phase::Running);
        show_progress(context, label).await
    };

    let measured = tokio::select! {
        elapsed = measuring => Ok(elapsed),
        Some(joined) = workers.join_next() => Err(match joined {
            Ok(Err(fault)) => fault,
            _ => Fault::new(exit::LOST, "a client stopped unexpectedly"),
        }),
        signal = context.signals.next_terminating() => Err(interrupted(signal)),
    };

    // The clients must stop after an error too, so this precedes the `?`.
    phase_tx.send_replace(Phase::Finished);
    let elapsed = measured?;
    Ok((join_tasks(workers).await?, elapsed))
}

/// Shows a progress bar for `--seconds`. Returns the elapsed time.
async fn show_progress(context: BenchContext<'_>, label: &str) -> Duration {
    let started = os::now();
    let total = context.args.load.seconds;
    let bar = progress_bar(context.args.is_quiet(), view::millis(total), label);

    loop {
        let elapsed = os::now().since(started);
        bar.set_position(view::millis(elapsed));
        if elapsed >= total {
            bar.finish_and_clear();
            return elapsed;
        }

        sleep(PROGRESS_INTERVAL.min(total - elapsed)).await;
    }
}
