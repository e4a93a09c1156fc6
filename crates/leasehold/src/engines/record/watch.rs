//! Polls the records in which this client waits, in stores that cannot notify it.

use super::locks::Locks;
use super::store::{Pace, RecordStore, Stored};
use super::text;
use crate::engine::Event;
use crate::world::Unpoisoned;
use futures_util::future::{Either, select};
use leasehold_core::{ClaimId, Instant, ResourceName};
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

const GLANCE: Duration = Duration::from_millis(10);

#[derive(Debug, Default)]
pub(super) struct Watch {
    records: Mutex<BTreeMap<ResourceName, WatchedRecord>>,
    /// True while [`Poller::run`] is running. Only changed while `records` is locked.
    runs: AtomicBool,
    added: Notify,
}

/// A record as of its last poll.
#[derive(Debug)]
struct WatchedRecord {
    version: u64,
    cooldowns: usize,
    waiters: Vec<ClaimId>,
    /// The queue position of the first of these waiters.
    first: Option<usize>,
    pause: Duration,
    due: Instant,
}

impl Watch {
    /// Returns true if the caller must start [`Poller::run`].
    pub(super) fn begin(&self, claim: ClaimId, name: &ResourceName) -> bool {
        let mut records = self.records.locked();
        let starts = !self.runs.swap(true, Ordering::Relaxed);
        let new = || WatchedRecord {
            version: 0,
            cooldowns: 0,
            waiters: Vec::new(),
            first: None,
            pause: GLANCE,
            due: Instant::from_nanos(0),
        };
        let seen = records.entry(name.clone()).or_insert_with(new);
        if !seen.waiters.contains(&claim) {
            seen.waiters.push(claim);
            // The claim may have been granted before it was added here.
            (seen.version, seen.due) = (0, Instant::from_nanos(0));
            self.added.notify_one();
        }
        starts
    }

    pub(super) fn end(&self, claim: ClaimId) {
        self.records.locked().retain(|_, seen| {
            seen.waiters.retain(|waiter| *waiter != claim);
            !seen.waiters.is_empty()
        });
    }

    /// Returns false once no claim waits. The next waiter then starts [`Poller::run`] again.
    fn goes_on(&self) -> bool {
        let records = self.records.locked();
        self.runs.store(!records.is_empty(), Ordering::Relaxed);
        !records.is_empty()
    }

    /// Polls until no claim waits.
    pub(super) async fn run<S: RecordStore>(&self, locks: &Locks<S>) {
        while self.goes_on() {
            let now = locks.world.now();
            let due: Vec<(ResourceName, u64)> = {
                let mut records = self.records.locked();
                let due = records.iter_mut().filter(|(_, seen)| seen.due <= now);
                due.map(|(name, seen)| {
                    seen.due = now + seen.pause;
                    // A client of another engine may hold the lock for a long time.
                    if S::PACE.slows_down || seen.version == Stored::BLOCKED {
                        seen.pause = S::PACE.last.min(seen.pause * 2);
                    }
                    (name.clone(), seen.version)
                })
                .collect()
            };
            if !due.is_empty() {
                // Ignore errors: the waiters' own requests report them.
                let changed =
                    locks.world.until(now + S::PACE.last, locks.store.changed(&due)).await;
                for (name, stored) in changed.and_then(Result::ok).unwrap_or_default() {
                    let events = self.look(&name, &stored, S::PACE);
                    events
                        .into_iter()
                        .for_each(|claim| locks.claims.events.send(Event::AskAgain(claim)));
                }
            }
            self.pause(locks).await;
        }
    }

    /// Waits until a poll is due, a waiter is added, or the store reports a change.
    async fn pause<S: RecordStore>(&self, locks: &Locks<S>) {
        let due = self.records.locked().values().map(|seen| seen.due).min();
        let earliest = locks.world.now() + GLANCE;
        let due = async {
            locks.world.sleep_until(earliest).await;
            locks.world.until(due.unwrap_or(earliest), self.added.notified()).await;
        };
        if let Either::Left(_) = select(pin!(locks.store.change_pushed()), pin!(due)).await {
            self.records.locked().values_mut().for_each(|seen| seen.due = Instant::from_nanos(0));
        }
    }

    /// Returns the claims that must repeat their request: those that are no longer queued, and the
    /// one that needs to know when a new cooldown ends.
    fn look(&self, name: &ResourceName, stored: &Stored, pace: Pace) -> Vec<ClaimId> {
        let mut records = self.records.locked();
        let Some(seen) = records.get_mut(name) else { return Vec::new() };
        if stored.blocker.is_some() {
            (seen.version, seen.pause) = (stored.version, pace.first);
            return Vec::new();
        }
        let Ok(record) = text::read(stored) else { return Vec::new() };
        let queue = record.view(stored.now).waiters;
        seen.version = stored.version;
        let place = |claim: &ClaimId| queue.iter().position(|waiter| waiter.claim == *claim);
        let first = seen.waiters.iter().filter_map(place).min();
        // A renewal brings no waiter closer to its turn.
        let is_as_before = first.is_some() && first == std::mem::replace(&mut seen.first, first);
        if !(pace.slows_down && is_as_before) {
            let place = u32::try_from(first.unwrap_or(0) + 1).unwrap_or(u32::MAX);
            seen.pause = pace.last.min(pace.first * place);
        }
        let cooldowns = record.cooldowns();
        let is_new = cooldowns > std::mem::replace(&mut seen.cooldowns, cooldowns);
        let behind = cooldowns.checked_sub(1).filter(|_| is_new);
        let asks = |claim: &&ClaimId| place(claim).is_none_or(|place| Some(place) == behind);
        seen.waiters.iter().filter(asks).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_task_looks_though_the_last_waiter_ends_and_another_comes_at_once() {
        let (watch, name) = (Watch::default(), ResourceName::new("a").unwrap());
        let [one, two, three] = [1, 2, 3].map(|number| ClaimId::new(1, number));
        assert!(watch.begin(one, &name));
        watch.end(one);
        assert!(!watch.begin(two, &name), "the first task is still running");
        assert!(watch.goes_on());
        watch.end(two);
        assert!(!watch.goes_on());
        assert!(watch.begin(three, &name));
    }
}
