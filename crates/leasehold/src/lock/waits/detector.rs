//! Finds the deadlocks of one client's long waits, in rounds on the driver thread.
//!
//! A round posts the waits' notices, follows those of other clients, and then holds a `ballot`
//! on the knots that they show.

use super::ballot::{Ballot, cast_vote};
use super::board::{Board, MAX_CONCURRENCY};
use super::cycle::Cycle;
use super::holder_warnings::HolderWarnings;
use super::long_wait::{LongWait, WaitEvent, WaitReport};
use super::notice::{Notices, WaitNotice};
use crate::driver::Driver;
use crate::runtime::Unpoisoned;
use futures_util::{StreamExt, stream};
use leasehold_core::deadlock::{LockKey, WaitId};
use leasehold_core::{Instant, ResourceName};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// How often the notices for all waits are read. A long chain of waits then costs Redis less than
/// twice as much as their heartbeats, and three polls fit into the time in which a deadlock must end.
const POLL_INTERVAL: Duration = Duration::from_millis(1200);

/// How often the waits are checked for a change, and the notices for the urgent ones are read.
const TICK_INTERVAL: Duration = Duration::from_millis(250);

/// The pause before a round that posts what the previous one has found.
const FOLLOW_UP_DELAY: Duration = Duration::from_millis(10);

/// How long a wait is urgent after a notice to which other clients react at their next poll.
const URGENCY_LIMIT: Duration = Duration::from_millis(1500);

/// How many notices one client posts. Its oldest waits come first. Each needs renewals, which must
/// not crowd out those of real holds.
const MAX_NOTICES: usize = 512;

/// How many times longer than its computations the pause after a round is, at least. They then
/// take a tenth of the driver thread's time, however many waits there are.
const PAUSE_FACTOR: u32 = 9;

/// The limit of that pause, since they also seem long if the process was stopped meanwhile.
const MAX_PAUSE: Duration = Duration::from_secs(3);

pub(super) struct Detector {
    driver: Arc<Driver>,
    pub(super) board: Board,
    pub(super) warnings: HolderWarnings,
    registry: Mutex<WaitRegistry>,
}

#[derive(Default)]
struct WaitRegistry {
    /// The oldest first, as in their locks' queues. Waits that share a timer register in any order.
    waits: BTreeMap<(Instant, WaitId), Arc<LongWait>>,
    is_running: bool,
}

/// Removes a wait and its notices on drop.
pub(super) struct Registration<'a> {
    detector: &'a Detector,
    key: (Instant, WaitId),
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let wait = self.detector.registry.locked().waits.remove(&self.key);
        wait.inspect(|wait| self.detector.board.withdraw(wait));
    }
}

/// What all waits of the client have to say at one instant.
#[derive(Default)]
struct OwnNotices {
    by_key: Notices,
    /// For each wait that has any, the keys at which it starts to read.
    keys_to_read: BTreeMap<WaitId, BTreeSet<LockKey>>,
    /// The waits whose notices differ from those of the last plan.
    changed: BTreeSet<WaitId>,
}

impl Detector {
    pub(super) fn new(driver: &Arc<Driver>) -> Arc<Detector> {
        Arc::new(Detector {
            driver: Arc::clone(driver),
            board: Board::new(driver),
            warnings: HolderWarnings::default(),
            registry: Mutex::default(),
        })
    }

    pub(super) fn register(self: &Arc<Detector>, wait: LongWait) -> Registration<'_> {
        let mut registry = self.registry.locked();
        let key = (wait.began_at, wait.id);
        registry.waits.insert(key, Arc::new(wait));

        if !std::mem::replace(&mut registry.is_running, true) {
            self.driver.runtime().spawn(Arc::clone(self).run());
        }
        Registration {
            detector: self,
            key,
        }
    }

    /// Runs until no wait is left.
    async fn run(self: Arc<Detector>) {
        let runtime = self.driver.runtime();
        let mut next_poll = runtime.now();
        let mut changed = BTreeSet::new();

        while let Some(waits) = self.current_waits() {
            let is_poll = runtime.now() >= next_poll;
            if is_poll {
                next_poll = runtime.now() + POLL_INTERVAL;
                for wait in self.warnings.due(&waits, runtime.now()) {
                    let detector = Arc::clone(&self);
                    runtime.spawn(async move {
                        detector.warnings.explain(&detector.driver, &wait).await;
                    });
                }
            }

            let mut busy_time = Duration::ZERO;
            changed = self.round(&waits, is_poll, changed, &mut busy_time).await;
            let min_pause = (busy_time * PAUSE_FACTOR).clamp(FOLLOW_UP_DELAY, MAX_PAUSE);
            let pause = if changed.is_empty() {
                TICK_INTERVAL.min(next_poll.since(runtime.now()))
            } else {
                Duration::ZERO
            };
            runtime.sleep(pause.max(min_pause)).await;
        }
    }

    fn current_waits(&self) -> Option<Vec<Arc<LongWait>>> {
        let mut registry = self.registry.locked();
        registry.is_running = !registry.waits.is_empty();
        let waits = registry.waits.values().cloned().collect();
        registry.is_running.then_some(waits)
    }

    /// `changed` are the waits whose notices the last round has changed. Returns those of this one,
    /// and adds the duration of its computations to `busy_time`.
    async fn round(
        self: &Arc<Detector>,
        waits: &[Arc<LongWait>],
        is_poll: bool,
        mut changed: BTreeSet<WaitId>,
        busy_time: &mut Duration,
    ) -> BTreeSet<WaitId> {
        let runtime = self.driver.runtime();
        let now = runtime.now();
        let mut own = self.plan(waits);
        *busy_time += runtime.now().since(now);
        changed.append(&mut own.changed);

        let is_due = |wait: &&Arc<LongWait>| {
            let progress = wait.progress();
            let has_notices = !progress.posted.is_empty();
            let takes_part = has_notices || own.keys_to_read.contains_key(&wait.id);
            let is_urgent = progress.urgent_until > Some(now) || changed.contains(&wait.id);
            takes_part && (is_poll || is_urgent)
        };
        let due: Vec<&Arc<LongWait>> = waits.iter().filter(is_due).collect();
        if due.is_empty() {
            return BTreeSet::new();
        }

        let is_search = due.iter().any(|wait| wait.progress().needs_search());
        let up_to_date = self.post(&due).await;
        let keys = due.iter().filter_map(|wait| own.keys_to_read.get(&wait.id));
        let keys = keys.flatten().copied().collect();
        let others = self.board.read(keys, &own.by_key, is_search).await;

        // Only the waits whose locks were read can learn anything.
        let is_read = |wait: &&Arc<LongWait>| {
            own.keys_to_read.contains_key(&wait.id) && others.contains_key(&wait.demand.key())
        };
        let informed: Vec<&Arc<LongWait>> = waits.iter().filter(is_read).collect();
        let notices = merge(&others, &own.by_key);
        note_requests(&due, &own, &notices);
        let unconfirmed = self.read_queues(&informed, &notices).await;

        // A vote may only rest on own facts from after the reading.
        let read_at = runtime.now();
        let own = self.plan(waits);
        let ballot = Ballot {
            notices: merge(&others, &own.by_key),
            waits: informed.iter().map(|wait| (wait.id, *wait)).collect(),
            may_conclude: &up_to_date - &own.changed,
            unconfirmed,
        };
        for (victim, cycle) in ballot.vote(read_at) {
            self.fail(victim, cycle);
        }

        let changed = &own.changed | &self.plan(waits).changed;
        *busy_time += runtime.now().since(read_at);
        changed
    }

    /// Decides which notices each wait should have now.
    fn plan(&self, waits: &[Arc<LongWait>]) -> OwnNotices {
        let now = self.driver.runtime().now();
        let mut own = OwnNotices::default();
        let mut edges = BTreeSet::new();

        for wait in waits {
            let mut report = WaitReport::default();
            if edges.len() < MAX_NOTICES {
                report = wait.report(self.driver.client_info(), now);
            }

            // Many tasks may wait for one lock under one hold. The oldest speaks for them all.
            report.notices.retain(|(key, notice)| {
                let hold = notice.hold.as_ref().map(|hold| (hold.claim, hold.certain));
                let demand = (notice.wants, notice.room, notice.behind, notice.certain);
                let obstructs = notice.claim.is_some();
                edges.insert((*key, hold, demand, obstructs))
            });

            if report.notices.is_empty() {
                cast_vote(wait, None);
            }

            let mut keys = BTreeSet::from_iter(report.unrequested_keys);
            keys.extend(report.notices.first().map(|(_, notice)| notice.wants));
            if !keys.is_empty() {
                own.keys_to_read.insert(wait.id, keys);
            }

            let mut progress = wait.progress();
            if report.notices != progress.reported {
                own.changed.insert(wait.id);
                progress.plan(report.notices.clone());

                let needs_answer =
                    |(_, notice): &(_, WaitNotice)| notice.hold.is_none() || notice.vote.is_some();
                if report.notices.iter().any(needs_answer) {
                    progress.urgent_until = Some(now + URGENCY_LIMIT);
                }
            }

            for (key, notice) in report.notices {
                own.by_key.entry(key).or_default().push(notice);
            }
        }

        own
    }

    /// Returns the waits of which the store now has exactly the planned notices.
    async fn post(&self, waits: &[&Arc<LongWait>]) -> BTreeSet<WaitId> {
        let mut updates = Vec::new();
        for wait in waits {
            updates.push(async move { self.board.update(wait).await.then_some(wait.id) });
        }

        let updated: Vec<_> = stream::iter(updates)
            .buffered(MAX_CONCURRENCY)
            .collect()
            .await;
        updated.into_iter().flatten().collect()
    }

    /// Reads the capacity and the queue of each lock with a blocked holder, since only the lock
    /// itself has them. Returns the waits that need them, and for which they were not read.
    async fn read_queues(&self, waits: &[&Arc<LongWait>], notices: &Notices) -> BTreeSet<WaitId> {
        let mut by_lock: BTreeMap<&ResourceName, Vec<&LongWait>> = BTreeMap::new();
        let mut unconfirmed = BTreeSet::new();
        for wait in waits {
            let mut found = notices[&wait.demand.key()].iter();
            match wait.demand.queue_to_read() {
                Some(name) if found.any(|notice| notice.hold.is_some()) => {
                    by_lock.entry(name).or_default().push(wait);
                }
                // This client may add a hold of its own before the vote.
                Some(_) => drop(unconfirmed.insert(wait.id)),
                None => wait.progress().behind = None,
            }
        }

        let mut reads = Vec::new();
        for (name, waits) in by_lock {
            reads.push(async move { (self.driver.inspect(name).await, waits) });
        }

        let mut reads = stream::iter(reads).buffered(MAX_CONCURRENCY);
        while let Some((lock, waits)) = reads.next().await {
            for wait in waits {
                match &lock {
                    Ok(lock) => wait.apply_queue(lock, &notices[&wait.demand.key()]),
                    Err(_) => drop(unconfirmed.insert(wait.id)),
                }
            }
        }
        unconfirmed
    }

    fn fail(self: &Arc<Detector>, wait: Arc<LongWait>, cycle: Cycle) {
        let detector = Arc::clone(self);
        self.driver.runtime().spawn(async move {
            detector.board.announce_victim(&cycle).await;
            wait.send(WaitEvent::Deadlock(cycle.to_error(wait.demand.name())));
        });
    }
}

/// Lets each wait post the shared holds, and the place in its queue, that a waiter has asked about.
fn note_requests(waits: &[&Arc<LongWait>], own: &OwnNotices, notices: &Notices) {
    let is_requested = |key: &&LockKey| {
        let mut found = notices.get(*key).into_iter().flatten();
        found.any(|notice| notice.hold.is_none())
    };

    for wait in waits {
        let keys = own.keys_to_read.get(&wait.id).into_iter().flatten();
        let requested = keys.filter(is_requested);
        let mut progress = wait.progress();
        progress.requested_keys.extend(requested);

        let room = wait.demand.room(progress.capacity);
        let mut found = notices.get(&wait.demand.key()).into_iter().flatten();
        progress.is_followed |= found.any(|notice| notice.hold.is_none() && notice.room > room);
    }
}

/// Adds this client's notices under the keys that were read.
fn merge(others: &Notices, own: &Notices) -> Notices {
    let mut notices = others.clone();
    for (key, found) in &mut notices {
        found.extend(own.get(key).into_iter().flatten().cloned());
    }
    notices
}
