//! Posts a client's notices in the store, and reads those of the other clients.

use super::cycle::Cycle;
use super::long_wait::{LongWait, Posting};
use super::notice::{Notices, WaitNotice, notice_lock};
use crate::driver::{ActiveHold, Driver, LockSpec, PreparedLock, WaitLimit};
use crate::engine::{ClaimInfo, ClaimState};
use crate::error::Error;
use crate::runtime::Unpoisoned;
use futures_util::StreamExt;
use futures_util::future::{join_all, select};
use futures_util::stream;
use leasehold_core::deadlock::LockKey;
use leasehold_core::{Instant, PermitRequest, RequestError};
use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// How many requests the detector has in flight, so that it delays no renewal.
pub(super) const MAX_CONCURRENCY: usize = 32;

/// How many reads in a row follow a chain of waits. This limits a cycle's number of clients.
const MAX_DEPTH: usize = 32;

/// How many of them a routine poll makes. Each client of a long chain would otherwise read all of it
/// every second. The wait that closes a cycle searches in depth, and its vote makes the others do so.
const POLL_DEPTH: usize = 2;

/// How long all reads go in depth after a search has failed, which may have hidden a new cycle.
const SEARCH_RETRY_LIMIT: Duration = Duration::from_secs(5);

/// How many keys one round reads.
const MAX_READS: usize = 4096;

/// How long the store is left alone after it has rejected a notice, as by its access rules.
const REJECTION_RETRY_INTERVAL: Duration = Duration::from_mins(10);

/// How long a victim's error waits for its notice. Its process may exit right after that error.
const VICTIM_NOTICE_TIMEOUT: Duration = Duration::from_millis(500);

/// How long that notice stays, so that no monitor misses it.
const VICTIM_NOTICE_DURATION: Duration = Duration::from_secs(30);

pub(super) struct Board {
    driver: Arc<Driver>,
    rejected_at: Mutex<Option<Instant>>,
    failed_at: Mutex<Option<Instant>>,
}

impl Board {
    pub(super) fn new(driver: &Arc<Driver>) -> Board {
        Board {
            driver: Arc::clone(driver),
            rejected_at: Mutex::default(),
            failed_at: Mutex::default(),
        }
    }

    /// Redlock has no read locks, and object storage would keep each notice's record for ever.
    fn is_usable(&self) -> bool {
        let capabilities = self.driver.engine().capabilities();
        let now = self.driver.runtime().now();
        let rejected_at = *self.rejected_at.locked();

        capabilities.permits
            && !capabilities.keeps_free_locks
            && rejected_at.is_none_or(|at| now.since(at) > REJECTION_RETRY_INTERVAL)
    }

    /// Makes the store have a wait's planned notices and no others. Returns true if it does.
    pub(super) async fn update(&self, wait: &LongWait) -> bool {
        let now = self.driver.runtime().now();
        let missing: Vec<Posting> = {
            let mut progress = wait.progress();
            let lost = progress
                .posted
                .extract_if(.., |_, hold| !hold.is_held_at(now));
            lost.for_each(|(_, hold)| self.driver.start_release(&hold, false));

            let is_missing = |posting: &&Posting| !progress.posted.contains_key(posting);
            progress
                .planned
                .iter()
                .filter(is_missing)
                .cloned()
                .collect()
        };

        // The new ones come first, so that no reader sees a gap.
        let post = |posting| self.post_for(wait, posting);
        let is_posted = join_all(missing.into_iter().map(post)).await;

        let outdated: Vec<_> = {
            let progress = &mut *wait.progress();
            let is_outdated = |posting: &Posting, _: &mut _| !progress.planned.contains(posting);
            progress.posted.extract_if(.., is_outdated).collect()
        };
        let release = |(_, hold)| async move { self.driver.release(&hold).await.is_ok() };
        let is_released = join_all(outdated.into_iter().map(release)).await;

        is_posted.into_iter().chain(is_released).all(|is_ok| is_ok)
    }

    async fn post_for(&self, wait: &LongWait, posting: Posting) -> bool {
        let Some(hold) = self.post(&posting, Duration::ZERO).await else {
            return false;
        };

        let mut progress = wait.progress();
        if progress.has_ended {
            drop(progress);
            self.driver.start_release(&hold, false);
            return false;
        }
        progress.posted.insert(posting, hold);
        true
    }

    /// Removes the notices of a wait that has ended.
    pub(super) fn withdraw(&self, wait: &LongWait) {
        let mut progress = wait.progress();
        progress.has_ended = true;
        let posted = std::mem::take(&mut progress.posted);
        drop(progress);

        for hold in posted.values() {
            self.driver.start_release(hold, false);
        }
    }

    /// Tells monitors of a cycle whose victim is about to fail.
    pub(super) async fn announce_victim(&self, cycle: &Cycle) {
        let posting = cycle.to_posting();
        let post = pin!(async {
            if let Some(hold) = self.post(&posting, VICTIM_NOTICE_DURATION).await {
                let _ = self.driver.release(&hold).await;
            }
        });

        let timeout = pin!(self.driver.runtime().sleep_anywhere(VICTIM_NOTICE_TIMEOUT));
        select(post, timeout).await;
    }

    async fn post(&self, posting: &Posting, min_hold: Duration) -> Option<Arc<ActiveHold>> {
        if !self.is_usable() {
            return None;
        }

        let reader = PermitRequest::new(1, PermitRequest::READERS)?;
        let mut spec = LockSpec::new(&self.driver, posting.lock.clone(), reader);
        spec.label = Some(Arc::clone(&posting.label));
        spec.policy.min_hold = min_hold;

        let lock = PreparedLock::new(spec);
        let acquire = self.driver.acquire(&lock, WaitLimit::Once, None, None);
        self.note_rejection(acquire.await)?
    }

    /// Follows the chains of waits from the `wanted` keys. Returns the notices of other clients
    /// under each key on the way. `own` are this client's. A routine poll, which is no search,
    /// stops early unless it meets a vote.
    pub(super) async fn read(
        &self,
        mut wanted: BTreeSet<LockKey>,
        own: &Notices,
        is_search: bool,
    ) -> Notices {
        let now = self.driver.runtime().now();
        let failed_at = *self.failed_at.locked();
        let mut is_search = is_search || failed_at > Some(now.before(SEARCH_RETRY_LIMIT));
        let mut others = Notices::new();

        for depth in 0..MAX_DEPTH {
            if depth >= POLL_DEPTH && !is_search {
                break;
            }

            // This client's own waits can be followed without a round trip.
            let mut keys = Vec::new();
            while let Some(key) = wanted.pop_first() {
                if others.len() < MAX_READS && !others.contains_key(&key) {
                    others.insert(key, Vec::new());
                    keys.push(key);
                    wanted.extend(own.get(&key).into_iter().flatten().map(|each| each.wants));
                }
            }

            let reads = keys
                .into_iter()
                .map(|key| async move { (key, self.read_key(key).await) });
            let mut reads = stream::iter(reads).buffer_unordered(MAX_CONCURRENCY);
            while let Some((key, notices)) = reads.next().await {
                let Some(notices) = notices else {
                    if is_search {
                        *self.failed_at.locked() = Some(self.driver.runtime().now());
                    }
                    continue;
                };

                wanted.extend(notices.iter().map(|notice| notice.wants));
                is_search |= notices.iter().any(|notice| notice.vote.is_some());
                others.insert(key, notices);
            }
        }

        others
    }

    async fn read_key(&self, key: LockKey) -> Option<Vec<WaitNotice>> {
        if !self.is_usable() {
            return None;
        }

        let lock = self.note_rejection(self.driver.inspect(&notice_lock(key)).await);
        let mut holders = lock?.holders;
        // Of two notices of one wait, the newer one then comes last.
        holders.sort_by_key(|holder| holder.token);

        let parse = |holder: &ClaimInfo| {
            let is_other = holder.claim?.client() != self.driver.client_id();
            if !is_other || holder.state != ClaimState::Live {
                return None;
            }
            WaitNotice::from_label(holder.client_info()?.label.as_deref()?)
        };
        Some(holders.iter().filter_map(parse).collect())
    }

    fn note_rejection<T>(&self, result: Result<T, Error>) -> Option<T> {
        if result.as_ref().is_err_and(Error::is_permanent) {
            *self.rejected_at.locked() = Some(self.driver.runtime().now());
        }
        result.ok()
    }
}
