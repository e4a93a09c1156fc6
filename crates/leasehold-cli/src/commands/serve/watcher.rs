//! Polls the store and notifies the open dashboards.

use super::history_file::HistoryFile;
use super::monitor::StoreMonitor;
use super::records::Records;
use crate::monitor::{Snapshot, SnapshotTime, look, matches};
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

/// Applies while a dashboard is open, unless polls would take over a tenth of the store's time.
const EVERY: Duration = Duration::from_millis(500);

/// Multiplies the poll interval while no dashboard is open.
const UNWATCHED: u32 = 4;

/// The delay between two inspections of a lock whose holder changes constantly.
const LOCK_PAUSE: Duration = Duration::from_millis(50);

const SAVED_EVERY: Duration = Duration::from_secs(60);

/// A monotonic clock that counts suspend. It starts at the Unix time, but ignores wall-clock steps.
#[derive(Clone, Copy, Debug)]
pub struct SteadyClock {
    start: Duration,
    begun: Instant,
}

impl SteadyClock {
    fn new() -> SteadyClock {
        let start = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        SteadyClock { start, begun: os::now() }
    }

    /// Returns the current time.
    pub fn now(self) -> Duration {
        self.start + os::now().since(self.begun)
    }
}

/// Keeps the records of a store up to date.
pub struct Watcher {
    pub monitor: StoreMonitor,
    /// The clock of all times in the records.
    pub clock: SteadyClock,
    records: Mutex<Records>,
    pattern: Option<String>,
    /// Notifies open pages of each inspection. Its value is true once the server ends.
    news: watch::Sender<bool>,
    opened: Notify,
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
        let (file, kept) = file.map(HistoryFile::open).transpose()?.unzip();
        let records = Records::new(EVERY * UNWATCHED, kept.unwrap_or_default());
        let watcher = Watcher {
            monitor,
            clock: SteadyClock::new(),
            records: Mutex::new(records),
            pattern,
            news: watch::Sender::new(false),
            opened: Notify::new(),
        };
        Ok((Arc::new(watcher), file))
    }

    /// Returns the records.
    pub fn records(&self) -> MutexGuard<'_, Records> {
        self.records.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns true if the name matches the server's pattern.
    pub fn shows(&self, name: &str) -> bool {
        self.pattern.as_deref().is_none_or(|pattern| matches(pattern, name))
    }

    /// Returns the news for an open page, the first at once. `true` means that the server ends.
    pub fn open_page(&self) -> watch::Receiver<bool> {
        let mut news = self.news.subscribe();
        news.mark_changed();
        self.opened.notify_one();
        news
    }

    /// Polls the store until [`Watcher::shutdown`] is called, then saves the history.
    pub async fn run(&self, mut file: Option<HistoryFile>) {
        let mut news = self.news.subscribe();
        tokio::select! {
            _ = news.wait_for(|is_ending| *is_ending) => {}
            () = self.look_forever(&mut file) => {}
        }
        self.save(&mut file).await;
    }

    /// Stops the polling and closes all event streams.
    pub fn end(&self) {
        self.news.send_replace(true);
    }

    /// Inspects one lock whenever its holder changes, until the future is dropped.
    pub async fn follow(self: Arc<Watcher>, resource: ResourceName) -> Infallible {
        let client = loop {
            match self.monitor.client() {
                Ok(client) => break client,
                Err(_) => sleep(EVERY).await,
            }
        };
        // An election's leader is the holder of the lock of that name, so this works for any lock.
        if let Ok(election) = client.election(resource.as_str()) {
            let mut changes = election.changes();
            while changes.next().await.is_ok() {
                let requested = self.clock.now();
                if let Ok(lock) = client.inspect(resource.as_str()).await {
                    let when = SnapshotTime { requested, answered: self.clock.now() };
                    self.records().absorb_one(when, &lock);
                    self.tell_pages();
                }
                sleep(LOCK_PAUSE).await;
            }
        }
        // The lock cannot be watched, so only the regular polls update it.
        pending().await
    }

    async fn look_forever(&self, file: &mut Option<HistoryFile>) {
        let mut saved = self.clock.now();
        loop {
            let pause = self.look().await;
            let now = self.clock.now();
            if now.saturating_sub(saved) >= SAVED_EVERY {
                saved = now;
                self.records().past.forget_old(now);
                self.save(file).await;
            }
            self.pause(pause).await;
        }
    }

    /// Polls all locks. Returns the delay until the next poll.
    async fn look(&self) -> Duration {
        let requested = self.clock.now();
        let rest = match self.snapshot().await {
            Ok(snapshot) => {
                self.records().absorb(&snapshot);
                snapshot.rest()
            }
            Err(why) => {
                self.records().fail(requested, self.clock.now(), why);
                Duration::ZERO
            }
        };
        self.tell_pages();
        EVERY.saturating_sub(self.clock.now().saturating_sub(requested)).max(rest)
    }

    /// Returns the locks that match the pattern, or the error message.
    async fn snapshot(&self) -> Result<Snapshot, String> {
        let progress = |progress| {
            self.records().progress = Some(progress);
            self.tell_pages();
        };
        let snapshot = look(&self.monitor.client()?, || self.clock.now(), progress).await;
        let mut snapshot = snapshot.map_err(|error| Fault::from(error).message)?;
        snapshot.all.retain(|lock| self.shows(lock.resource.as_str()));
        if let (Some(usage), Some(_)) = (&mut snapshot.usage, &self.pattern) {
            for (_, report) in &mut usage.clients {
                report.holds = 0;
                report.locks.retain(|lock| self.shows(&lock.name));
            }
        }
        Ok(snapshot)
    }

    fn tell_pages(&self) {
        self.news.send_if_modified(|is_ending| !*is_ending);
    }

    /// Sleeps for `delay`, or longer if no dashboard is open and nothing is urgent.
    async fn pause(&self, delay: Duration) {
        sleep(delay).await;
        // One receiver belongs to `run`.
        if self.news.receiver_count() <= 1 && !self.records().is_urgent() {
            let extra = (EVERY * UNWATCHED).saturating_sub(delay);
            let _ = timeout(extra, self.opened.notified()).await;
        }
    }

    async fn save(&self, file: &mut Option<HistoryFile>) {
        if let Some(file) = file {
            let text = HistoryFile::text(&self.records());
            file.write(text).await;
        }
    }
}
