//! The thread that polls the store.

use super::Event;
use crate::monitor::{Snapshot, poll_store, wait_for_next_poll};
use crate::os::new_runtime;
use crate::output::fault::Fault;
use crate::store::Store;
use crate::store::client::disconnect;
use leasehold::{Client, Error, ErrorKind, ResourceName};
use std::io;
use std::sync::mpsc::Sender;
use std::thread;
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// After this many consecutive failed polls, the client is replaced.
const MAX_FAILURES: u32 = 3;

/// Limits the interval during an outage, so that its end shows promptly.
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The store to poll, and how often.
pub struct PollerConfig {
    /// The store.
    pub store: Store,
    /// The time between two polls.
    pub interval: Duration,
    /// The instant from which all reported times are measured.
    pub start: Instant,
    /// The locks that a poll inspects if its listing lacks them.
    pub expected: watch::Receiver<Vec<ResourceName>>,
    /// Receives the results.
    pub sender: Sender<Event>,
}

/// The handle of the polling thread. Dropping it stops the thread.
pub struct Poller {
    mode_tx: watch::Sender<PollerMode>,
    stopped: std::sync::mpsc::Receiver<()>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PollerMode {
    Run,
    Pause,
    Stop,
}

impl Poller {
    /// Starts the thread.
    ///
    /// # Errors
    /// Errors of the operating system.
    pub fn start(config: PollerConfig) -> io::Result<Poller> {
        let runtime = new_runtime()?;
        let (mode_tx, mode) = watch::channel(PollerMode::Run);
        let (done, stopped) = std::sync::mpsc::sync_channel(1);

        thread::Builder::new()
            .name("leasehold-top-poll".into())
            .spawn(move || {
                runtime.block_on(run(&config, mode));
                let _ = done.send(());
            })?;
        Ok(Poller { mode_tx, stopped })
    }

    /// Pauses or resumes the polling.
    pub fn set_paused(&self, paused: bool) {
        self.mode_tx.send_replace(if paused {
            PollerMode::Pause
        } else {
            PollerMode::Run
        });
    }

    /// Stops the polling, and waits up to `timeout` for the client to disconnect.
    pub fn stop(&self, timeout: Duration) {
        self.mode_tx.send_replace(PollerMode::Stop);
        let _ = self.stopped.recv_timeout(timeout);
    }
}

async fn run(config: &PollerConfig, mut mode: watch::Receiver<PollerMode>) {
    let mut client = None;
    let mut stop_rx = mode.clone();
    tokio::select! {
        _ = stop_rx.wait_for(|mode| *mode == PollerMode::Stop) => {}
        () = poll_forever(config, &mut mode, &mut client) => {}
    }

    if let Some(client) = client {
        disconnect(client).await;
    }
}

async fn poll_forever(
    config: &PollerConfig,
    mode: &mut watch::Receiver<PollerMode>,
    client: &mut Option<Client>,
) {
    let mut failures = 0;
    let mut has_succeeded = false;
    loop {
        if mode
            .wait_for(|mode| *mode == PollerMode::Run)
            .await
            .is_err()
        {
            return;
        }

        let requested = config.start.elapsed();
        let result = poll_once(config, client).await;

        let delay = result
            .as_ref()
            .map_or(Duration::ZERO, Snapshot::min_poll_delay);
        let interval = match result {
            Ok(_) => config.interval,
            Err(_) => config.interval.min(MAX_RETRY_INTERVAL),
        };

        failures = if result.is_ok() { 0 } else { failures + 1 };
        has_succeeded |= result.is_ok();

        let event = match result {
            Ok(snapshot) => Event::Polled(snapshot),
            // Before the first success, such an error suggests a wrong URL or password.
            Err(error) if error.kind() != ErrorKind::Unavailable && !has_succeeded => {
                Event::Fatal(error.into())
            }
            Err(error) => Event::Failed(requested, Fault::from(error).message),
        };
        if config.sender.send(event).is_err() {
            return;
        }

        if failures >= MAX_FAILURES
            && let Some(client) = client.take()
        {
            failures = 0;
            disconnect(client).await;
        }

        // Wait for the rest of the interval, or longer if polls would take too much of the store's
        // time.
        let delay = interval
            .saturating_sub(config.start.elapsed() - requested)
            .max(delay);
        tokio::select! {
            () = wait_for_next_poll(client.as_ref(), delay) => {}
            _ = mode.wait_for(|mode| *mode == PollerMode::Pause) => {}
        }
    }
}

async fn poll_once(config: &PollerConfig, client: &mut Option<Client>) -> Result<Snapshot, Error> {
    let client = match client {
        Some(client) => client,
        None => client.insert(config.store.connect_read_only().await?),
    };

    let expected = config.expected.borrow().clone();
    poll_store(
        client,
        &expected,
        || config.start.elapsed(),
        |listing| drop(config.sender.send(Event::Listing(listing))),
    )
    .await
}
