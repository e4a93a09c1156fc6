//! Polls the store and notifies the open dashboards.
//!
//! One task of `leasehold serve` lists all locks at an interval, and applies the result to
//! `Records`. While the page of one lock is open, `follow` also inspects that lock at each change
//! of its holder.

use super::history_file::HistoryFile;
use super::monitor::StoreMonitor;
use super::records::Records;
use crate::monitor::{PollTime, Snapshot, poll_store, wait_for_next_poll};
use crate::os;
use crate::output::fault::Fault;
use leasehold::{Instant, ResourceName};
use std::convert::Infallible;
use std::future::pending;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};
use wildmatch::WildMatch;

/// Applies while a dashboard is open, unless polls would take over a tenth of the store's time.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Multiplies the poll interval while no dashboard is open.
const IDLE_FACTOR: u32 = 4;

/// The delay between two inspections of a lock whose holder changes constantly.
const MIN_FOLLOW_INTERVAL: Duration = Duration::from_millis(50);

const SAVE_INTERVAL: Duration = Duration::from_mins(1);

/// A monotonic clock that counts suspend. It starts at the Unix time, but ignores wall-clock steps.
#[derive(Clone, Copy, Debug)]
pub struct SteadyClock {
    unix_start: Duration,
    started: Instant,
}

impl SteadyClock {
    fn new() -> SteadyClock {
        let unix_start = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        SteadyClock {
            unix_start,
            started: os::now(),
        }
    }

    /// Returns the current time.
    pub fn now(self) -> Duration {
        self.unix_start + os::now().since(self.started)
    }
}

/// Keeps the records of a store up to date.
pub struct Watcher {
    pub monitor: StoreMonitor,
    /// The clock of all times in the records.
    pub clock: SteadyClock,
    records: Mutex<Records>,
    pattern: Option<WildMatch>,
    /// Notifies open dashboards of each poll. Its value is true on shutdown.
    updates: watch::Sender<bool>,
    page_opened: Notify,
}

impl Watcher {
    /// Loads the history from `file`, if given. Only locks that match `pattern` are tracked.
    ///
    /// # Errors
    /// Errors of [`HistoryFile::open`].
    pub fn new(
        monitor: StoreMonitor,
        pattern: Option<String>,
        file: Option<&Path>,
    ) -> Result<(Arc<Watcher>, Option<HistoryFile>), Fault> {
        // The tracker gets the longer interval, which applies while no dashboard is open.
        let (file, state) = file.map(HistoryFile::open).transpose()?.unzip();
        let records = Records::new(POLL_INTERVAL * IDLE_FACTOR, state.unwrap_or_default());

        let watcher = Watcher {
            monitor,
            clock: SteadyClock::new(),
            records: Mutex::new(records),
            pattern: pattern.as_deref().map(WildMatch::new),
            updates: watch::Sender::new(false),
            page_opened: Notify::new(),
        };
        Ok((Arc::new(watcher), file))
    }

    /// Returns the records.
    pub fn records(&self) -> MutexGuard<'_, Records> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns true if the name matches the server's pattern.
    pub fn is_shown(&self, name: &str) -> bool {
        self.pattern
            .as_ref()
            .is_none_or(|pattern| pattern.matches(name))
    }

    /// Subscribes a dashboard to updates, the first of which comes at once. `true` means shutdown.
    pub fn subscribe(&self) -> watch::Receiver<bool> {
        let mut updates = self.updates.subscribe();
        updates.mark_changed();
        self.page_opened.notify_one();
        updates
    }

    /// Polls the store until [`Watcher::shutdown`] is called, then saves the history.
    pub async fn run(&self, mut file: Option<HistoryFile>) {
        let mut updates = self.updates.subscribe();
        tokio::select! {
            _ = updates.wait_for(|is_ending| *is_ending) => {}
            () = self.poll_forever(&mut file) => {}
        }

        self.save(&mut file).await;
    }

    /// Stops the polling and closes all event streams.
    pub fn shutdown(&self) {
        self.updates.send_replace(true);
    }

    /// Inspects one lock whenever its holder changes, until the future is dropped.
    pub async fn follow(self: Arc<Watcher>, resource: ResourceName) -> Infallible {
        let client = loop {
            match self.monitor.client() {
                Ok(client) => break client,
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        };

        // An election's leader is the holder of the lock of that name, so this works for any lock.
        if let Ok(election) = client.election(resource.as_str()) {
            let mut changes = election.changes();
            while changes.next().await.is_ok() {
                let requested = self.clock.now();
                let lock = client.inspect(resource.as_str()).await;
                let time = PollTime {
                    requested,
                    received: self.clock.now(),
                };

                if let Ok(lock) = lock
                    && let Ok(generation) = client.generation().await
                {
                    self.records().update_lock(time, &lock, &generation);
                    self.notify_pages();
                }

                sleep(MIN_FOLLOW_INTERVAL).await;
            }
        }

        // The lock cannot be watched, so only the regular polls update it.
        pending().await
    }

    async fn poll_forever(&self, file: &mut Option<HistoryFile>) {
        let mut saved_at = self.clock.now();
        loop {
            let delay = self.poll_once().await;

            let now = self.clock.now();
            if now.saturating_sub(saved_at) >= SAVE_INTERVAL {
                saved_at = now;
                self.records().history.expire(now);
                self.save(file).await;
            }

            self.wait_for_poll(delay).await;
        }
    }

    /// Polls all locks. Returns the delay until the next poll.
    async fn poll_once(&self) -> Duration {
        let requested = self.clock.now();
        let min_delay = match self.snapshot().await {
            Ok(snapshot) => {
                let stalls = self.monitor.client().map(|client| client.replica_stalls());
                let mut records = self.records();
                records.replica_stalls = stalls.unwrap_or_default();
                records.update(&snapshot);
                snapshot.min_poll_delay()
            }
            Err(reason) => {
                self.records()
                    .on_failure(requested, self.clock.now(), reason);
                Duration::ZERO
            }
        };

        self.notify_pages();
        POLL_INTERVAL
            .saturating_sub(self.clock.now().saturating_sub(requested))
            .max(min_delay)
    }

    /// Returns the locks that match the pattern, or the error message.
    async fn snapshot(&self) -> Result<Snapshot, String> {
        let on_progress = |on_progress| {
            self.records().progress = Some(on_progress);
            self.notify_pages();
        };
        let client = self.monitor.client()?;
        let expected = self.records().tracker.locks_to_inspect();
        let snapshot = poll_store(&client, &expected, || self.clock.now(), on_progress).await;
        let mut snapshot = snapshot.map_err(|error| Fault::from(error).message)?;

        snapshot
            .locks
            .retain(|lock| self.is_shown(lock.resource.as_str()));
        if let (Some(usage), Some(_)) = (&mut snapshot.usage, &self.pattern) {
            for (_, report) in &mut usage.clients {
                // The client's total also counts the locks that the pattern hides. With a total of
                // zero, the tracker uses the sum of the remaining locks.
                report.holds = 0;
                report.locks.retain(|lock| self.is_shown(&lock.name));
            }
        }

        Ok(snapshot)
    }

    fn notify_pages(&self) {
        self.updates.send_if_modified(|is_ending| !*is_ending);
    }

    /// Waits for `delay`, or until a probe finds the store down. If no dashboard is open and
    /// nothing is urgent, then waits for the rest of the longer interval, or until one opens.
    async fn wait_for_poll(&self, delay: Duration) {
        wait_for_next_poll(self.monitor.client().ok().as_ref(), delay).await;

        // One receiver belongs to `run`, and each other one to an open dashboard.
        if self.updates.receiver_count() <= 1 && !self.records().is_urgent() {
            let extra = (POLL_INTERVAL * IDLE_FACTOR).saturating_sub(delay);
            let _ = timeout(extra, self.page_opened.notified()).await;
        }
    }

    async fn save(&self, file: &mut Option<HistoryFile>) {
        if let Some(file) = file {
            let json = HistoryFile::serialize(&self.records());
            file.write(json).await;
        }
    }
}
