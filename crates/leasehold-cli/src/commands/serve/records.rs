//! The current state and the recent history of a store's locks, without I/O.

use super::bars::ClaimBar;
use super::deadlocks::{Deadlocks, WaitsFor};
use super::past::{KEPT, Past};
use super::samples::Samples;
use super::troubles::{GAP, Sighting, TroubleKind, Troubles};
use crate::monitor::{
    ClaimEnd, ClaimRole, EndCause, EndedClaim, Ending, History, Progress, Snapshot, SnapshotTime,
};
use crate::output::view::{self, millis};
use leasehold::diagnose::text::humane;
use leasehold::{ClaimInfo, ClaimState, Inspection, Notice, ResourceName};
use serde::Serialize;
use std::collections::{HashMap, HashSet};
use std::time::Duration;

const MANY: usize = 10;

/// A longer hand-off or listing is slow. Waiters send a heartbeat within this time.
const SLOW: Duration = Duration::from_secs(2);

/// A shorter hold is never reported as too long.
const LONG: Duration = Duration::from_secs(30);

/// A hold is too long if it exceeds the lock's 99th percentile by this factor.
const FAR: u32 = 3;

const ENOUGH: u64 = 5;

/// A lock with this many holds, nearly all shorter than [`LONG`], is no election.
const MANY_HOLDS: u64 = 20;

/// A lease with less time left may expire between two polls at the idle interval.
const EXPIRING: Duration = Duration::from_secs(3);

/// The state that is restored from a history file.
#[derive(Debug, Default)]
pub struct Kept {
    /// The holds and waits that have ended.
    pub past: Past,
    /// The incidents of the last hours.
    pub troubles: Troubles,
    /// The totals of the last hour.
    pub samples: Samples,
    /// The holds that were ongoing, by lock name. Their bars end when they were last seen.
    pub open_holds: Vec<(String, ClaimBar)>,
    /// The start and the last observation of an outage that was ongoing.
    pub outage: Option<[Duration; 2]>,
}

/// The locks of a store as of the last poll, and their history.
#[derive(Debug, Default)]
pub struct Records {
    /// The current locks, and the changes of their holders.
    pub history: History,
    /// The holds and waits that have ended.
    pub past: Past,
    /// The incidents of the last hours.
    pub troubles: Troubles,
    /// The totals of the last hour.
    pub samples: Samples,
    /// The likely deadlocks in the last poll.
    pub deadlocks: Vec<Vec<DeadlockStep>>,
    /// The number of holds per ending other than a release, since startup.
    pub endings: Vec<(Ending, u64)>,
    /// The time of the last successful poll, and the round trip to the store.
    pub last: Option<(SnapshotTime, Duration)>,
    /// Since when polls have been failing, and the last error.
    pub down: Option<(Duration, String)>,
    /// The progress of a slow listing.
    pub progress: Option<Progress>,
    /// Knows which waiters are blocked.
    detector: Deadlocks,
    notices: HashSet<Notice>,
    /// [`SavedState::open_holds`], until the first successful poll.
    kept_holds: Vec<(String, ClaimBar)>,
    /// [`SavedState::outage`], until the first poll.
    kept_outage: Option<[Duration; 2]>,
}

/// A lock in the cycle of a deadlock. Its holder is blocked by the waiter of the next step.
#[derive(Debug, Serialize)]
pub struct DeadlockStep {
    /// The lock.
    pub name: String,
    waiter: ClaimBar,
    holder: ClaimBar,
}

impl Records {
    /// Starts from the state in a history file. `interval` is the time between two polls.
    pub fn new(every: Duration, kept: Kept) -> Records {
        Records {
            history: History::new(every),
            past: kept.past,
            troubles: kept.troubles,
            samples: kept.samples,
            kept_holds: kept.open_holds,
            kept_outage: kept.outage,
            ..Records::default()
        }
    }

    /// Applies a snapshot of all locks.
    pub fn absorb(&mut self, snapshot: &Snapshot) {
        let ended = self.history.absorb(snapshot);
        let now = snapshot.when.answered;
        if let Some((before, _)) = self.last.filter(|_| self.history.was_wiped()) {
            // An inspection of one lock may have seen the data loss first.
            let is_since = |bar: &ClaimBar| bar.to > Some(millis(before.answered));
            self.amend(now, &|bar| is_since(bar).then(|| ClaimEnd::Lost.by(EndCause::DataLoss)));
        }
        self.end_kept_holds(snapshot);
        self.add(now, &ended);
        self.take_late_notices(snapshot);
        let has_gap = self.last.is_none() || self.down.is_some();
        self.past.begin(if has_gap { now } else { now.saturating_sub(KEPT) });
        self.detector = Deadlocks::new(snapshot);
        let mut sightings = self.sightings(now);
        let cycles = self.detector.cycles(&self.history, now);
        sightings.extend(cycles.iter().map(|cycle| deadlock(cycle)));
        self.deadlocks = cycles.iter().map(|cycle| cycle.iter().map(step).collect()).collect();
        self.troubles.update(now, sightings);
        let ((held, waiting), sample) = (self.history.totals(), self.samples.at(now));
        (sample.held, sample.waiting) = (sample.held.max(held), sample.waiting.max(waiting));
        self.last = Some((snapshot.when, snapshot.round_trip));
        (self.down, self.kept_outage, self.progress) = (None, None, None);
    }

    /// Applies an inspection of one lock.
    pub fn absorb_one(&mut self, when: SnapshotTime, lock: &Inspection) {
        let ended = self.history.absorb_one(when, lock);
        self.add(when.answered, &ended);
    }

    /// Records that a poll sent at `requested` failed at `now`. The locks keep their last state.
    pub fn fail(&mut self, requested: Duration, now: Duration, why: String) {
        let kept = self.kept_outage.take().filter(|&[_, seen]| seen + GAP > requested);
        let start = kept.map_or(requested, |[start, _]| start);
        let since = self.down.as_ref().map_or(start, |(since, _)| *since);
        let (kind, name) = (TroubleKind::StoreDown, String::new());
        self.troubles.note(now, Sighting { kind, name, since, text: why.clone() });
        (self.down, self.progress) = (Some((since, why)), None);
        self.history.fail();
    }

    /// Returns true if a delayed poll could miss the expiry of a lease, or the end of an outage.
    pub fn is_urgent(&self) -> bool {
        let mut holds = self.history.locks().flat_map(|(_, lock)| &lock.holds);
        self.down.is_some()
            || holds.any(|hold| hold.info.lease_left.is_some_and(|left| left < EXPIRING))
    }

    /// Returns true if listing the locks takes too long to do it for each scrape.
    pub fn is_slow(&self) -> bool {
        let took = self.last.map(|(when, _)| when.answered - when.requested);
        self.progress.is_some() || took.is_some_and(|took| took > SLOW)
    }

    /// Counts the waiters that are no standbys: all, if the lock is usually held briefly.
    pub fn blocked<'w>(&self, name: &str, waiters: impl Iterator<Item = &'w ClaimInfo>) -> usize {
        let is_brief = self.usual_hold(name, MANY_HOLDS).is_some_and(|usual| usual < LONG);
        waiters.filter(|waiter| is_brief || self.detector.is_blocked(waiter)).count()
    }

    /// Returns [`SavedState::open_holds`] for a history file.
    pub fn open_holds(&self) -> Vec<(String, ClaimBar)> {
        let mut open = self.kept_holds.clone();
        let seen = self.last.map(|(when, _)| millis(when.answered));
        for (resource, lock) in self.history.locks() {
            for hold in lock.holds.iter().filter(|it| it.info.state != ClaimState::Cooldown) {
                let mut bar = ClaimBar::of(ClaimRole::Holds, hold);
                bar.to = seen.max(Some(bar.from));
                open.push((resource.to_string(), bar));
            }
        }
        open
    }

    /// Ends the saved holds that disappeared while `serve` was not running.
    fn end_kept_holds(&mut self, snapshot: &Snapshot) {
        if self.kept_holds.is_empty() {
            return;
        }
        let now = snapshot.when.answered;
        let holders = snapshot.all.iter().flat_map(|lock| &lock.holders);
        let held: HashSet<_> = holders.map(|it| it.claim.map(|claim| claim.to_string())).collect();
        let noticed = noticed(snapshot.notices.iter().map(|(notice, _)| *notice));
        for (name, mut bar) in std::mem::take(&mut self.kept_holds) {
            if held.contains(&bar.claim) {
                continue;
            }
            let ending = bar.claim.as_ref().and_then(|claim| noticed.get(claim)).copied();
            bar.set_ending(ending.unwrap_or(ClaimEnd::Unknown.into()));
            self.note_ending(now, name.clone(), &bar);
            if ending.is_none() {
                let holder = bar.process();
                let text = format!("ended while the dashboard was down; holder: {holder}");
                let (kind, name) = (TroubleKind::Unknown, name.clone());
                self.troubles.note(now, Sighting { kind, name, since: now, text });
            }
            self.past.push(name, bar);
        }
    }

    fn add(&mut self, now: Duration, ended: &[EndedClaim]) {
        for one in ended.iter().filter(|one| one.role == ClaimRole::Holds) {
            if one.ending.end != ClaimEnd::Released {
                self.note_ending(now, one.resource.to_string(), &ClaimBar::of_ended(one));
            }
        }
        self.past.add(ended);
    }

    /// Applies the notices that were published after their holds had ended.
    fn take_late_notices(&mut self, snapshot: &Snapshot) {
        let notices = snapshot.notices.iter().map(|(notice, _)| *notice).collect();
        let before = std::mem::replace(&mut self.notices, notices);
        let is_late = |notice: &Notice| {
            let mut holders = snapshot.all.iter().flat_map(|lock| &lock.holders);
            Ending::noticed(*notice)
                .is_some_and(|(claim, _)| !holders.any(|it| it.claim == Some(claim)))
        };
        let endings = noticed(self.notices.difference(&before).copied().filter(is_late));
        if !endings.is_empty() {
            self.amend(snapshot.when.answered, &|bar| endings.get(bar.claim.as_ref()?).copied());
        }
    }

    fn amend(&mut self, now: Duration, ending: &dyn Fn(&ClaimBar) -> Option<Ending>) {
        for (name, bar) in self.past.amend(ending) {
            ResourceName::new(&name).iter().for_each(|resource| self.history.count_loss(resource));
            self.note_ending(now, name, &bar);
        }
    }

    /// Counts a hold that was not certainly released, and records its incident.
    fn note_ending(&mut self, now: Duration, name: String, bar: &ClaimBar) {
        let ending = Ending { end: bar.outcome.unwrap_or(ClaimEnd::Unknown), cause: bar.cause };
        match self.endings.iter_mut().find(|(known, _)| *known == ending) {
            Some((_, count)) => *count += 1,
            None => self.endings.push((ending, 1)),
        }
        self.samples.at(now).lost += u64::from(bar.is_loss());
        if let Some((kind, what)) = trouble_of(ending) {
            let since = bar.to.map_or(now, Duration::from_millis);
            let text = format!("{what}; holder: {}", bar.process());
            self.troubles.note(now, Sighting { kind, name, since, text });
        }
    }

    fn sightings(&self, now: Duration) -> Vec<Sighting> {
        let mut found = Vec::new();
        for (resource, lock) in self.history.locks() {
            let name = resource.as_str();
            let mut add =
                |kind, since, text| found.push(Sighting { kind, name: name.into(), since, text });
            // The candidates of an election wait for as long as its leader is healthy.
            let may_stand_by = !lock.waits.is_empty()
                && lock.permits.is_none()
                && self.blocked(name, lock.waits.iter().map(|wait| &wait.info)) == 0;
            if lock.waits.len() >= MANY && !may_stand_by {
                add(
                    TroubleKind::ManyWait,
                    lock.waits[0].began,
                    format!("{} waiters", lock.waits.len()),
                );
            }
            if let Some(idle) = lock.idle.filter(|&idle| idle + SLOW <= now) {
                let text = "the lock is free, but the first waiter has not acquired it".into();
                add(TroubleKind::SlowHandOver, idle, text);
            }
            if let Some(hold) = lock.holds.iter().find(|hold| hold.has_stopped_renewing()) {
                let text = format!("{} has stopped renewing", view::client_text(&hold.info));
                add(TroubleKind::NotRenewing, now, text);
            }
            let at_work = lock.holds.iter().filter(|hold| hold.info.state != ClaimState::Cooldown);
            if let Some(hold) = at_work.min_by_key(|hold| hold.began)
                && hold.began + LONG <= now
                && let Some(usual) = self.usual_hold(name, ENOUGH)
                && now - hold.began > usual * FAR
                && !may_stand_by
            {
                let (age, usual) = (humane(now - hold.began), humane(usual));
                let holder = view::client_text(&hold.info);
                let text = format!("held for {age} by {holder}; holds usually take up to {usual}");
                add(TroubleKind::HeldLong, hold.began, text);
            }
        }
        found
    }

    /// Returns the 99th percentile of the holds that were not lost, if there were `enough`. Polls see
    /// every long hold, and the reported mean stands for the others.
    fn usual_hold(&self, name: &str, enough: u64) -> Option<Duration> {
        let reported = &self.history.lock(&ResourceName::new(name).ok()?)?.reported;
        let holds = self.past.of(name).filter(|bar| bar.role == ClaimRole::Holds && !bar.is_loss());
        let mut times: Vec<u64> = holds.map(ClaimBar::lasted).collect();
        times.sort_unstable();
        let count = reported.holds.max(times.len() as u64);
        let polled = times.into_iter().nth_back((count / 100) as usize).unwrap_or(0);
        let mean = Duration::from_micros(reported.held_us / reported.holds.max(1));
        (count >= enough).then(|| mean.max(Duration::from_millis(polled)))
    }
}

/// Returns the endings that notices report, by claim. A force-release overrides any other notice.
fn noticed(notices: impl Iterator<Item = Notice>) -> HashMap<String, Ending> {
    let mut endings = HashMap::new();
    for (claim, ending) in notices.filter_map(Ending::noticed) {
        let known = endings.entry(claim.to_string()).or_insert(ending);
        if ending.end == ClaimEnd::Revoked {
            *known = ending;
        }
    }
    endings
}

/// Returns the incident kind and the message for an ending. An unknown ending on a healthy store is
/// not an incident: leases shorter than the poll interval always end that way.
fn trouble_of(Ending { end, cause }: Ending) -> Option<(TroubleKind, &'static str)> {
    use TroubleKind::{Crashed, Lost, Revoked, Unknown};
    Some(match (end, cause) {
        (ClaimEnd::Revoked, _) => (Revoked, "an operator force-released the lock"),
        (_, None) => return None,
        (_, Some(EndCause::Crashed)) => (Crashed, "the holder crashed, was killed or hung"),
        (_, Some(EndCause::Expired)) => (Lost, "the lease expired without a release"),
        (_, Some(EndCause::Reported)) => (Lost, "the holder reported that it lost the lock"),
        (ClaimEnd::Lost, Some(EndCause::Outage)) => (Lost, "the lease expired during an outage"),
        (ClaimEnd::Lost, Some(EndCause::DataLoss)) => (Lost, "the store lost its data"),
        (_, Some(EndCause::Outage)) => (Unknown, "released or lost during an outage"),
        (_, Some(EndCause::DataLoss)) => (Unknown, "released, or lost when all locks vanished"),
    })
}

fn deadlock(cycle: &[WaitsFor]) -> Sighting {
    let since = cycle.iter().map(|step| step.waiter.began).max().unwrap_or_default();
    let names = cycle.iter().chain(&cycle[..1]).map(|step| step.resource.as_str());
    let text = format!("the holders wait in a cycle: {}", names.collect::<Vec<_>>().join(" → "));
    Sighting { kind: TroubleKind::Deadlock, name: cycle[0].resource.to_string(), since, text }
}

fn step(edge: &WaitsFor) -> DeadlockStep {
    DeadlockStep {
        name: edge.resource.to_string(),
        waiter: ClaimBar::of(ClaimRole::Waits, edge.waiter),
        holder: ClaimBar::of(ClaimRole::Holds, edge.holder),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::fixtures::{claim, lock_of, snapshot, usage};
    use leasehold::ClaimId;

    fn lock(holder: Option<u64>, waiters: u64) -> Vec<Inspection> {
        let of = |serial| claim(1, serial, [0, 0]);
        let waiters = (1000..1000 + waiters).map(of).collect();
        vec![lock_of("a", Vec::from_iter(holder.map(of)), waiters)]
    }

    fn records(looks: &[(u64, Vec<Inspection>)]) -> Records {
        let mut records = Records::new(Duration::from_secs(1), Kept::default());
        for (seconds, all) in looks {
            records.absorb(&snapshot(seconds * 1000, all.clone()));
        }
        records
    }

    fn troubles(records: &Records) -> Vec<(TroubleKind, bool)> {
        records.troubles.sorted().iter().map(|one| (one.kind, one.is_now)).collect()
    }

    #[test]
    fn many_waiters_are_a_trouble_until_they_are_few_unless_they_may_be_standbys() {
        let mut looks = vec![(1, lock(Some(1), 10)), (2, lock(Some(2), 10))];
        assert_eq!(troubles(&records(&looks)), []);
        looks.extend((3..=21).map(|at| (at, lock(Some(at), 10))));
        assert_eq!(troubles(&records(&looks)), [(TroubleKind::ManyWait, true)]);
        looks.push((22, lock(Some(21), 9)));
        assert_eq!(troubles(&records(&looks)), [(TroubleKind::ManyWait, false)]);
    }

    #[test]
    fn waiters_without_a_holder_are_a_slow_hand_over() {
        let mut looks = vec![(1, lock(None, 1)), (2, lock(None, 1))];
        assert_eq!(troubles(&records(&looks)), []);
        looks.push((3, lock(None, 1)));
        assert_eq!(troubles(&records(&looks)), [(TroubleKind::SlowHandOver, true)]);
    }

    #[test]
    fn a_hold_is_too_long_if_those_before_were_short() {
        let mut looks: Vec<_> = (0..7).map(|at| (at * 20, lock(Some(at), 0))).collect();
        looks.push((120 + 60, lock(Some(6), 0)));
        assert_eq!(troubles(&records(&looks)), []);
        looks.push((120 + 61, lock(Some(6), 0)));
        assert_eq!(troubles(&records(&looks)), [(TroubleKind::HeldLong, true)]);
    }

    #[test]
    fn a_hung_holder_is_found_by_reported_holds_but_a_leader_after_a_few_short_terms_is_not() {
        let after = |holds| {
            let mut records = records(&[(1, vec![])]);
            records
                .absorb(&Snapshot { usage: usage(1, holds), ..snapshot(2000, lock(Some(1), 1)) });
            records.absorb(&snapshot(40_000, lock(Some(1), 1)));
            (troubles(&records), records.blocked("a", [ClaimInfo::default()].iter()))
        };

        assert_eq!(after(25), (vec![(TroubleKind::HeldLong, true)], 1));
        assert_eq!(after(9), (vec![], 0));
    }

    #[test]
    fn a_late_notice_corrects_a_release_once() {
        let mut records = records(&[(1, lock(Some(1), 0)), (2, lock(Some(2), 0))]);
        let notices = vec![(Notice::Revoked(ClaimId::new(1, 1)), ClaimInfo::default())];

        for ms in [3000, 4000] {
            let notices = notices.clone();
            records.absorb(&Snapshot { notices, ..snapshot(ms, lock(Some(2), 0)) });
        }

        assert_eq!(records.past.of("a").next().unwrap().end, Some(ClaimEnd::Revoked));
        assert_eq!(troubles(&records), [(TroubleKind::Revoked, false)]);
        assert_eq!((records.samples.lost(), records.history.ran_out), (1, 1));
    }

    #[test]
    fn busy_locks_take_no_more_room_after_a_day() {
        let mut records = Records::new(Duration::from_secs(1), Kept::default());
        let mut room = Vec::new();
        for look in 0..400 {
            // Each lock has a new holder at each poll.
            let all = (0..200).map(|number| {
                let mut lock = lock(Some(look), 3).remove(0);
                lock.resource = ResourceName::new(&format!("stock:{number}")).unwrap();
                lock
            });
            records.absorb(&snapshot(look * 216_000, all.collect()));
            room.push(records.past.locks.values().map(|bars| bars.len()).sum::<usize>());
        }
        assert_eq!((room[250], room[399]), (40_000, 40_000));
    }

    #[test]
    fn a_store_that_fails_is_down_since_the_first_failure_and_its_locks_stay() {
        let mut records = records(&[(1, lock(Some(1), 2))]);
        for at in [3, 4] {
            let at = Duration::from_secs(at);
            records.fail(at, at + Duration::from_secs(1), "refused".into());
        }
        assert_eq!(records.down, Some((Duration::from_secs(3), "refused".into())));
        assert_eq!(
            (records.history.totals(), troubles(&records)),
            ((1, 2), vec![(TroubleKind::StoreDown, true)])
        );
        records.absorb(&snapshot(6000, vec![]));
        assert_eq!(records.past.complete_since, [6000; 2]);
    }

    #[test]
    fn a_hold_that_ends_during_a_restart_is_unknown_unless_a_notice_tells() {
        let after = |holder, notices: &[Notice]| {
            let open_holds = records(&[(1, lock(Some(1), 0))]).open_holds();
            let kept = Kept { open_holds, ..Kept::default() };
            let mut records = Records::new(SLOW, kept);
            let notices = notices.iter().map(|notice| (*notice, ClaimInfo::default())).collect();
            records.absorb(&Snapshot { all: lock(holder, 0), notices, ..Snapshot::default() });
            let outcomes = Vec::from_iter(records.past.of("a").filter_map(|bar| bar.outcome));
            (outcomes, troubles(&records))
        };
        let notices = [Notice::Lost, Notice::Revoked].map(|of| of(ClaimId::new(1, 1)));

        assert_eq!(after(Some(1), &[]), (vec![], vec![]));
        assert_eq!(
            after(None, &[]),
            (vec![ClaimEnd::Unknown], vec![(TroubleKind::Unknown, false)])
        );
        assert_eq!(
            after(None, &notices),
            (vec![ClaimEnd::Revoked], vec![(TroubleKind::Revoked, false)])
        );
    }

    #[test]
    fn an_outage_goes_on_over_a_restart() {
        let [start, seen, later] = [3, 4, 9].map(Duration::from_secs);
        let mut before = records(&[]);
        before.fail(start, seen, "refused".into());
        let kept = Troubles::kept(before.troubles.sorted().into_iter().cloned().collect());
        let outage = Some([start, seen]);
        let kept = Kept { troubles: kept, outage, ..Kept::default() };
        let mut records = Records::new(SLOW, kept);

        records.fail(later, later, "refused".into());

        assert_eq!(troubles(&records), [(TroubleKind::StoreDown, true)]);
        assert_eq!(records.down, Some((start, "refused".into())));
    }
}
