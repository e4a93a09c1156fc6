//! The window that limits a client's unanswered claims and withdrawals.
//!
//! A store that gets more requests than it can serve answers all of them late, including the
//! renewals of the locks that are held. So each claim request or withdrawal needs a *slot* until its
//! reply, and the excess waits in the client, where a timeout costs the store nothing.
//!
//! The number of slots adapts as TCP's congestion window does, with delay as the signal. The fastest
//! reply stands for the *distance* to the store, and the rest of a request's timeout is its *slack*.
//! The window doubles per round trip while replies use almost none of their slack, grows by an eighth
//! while they use some, and is halved when they use too much.

mod distance;
mod queue;

pub use queue::{Position, Urgency};

use crate::claim::ClaimId;
use crate::time::Instant;
use alloc::collections::BTreeMap;
use core::time::Duration;
use distance::Distance;
use queue::SlotQueue;

/// Several clients can start with so many at once on a store that serves 200 requests per second.
const INITIAL_SLOTS: usize = 64;

/// Small enough that many clients together leave a slow store time for their renewals.
const MIN_SLOTS: usize = 4;

/// If replies stay late with so few slots, they do not wait behind this client's own claims.
const SMALL_WINDOW: usize = 16;

/// So many replies that are neither prompt nor late add one slot.
const REPLIES_PER_SLOT: usize = 8;

/// Bounds the backlog of a store that suddenly becomes slow.
const MAX_SLOTS: usize = 4096;

/// The most free slots that are saved up, so that their claims can leave together.
const MAX_GROUP_SIZE: usize = 16;

/// A window that was neither needed nor reduced for so long starts again, since the store's load
/// may have changed.
const RESTART_DELAY: Duration = Duration::from_secs(10);

/// Where requests have long timeouts, as on object storage, callers' timeouts are no longer.
const MAX_SLACK: Duration = Duration::from_secs(2);

/// A reply is late if it has used more than a quarter of its slack.
const LATE_DIVISOR: u32 = 4;

/// A reply is prompt if it has used less than a sixteenth. The window has doubled once more by the
/// time a reply shows the effect, and each grant adds a release, so this is a quarter of "late".
const PROMPT_DIVISOR: u32 = 16;

/// The replies for which an acquire must have time left: two for a set of locks, and one to spare.
const REPLIES_PER_ACQUIRE: u32 = 3;

/// A request that is subject to the window.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SlotRequest {
    /// A request for the lock, before the store has told the claim to wait.
    Claim,
    /// The release of a claim that was never granted.
    Withdrawal,
}

/// The times of a request that was sent.
#[derive(Clone, Copy, Debug)]
pub struct RequestTimes {
    /// When it was sent.
    pub sent_at: Instant,
    /// How long its reply may take.
    pub timeout: Duration,
}

/// The slots of one client for one server, and the claims that wait for them.
#[derive(Debug)]
pub struct Window {
    slots: usize,
    taken: usize,
    waiting: SlotQueue,
    /// The claims that had too little time left at their turn. They get the slots that no other
    /// claim wants, since the store may have become fast again.
    deferred: BTreeMap<Position, ClaimId>,
    /// The timely replies that count towards the next additional slot.
    credit: usize,
    distance: Distance,
    /// An exponential moving average.
    mean_latency: Duration,
    reduced_at: Instant,
    restart_at: Instant,
    succeeded_at: Instant,
}

impl Window {
    /// Creates a window whose slots are all free.
    pub fn new(now: Instant) -> Window {
        Window {
            slots: INITIAL_SLOTS,
            taken: 0,
            waiting: SlotQueue::default(),
            deferred: BTreeMap::new(),
            credit: 0,
            distance: Distance::new(now),
            mean_latency: Duration::ZERO,
            reduced_at: Instant::from_nanos(0),
            restart_at: now + RESTART_DELAY,
            succeeded_at: now,
        }
    }

    /// Takes a slot, unless none is free or other claims wait for one.
    pub fn try_take(&mut self, now: Instant) -> bool {
        if self.backlog() > 0 {
            return false;
        }

        if now >= self.restart_at {
            self.slots = INITIAL_SLOTS;
            self.distance = Distance::new(now);
            self.restart_at = now + RESTART_DELAY;
        }

        if self.taken >= self.slots {
            return false;
        }
        self.taken += 1;
        true
    }

    /// Frees a slot.
    pub fn free(&mut self) {
        self.taken -= 1;
    }

    /// Makes a claim wait for a slot. Equally urgent claims are served in the order in which their
    /// acquires began, so a retry and the next lock of a set go before new work.
    pub fn enqueue(&mut self, claim: ClaimId, began_at: Instant) -> Position {
        self.waiting.push(claim, began_at)
    }

    /// Lets a waiting claim pass the less urgent claims for other locks.
    pub fn set_urgency(&mut self, position: Position, urgency: Urgency) {
        self.waiting.set_urgency(position, urgency);
    }

    /// Removes a claim that no longer needs a slot, if it still waits.
    pub fn cancel(&mut self, position: Position) {
        self.waiting.remove(position);
        self.deferred.remove(&position);
    }

    /// Makes a claim that lacked [`Window::min_time_left`] at its turn wait behind all others.
    pub fn defer(&mut self, claim: ClaimId, position: Position) {
        self.deferred.insert(position, claim);
    }

    fn backlog(&self) -> usize {
        self.waiting.len() + self.deferred.len()
    }

    /// True if enough slots are free to admit waiting claims.
    ///
    /// Claims that leave together share a batch, which costs the store less. If each reply admitted
    /// one claim, the batches would keep shrinking, as in TCP's silly window syndrome.
    pub fn should_admit(&self) -> bool {
        let group = (self.slots / 2).min(MAX_GROUP_SIZE).min(self.backlog());
        group > 0 && self.taken + group <= self.slots
    }

    /// Takes a free slot for the next waiting claim.
    pub fn admit(&mut self) -> Option<ClaimId> {
        if self.taken >= self.slots || self.backlog() == 0 {
            return None;
        }

        self.taken += 1;
        self.waiting
            .pop()
            .or_else(|| self.deferred.pop_first().map(|(_, claim)| claim))
    }

    /// The time that an acquire must have left to deserve a slot.
    ///
    /// Under lasting overload, the first waiting acquire is always about to time out. If it got the
    /// slot, the store would serve only claims that are withdrawn before their replies arrive.
    pub fn min_time_left(&self) -> Duration {
        if self.waiting.len() < self.slots {
            return Duration::ZERO;
        }
        self.mean_latency * REPLIES_PER_ACQUIRE
    }

    /// True if an acquire that has `waited` so long deserves no slot with this `time_left`.
    ///
    /// An urgent acquire may have less than [`Window::min_time_left`] from the start. During the first
    /// half of its timeout, it only needs the time for one reply.
    pub fn is_short_of_time(&self, waited: Duration, time_left: Duration) -> bool {
        if waited < time_left {
            return time_left <= self.min_time_left() / REPLIES_PER_ACQUIRE;
        }
        time_left <= self.min_time_left()
    }

    /// When the store last executed a request that had a slot.
    pub fn succeeded_at(&self) -> Instant {
        self.succeeded_at
    }

    /// Records that the store has executed a request, even if its claim has sent a later one.
    pub fn on_success(&mut self, now: Instant) {
        self.succeeded_at = now;
    }

    /// Adapts to the reply to a request that still has its slot.
    pub fn on_reply(&mut self, now: Instant, request: RequestTimes, is_success: bool) {
        let latency = now.since(request.sent_at);
        if is_success {
            self.on_success(now);
        }
        if latency >= request.timeout {
            self.slots = MIN_SLOTS;
            return self.reduce(now, request, MIN_SLOTS);
        }

        // An error may come from the client itself, so a quick one says nothing about the store.
        if is_success {
            self.distance.add_sample(now, latency);
            self.mean_latency = (self.mean_latency * 7 + latency) / 8;
        }

        if self.slots <= SMALL_WINDOW && latency > self.late_threshold(request) {
            self.distance.forget_old_samples();
        }

        if latency > self.late_threshold(request) {
            self.reduce(now, request, self.slots.min(self.taken) / 2);
        } else if is_success {
            self.grow(now, latency <= self.threshold(request, PROMPT_DIVISOR));
        }
    }

    /// Adapts to the reply to a renewal. It had no slot, but claims must not keep it late.
    pub fn on_renewal_reply(&mut self, now: Instant, request: RequestTimes) {
        if now.since(request.sent_at) > self.late_threshold(request) {
            self.reduce(now, request, self.slots / 2);
        }
    }

    /// A database request also waits for the batch before it, however few claims there are. So a
    /// reply from a slow store may take a few round trips, unless that brings it near its timeout.
    fn late_threshold(&self, request: RequestTimes) -> Duration {
        let threshold = self.threshold(request, LATE_DIVISOR);
        // Object storage has such timeouts, and no batches.
        if request.timeout > MAX_SLACK {
            return threshold;
        }

        let behind_a_batch = (self.distance.estimate() * 3).min(request.timeout * 2 / 3);
        threshold.max(behind_a_batch)
    }

    fn threshold(&self, request: RequestTimes, divisor: u32) -> Duration {
        let distance = self.distance.estimate();
        distance + request.timeout.saturating_sub(distance).min(MAX_SLACK) / divisor
    }

    fn grow(&mut self, now: Instant, is_prompt: bool) {
        // Replies to a few requests do not show that the store could serve many more.
        let is_needed = (self.taken + self.backlog()) * 2 >= self.slots;
        if is_needed {
            self.restart_at = now + RESTART_DELAY;
        } else if self.slots >= INITIAL_SLOTS {
            return;
        }

        self.credit += 1;
        if is_prompt || self.credit >= self.slots.min(REPLIES_PER_SLOT) {
            self.credit = 0;
            self.slots = MAX_SLOTS.min(self.slots + 1);
        }
    }

    fn reduce(&mut self, now: Instant, request: RequestTimes, slots: usize) {
        // The last reduction cannot have helped a request that was sent before it.
        if request.sent_at < self.reduced_at {
            return;
        }

        self.slots = slots.max(MIN_SLOTS);
        self.credit = 0;
        self.reduced_at = now;
        self.restart_at = now + RESTART_DELAY;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::VecDeque;
    use alloc::vec::Vec;

    const START: Instant = Instant::from_nanos(0);
    const MS: Duration = Duration::from_millis(1);
    const TIMEOUT: Duration = Duration::from_secs(2);

    fn claim(number: u32) -> ClaimId {
        ClaimId::new(1, number.into())
    }

    fn sent(sent_at: Instant) -> RequestTimes {
        RequestTimes {
            sent_at,
            timeout: TIMEOUT,
        }
    }

    fn take_all(window: &mut Window, now: Instant) -> usize {
        (0..).take_while(|_| window.try_take(now)).count()
    }

    /// Sends a burst to a server with one queue. Returns its duration, and the longest latency.
    fn burst(claims: u32, round_trip: Duration, service_time: Duration) -> (Duration, Duration) {
        let mut window = Window::new(START);
        for number in 0..claims {
            window.enqueue(claim(number), START);
        }

        let mut now = START;
        let mut busy_until = START;
        let mut in_flight = VecDeque::new();
        let mut longest = Duration::ZERO;
        loop {
            while window.admit().is_some() {
                busy_until = busy_until.max(now) + service_time;
                in_flight.push_back((now, busy_until + round_trip));
            }
            let Some((sent_at, replied_at)) = in_flight.pop_front() else {
                return (now.since(START), longest);
            };

            now = replied_at;
            longest = longest.max(now.since(sent_at));
            window.on_reply(now, sent(sent_at), true);
            window.free();
        }
    }

    #[test]
    fn store_stays_busy_and_timely_at_any_distance() {
        const CLAIMS: u32 = 100_000;

        for round_trip in [MS / 10, MS * 20, MS * 300] {
            for service_time in [MS / 10, MS, MS * 10] {
                let (took, longest) = burst(CLAIMS, round_trip, service_time);

                let case = (round_trip, service_time, took, longest);
                assert!(
                    took < service_time * CLAIMS * 11 / 10 + round_trip * 8,
                    "{case:?}"
                );
                assert!(longest < TIMEOUT, "{case:?}");
            }
        }
    }

    #[test]
    fn late_replies_of_one_round_trip_halve_the_window_once() {
        let mut window = Window::new(START);

        for _ in 0..10 {
            window.on_renewal_reply(START + TIMEOUT / 2, sent(START));
        }

        assert_eq!(take_all(&mut window, START + TIMEOUT), INITIAL_SLOTS / 2);
    }

    #[test]
    fn timeout_leaves_the_minimum_until_a_restart() {
        let mut window = Window::new(START);
        let now = START + TIMEOUT;

        window.on_reply(now, sent(START), false);

        assert_eq!(take_all(&mut window, now), MIN_SLOTS);
        let added = take_all(&mut window, now + RESTART_DELAY);
        assert_eq!(MIN_SLOTS + added, INITIAL_SLOTS);
    }

    #[test]
    fn light_load_does_not_grow_the_window() {
        let mut window = Window::new(START);

        for _ in 0..1000 {
            assert!(window.try_take(START));
            window.on_reply(START, sent(START), true);
            window.free();
        }

        assert_eq!(take_all(&mut window, START), INITIAL_SLOTS);
    }

    #[test]
    fn claims_are_admitted_in_the_order_of_their_acquires() {
        let mut window = Window::new(START);
        window.enqueue(claim(3), START + MS);
        let cancelled = window.enqueue(claim(4), START + MS);
        window.enqueue(claim(2), START + MS);
        window.enqueue(claim(1), START);

        window.cancel(cancelled);

        assert!(!window.try_take(START));
        let admitted: Vec<ClaimId> = core::iter::from_fn(|| window.admit()).collect();
        assert_eq!(admitted, [1, 3, 2].map(claim));
    }

    #[test]
    fn cancelled_claim_that_was_deferred_blocks_no_other() {
        let mut window = Window::new(START);
        let position = window.enqueue(claim(1), START);
        assert_eq!(window.admit(), Some(claim(1)));
        window.defer(claim(1), position);
        window.free();

        window.cancel(position);

        assert_eq!(take_all(&mut window, START), INITIAL_SLOTS);
    }

    /// Each client sees the others' backlog as a delay that its own window cannot shorten.
    #[test]
    fn fleet_does_not_take_its_own_backlog_for_distance() {
        let service_time = MS * 5;
        let mut windows: Vec<Window> = (0..32).map(|_| Window::new(START)).collect();
        let mut in_flight = VecDeque::new();
        let mut now = START;

        for served in 0..24_000 {
            let started_clients = 1 + served / 100;
            for (client, window) in windows.iter_mut().enumerate().take(started_clients) {
                in_flight.extend((0..take_all(window, now)).map(|_| (client, now)));
            }

            now = now + service_time;
            let (client, sent_at) = in_flight.pop_front().unwrap();
            windows[client].on_reply(now, sent(sent_at), true);
            windows[client].free();

            let has_settled = served > 8000;
            assert!(!has_settled || now.since(sent_at) < TIMEOUT, "{served}");
        }
    }
}
