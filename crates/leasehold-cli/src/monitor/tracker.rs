//! Compares consecutive snapshots to find changed holders, lost locks and ended claims.
//!
//! `top` and `serve` feed it each poll. It keeps a `LockTracker` per lock, and adds what concerns
//! the whole store: outages, recoveries, notices, and the clients' reports of their holds.

use super::claims::EndedClaim;
use super::ending::{ClaimEnd, Ending, PollWindow};
use super::lock_tracker::LockTracker;
use super::recovery::{Recovery, RecoveryWatch};
use super::reports::ClientReports;
use super::snapshot::{PollTime, Snapshot};
use crate::store::pools::is_member;
use leasehold::internal::{Generation, Usage};
use leasehold::{Inspection, ResourceName};
use std::collections::{HashMap, HashSet, VecDeque};
use std::time::Duration;

/// How long the counts of a lock are kept after it was last in use.
const FREE_LOCK_TTL: Duration = Duration::from_mins(10);

/// Only its queue shows the size of a pool, which may be rare.
const FREE_POOL_TTL: Duration = Duration::from_hours(24);

const MAX_FREE_LOCKS: usize = 20_000;

/// Rates are averaged over this time, or over three poll intervals if that is longer.
const MIN_RATE_PERIOD: Duration = Duration::from_secs(10);

/// A store is busy if more holders than this have changed within the rate period.
const BUSY_THRESHOLD: u32 = 20;

/// If long holds of this many clients vanish at once and none survives, data may have been lost.
const MIN_DATA_LOSS_CLIENTS: usize = 3;

/// Tracks all locks across polls.
#[derive(Debug, Default)]
pub struct Tracker {
    /// The *rate period*, over which rates are averaged.
    period: Duration,
    first_poll: Option<Duration>,
    locks: HashMap<ResourceName, LockTracker>,
    /// The time and the number of new holders of all locks, for each poll in the rate period.
    changes: VecDeque<(Duration, u32)>,
    /// By client ID. Redis clients report their own counts of holds, since polls miss short ones.
    reports: HashMap<u64, ClientReports>,
    /// The number of holds that polls have seen, and the number that clients have reported.
    hold_counts: [u64; 2],
    /// A lower bound of the holds per second: polls and reports both miss short-lived clients.
    pub rate: f64,
    /// How many holds were lost or revoked.
    pub losses: u64,
    last_poll: Duration,
    recoveries: RecoveryWatch,
    is_down: bool,
    /// What happened to the store between the last two polls.
    window: PollWindow,
}

impl Tracker {
    /// Returns an empty tracker, for polls at this interval.
    pub fn new(interval: Duration) -> Tracker {
        Tracker {
            period: MIN_RATE_PERIOD.max(interval * 3),
            ..Tracker::default()
        }
    }

    /// Applies a snapshot and returns the claims that have ended. The holders in the first snapshot
    /// do not count as changes, since they may be of any age.
    pub fn update(&mut self, snapshot: &Snapshot) -> Vec<EndedClaim> {
        let time = snapshot.time;
        let listed = &snapshot.locks;
        let before = self.last_poll;

        self.apply_notices(snapshot);
        let mut window = self.window_until(time);
        self.recoveries.update(snapshot, window, &mut self.locks);
        window.data_loss = self.suspect_data_loss(snapshot);
        let window_for = |resource: &ResourceName| PollWindow {
            recovery: self.recoveries.terms_for(resource),
            ..window
        };

        self.window = window;
        self.last_poll = time.received;
        let is_first = self.first_poll.is_none();
        self.first_poll.get_or_insert(time.requested);

        let mut changes = 0;
        let mut ended = Vec::new();
        for lock in listed {
            let state = self.locks.entry(lock.resource.clone()).or_default();
            state.last_seen = time.received;
            if state.is_newer_than(time) {
                continue;
            }

            let changed = state.update(window_for(&lock.resource), lock, &mut ended);
            if !is_first {
                state.add_changes(time, changed);
                changes += changed;
            }
        }

        // A listing omits free locks, so all claims of a lock that is missing from it have ended.
        for (resource, state) in &mut self.locks {
            if state.last_seen != time.received && !state.is_free() && !state.is_newer_than(time) {
                let free = Inspection::free(resource.clone());
                state.update(window_for(resource), &free, &mut ended);
            }

            drop_expired(&mut state.changes, time.received, self.period);
            state.recent_holds = 0.0;
            state.overloaded_until.take_if(|end| *end <= time.received);
        }

        self.recoveries.on_ended(&ended, &self.locks);
        self.add_counts(time, changes, &ended);
        drop_expired(&mut self.changes, time.received, self.period);

        let usage = snapshot.usage.as_ref();
        let reported = usage.map_or(0.0, |usage| self.apply_reports(usage, is_first, before));
        self.update_rates(reported);

        self.locks.retain(|_, lock| {
            let ttl = lock.pool_size.map_or(FREE_LOCK_TTL, |_| FREE_POOL_TTL);
            !lock.is_free() || lock.last_seen + ttl > time.received
        });
        if self.locks.len() > listed.len() + MAX_FREE_LOCKS {
            self.locks
                .retain(|_, state| state.last_seen == time.received || !state.is_free());
        }

        ended
    }

    /// Applies an inspection of one lock between two polls, and returns its ended claims.
    /// `generation` must have been read after it.
    pub fn update_lock(
        &mut self,
        time: PollTime,
        lock: &Inspection,
        generation: &Generation,
    ) -> Vec<EndedClaim> {
        // Only polls follow a recovery.
        if self.recoveries.may_explain_absence(generation) {
            return Vec::new();
        }

        let window = self.window_until(time);
        let mut ended = Vec::new();

        let state = self.locks.entry(lock.resource.clone()).or_default();
        // Only a listing shows the waiters of a pool.
        if state.pool_size.is_some() {
            return ended;
        }

        let changes = state.update(window, lock, &mut ended);
        state.add_changes(time, changes);
        state.inspected_at = Some(time.received);
        state.last_seen = state.last_seen.max(time.requested);

        self.add_counts(time, changes, &ended);
        ended
    }

    /// Returns the held locks that are named like members of `pool`.
    pub fn members<'t>(
        &'t self,
        pool: &'t str,
    ) -> impl Iterator<Item = (&'t ResourceName, &'t LockTracker)> {
        self.locks()
            .filter(move |(name, lock)| is_member(name.as_str(), pool) && !lock.holds.is_empty())
    }

    /// Records that a poll has failed.
    pub fn on_failure(&mut self) {
        self.is_down = true;
    }

    /// Returns the recovery that is under way, or that the last poll has ended.
    pub fn recovery(&self) -> Option<&Recovery> {
        self.recoveries.recovery()
    }

    /// Returns true while holders may yet restore their locks.
    pub fn is_recovering(&self) -> bool {
        self.recoveries.is_under_way()
    }

    /// Returns the locks that the next poll must inspect if its listing lacks them.
    pub fn locks_to_inspect(&self) -> Vec<ResourceName> {
        self.recoveries.locks_to_inspect()
    }

    /// Counts a loss that became known after its hold had ended.
    pub fn count_loss(&mut self, resource: &ResourceName) {
        self.losses += 1;
        self.locks
            .get_mut(resource)
            .into_iter()
            .for_each(|lock| lock.losses += 1);
    }

    /// Returns a lower bound of the holds of all locks.
    pub fn hand_offs(&self) -> u64 {
        self.hold_counts[0].max(self.hold_counts[1])
    }

    /// Returns the lock with the highest rate, if that is at least one hold per second.
    pub fn hottest(&self) -> Option<&ResourceName> {
        let busy = self.locks().filter(|(_, lock)| lock.rate >= 1.0);
        Some(
            busy.max_by_key(|(name, lock)| ((lock.rate * 10.0) as u64, *name))?
                .0,
        )
    }

    /// Returns the locks that have holders or waiters, or are busy between polls.
    pub fn locks(&self) -> impl Iterator<Item = (&ResourceName, &LockTracker)> {
        self.locks.iter().filter(|(_, state)| state.is_shown())
    }

    /// Returns the locks whose holds clients have reported, even if no poll has seen them.
    pub fn reported_locks(&self) -> impl Iterator<Item = &ResourceName> {
        let reported = self
            .locks
            .iter()
            .filter(|(_, lock)| lock.reported.holds > 0);
        reported.map(|(resource, _)| resource)
    }

    /// Returns how many locks are held or in cooldown, and the number of their waiters.
    pub fn totals(&self) -> (usize, usize) {
        let held = self
            .locks()
            .filter(|(_, lock)| !lock.holds.is_empty())
            .count();
        (
            held,
            self.locks().map(|(_, lock)| lock.waiter_count()).sum(),
        )
    }

    /// Returns true if the total number of waiters is only a lower bound.
    pub fn has_overload(&self) -> bool {
        self.locks.values().any(LockTracker::is_overloaded)
    }

    /// Returns true if the number of this lock's waiters is only a lower bound.
    pub fn is_overloaded(&self, resource: &ResourceName) -> bool {
        self.lock(resource).is_some_and(LockTracker::is_overloaded)
    }

    /// Returns how many locks are in cooldown, and have no holder.
    pub fn locks_in_cooldown(&self) -> usize {
        self.locks()
            .filter(|(_, lock)| !lock.holds.is_empty() && lock.cooldowns() == lock.holds.len())
            .count()
    }

    /// Returns one lock, if it is tracked.
    pub fn lock(&self, resource: &ResourceName) -> Option<&LockTracker> {
        self.locks.get(resource)
    }

    fn add_counts(&mut self, time: PollTime, changes: u32, ended: &[EndedClaim]) {
        self.changes.push_back((time.received, changes));
        self.hold_counts[0] += u64::from(changes);
        self.losses += ended
            .iter()
            .filter(|claim| claim.ending.end.is_loss())
            .count() as u64;
    }

    /// Describes the time up to a successful poll, and records the end of any outage.
    fn window_until(&mut self, time: PollTime) -> PollWindow {
        if std::mem::take(&mut self.is_down) {
            self.window.recovered_at = Some(time.received);
        }

        let is_busy = self.changes.iter().map(|(_, count)| count).sum::<u32>() > BUSY_THRESHOLD;
        PollWindow {
            time,
            is_busy,
            recovered_at: self.window.recovered_at,
            ..PollWindow::default()
        }
    }

    /// Records the endings that notices report in the tracked holds. A force-release replaces any
    /// known ending, and other notices replace only one that is not a loss.
    fn apply_notices(&mut self, snapshot: &Snapshot) {
        let found = snapshot
            .notices
            .iter()
            .filter_map(|(notice, _)| Ending::from_notice(*notice));

        for (claim, ending) in found {
            let mut holds = self.locks.values_mut().flat_map(|lock| &mut lock.holds);
            if let Some(hold) = holds.find(|hold| hold.info.claim == Some(claim))
                && (ending.end == ClaimEnd::Revoked
                    || !hold.ending.is_some_and(|ending| ending.end.is_loss()))
            {
                hold.ending = Some(ending);
            }
        }
    }

    /// Returns `Unknown` if a store that does not count its flushes may have been emptied.
    fn suspect_data_loss(&self, snapshot: &Snapshot) -> Option<ClaimEnd> {
        let mut servers = snapshot.generation.servers.values();
        if self.recovery().is_some() || servers.any(|server| server.flushes.is_some()) {
            return None;
        }

        let has_survivor = |lock: &Inspection| {
            let holds = self
                .lock(&lock.resource)
                .into_iter()
                .flat_map(|state| &state.holds);
            let mut earlier = holds.filter(|hold| hold.began <= self.last_poll);
            earlier.any(|hold| lock.holders.iter().any(|holder| hold.same_claim(holder)))
        };
        if snapshot.locks.iter().any(has_survivor) {
            return None;
        }

        // The only sign is that the long holds of several clients vanish together.
        let holds = self.locks.values().flat_map(|lock| &lock.holds);
        let long_holds = holds
            .filter(|hold| hold.ending.is_none() && hold.began + self.period <= hold.last_seen);
        let clients: HashSet<u64> = long_holds
            .filter_map(|hold| Some(hold.info.claim?.client()))
            .collect();
        (clients.len() >= MIN_DATA_LOSS_CLIENTS).then_some(ClaimEnd::Unknown)
    }

    /// Applies the clients' reports, and returns their number of holds within the rate period.
    fn apply_reports(&mut self, usage: &Usage, is_first: bool, before: Duration) -> f64 {
        let now = self.last_poll;
        let period = self.period;
        let locks = &mut self.locks;

        for (client, report) in &usage.clients {
            // Counts are cumulative, and `at_ms` is the time since the client's first hold. If a
            // new client's holds may be older than the period, its first report is only the
            // baseline for the next. Otherwise the baseline is zero, and all its holds count.
            let is_old = is_first || Duration::from_millis(report.at_ms) > period;
            let start = || {
                ClientReports::since(
                    if is_old {
                        report.clone()
                    } else {
                        <_>::default()
                    },
                    now,
                )
            };

            let reports = self.reports.entry(*client).or_insert_with(start);
            let holds = reports.update(report, [before, now], locks);
            self.hold_counts[1] = self.hold_counts[1].saturating_add(holds);
        }

        self.reports
            .retain(|_, client| client.seen + period + FREE_LOCK_TTL > now);
        self.reports
            .values_mut()
            .map(|client| client.add_recent(now, period, locks))
            .sum()
    }

    fn update_rates(&mut self, reported: f64) {
        let now = self.last_poll;
        let period = self.period;
        let seconds = now
            .saturating_sub(self.first_poll.unwrap_or(now))
            .min(period)
            .as_secs_f64();
        // An empty sum of floats is -0.0, which would be printed with its sign.
        let rate = |holds: f64| (holds.abs() / seconds.max(1.0) * 10.0).round() / 10.0;
        let polled =
            |changes: &VecDeque<(_, u32)>| changes.iter().map(|change| f64::from(change.1)).sum();

        for lock in self.locks.values_mut() {
            lock.rate = rate(lock.recent_holds.max(polled(&lock.changes)));
        }
        self.rate = rate(reported.max(polled(&self.changes)));
    }
}

fn drop_expired(changes: &mut VecDeque<(Duration, u32)>, now: Duration, period: Duration) {
    while changes.front().is_some_and(|(at, _)| *at + period <= now) {
        changes.pop_front();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::ClaimRole;
    use crate::monitor::fixtures::{claim, lock_with, snapshot, usage};
    use leasehold::{ClaimId, ClaimState, Token};

    fn name() -> ResourceName {
        ResourceName::new("a").unwrap()
    }

    fn held(serial: u64, token: u64, left_ms: u64) -> Vec<Inspection> {
        let mut holder = claim(1, serial, 0, left_ms);
        holder.token = Token::new(0, token);
        vec![lock_with("a", vec![holder], vec![])]
    }

    fn tracker(polls: &[(u64, Vec<Inspection>)]) -> Tracker {
        let mut tracker = Tracker::new(Duration::from_secs(1));
        for (ms, listed) in polls {
            tracker.update(&snapshot(*ms, listed.clone()));
        }
        tracker
    }

    #[test]
    fn new_claim_or_token_counts_in_rate_for_ten_seconds() {
        let mut no_token = held(1, 1, 900);
        no_token[0].holders[0].token = None;
        let [first, renewed, next] = [held(1, 1, 900), held(1, 1, 990), held(2, 2, 900)];

        for (polls, per_second) in [
            (vec![(0, first.clone())], 0.0),
            (
                vec![(0, no_token.clone()), (1000, renewed), (2000, no_token)],
                0.0,
            ),
            (
                vec![
                    (0, first.clone()),
                    (2000, next.clone()),
                    (4000, held(2, 3, 900)),
                ],
                0.5,
            ),
            (
                vec![(0, first.clone()), (1000, vec![]), (2000, next.clone())],
                0.5,
            ),
            (
                vec![
                    (0, first.clone()),
                    (1000, next.clone()),
                    (10_000, next.clone()),
                ],
                0.1,
            ),
            (vec![(0, first), (1000, next.clone()), (11_000, next)], 0.0),
        ] {
            let tracker = tracker(&polls);

            assert_eq!(
                [tracker.lock(&name()).unwrap().rate, tracker.rate],
                [per_second; 2]
            );
        }
    }

    /// Applies a snapshot at `ms` with one client's report, and returns the rate.
    fn rate_after(tracker: &mut Tracker, ms: u64, at_ms: u64, holds: u64) -> f64 {
        tracker.update(&Snapshot {
            usage: usage(at_ms, holds),
            ..snapshot(ms, vec![])
        });
        tracker.rate
    }

    #[test]
    fn steady_rate_is_exact_until_client_stops() {
        for interval in [2300, 30_000] {
            let mut tracker = Tracker::new(Duration::from_secs(2));
            let times = (0..13).map(|at| (at * interval, at * interval / 1000 * 1000));
            let rates =
                Vec::from_iter(times.map(|(ms, at)| rate_after(&mut tracker, ms, at, at * 2)));

            assert_eq!(
                (&rates[5..], tracker.hottest()),
                (&[2000.0; 8][..], Some(&name()))
            );
            assert_eq!(
                (rate_after(&mut tracker, 400_000, 0, 0), tracker.hottest()),
                (0.0, None)
            );
        }
    }

    #[test]
    fn burst_is_not_averaged_over_preceding_pause() {
        let mut tracker = Tracker::new(Duration::from_secs(2));
        for ms in (0..=50_000).step_by(2000) {
            rate_after(&mut tracker, ms, 500, 1);
        }

        let rates = [52_000, 54_000, 56_000].map(|ms| rate_after(&mut tracker, ms, 51_500, 201));

        assert_eq!(rates, [20.0; 3]);
    }

    #[test]
    fn unrenewed_lease_counts_as_loss() {
        let polls = [
            (0, held(1, 1, 3000)),
            (1000, held(1, 1, 2000)),
            (2500, held(1, 1, 500)),
        ];
        let mut gone = tracker(&polls);
        gone.update(&snapshot(3500, vec![]));
        assert_eq!((gone.lock(&name()).unwrap().losses, gone.losses), (1, 1));
        let mut replaced = tracker(&polls);
        replaced.update(&snapshot(3500, held(2, 2, 3000)));
        assert_eq!(replaced.losses, 1);
        replaced.update(&snapshot(4500, held(2, 2, 3000)));
        assert_eq!(replaced.losses, 1);
    }

    #[test]
    fn possible_release_or_renewal_is_not_loss() {
        let losses = |polls: &[(u64, Vec<Inspection>)]| tracker(polls).losses;
        // The hold ended before its lease.
        assert_eq!(
            losses(&[
                (0, held(1, 1, 3000)),
                (2500, held(1, 1, 500)),
                (2900, vec![])
            ]),
            0
        );
        // More than a third of the lease was left, so no renewal was due.
        assert_eq!(losses(&[(0, held(1, 1, 900)), (1000, vec![])]), 0);

        // The holder released the lock, and a cooldown keeps others out.
        let mut cooldown = held(1, 1, 500);
        cooldown[0].holders[0].state = ClaimState::Cooldown;
        assert_eq!(
            losses(&[(0, held(1, 1, 3000)), (2500, cooldown), (3500, vec![])]),
            0
        );
    }

    #[test]
    fn ended_claims_are_returned_with_their_times() {
        let mut locks = held(1, 1, 3000);
        locks[0].holders[0].since = Some(Duration::from_secs(4));
        locks[0].waiters = held(2, 2, 900)[0].holders.clone();
        locks[0].waiters[0].since = Some(Duration::from_secs(1));
        let mut tracker = tracker(&[(10_000, locks)]);
        let mut next = held(2, 2, 3000);
        next[0].holders[0].since = Some(Duration::from_millis(300));

        let ended = tracker.update(&snapshot(10_500, next));

        let seconds = |at: Duration| at.as_secs_f64();
        let found: Vec<_> = ended
            .iter()
            .map(|bar| {
                (
                    bar.role,
                    bar.ending.end,
                    seconds(bar.claim.began),
                    seconds(bar.at),
                )
            })
            .collect();
        assert_eq!(
            found,
            [
                (ClaimRole::Holds, ClaimEnd::Released, 6.0, 10.2),
                (ClaimRole::Waits, ClaimEnd::Granted, 9.0, 10.2)
            ]
        );
    }

    #[test]
    fn hold_begins_after_its_wait_even_if_reported_late() {
        let mut waits = held(1, 1, 900);
        waits[0].waiters = std::mem::take(&mut waits[0].holders);
        let held_since = |seconds| {
            let mut lock = held(1, 1, 900);
            lock[0].holders[0].since = Some(Duration::from_secs(seconds));
            lock
        };
        let mut tracker = tracker(&[
            (8000, waits.clone()),
            (9000, waits),
            (10_000, held_since(5)),
        ]);
        let began = |tracker: &Tracker| tracker.lock(&name()).unwrap().holds[0].began.as_secs();

        assert_eq!(began(&tracker), 9);
        tracker.update(&snapshot(13_000, held_since(3)));
        assert_eq!(began(&tracker), 10);
    }

    #[test]
    fn listing_older_than_single_inspection_is_ignored() {
        let mut tracker = tracker(&[(1000, held(1, 1, 900))]);
        let time = snapshot(1300, vec![]).time;
        tracker.update_lock(time, &held(2, 2, 900)[0], &Generation::default());

        let mut late = snapshot(1400, held(1, 1, 900));
        late.time.requested = Duration::from_millis(1200);
        assert!(tracker.update(&late).is_empty());

        assert_eq!(
            tracker.lock(&name()).unwrap().holds[0].info.claim,
            Some(ClaimId::new(1, 2))
        );
        assert_eq!(tracker.hand_offs(), 1);
    }

    #[test]
    fn lock_with_waiters_but_no_holder_is_idle() {
        let mut lock = held(1, 1, 900);
        lock[0].waiters = std::mem::take(&mut lock[0].holders);
        let mut tracker = tracker(&[(1000, lock.clone()), (2000, lock)]);

        assert_eq!(
            tracker.lock(&name()).unwrap().idle_since,
            Some(Duration::from_secs(1))
        );
        tracker.update(&snapshot(3000, held(1, 1, 900)));
        assert_eq!(tracker.lock(&name()).unwrap().idle_since, None);
    }

    #[test]
    fn free_locks_are_eventually_dropped() {
        let mut tracker = tracker(&[(0, held(1, 1, 900)), (1000, vec![])]);
        assert_eq!(tracker.locks.len(), 1);
        tracker.update(&snapshot(601_000, vec![]));
        assert_eq!(tracker.locks.len(), 0);
    }
}
