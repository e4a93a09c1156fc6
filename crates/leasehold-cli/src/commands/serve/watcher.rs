//! Inspects the store again and again, and tells the open pages.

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

/// The time between two inspections while a page is open, unless they take the store more than a
/// tenth of its time.
const EVERY: Duration = Duration::from_millis(500);

/// Without an open page, that time is this many times as long.
const UNWATCHED: u32 = 4;

/// The time between two inspections of a lock whose holder changes all the time.
const LOCK_PAUSE: Duration = Duration::from_millis(50);

/// The time between two writes of the history to its file.
const SAVED_EVERY: Duration = Duration::from_secs(60);

/// A clock that also runs while the host is suspended. Its zero is 1970, so people can read its
/// times; a step of the wall clock does not change it.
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
    /// The connection to the store.
    pub monitor: StoreMonitor,
    /// The clock of all times in the records.
    pub clock: SteadyClock,
    records: Mutex<Records>,
    pattern: Option<String>,
    /// Notifies open pages of each inspection. Its value is true once the server ends.
    news: watch::Sender<bool>,
    /// A page was opened.
    opened: Notify,
}

impl Watcher {
    /// Begins with the past in `file`, if there is one. Only locks that match `pattern` are known.
    ///
    /// # Errors
    /// Errors of [`HistoryFile::open`].
    pub fn new(
        monitor: StoreMonitor,
        pattern: Option<String>,
        file: Option<&Path>,
    ) -> Result<(Arc<Watcher>, Option<HistoryFile>), Fault> {
        let (file, kept) = file.map(HistoryFile::open).transpose()?.unzip();
        let watcher = Watcher {
            monitor,
            clock: SteadyClock::new(),
            records: Mutex::new(Records::new(EVERY * UNWATCHED, kept.unwrap_or_default())),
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

    /// Returns true if the locks of this name are shown.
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

    /// Inspects the store until [`Watcher::end`] is called, then writes the history for the last
    /// time.
    pub async fn run(&self, mut file: Option<HistoryFile>) {
        let mut news = self.news.subscribe();
        tokio::select! {
            _ = news.wait_for(|is_ending| *is_ending) => {}
            () = self.look_forever(&mut file) => {}
        }
        self.save(&mut file).await;
    }

    /// Ends the inspections, and all streams of pages.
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
        // The store refuses to tell, so the inspections of all locks have to do.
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

    /// Inspects all locks. Returns how long the store has to rest.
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

    /// Returns the locks that are shown, or the reason why the store does not answer.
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

    /// Waits this long; longer if no page is open and nothing is urgent.
    async fn pause(&self, pause: Duration) {
        sleep(pause).await;
        // One receiver is that of the loop itself.
        if self.news.receiver_count() <= 1 && !self.records().is_urgent() {
            let _ =
                timeout((EVERY * UNWATCHED).saturating_sub(pause), self.opened.notified()).await;
        }
    }

    async fn save(&self, file: &mut Option<HistoryFile>) {
        if let Some(file) = file {
            let text = HistoryFile::text(&self.records());
            file.write(text).await;
        }
    }
}
