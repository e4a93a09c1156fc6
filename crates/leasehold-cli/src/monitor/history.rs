//! Finds events between two inspections: changed holders, lost locks, ended claims. Pure.

use super::claims::EndedClaim;
use super::ending::{ClaimEnd, Ending, Interval};
use super::lock_history::LockHistory;
use super::look::{Snapshot, SnapshotTime};
use leasehold::{Inspection, ResourceName};
use std::collections::{HashMap, HashSet, VecDeque};
use std::time::Duration;

/// How long the history of a free lock is kept.
const REMEMBERED: Duration = Duration::from_secs(600);

/// How many locks keep their history besides those of the last inspection.
const MOST_GONE: usize = 20_000;

/// The time over which rates are averaged, unless inspections are rare.
const WINDOW: Duration = Duration::from_secs(10);

/// A store is busy if more holders than this have changed within the window.
const BUSY: u32 = 20;

/// If the locks of this many clients vanish at once, and no lock stays, the store may have lost them.
const WIPED_CLIENTS: usize = 3;

/// Changes per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct ChangeRate {
    /// The observed changes.
    pub per_second: f64,
    /// True if more than every other inspection showed a change. Then changes between two
    /// inspections were probably missed.
    pub is_least: bool,
}

/// The history of all locks.
#[derive(Debug, Default)]
pub struct History {
    window: Duration,
    first: Option<Duration>,
    traces: HashMap<ResourceName, LockHistory>,
    changes: VecDeque<(Duration, u32)>,
    /// True if the rate of any lock is only a lower bound.
    is_least: bool,
    hand_offs: u64,
    ran_out: u64,
    /// The end of the last inspection of all locks.
    answered: Duration,
    generation: Option<String>,
    /// True if an inspection has failed since the last successful one.
    is_down: bool,
    interval: Interval,
}

impl History {
    /// An empty history, for inspections at this interval.
    pub fn new(every: Duration) -> History {
        History { window: WINDOW.max(every * 3), ..History::default() }
    }

    /// Compares an inspection with the one before, and returns the claims that have ended. The first
    /// inspection counts nothing.
    pub fn absorb(&mut self, snapshot: &Snapshot) -> Vec<EndedClaim> {
        let (when, all) = (snapshot.when, &snapshot.all);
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
        }
        self.count(when, changes, &ended);
        forget(&mut self.changes, when.answered, self.window);
        self.is_least = self.traces.values().any(|trace| self.is_least(&trace.changes));
        self.traces.retain(|_, trace| !trace.is_free() || trace.seen + REMEMBERED > when.answered);
        if self.traces.len() > all.len() + MOST_GONE {
            self.traces.retain(|_, trace| trace.seen == when.answered);
        }
        ended
    }

    /// Takes an inspection of one lock, made between two of all locks. Returns its claims that have
    /// ended.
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

    /// Notes that an inspection has failed.
    pub fn fail(&mut self) {
        self.is_down = true;
    }

    /// Returns true if the last inspection of all locks showed that the store has lost its data.
    pub fn was_wiped(&self) -> bool {
        self.interval.wiped == Some(ClaimEnd::Lost)
    }

    /// Counts a loss that became known after its hold had ended.
    pub fn count_loss(&mut self, resource: &ResourceName) {
        self.ran_out += 1;
        self.traces.get_mut(resource).into_iter().for_each(|lock| lock.ran_out += 1);
    }

    /// Returns changes per second of one lock, and how often it was lost or revoked.
    pub fn of(&self, resource: &ResourceName, now: Duration) -> (ChangeRate, u32) {
        self.lock(resource)
            .map_or_else(Default::default, |trace| (self.rate_of(trace, now), trace.ran_out))
    }

    /// Returns the changes per second of this lock.
    pub fn rate_of(&self, lock: &LockHistory, now: Duration) -> ChangeRate {
        ChangeRate {
            per_second: self.rate(&lock.changes, now),
            is_least: self.is_least(&lock.changes),
        }
    }

    /// Returns the same as [`History::of`] for all locks.
    pub fn of_all(&self, now: Duration) -> (ChangeRate, u64) {
        let per_second = self.rate(&self.changes, now);
        (ChangeRate { per_second, is_least: self.is_least }, self.ran_out)
    }

    /// Returns how many changes of a holder or its token were seen.
    pub fn hand_offs(&self) -> u64 {
        self.hand_offs
    }

    /// Returns the locks that are held or waited for.
    pub fn locks(&self) -> impl Iterator<Item = (&ResourceName, &LockHistory)> {
        self.traces.iter().filter(|(_, trace)| !trace.is_free())
    }

    /// Returns one lock, unless it is unknown or forgotten.
    pub fn lock(&self, resource: &ResourceName) -> Option<&LockHistory> {
        self.traces.get(resource)
    }

    fn count(&mut self, when: SnapshotTime, changes: u32, ended: &[EndedClaim]) {
        self.changes.push_back((when.answered, changes));
        self.hand_offs += u64::from(changes);
        self.ran_out += ended.iter().filter(|claim| claim.ending.end.is_loss()).count() as u64;
    }

    /// Returns what is known about the time up to this successful inspection.
    fn interval_until(&mut self, when: SnapshotTime) -> Interval {
        if std::mem::take(&mut self.is_down) {
            self.interval.recovered = Some(when.answered);
        }
        let is_busy = self.changes.iter().map(|(_, count)| count).sum::<u32>() > BUSY;
        Interval { when, is_busy, wiped: None, recovered: self.interval.recovered }
    }

    /// Marks the holds whose ending a notice reports.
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

    /// Returns how the holds ended if the store has lost its data since the last inspection.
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

    /// Returns true if more than half of the inspections showed a change of a lock, and there were
    /// enough of them.
    fn is_least(&self, changes: &VecDeque<(Duration, u32)>) -> bool {
        changes.len() > 1 && changes.len() * 2 > self.changes.len()
    }

    fn rate(&self, changes: &VecDeque<(Duration, u32)>, now: Duration) -> f64 {
        let span = now.saturating_sub(self.first.unwrap_or(now)).min(self.window);
        let count: u32 = changes.iter().map(|(_, count)| count).sum();
        if span.is_zero() { 0.0 } else { f64::from(count) / span.as_secs_f64() }
    }
}

/// Returns true if a new generation proves a data loss. After a restart or a failover of Redis, only
/// a missing token counter does. A generation starts with 1 if that exists, and names the `run_id`.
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
    use leasehold::{ClaimId, ClaimInfo, ClaimState, Token};

    fn at(ms: u64) -> SnapshotTime {
        let at = Duration::from_millis(ms);
        SnapshotTime { requested: at, answered: at }
    }

    fn snapshot(when: SnapshotTime, all: &[Inspection]) -> Snapshot {
        Snapshot { when, all: all.to_vec(), ..Snapshot::default() }
    }

    fn name() -> ResourceName {
        ResourceName::new("a").unwrap()
    }

    fn held(claim: u64, token: u64, left_ms: u64) -> Vec<Inspection> {
        let mut holder = ClaimInfo::default();
        holder.claim = Some(ClaimId::new(1, claim));
        holder.token = Token::new(0, token);
        holder.lease_left = Some(Duration::from_millis(left_ms));
        let mut lock = Inspection::free(name());
        lock.holders.push(holder);
        vec![lock]
    }

    fn history(looks: &[(u64, Vec<Inspection>)]) -> History {
        let mut history = History::new(Duration::from_secs(1));
        for (ms, all) in looks {
            history.absorb(&snapshot(at(*ms), all));
        }
        history
    }

    fn rate(history: &History, ms: u64) -> f64 {
        history.of(&name(), Duration::from_millis(ms)).0.per_second
    }

    #[test]
    fn the_first_look_counts_nothing() {
        let history = history(&[(0, held(1, 1, 900))]);
        assert_eq!(
            (rate(&history, 0), rate(&history, 1000), history.of_all(Duration::ZERO)),
            (0.0, 0.0, (ChangeRate::default(), 0))
        );
    }

    #[test]
    fn another_claim_or_token_is_a_change_and_a_renewal_is_none() {
        let looks = [
            (0, held(1, 1, 900)),
            (1000, held(1, 1, 990)),
            (2000, held(2, 2, 900)),
            (4000, held(2, 3, 900)),
        ];
        assert_eq!(rate(&history(&looks), 4000), 0.5);
    }

    #[test]
    fn a_token_that_is_told_later_is_no_change() {
        let mut untold = held(1, 1, 900);
        untold[0].holders[0].token = None;
        assert_eq!(
            rate(
                &history(&[
                    (0, untold.clone()),
                    (1000, held(1, 7, 900)),
                    (2000, untold),
                    (3000, held(1, 7, 900))
                ]),
                3000
            ),
            0.0
        );
    }

    #[test]
    fn a_lock_that_was_free_meanwhile_has_a_new_holder() {
        assert_eq!(
            rate(&history(&[(0, held(1, 1, 900)), (1000, vec![]), (2000, held(2, 2, 900))]), 2000),
            0.5
        );
        assert_eq!(rate(&history(&[(0, vec![]), (1000, held(1, 1, 900))]), 1000), 1.0);
    }

    #[test]
    fn a_rate_is_the_least_where_most_looks_saw_a_change() {
        let of = |changed: fn(u64) -> bool| {
            let claim = |at: u64| (1..=at).filter(|&at| changed(at)).count() as u64;
            let history = history(
                &(0..12).map(|at| (at * 1000, held(1 + claim(at), 1, 900))).collect::<Vec<_>>(),
            );
            let now = Duration::from_secs(11);
            (history.of(&name(), now).0.is_least, history.of_all(now).0.is_least)
        };
        assert_eq!((of(|_| true), of(|at| at % 3 > 0)), ((true, true), (true, true)));
        assert_eq!((of(|at| at % 2 > 0), of(|at| at == 5)), ((false, false), (false, false)));
    }

    #[test]
    fn changes_are_forgotten_after_the_window() {
        let mut history = history(&[(0, held(1, 1, 900)), (1000, held(2, 2, 900))]);
        history.absorb(&snapshot(at(10_000), &held(2, 2, 900)));
        assert_eq!(rate(&history, 10_000), 0.1);
        history.absorb(&snapshot(at(11_000), &held(2, 2, 900)));
        assert_eq!(
            (rate(&history, 11_000), history.of_all(Duration::from_secs(11)).0),
            (0.0, ChangeRate::default())
        );
    }

    #[test]
    fn a_lease_that_shrank_to_its_end_ran_out() {
        let looks = [(0, held(1, 1, 3000)), (1000, held(1, 1, 2000)), (2500, held(1, 1, 500))];
        let mut gone = history(&looks);
        gone.absorb(&snapshot(at(3500), &[]));
        assert_eq!((gone.of(&name(), Duration::ZERO).1, gone.of_all(Duration::ZERO).1), (1, 1));
        let mut taken = history(&looks);
        taken.absorb(&snapshot(at(3500), &held(2, 2, 3000)));
        assert_eq!(taken.of(&name(), Duration::ZERO).1, 1);
        taken.absorb(&snapshot(at(4500), &held(2, 2, 3000)));
        assert_eq!(taken.of_all(Duration::ZERO).1, 1);
    }

    #[test]
    fn what_may_have_been_released_or_renewed_did_not_run_out() {
        let ran_out = |looks: &[(u64, Vec<Inspection>)]| history(looks).of_all(Duration::ZERO).1;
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

        let ended = history.absorb(&snapshot(at(10_500), &next));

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
        history.absorb(&snapshot(at(13_000), &held_since(3)));
        assert_eq!(began(&history), 10);
    }

    #[test]
    fn a_list_that_was_read_before_the_lock_was_inspected_alone_changes_nothing() {
        let mut history = history(&[(1000, held(1, 1, 900))]);
        history.absorb_one(at(1300), &held(2, 2, 900)[0]);

        let late =
            SnapshotTime { requested: Duration::from_millis(1200), answered: at(1400).answered };
        assert!(history.absorb(&snapshot(late, &held(1, 1, 900))).is_empty());

        assert_eq!(history.lock(&name()).unwrap().holds[0].info.claim, Some(ClaimId::new(1, 2)));
        assert_eq!(history.hand_offs(), 1);
    }

    #[test]
    fn a_lock_with_waiters_and_without_a_holder_is_idle() {
        let mut lock = held(1, 1, 900);
        lock[0].waiters = std::mem::take(&mut lock[0].holders);
        let mut history = history(&[(1000, lock.clone()), (2000, lock)]);

        assert_eq!(history.lock(&name()).unwrap().idle, Some(Duration::from_secs(1)));
        history.absorb(&snapshot(at(3000), &held(1, 1, 900)));
        assert_eq!(history.lock(&name()).unwrap().idle, None);
    }

    #[test]
    fn gone_locks_are_forgotten_in_the_end() {
        let mut history = history(&[(0, held(1, 1, 900)), (1000, vec![])]);
        assert_eq!(history.traces.len(), 1);
        history.absorb(&snapshot(at(601_000), &[]));
        assert_eq!(history.traces.len(), 0);
    }
}
