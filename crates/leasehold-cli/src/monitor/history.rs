//! Compares consecutive snapshots to find changed holders, lost locks and ended claims.

use super::claims::EndedClaim;
use super::ending::{ClaimEnd, Ending, Interval};
use super::lock_history::LockHistory;
use super::look::{Snapshot, SnapshotTime};
use super::reports::Reports;
use leasehold::{Inspection, ResourceName, Usage};
use std::collections::{HashMap, HashSet, VecDeque};
use std::time::Duration;

const REMEMBERED: Duration = Duration::from_secs(600);

const MOST_GONE: usize = 20_000;

/// Rates are averaged over this time, or over three poll intervals if that is longer.
const WINDOW: Duration = Duration::from_secs(10);

/// A store is busy if more holders than this have changed within the rate period.
const BUSY: u32 = 20;

/// If long holds of this many clients vanish at once and none survives, data may have been lost.
const WIPED_CLIENTS: usize = 3;

/// Tracks all locks across polls.
#[derive(Debug, Default)]
pub struct History {
    window: Duration,
    first: Option<Duration>,
    traces: HashMap<ResourceName, LockHistory>,
    changes: VecDeque<(Duration, u32)>,
    reports: HashMap<u64, Reports>,
    /// The number of holds that polls have seen, and the number that clients have reported.
    holds: [u64; 2],
    /// A lower bound of the holds per second: a short-lived client is neither seen nor reports.
    pub rate: f64,
    pub ran_out: u64,
    answered: Duration,
    generation: Option<String>,
    is_down: bool,
    interval: Interval,
}

impl History {
    /// Returns an empty tracker, for polls at this interval.
    pub fn new(every: Duration) -> History {
        History { window: WINDOW.max(every * 3), ..History::default() }
    }

    /// Applies a snapshot and returns the claims that have ended. The first one counts no changes.
    pub fn absorb(&mut self, snapshot: &Snapshot) -> Vec<EndedClaim> {
        let (when, all, before) = (snapshot.when, &snapshot.all, self.answered);
        self.take_notices(snapshot);
        let interval = Interval { wiped: self.wiped(snapshot), ..self.interval_until(when) };
        (self.interval, self.answered) = (interval, when.answered);
        self.generation.clone_from(&snapshot.generation);
        let is_first = self.first.is_none();
        self.first.get_or_insert(when.requested);
        let (mut changes, mut ended) = (0, Vec::new());
        for lock in all {
            let trace = self.traces.entry(lock.resource.clone()).or_default();
            trace.seen = when.answered;
            if trace.is_newer_than(when) {
                continue;
            }
            let changed = trace.absorb(interval, lock, &mut ended);
            if !is_first {
                trace.count(when, changed);
                changes += changed;
            }
        }
        for (resource, trace) in &mut self.traces {
            if trace.seen != when.answered && !trace.is_free() && !trace.is_newer_than(when) {
                trace.absorb(interval, &Inspection::free(resource.clone()), &mut ended);
            }
            forget(&mut trace.changes, when.answered, self.window);
            trace.recent = 0.0;
        }
        self.count(when, changes, &ended);
        forget(&mut self.changes, when.answered, self.window);
        let usage = snapshot.usage.as_ref();
        let reported = usage.map_or(0.0, |usage| self.take_reports(usage, is_first, before));
        self.set_rates(reported);
        self.traces.retain(|_, trace| !trace.is_free() || trace.seen + REMEMBERED > when.answered);
        if self.traces.len() > all.len() + MOST_GONE {
            self.traces.retain(|_, trace| trace.seen == when.answered);
        }
        ended
    }

    /// Applies an inspection of one lock between two polls, and returns its ended claims.
    pub fn absorb_one(&mut self, when: SnapshotTime, lock: &Inspection) -> Vec<EndedClaim> {
        let (interval, mut ended) = (self.interval_until(when), Vec::new());
        let trace = self.traces.entry(lock.resource.clone()).or_default();
        let changes = trace.absorb(interval, lock, &mut ended);
        trace.count(when, changes);
        trace.alone = Some(when.answered);
        trace.seen = trace.seen.max(when.requested);
        self.count(when, changes, &ended);
        ended
    }

    /// Records that a poll has failed.
    pub fn fail(&mut self) {
        self.is_down = true;
    }

    /// Returns true if the last poll showed that the store has lost its data.
    pub fn was_wiped(&self) -> bool {
        self.interval.wiped == Some(ClaimEnd::Lost)
    }

    /// Counts a loss that became known after its hold had ended.
    pub fn count_loss(&mut self, resource: &ResourceName) {
        self.ran_out += 1;
        self.traces.get_mut(resource).into_iter().for_each(|lock| lock.ran_out += 1);
    }

    /// Returns a lower bound of the holds of all locks.
    pub fn hand_offs(&self) -> u64 {
        self.holds[0].max(self.holds[1])
    }

    /// Returns the lock with the highest rate, if that is at least one hold per second.
    pub fn hottest(&self) -> Option<&ResourceName> {
        let busy = self.locks().filter(|(_, lock)| lock.rate >= 1.0);
        Some(busy.max_by_key(|(name, lock)| ((lock.rate * 10.0) as u64, *name))?.0)
    }

    /// Returns the locks that have holders or waiters, or are busy between polls.
    pub fn locks(&self) -> impl Iterator<Item = (&ResourceName, &LockHistory)> {
        self.traces.iter().filter(|(_, trace)| trace.is_shown())
    }

    /// Returns how many locks are held, and how many claims wait.
    pub fn totals(&self) -> (usize, usize) {
        let held = self.locks().filter(|(_, lock)| !lock.holds.is_empty()).count();
        (held, self.locks().map(|(_, lock)| lock.waits.len()).sum())
    }

    /// Returns one lock, if it is tracked.
    pub fn lock(&self, resource: &ResourceName) -> Option<&LockHistory> {
        self.traces.get(resource)
    }

    fn count(&mut self, when: SnapshotTime, changes: u32, ended: &[EndedClaim]) {
        self.changes.push_back((when.answered, changes));
        self.holds[0] += u64::from(changes);
        self.ran_out += ended.iter().filter(|claim| claim.ending.end.is_loss()).count() as u64;
    }

    fn interval_until(&mut self, when: SnapshotTime) -> Interval {
        if std::mem::take(&mut self.is_down) {
            self.interval.recovered = Some(when.answered);
        }
        let is_busy = self.changes.iter().map(|(_, count)| count).sum::<u32>() > BUSY;
        Interval { when, is_busy, wiped: None, recovered: self.interval.recovered }
    }

    fn take_notices(&mut self, snapshot: &Snapshot) {
        let noticed = snapshot.notices.iter().filter_map(|(notice, _)| Ending::noticed(*notice));
        for (claim, ending) in noticed {
            let mut holds = self.traces.values_mut().flat_map(|lock| &mut lock.holds);
            if let Some(hold) = holds.find(|hold| hold.info.claim == Some(claim))
                && (ending.end == ClaimEnd::Revoked
                    || !hold.ending.is_some_and(|it| it.end.is_loss()))
            {
                hold.ending = Some(ending);
            }
        }
    }

    /// Returns how the holds ended if the store has, or may have, lost its data since the last
    /// poll.
    fn wiped(&self, snapshot: &Snapshot) -> Option<ClaimEnd> {
        let generations = self.generation.as_ref().zip(snapshot.generation.as_ref());
        if generations.is_some_and(|(before, now)| before == now) {
            return None;
        }
        // A hold that is still there proves that the data has survived.
        let has_survivor = |lock: &Inspection| {
            let holds = self.lock(&lock.resource).into_iter().flat_map(|trace| &trace.holds);
            let mut earlier = holds.filter(|hold| hold.began <= self.answered);
            earlier.any(|hold| lock.holders.iter().any(|holder| hold.is_of(holder)))
        };
        if snapshot.all.iter().any(has_survivor) {
            return None;
        }
        if let Some((before, now)) = generations {
            let is_lost = is_data_loss(before, now);
            return Some(if is_lost { ClaimEnd::Lost } else { ClaimEnd::Unknown });
        }
        let holds = self.traces.values().flat_map(|lock| &lock.holds);
        let lasting =
            holds.filter(|hold| hold.ending.is_none() && hold.began + self.window <= hold.answered);
        let clients: HashSet<u64> =
            lasting.filter_map(|hold| Some(hold.info.claim?.client())).collect();
        (clients.len() >= WIPED_CLIENTS).then_some(ClaimEnd::Unknown)
    }

    /// Applies the clients' reports, and returns their number of holds within the rate period.
    fn take_reports(&mut self, usage: &Usage, is_first: bool, before: Duration) -> f64 {
        let (now, window, locks) = (self.answered, self.window, &mut self.traces);
        for (client, report) in &usage.clients {
            let is_old = is_first || Duration::from_millis(report.at_ms) > window;
            let start =
                || Reports::after(if is_old { report.clone() } else { <_>::default() }, now);
            let reports = self.reports.entry(*client).or_insert_with(start);
            let holds = reports.absorb(report, [before, now], locks);
            self.holds[1] = self.holds[1].saturating_add(holds);
        }
        self.reports.retain(|_, client| client.seen + window + REMEMBERED > now);
        self.reports.values_mut().map(|client| client.add_recent(now, window, locks)).sum()
    }

    fn set_rates(&mut self, reported: f64) {
        let (now, window) = (self.answered, self.window);
        let span = now.saturating_sub(self.first.unwrap_or(now)).min(window).as_secs_f64();
        let rate = |holds: f64| (holds / span.max(1.0) * 10.0).round() / 10.0;
        let seen = |changes: &VecDeque<(_, u32)>| changes.iter().map(|it| f64::from(it.1)).sum();
        for lock in self.traces.values_mut() {
            lock.rate = rate(lock.recent.max(seen(&lock.changes)));
        }
        self.rate = rate(reported.max(seen(&self.changes)));
    }
}

/// Returns true if a new generation proves a data loss. After a Redis restart or failover, only a
/// missing token counter does. A generation starts with 1 if the counter exists, and has `run_id`.
fn is_data_loss(before: &str, now: &str) -> bool {
    let [old_run, new_run] =
        [before, now].map(|it| it.split_once("run_id:")?.1.split("cmdstat_").next());
    old_run == new_run || (before.starts_with('1') && now.starts_with('0'))
}

fn forget(changes: &mut VecDeque<(Duration, u32)>, now: Duration, window: Duration) {
    while changes.front().is_some_and(|(at, _)| *at + window <= now) {
        changes.pop_front();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::ClaimRole;
    use crate::monitor::fixtures::{claim, lock_of, snapshot, usage};
    use leasehold::{ClaimId, ClaimState, Token};

    fn name() -> ResourceName {
        ResourceName::new("a").unwrap()
    }

    fn held(serial: u64, token: u64, left_ms: u64) -> Vec<Inspection> {
        let mut holder = claim(1, serial, [0, left_ms]);
        holder.token = Token::new(0, token);
        vec![lock_of("a", vec![holder], vec![])]
    }

    fn history(looks: &[(u64, Vec<Inspection>)]) -> History {
        let mut history = History::new(Duration::from_secs(1));
        for (ms, all) in looks {
            history.absorb(&snapshot(*ms, all.clone()));
        }
        history
    }

    #[test]
    fn another_claim_or_token_is_a_change_for_ten_seconds_and_their_rate_is_a_lower_bound() {
        let mut untold = held(1, 1, 900);
        untold[0].holders[0].token = None;
        let [first, renewed, next] = [held(1, 1, 900), held(1, 1, 990), held(2, 2, 900)];
        for (looks, per_second) in [
            (vec![(0, first.clone())], 0.0),
            (vec![(0, untold.clone()), (1000, renewed), (2000, untold)], 0.0),
            (vec![(0, first.clone()), (2000, next.clone()), (4000, held(2, 3, 900))], 0.5),
            (vec![(0, first.clone()), (1000, vec![]), (2000, next.clone())], 0.5),
            (vec![(0, first.clone()), (1000, next.clone()), (10_000, next.clone())], 0.1),
            (vec![(0, first), (1000, next.clone()), (11_000, next)], 0.0),
        ] {
            let history = history(&looks);
            assert_eq!([history.lock(&name()).unwrap().rate, history.rate], [per_second; 2]);
        }
    }

    /// Takes an inspection at `ms` with one client's report, and returns the rate.
    fn rate_after(history: &mut History, ms: u64, at_ms: u64, holds: u64) -> f64 {
        history.absorb(&Snapshot { usage: usage(at_ms, holds), ..snapshot(ms, vec![]) });
        history.rate
    }

    #[test]
    fn a_steady_rate_is_exact_however_rare_the_polls_and_ends_with_its_client() {
        for every in [2300, 30_000] {
            let mut history = History::new(Duration::from_secs(2));
            let times = (0..13).map(|at| (at * every, at * every / 1000 * 1000));
            let rates =
                Vec::from_iter(times.map(|(ms, at)| rate_after(&mut history, ms, at, at * 2)));

            assert_eq!((&rates[5..], history.hottest()), (&[2000.0; 8][..], Some(&name())));
            assert_eq!((rate_after(&mut history, 400_000, 0, 0), history.hottest()), (0.0, None));
        }
    }

    #[test]
    fn a_burst_is_not_spread_over_the_pause_before_it() {
        let mut history = History::new(Duration::from_secs(2));
        for ms in (0..=50_000).step_by(2000) {
            rate_after(&mut history, ms, 500, 1);
        }

        let rates = [52_000, 54_000, 56_000].map(|ms| rate_after(&mut history, ms, 51_500, 201));

        assert_eq!(rates, [20.0; 3]);
    }

    #[test]
    fn a_lease_that_shrank_to_its_end_ran_out() {
        let looks = [(0, held(1, 1, 3000)), (1000, held(1, 1, 2000)), (2500, held(1, 1, 500))];
        let mut gone = history(&looks);
        gone.absorb(&snapshot(3500, vec![]));
        assert_eq!((gone.lock(&name()).unwrap().ran_out, gone.ran_out), (1, 1));
        let mut taken = history(&looks);
        taken.absorb(&snapshot(3500, held(2, 2, 3000)));
        assert_eq!(taken.ran_out, 1);
        taken.absorb(&snapshot(4500, held(2, 2, 3000)));
        assert_eq!(taken.ran_out, 1);
    }

    #[test]
    fn what_may_have_been_released_or_renewed_did_not_run_out() {
        let ran_out = |looks: &[(u64, Vec<Inspection>)]| history(looks).ran_out;
        // The hold ended before its lease.
        assert_eq!(ran_out(&[(0, held(1, 1, 3000)), (2500, held(1, 1, 500)), (2900, vec![])]), 0);
        // More than a third of the lease was left, so no renewal was due.
        assert_eq!(ran_out(&[(0, held(1, 1, 900)), (1000, vec![])]), 0);
        // The holder released the lock, and a cooldown keeps others out.
        let mut cooldown = held(1, 1, 500);
        cooldown[0].holders[0].state = ClaimState::Cooldown;
        assert_eq!(ran_out(&[(0, held(1, 1, 3000)), (2500, cooldown), (3500, vec![])]), 0);
    }

    #[test]
    fn holds_and_waits_that_end_are_returned_with_their_times() {
        let mut looks = held(1, 1, 3000);
        looks[0].holders[0].since = Some(Duration::from_secs(4));
        looks[0].waiters = held(2, 2, 900)[0].holders.clone();
        looks[0].waiters[0].since = Some(Duration::from_secs(1));
        let mut history = history(&[(10_000, looks)]);
        let mut next = held(2, 2, 3000);
        next[0].holders[0].since = Some(Duration::from_millis(300));

        let ended = history.absorb(&snapshot(10_500, next));

        let seconds = |at: Duration| at.as_secs_f64();
        let found: Vec<_> = ended
            .iter()
            .map(|one| (one.role, one.ending.end, seconds(one.claim.began), seconds(one.at)))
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
    fn a_hold_begins_after_its_wait_even_if_the_store_tells_that_later() {
        let mut waits = held(1, 1, 900);
        waits[0].waiters = std::mem::take(&mut waits[0].holders);
        let held_since = |seconds| {
            let mut lock = held(1, 1, 900);
            lock[0].holders[0].since = Some(Duration::from_secs(seconds));
            lock
        };
        let mut history = history(&[(8000, waits.clone()), (9000, waits), (10_000, held_since(5))]);
        let began = |history: &History| history.lock(&name()).unwrap().holds[0].began.as_secs();

        assert_eq!(began(&history), 9);
        history.absorb(&snapshot(13_000, held_since(3)));
        assert_eq!(began(&history), 10);
    }

    #[test]
    fn a_list_that_was_read_before_the_lock_was_inspected_alone_changes_nothing() {
        let mut history = history(&[(1000, held(1, 1, 900))]);
        history.absorb_one(snapshot(1300, vec![]).when, &held(2, 2, 900)[0]);

        let mut late = snapshot(1400, held(1, 1, 900));
        late.when.requested = Duration::from_millis(1200);
        assert!(history.absorb(&late).is_empty());

        assert_eq!(history.lock(&name()).unwrap().holds[0].info.claim, Some(ClaimId::new(1, 2)));
        assert_eq!(history.hand_offs(), 1);
    }

    #[test]
    fn a_lock_with_waiters_and_without_a_holder_is_idle() {
        let mut lock = held(1, 1, 900);
        lock[0].waiters = std::mem::take(&mut lock[0].holders);
        let mut history = history(&[(1000, lock.clone()), (2000, lock)]);

        assert_eq!(history.lock(&name()).unwrap().idle, Some(Duration::from_secs(1)));
        history.absorb(&snapshot(3000, held(1, 1, 900)));
        assert_eq!(history.lock(&name()).unwrap().idle, None);
    }

    #[test]
    fn gone_locks_are_forgotten_in_the_end() {
        let mut history = history(&[(0, held(1, 1, 900)), (1000, vec![])]);
        assert_eq!(history.traces.len(), 1);
        history.absorb(&snapshot(601_000, vec![]));
        assert_eq!(history.traces.len(), 0);
    }
}
