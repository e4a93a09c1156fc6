//! Periodically removes records that no client has used for a while.
//!
//! No timer exists for this. After it has served a lock's requests, a client *sweeps* one page of
//! the store's records if a sweep is due, and the next sweep continues after that page. A *pass*
//! ends with the store's last record, and the next one starts with the first.
//!
//! Two rules bound the store's size at any rate of writes. A sweep continues at once while it finds
//! much to remove, and also while its pass is overdue.

use super::locks::Locks;
use super::sweep_pace::{MIN_CHUNK_SIZE, Pace};
use crate::engines::record::store::text;
use crate::engines::record::store::{PageRequest, Stored, Write};
use crate::error::Error;
use crate::runtime::{Runtime, Unpoisoned};
use futures_util::future::join_all;
use leasehold_core::table::Tokens;
use leasehold_core::{Instant, RequestError, ResourceName};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

/// Generous, since a page that always timed out would never be cleared.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);

/// A sweep that finds little to remove is followed by a pause of this many times its duration. A
/// page can take hundreds of requests, which an overloaded store needs for its locks.
const PAUSE_FACTOR: u32 = 15;
const MAX_PAUSE: Duration = Duration::from_secs(15);

/// How long the empty record of a free lock is kept. While it exists, a SQL database can make sure
/// that the next claim's version, and so its token, is larger than that of the last write.
pub(super) const FREE_RECORD_TTL: Duration = Duration::from_mins(10);

/// A longer pass is overdue. Ascending names may appear faster than a pausing sweep advances, so
/// that it would never reach the end, and never return to the records that it found too young.
const PASS_TIME_LIMIT: Duration = FREE_RECORD_TTL;

const PAGE_SIZE: usize = 256;

/// The size of the pages that follow without a pause. It exceeds a batch of writes several times.
const CATCH_UP_PAGE_SIZE: usize = 1024;

const MAX_SCANNED: usize = 4096;

/// The most expired records that are emptied at once. These writes share the locks' batches.
const MAX_BATCHED_WRITES: usize = 256;

/// After so many failed sweeps in a row, the client warns until one succeeds.
const MAX_FAILURES: u32 = 5;

#[derive(Debug, Default)]
pub(super) struct Sweeper {
    /// `None` before the first sweep.
    schedule: Mutex<Option<Schedule>>,
    /// Locked while old records are being removed.
    removal: tokio::sync::Mutex<()>,
    is_stopped: AtomicBool,
    failures: AtomicU32,
    warning: Mutex<Option<String>>,
}

/// When and where the next sweep starts.
#[derive(Clone, Debug)]
struct Schedule {
    due: Instant,
    after: String,
    pass_started: Instant,
}

/// How much a sweep reads and writes at once. Each sweep starts small.
struct Sizes {
    page: usize,
    removal: Pace,
    emptying: Pace,
}

#[derive(Default)]
struct SweptPage {
    /// The name after which the pass continues. `None` if it has ended.
    next: Option<String>,
    /// How many records were removed or emptied.
    cleared: usize,
}

impl Sweeper {
    /// Sweeps if a sweep is due, after a successful request for `name`.
    pub(super) async fn run(&self, locks: &Locks, name: &ResourceName) {
        let Some(interval) = locks.properties.sweep_interval else {
            return;
        };
        let runtime = &locks.runtime;
        let Some(mut schedule) = self.start_if_due(runtime, name) else {
            return;
        };

        let max_writes = match locks.store.scheduler() {
            Some(_) => MAX_BATCHED_WRITES,
            None => MIN_CHUNK_SIZE,
        };
        let mut sizes = Sizes {
            page: PAGE_SIZE,
            removal: Pace::up_to(CATCH_UP_PAGE_SIZE),
            emptying: Pace::up_to(max_writes),
        };

        // A sweep would occupy the connection while other clients wait for the release.
        while !locks.claims.holds_contended(name) && !self.is_stopped.load(Ordering::Relaxed) {
            let started = runtime.now();
            let sweep = self.sweep_page(locks, &schedule.after, &mut sizes);
            let result = Runtime::timeout(PAGE_TIMEOUT, sweep).await;
            match &result {
                Some(Ok(_)) => {}
                Some(Err(error)) => self.on_failure(error),
                None => self.on_failure(&Error::unanswered()),
            }

            // A page that has timed out is repeated later. An error ends the pass.
            let now = runtime.now();
            let continues =
                result.is_some_and(|swept| schedule.advance(swept.unwrap_or_default(), now));
            if !continues {
                let pause = (now.since(started) * PAUSE_FACTOR).min(MAX_PAUSE);
                schedule.due = started + pause.max(interval);
                break;
            }
            sizes.page = CATCH_UP_PAGE_SIZE;
        }

        *self.schedule.locked() = Some(schedule);
    }

    fn on_failure(&self, error: &Error) {
        if self.failures.fetch_add(1, Ordering::Relaxed) + 1 < MAX_FAILURES {
            return;
        }
        if self.warning().is_some() {
            return;
        }

        let warning = format!(
            "the records of unused locks are not being removed, so the store keeps growing: {error}"
        );
        #[cfg(feature = "tracing")]
        tracing::warn!(target: "leasehold", "{warning}");
        *self.warning.locked() = Some(warning);
    }

    pub(super) fn warning(&self) -> Option<String> {
        self.warning.locked().clone()
    }

    /// Prevents further sweeps, and waits for a removal in progress. Otherwise processes that exit
    /// after one short hold would only ever add records.
    pub(super) async fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        drop(self.removal.lock().await);
    }

    /// Returns the schedule if a sweep is due. No other starts until the caller stores it again.
    fn start_if_due(&self, runtime: &Runtime, name: &ResourceName) -> Option<Schedule> {
        let now = runtime.now();
        let mut stored = self.schedule.locked();
        let stored = stored.get_or_insert_with(|| Schedule {
            due: now,
            after: random_prefix(name, runtime.random()).to_owned(),
            pass_started: now,
        });
        if now < stored.due {
            return None;
        }

        let schedule = stored.clone();
        stored.due = Instant::FAR;
        Some(schedule)
    }

    async fn sweep_page(
        &self,
        locks: &Locks,
        after: &str,
        sizes: &mut Sizes,
    ) -> Result<SweptPage, Error> {
        let request = PageRequest {
            after,
            min_free_age: FREE_RECORD_TTL,
            max_records: sizes.page,
            max_scanned: MAX_SCANNED,
        };
        let page = locks.store.list(request).await?;
        // The connections are about to close, which would interrupt any further request.
        if self.is_stopped.load(Ordering::Relaxed) {
            return Ok(SweptPage::default());
        }

        let removed = self
            .remove_old(locks, &page.records, &mut sizes.removal)
            .await;
        if removed.is_ok() {
            self.failures.store(0, Ordering::Relaxed);
            *self.warning.locked() = None;
        }
        // A record that cannot be removed must not keep the pass from the next page.
        let removed = removed
            .inspect_err(|error| self.on_failure(error))
            .unwrap_or(0);

        let emptied = empty_expired(locks, &page.records, &mut sizes.emptying).await;
        Ok(SweptPage {
            next: page.next,
            cleared: removed + emptied,
        })
    }

    /// Removes the records that have been free for long enough, and returns their number.
    async fn remove_old(
        &self,
        locks: &Locks,
        records: &[(String, Stored)],
        pace: &mut Pace,
    ) -> Result<usize, Error> {
        let is_old = |stored: &Stored| {
            stored.text.is_empty() && stored.now.since(stored.time_base) >= FREE_RECORD_TTL
        };
        let old: Vec<_> = records
            .iter()
            .filter(|(_, stored)| is_old(stored))
            .map(|(name, stored)| (name.as_str(), stored.version))
            .collect();

        let _removal = self.removal.lock().await;
        let mut removed = 0;
        let mut rest = &old[..];
        while let Some(chunk) = pace.next_chunk(&mut rest) {
            let started = locks.runtime.now();
            locks.store.remove(chunk).await?;
            pace.on_written(chunk.len(), locks.runtime.now().since(started));
            removed += chunk.len();

            if self.is_stopped.load(Ordering::Relaxed) {
                break;
            }
        }
        Ok(removed)
    }
}

impl Schedule {
    /// Moves past a page. Returns true if the next page follows without a pause.
    fn advance(&mut self, swept: SweptPage, now: Instant) -> bool {
        let Some(next) = swept.next else {
            self.after.clear();
            self.pass_started = now;
            return false;
        };

        self.after = next;
        swept.cleared > PAGE_SIZE / 2 || now.since(self.pass_started) > PASS_TIME_LIMIT
    }
}

/// Empties the records whose claims have all expired, so that a later pass removes them. Returns
/// their number. Each lock with a cooldown leaves such a record, so there may be many.
async fn empty_expired(locks: &Locks, records: &[(String, Stored)], pace: &mut Pace) -> usize {
    let expired: Vec<_> = records
        .iter()
        .filter(|(_, stored)| has_expired(stored))
        .filter_map(|(name, stored)| Some((ResourceName::stored(name).ok()?, stored)))
        .collect();

    let mut emptied = 0;
    let mut rest = &expired[..];
    while let Some(chunk) = pace.next_chunk(&mut rest) {
        let started = locks.runtime.now();
        let writes = chunk
            .iter()
            .map(|(name, stored)| locks.write(name, stored, "", &[]));
        let results = join_all(writes).await;
        pace.on_written(chunk.len(), locks.runtime.now().since(started));

        emptied += results
            .iter()
            .filter(|result| matches!(result, Ok(Write::Done(_))))
            .count();
    }
    emptied
}

fn has_expired(stored: &Stored) -> bool {
    if stored.text.is_empty() {
        return false;
    }
    // An unreadable record is reported to the clients that use its lock.
    let Ok(mut record) = text::read(stored) else {
        return false;
    };

    record.settle(stored.now, &mut Tokens::of_next_write());
    record.is_idle()
}

/// Removes the record of a free lock at once; see [`Engine::discard`](crate::engine::Engine::discard).
pub(super) async fn discard(locks: &Locks, name: &ResourceName) -> Result<(), Error> {
    let stored = locks.store.load(name).await?;
    if stored.version == 0 || !stored.text.is_empty() {
        return Ok(());
    }

    locks.store.remove(&[(name.as_str(), stored.version)]).await
}

/// Returns a random prefix of `name`, after which a process's first sweep starts. Many processes
/// exit after one sweep, so they must not all start at the same page. A program that uses a new
/// name each time generates names that share some prefix with this one. So sweeps that start after
/// prefixes of every length reach its old names, wherever they sort.
fn random_prefix(name: &ResourceName, random: u64) -> &str {
    let name = name.as_str();
    let ends: Vec<usize> = name.char_indices().map(|(index, _)| index).collect();
    &name[..ends[random as usize % ends.len()]]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overdue_pass_does_not_pause_until_its_end() {
        let start = Instant::from_nanos(0);
        let late = start + PASS_TIME_LIMIT * 2;
        let mut schedule = Schedule {
            due: start,
            after: String::new(),
            pass_started: start,
        };
        let young_page = || SweptPage {
            next: Some("order:1".into()),
            cleared: 0,
        };

        assert!(!schedule.advance(young_page(), start));
        assert!(schedule.advance(young_page(), late));
        assert!(!schedule.advance(SweptPage::default(), late));
        assert_eq!(schedule.after, "");
        assert!(!schedule.advance(young_page(), late));
    }
}
