//! Polls the records in which this client waits, in stores that cannot notify it.
//!
//! A record has the holders and the queue of one lock. One task serves all waiters of a client.
//! When a record shows that a waiter's turn may have come, it sends the event `AskAgain`. The waiter
//! then repeats its request, and gets the grant as the reply. A poll only reads, unless it can
//! [take](super::takes) a permit that is about to be free.
//!
//! Kubernetes has no notification for a waiter either, but its watches report that some record has
//! changed (`wait_for_push`). They do not say which one, so all records are then due at once.
//!
//! A *foreign* holder, such as another library's lock, has the lock without a record. The store
//! then returns it as the `blocker`, with the version `FOREIGN_VERSION`.

mod schedule;

use super::locks::Locks;
use super::takes::Takers;
use crate::engine::Event;
use crate::engines::record::claims::CachedRecord;
use crate::engines::record::store::text;
use crate::engines::record::store::{EditSupport, Polling, Stored};
use crate::error::Error;
use crate::runtime::{Runtime, Unpoisoned};
use futures_util::future::{Either, select};
use leasehold_core::table::Tokens;
use leasehold_core::{ClaimId, Instant, ResourceName};
use schedule::PolledRecord;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// The pause between two polls grows with the number of records, which bounds the store's load.
const PAUSE_PER_RECORD: Duration = Duration::from_millis(1);
const MAX_PAUSE: Duration = Duration::from_millis(10);

#[derive(Debug, Default)]
pub(super) struct Poller {
    records: Mutex<BTreeMap<ResourceName, PolledRecord>>,
    /// True while [`Poller::run`] is running. Only changed while `records` is locked.
    is_running: AtomicBool,
    waiter_added: Notify,
}

impl Poller {
    /// Returns true if the caller must start [`Poller::run`].
    pub(super) fn add_waiter(
        &self,
        claim: ClaimId,
        name: &ResourceName,
        deadline: Instant,
    ) -> bool {
        let mut records = self.records.locked();
        let must_start = !self.is_running.swap(true, Ordering::Relaxed);

        let entry = records
            .entry(name.clone())
            .or_insert_with(|| PolledRecord::new(MAX_PAUSE));
        if entry.add_waiter(claim, deadline) {
            self.waiter_added.notify_one();
        }

        must_start
    }

    /// Sets when the next task of a waiter times out, and polls sooner if that requires it.
    pub(super) fn set_deadline(
        &self,
        locks: &Locks,
        claim: ClaimId,
        name: &ResourceName,
        deadline: Instant,
    ) {
        let mut records = self.records.locked();
        let Some(entry) = records.get_mut(name) else {
            return;
        };

        let now = locks.runtime.now();
        if entry.set_deadline(claim, deadline, now, locks.properties.polling) {
            self.waiter_added.notify_one();
        }
    }

    pub(super) fn remove_waiter(&self, claim: ClaimId, name: &ResourceName) {
        let mut records = self.records.locked();
        let Some(entry) = records.get_mut(name) else {
            return;
        };

        entry.remove_waiter(claim);
        if !entry.has_waiters() {
            records.remove(name);
        }
    }

    /// Returns false once no claim waits. The next waiter then starts [`Poller::run`] again.
    fn keep_running(&self) -> bool {
        let records = self.records.locked();
        self.is_running
            .store(!records.is_empty(), Ordering::Relaxed);
        !records.is_empty()
    }

    /// Polls until no claim waits.
    pub(super) async fn run(&self, locks: &Locks) {
        while self.keep_running() {
            let now = locks.runtime.now();
            let due = self.take_due(
                now,
                locks.properties.polling,
                locks.properties.max_poll_size,
            );
            if !due.is_empty() {
                // Ignore errors: the waiters' own requests report them.
                let changed = locks
                    .runtime
                    .timeout_at(now + locks.properties.polling.max, self.poll(locks, &due))
                    .await;
                for (name, stored) in changed.and_then(Result::ok).unwrap_or_default() {
                    let polled = CachedRecord::from_reply(stored, (now, locks.runtime.now()));
                    self.on_change(locks, &name, &polled);
                }
            }

            self.wait_for_next_poll(locks, now).await;
        }
    }

    /// Returns the records that may have changed. A take needs a round trip for itself, which would
    /// delay the polls of other records.
    async fn poll(
        &self,
        locks: &Locks,
        due: &[(ResourceName, u64)],
    ) -> Result<Vec<(ResourceName, Stored)>, Error> {
        if let [(name, _)] = due
            && let Some(takers) = self.takers(locks, name)
            && let Some(stored) = locks.take(name, &takers).await?
        {
            return Ok(vec![(name.clone(), stored)]);
        }
        locks.store.load_changed(due).await
    }

    fn takers(&self, locks: &Locks, name: &ResourceName) -> Option<Takers> {
        let round_trip = locks.pacer.rtt.estimate();
        let records = self.records.locked();
        records.get(name)?.takers(locks.runtime.now(), round_trip)
    }

    /// Returns up to `limit` records that are due, with their versions, and schedules their next
    /// poll. The most overdue records go first, so that each gets its turn.
    fn take_due(&self, now: Instant, polling: Polling, limit: usize) -> Vec<(ResourceName, u64)> {
        let mut records = self.records.locked();
        let mut due: Vec<_> = records
            .iter_mut()
            .filter(|(_, entry)| entry.due <= now)
            .collect();
        if due.len() > limit {
            due.select_nth_unstable_by_key(limit, |(_, entry)| entry.due);
            due.truncate(limit);
        }

        for (_, entry) in &mut due {
            entry.schedule_next_poll(now, polling);
        }

        due.into_iter()
            .map(|(name, entry)| (name.clone(), entry.version))
            .collect()
    }

    /// Waits until a poll is due, a waiter is added, or the store reports a change.
    async fn wait_for_next_poll(&self, locks: &Locks, last_started_at: Instant) {
        let next_due = self.records.locked().values().map(|entry| entry.due).min();
        let count = u32::try_from(self.records.locked().len()).unwrap_or(u32::MAX);
        let now = locks.runtime.now();

        // The round trip to a distant store limits the polls of a single lock enough, and each pause
        // would leave that lock idle.
        let is_distant = now.since(last_started_at) > PAUSE_PER_RECORD * 2;
        if count == 1 && is_distant && next_due <= Some(now) {
            return Runtime::yield_now().await;
        }

        let earliest = now + MAX_PAUSE.min(PAUSE_PER_RECORD * count);
        let pause = async {
            // New waiters cannot shorten this pause, which limits the rate of polls.
            locks.runtime.sleep_until(earliest).await;
            locks
                .runtime
                .timeout_at(next_due.unwrap_or(earliest), self.waiter_added.notified())
                .await;
        };

        if let Either::Left(_) = select(pin!(locks.store.wait_for_push()), pin!(pause)).await {
            self.records
                .locked()
                .values_mut()
                .for_each(|entry| entry.due = Instant::from_nanos(0));
        }
    }

    pub(super) fn on_change(&self, locks: &Locks, name: &ResourceName, polled: &CachedRecord) {
        let Ok(mut record) = text::read(&polled.stored) else {
            return;
        };
        let stored = &polled.stored;
        let now = locks.runtime.now();
        let mut must_retry = self.with_record(name, |entry| {
            entry.update(stored, &record, locks.properties.polling, now)
        });

        // A release may have left its permits to the waiters, without a grant.
        if locks.edit_support == EditSupport::Takes {
            locks.pacer.observe_clients(name, stored);
            let take_capacity = locks.has_takes(stored).then_some(record.capacity);
            let grants = record.settle(stored.now, &mut Tokens::of_next_write());
            must_retry
                .extend(self.with_record(name, |entry| entry.on_settled(&grants, take_capacity)));
        }

        for claim in must_retry {
            if record.holds.iter().any(|hold| hold.claim == claim) {
                locks.remember_record(claim, polled.clone());
                // Another poll would occupy the connection that the claim's request needs.
                self.remove_waiter(claim, name);
            }
            locks.claims.events.send(Event::AskAgain(claim));
        }
    }

    /// Returns the claims that `change` returns, or none if no claim waits for the lock any more.
    fn with_record(
        &self,
        name: &ResourceName,
        change: impl FnOnce(&mut PolledRecord) -> Vec<ClaimId>,
    ) -> Vec<ClaimId> {
        let mut records = self.records.locked();
        records.get_mut(name).map(change).unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_task_polls_when_last_waiter_is_replaced() {
        let poller = Poller::default();
        let name = ResourceName::new("a").unwrap();
        let [one, two, three] = [1, 2, 3].map(|number| ClaimId::new(1, number));
        assert!(poller.add_waiter(one, &name, Instant::FAR));
        poller.remove_waiter(one, &name);
        assert!(
            !poller.add_waiter(two, &name, Instant::FAR),
            "the first task is still running"
        );
        assert!(poller.keep_running());
        poller.remove_waiter(two, &name);
        assert!(!poller.keep_running());
        assert!(poller.add_waiter(three, &name, Instant::FAR));
    }

    #[test]
    fn limited_polls_reach_every_record_in_turn() {
        let poller = Poller::default();
        for number in 0..100 {
            let name = ResourceName::new(&number.to_string()).unwrap();
            poller.add_waiter(ClaimId::new(1, number), &name, Instant::FAR);
        }
        let polling = Polling {
            base: MAX_PAUSE,
            max: MAX_PAUSE,
            backoff: false,
        };

        let mut polls: BTreeMap<ResourceName, u32> = BTreeMap::new();
        for second in 1..=30 {
            let due = poller.take_due(Instant::from_nanos(second * 1_000_000_000), polling, 10);
            assert_eq!(due.len(), 10);
            due.into_iter()
                .for_each(|(name, _)| *polls.entry(name).or_default() += 1);
        }

        assert_eq!(polls.into_values().collect::<Vec<_>>(), [3; 100]);
    }
}
