//! The thread that polls the store.

use super::Event;
use crate::monitor::{Snapshot, look};
use crate::os::new_runtime;
use crate::output::fault::Fault;
use crate::store::Store;
use crate::store::client::disconnect;
use leasehold::{Client, Error, ErrorKind};
use std::io;
use std::sync::mpsc::Sender;
use std::thread;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::sleep;

/// After this many consecutive failed polls, the client is replaced.
const PATIENCE: u32 = 3;

/// The store to poll, and how often.
pub struct InspectorSetup {
    /// The store.
    pub store: Store,
    /// The time between two polls.
    pub every: Duration,
    /// The instant from which all reported times are measured.
    pub begun: Instant,
    /// Receives the results.
    pub sender: Sender<Event>,
}

/// The handle of the polling thread. Dropping it stops the thread.
pub struct Inspector {
    orders: watch::Sender<InspectorMode>,
    ended: std::sync::mpsc::Receiver<()>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum InspectorMode {
    Inspect,
    Pause,
    End,
}

impl Inspector {
    /// Starts the thread.
    ///
    /// # Errors
    /// Errors of the operating system.
    pub fn start(setup: InspectorSetup) -> io::Result<Inspector> {
        let runtime = new_runtime()?;
        let (orders, mode) = watch::channel(InspectorMode::Inspect);
        let (done, ended) = std::sync::mpsc::sync_channel(1);
        thread::Builder::new().name("leasehold-top-poll".into()).spawn(move || {
            runtime.block_on(work(&setup, mode));
            let _ = done.send(());
        })?;
        Ok(Inspector { orders, ended })
    }

    /// Pauses or resumes the polling.
    pub fn pause(&self, yes: bool) {
        self.orders.send_replace(if yes { InspectorMode::Pause } else { InspectorMode::Inspect });
    }

    /// Stops the polling, and waits up to `timeout` for the client to disconnect.
    pub fn end(&self, limit: Duration) {
        self.orders.send_replace(InspectorMode::End);
        let _ = self.ended.recv_timeout(limit);
    }
}

async fn work(setup: &InspectorSetup, mut mode: watch::Receiver<InspectorMode>) {
    let (mut client, mut until_end) = (None, mode.clone());
    tokio::select! {
        _ = until_end.wait_for(|order| *order == InspectorMode::End) => {}
        () = inspect_forever(setup, &mut mode, &mut client) => {}
    }
    if let Some(client) = client {
        disconnect(client).await;
    }
}

async fn inspect_forever(
    setup: &InspectorSetup,
    mode: &mut watch::Receiver<InspectorMode>,
    client: &mut Option<Client>,
) {
    let (mut failures, mut has_seen) = (0, false);
    loop {
        if mode.wait_for(|order| *order == InspectorMode::Inspect).await.is_err() {
            return;
        }
        let requested = setup.begun.elapsed();
        let answer = inspect(setup, client).await;
        let rest = answer.as_ref().map_or(Duration::ZERO, Snapshot::rest);
        failures = if answer.is_ok() { 0 } else { failures + 1 };
        has_seen |= answer.is_ok();
        let event = match answer {
            Ok(snapshot) => Event::Seen(snapshot),
            Err(error) if error.kind() != ErrorKind::Unavailable && !has_seen => {
                Event::Refused(error.into())
            }
            Err(error) => Event::Failed(requested, Fault::from(error).message),
        };
        if setup.sender.send(event).is_err() {
            return;
        }
        if failures >= PATIENCE
            && let Some(client) = client.take()
        {
            failures = 0;
            disconnect(client).await;
        }
        sleep(setup.every.saturating_sub(setup.begun.elapsed() - requested).max(rest)).await;
    }
}

async fn inspect(setup: &InspectorSetup, client: &mut Option<Client>) -> Result<Snapshot, Error> {
    let client = match client {
        Some(client) => client,
        None => client.insert(setup.store.connect_read_only().await?),
    };
    look(client, || setup.begun.elapsed(), |it| drop(setup.sender.send(Event::Listing(it)))).await
}
