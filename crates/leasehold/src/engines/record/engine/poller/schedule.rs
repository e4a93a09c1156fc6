//! Decides when a record is polled next, and which waiters a poll wakes.
//!
//! Each store sets its intervals in `Polling`: the n-th waiter of a queue polls every n times
//! `base`, up to `max`. With `backoff`, the interval also doubles while the waiter does not
//! advance. Without it, waiters poll sooner while their queue moves quickly, and later while it stands
//! still, except shortly before a timeout.

use crate::engines::record::engine::takes::Takers;
use crate::engines::record::store::{Polling, Stored};
use leasehold_core::table::Record;
use leasehold_core::{ClaimId, Grant, Instant};
use std::time::Duration;

/// A waiter whose queue stands still polls so many times in the time for which it has stood still.
const POLLS_PER_STANDSTILL: u32 = 20;

/// But it polls at least so many times in the rest of its timeout. After the poll that finds its
/// grant, most of that time is then left to confirm the grant.
const POLLS_BEFORE_TIMEOUT: u32 = 8;

/// A take saves one round trip, but costs the store more than a read. So a poll is a take only while
/// a turn at the lock lasts for at most so many round trips.
const MAX_ROUND_TRIPS_PER_TURN: u32 = 10;

/// A waiter starts to take so many round trips before its turn is expected.
const TAKE_LEAD_ROUND_TRIPS: u32 = 4;

/// A record as of its last poll.
#[derive(Debug)]
pub(super) struct PolledRecord {
    pub(super) version: u64,
    /// How many released holds were still in their cooldown.
    cooldowns: usize,
    /// This client's claims that wait for the lock.
    waiters: Vec<PolledWaiter>,
    /// The queue position of the first of these waiters.
    position: Option<usize>,
    interval: Duration,
    /// When the next poll is due.
    pub(super) due: Instant,
    progress: Option<QueueProgress>,
    standstill: Option<Standstill>,
    /// The capacity, if the record is open to takes.
    take_capacity: Option<u32>,
}

#[derive(Clone, Copy, Debug)]
struct PolledWaiter {
    claim: ClaimId,
    /// `None` unless it is in the queue.
    position: Option<usize>,
    /// When the next of its tasks times out.
    deadline: Instant,
}

impl PolledRecord {
    /// `interval` applies until a poll has shown the queue.
    pub(super) fn new(interval: Duration) -> PolledRecord {
        PolledRecord {
            version: 0,
            cooldowns: 0,
            waiters: Vec::new(),
            position: None,
            interval,
            due: Instant::from_nanos(0),
            progress: None,
            standstill: None,
            take_capacity: None,
        }
    }

    /// Returns true if the waiter is new, which makes a poll due.
    pub(super) fn add_waiter(&mut self, claim: ClaimId, deadline: Instant) -> bool {
        if self.waiters.iter().any(|waiter| waiter.claim == claim) {
            return false;
        }

        self.waiters.push(PolledWaiter {
            claim,
            position: None,
            deadline,
        });
        // The claim may have been granted before it was added here. So poll at once, with a
        // version that makes any existing record count as changed.
        self.version = 0;
        self.due = Instant::from_nanos(0);
        true
    }

    pub(super) fn remove_waiter(&mut self, claim: ClaimId) {
        self.waiters.retain(|waiter| waiter.claim != claim);
    }

    pub(super) fn has_waiters(&self) -> bool {
        !self.waiters.is_empty()
    }

    /// Returns true if the deadline has brought the next poll forward.
    pub(super) fn set_deadline(
        &mut self,
        claim: ClaimId,
        deadline: Instant,
        now: Instant,
        polling: Polling,
    ) -> bool {
        if let Some(waiter) = self.waiters.iter_mut().find(|waiter| waiter.claim == claim) {
            waiter.deadline = deadline;
        }

        let latest = now + self.slow_interval(now, polling);
        let is_too_late = self.standstill.is_some() && latest < self.due;
        if is_too_late {
            self.due = latest;
        }
        is_too_late
    }

    pub(super) fn schedule_next_poll(&mut self, now: Instant, polling: Polling) {
        let hot_interval = self.hot_interval(now).unwrap_or(Duration::MAX);
        self.due = now + self.slow_interval(now, polling).min(hot_interval);
        // A foreign holder may stay for a long time, so polls for it back off in every store.
        if polling.backoff || self.version == Stored::FOREIGN_VERSION {
            self.interval = polling.max.min(self.interval * 2);
        }
    }

    /// Returns this client's waiters among the `grants` that a write of the record would make.
    pub(super) fn on_settled(
        &mut self,
        grants: &[Grant],
        take_capacity: Option<u32>,
    ) -> Vec<ClaimId> {
        self.take_capacity = take_capacity;

        // If a waiter that is due has died, the turn passes to the next one without a write. So the
        // next poll must return the record even if it is unchanged.
        if !grants.is_empty() {
            self.version = 0;
        }

        let queued = self
            .waiters
            .iter()
            .filter(|waiter| waiter.position.is_some());
        queued
            .map(|waiter| waiter.claim)
            .filter(|claim| grants.iter().any(|grant| grant.claim == *claim))
            .collect()
    }

    /// Returns the claims that must repeat their request: those that are no longer queued, because
    /// they were granted or their entry has expired, and the one that needs to know when a new
    /// cooldown ends.
    pub(super) fn update(
        &mut self,
        stored: &Stored,
        record: &Record,
        polling: Polling,
        now: Instant,
    ) -> Vec<ClaimId> {
        // A foreign holder has just appeared, so there is no queue to look at. The backoff starts
        // here: later polls see no change, and do not call this function.
        if stored.blocker.is_some() {
            self.version = stored.version;
            self.interval = polling.base;
            self.progress = None;
            self.standstill = None;
            return Vec::new();
        }

        let queue = record.view(stored.now).waiters;
        self.version = stored.version;

        let position_of = |claim: &ClaimId| queue.iter().position(|waiter| waiter.claim == *claim);
        let claims: Vec<ClaimId> = self.waiters.iter().map(|waiter| waiter.claim).collect();
        for waiter in &mut self.waiters {
            waiter.position = position_of(&waiter.claim);
        }
        let first = self
            .waiters
            .iter()
            .filter_map(|waiter| waiter.position)
            .min();
        // With `backoff`, a change that leaves this client's first waiter in its position, such as
        // a renewal, does not reset the interval.
        let is_unchanged = first.is_some() && first == self.position;
        if first.is_some() {
            self.position = first;
        }
        if !(polling.backoff && is_unchanged) {
            // A waiter far back in the queue is not granted soon, so it polls less often.
            let rank = u32::try_from(first.unwrap_or(0) + 1).unwrap_or(u32::MAX);
            self.interval = polling.max.min(polling.base * rank);
        }

        if !polling.backoff {
            self.track_standstill(record, first, now);
            let changed_at = self
                .standstill
                .as_ref()
                .map_or(now, |standstill| standstill.since);
            self.progress = QueueProgress::of(record, stored.now, now, changed_at);
            if let Some(interval) = self.hot_interval(now) {
                self.due = self.due.min(now + interval);
            }
        }

        // No write marks the end of a cooldown, so a waiter must learn that time from a reply, and
        // retry then. The n-th cooldown is assigned to the n-th waiter, so that one waiter retries
        // when each ends.
        let cooldowns = record.cooldowns();
        let has_new_cooldown = cooldowns > self.cooldowns;
        self.cooldowns = cooldowns;
        let next_up = if has_new_cooldown {
            cooldowns.checked_sub(1)
        } else {
            None
        };
        let must_retry =
            |claim: &&ClaimId| position_of(claim).is_none_or(|index| Some(index) == next_up);
        claims.iter().filter(must_retry).copied().collect()
    }

    /// The time to the next poll, unless the queue moves quickly.
    fn slow_interval(&self, now: Instant, polling: Polling) -> Duration {
        let Some(standstill) = &self.standstill else {
            return self.interval;
        };

        let deadline = self.waiters.iter().map(|waiter| waiter.deadline).min();
        let time_left = deadline.unwrap_or(Instant::FAR).since(now);
        let slowed = (now.since(standstill.since) / POLLS_PER_STANDSTILL)
            .min(time_left / POLLS_BEFORE_TIMEOUT)
            .min(polling.max);

        // The waiters ahead may time out, so that the turn of one far back comes just before its own
        // timeout.
        let before_timeout = (time_left / 2).max(polling.base);
        self.interval.min(before_timeout).max(slowed)
    }

    /// Starts a new standstill if the record has changed for the waiter at `position`.
    fn track_standstill(&mut self, record: &Record, position: Option<usize>, now: Instant) {
        let next = position.map(|position| Standstill {
            since: now,
            holders: record.holds.iter().map(|hold| hold.claim).collect(),
            cooldowns: record.cooldowns(),
            position,
        });
        let Some(current) = &self.standstill else {
            self.standstill = next;
            return;
        };
        if next.as_ref().is_some_and(|next| current.continues_in(next)) {
            return;
        }

        // The next poll may have been scheduled with a long interval.
        if now.since(current.since) / POLLS_PER_STANDSTILL > self.interval {
            self.due = self.due.min(now + self.interval);
        }
        self.standstill = next;
    }

    /// The time to the next poll if the queue moves quickly: half of what the waiters ahead will
    /// probably take, and an eighth of the holder's turn.
    fn hot_interval(&self, now: Instant) -> Option<Duration> {
        let progress = self.progress?;
        let turn = progress.turn(now);
        let ahead = u32::try_from(progress.turns_before(self.position?)).ok()?;
        Some((turn / 2).checked_mul(ahead)? + turn / 8)
    }

    /// The waiters whose turn may come before a read could show it. `None` if a read will do.
    pub(super) fn takers(&self, now: Instant, round_trip: Duration) -> Option<Takers> {
        let capacity = self.take_capacity?;
        let progress = self.progress?;
        if progress.turn(now) > round_trip * MAX_ROUND_TRIPS_PER_TURN {
            return None;
        }

        // A record is a round trip old when the next poll arrives, and several permits can be released
        // at once.
        let lead = (round_trip * TAKE_LEAD_ROUND_TRIPS).div_duration_f64(progress.mean_turn);
        let max_turns = (lead as usize).clamp(1, capacity as usize);
        let mut near: Vec<(usize, ClaimId)> = (self.waiters.iter())
            .filter_map(|waiter| Some((waiter.position?, waiter.claim)))
            .filter(|(position, _)| progress.turns_before(*position) <= max_turns)
            .collect();
        near.sort_unstable();

        let claims: Vec<ClaimId> = near.into_iter().map(|(_, claim)| claim).collect();
        (!claims.is_empty()).then_some(Takers { capacity, claims })
    }
}

/// A time in which neither the holders nor the position of this client's first waiter have changed.
#[derive(Debug)]
struct Standstill {
    since: Instant,
    holders: Vec<ClaimId>,
    cooldowns: usize,
    position: usize,
}

impl Standstill {
    fn continues_in(&self, next: &Standstill) -> bool {
        self.holders == next.holders
            && self.cooldowns == next.cooldowns
            && self.position == next.position
    }
}

/// How quickly a queue moves, as one record shows it.
#[derive(Clone, Copy, Debug)]
struct QueueProgress {
    /// When the current turn began, by this client's clock.
    moved_at: Instant,
    mean_turn: Duration,
    /// How many waiters have yet to take a free permit.
    due: usize,
}

impl QueueProgress {
    /// `changed_at` is when this client has last seen the holders or its own position change.
    fn of(
        record: &Record,
        store_now: Instant,
        client_now: Instant,
        changed_at: Instant,
    ) -> Option<QueueProgress> {
        let due = usize::try_from(record.free_permits()).unwrap_or(0);
        let is_blocked = record.queue.first()?.permits as usize > due;
        let moved_at = match record.holds.iter().map(|hold| hold.since).max() {
            Some(granted_at) if is_blocked => client_now.before(store_now.since(granted_at)),
            // The first waiter has yet to take its permit, so no hold says how long that will take.
            _ => changed_at,
        };
        // In a steady queue, the first waiter has waited for one turn of each waiter.
        let longest_wait = store_now.since(record.queue.first()?.since);

        Some(QueueProgress {
            moved_at,
            mean_turn: longest_wait / u32::try_from(record.queue.len()).ok()?,
            due,
        })
    }

    /// How many waiters need a release before the one at `position` is first in line.
    fn turns_before(self, position: usize) -> usize {
        position.saturating_sub(self.due)
    }

    /// The probable time from one grant to the next.
    fn turn(self, now: Instant) -> Duration {
        self.mean_turn.max(now.since(self.moved_at))
    }
}
