//! All that is known about a store's locks: now, and in the last hours. Pure.

use super::past::Past;
use super::troubles::{Sighting, TroubleKind, Troubles};
use crate::monitor::{
    ClaimEnd, ClaimRole, EndedClaim, History, LockHistory, SeenClaim, Snapshot, SnapshotTime,
};
use crate::output::view;
use leasehold::diagnose::text::humane;
use leasehold::{ClaimState, Inspection, ResourceName};
use std::time::Duration;

/// This many waiters are many.
const MANY: usize = 10;

/// A hand-over that takes longer is slow: waiters repeat their requests in this time.
const SLOW: Duration = Duration::from_secs(2);

/// A shorter hold is never too long.
const LONG: Duration = Duration::from_secs(30);

/// A hold is too long if it takes this many times as long as 99 % of those before.
const FAR: u32 = 3;

/// The least number of holds that say what is usual.
const ENOUGH: usize = 5;

/// The locks of a store: as the last inspection showed them, and their past.
#[derive(Debug)]
pub struct Records {
    /// The locks now, and the changes of their holders.
    pub history: History,
    /// The holds and waits that have ended.
    pub past: Past,
    /// The troubles of the last hours.
    pub troubles: Troubles,
    /// The last successful inspection, and the round trip to the store.
    pub last: Option<(SnapshotTime, Duration)>,
    /// Since when inspections fail, and the reason.
    pub down: Option<(Duration, String)>,
}

impl Records {
    /// Begins with the past that a file has kept. `every` is the time between two inspections.
    pub fn new(every: Duration, past: Past, troubles: Troubles) -> Records {
        Records { history: History::new(every), past, troubles, last: None, down: None }
    }

    /// Takes an inspection of all locks.
    pub fn absorb(&mut self, snapshot: &Snapshot) {
        let ended = self.history.absorb(snapshot.when, &snapshot.all);
        let now = snapshot.when.answered;
        self.add(now, &ended);
        self.troubles.update(now, self.sightings(now));
        self.last = Some((snapshot.when, snapshot.round_trip));
        self.down = None;
    }

    /// Takes an inspection of one lock.
    pub fn absorb_one(&mut self, when: SnapshotTime, lock: &Inspection) {
        let ended = self.history.absorb_one(when, lock);
        self.add(when.answered, &ended);
    }

    /// Records that an inspection, begun at `requested`, failed at `now`. The locks stay as they were
    /// seen last.
    pub fn fail(&mut self, requested: Duration, now: Duration, why: String) {
        let since = self.down.as_ref().map_or(requested, |(since, _)| *since);
        let (kind, name) = (TroubleKind::StoreDown, String::new());
        self.troubles.note(now, Sighting { kind, name, since, text: why.clone() });
        self.down = Some((since, why));
    }

    /// Returns how many locks are held, and how many claims wait.
    pub fn totals(&self) -> (usize, usize) {
        let held = self.history.locks().filter(|(_, lock)| !lock.holds.is_empty()).count();
        (held, self.history.locks().map(|(_, lock)| lock.waits.len()).sum())
    }

    fn add(&mut self, now: Duration, ended: &[EndedClaim]) {
        for one in ended.iter().filter(|one| one.end == ClaimEnd::Lost) {
            let text = format!(
                "the lease of {} ran out without a release",
                view::client_text(&one.claim.info)
            );
            let (kind, name) = (TroubleKind::Lost, one.resource.to_string());
            self.troubles.note(now, Sighting { kind, name, since: one.at, text });
        }
        self.past.add(ended);
    }

    fn sightings(&self, now: Duration) -> Vec<Sighting> {
        let mut found = Vec::new();
        for (resource, lock) in self.history.locks() {
            let mut add = |kind, since, text| {
                found.push(Sighting { kind, name: resource.to_string(), since, text });
            };
            if let Some(first) = lock.waits.first().filter(|_| lock.waits.len() >= MANY) {
                add(TroubleKind::ManyWait, first.began, format!("{} wait", lock.waits.len()));
            }
            if let Some(idle) = lock.idle.filter(|&idle| idle + SLOW <= now) {
                let text = "free, but the next in line does not get it".into();
                add(TroubleKind::SlowHandOver, idle, text);
            }
            if let Some((hold, usual)) = self.held_too_long(resource, lock, now) {
                let text = format!(
                    "held for {} by {}; 99 % of its holds took less than {}",
                    humane(now.saturating_sub(hold.began)),
                    view::client_text(&hold.info),
                    humane(usual)
                );
                add(TroubleKind::HeldLong, hold.began, text);
            }
        }
        found
    }

    /// Returns the oldest hold if it takes far longer than usual, and the usual time.
    fn held_too_long<'r>(
        &self,
        resource: &ResourceName,
        lock: &'r LockHistory,
        now: Duration,
    ) -> Option<(&'r SeenClaim, Duration)> {
        let at_work = |hold: &&SeenClaim| hold.info.state != ClaimState::Cooldown;
        let hold = lock.holds.iter().filter(at_work).min_by_key(|hold| hold.began)?;
        let age = now.saturating_sub(hold.began);
        if age < LONG {
            return None;
        }
        let usual = self.past.usual(resource.as_str(), ClaimRole::Holds)?;
        let most = Duration::from_millis(usual.p99);
        (usual.count >= ENOUGH && age > most * FAR).then_some((hold, most))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use leasehold::{ClaimId, ClaimInfo};

    /// Returns one lock with this holder, and this many waiters.
    fn lock(holder: Option<u64>, waiters: u64) -> Vec<Inspection> {
        let claim = |number| {
            let mut info = ClaimInfo::default();
            info.claim = Some(ClaimId::new(1, number));
            info
        };
        let mut lock = Inspection::free(ResourceName::new("a").unwrap());
        lock.holders.extend(holder.map(claim));
        lock.waiters.extend((1000..1000 + waiters).map(claim));
        vec![lock]
    }

    fn records(looks: &[(u64, Vec<Inspection>)]) -> Records {
        let mut records =
            Records::new(Duration::from_secs(1), Past::default(), Troubles::default());
        for (seconds, all) in looks {
            let at = Duration::from_secs(*seconds);
            let when = SnapshotTime { requested: at, answered: at };
            records.absorb(&Snapshot { when, round_trip: Duration::ZERO, all: all.clone() });
        }
        records
    }

    fn troubles(records: &Records) -> Vec<(TroubleKind, bool)> {
        records.troubles.sorted().iter().map(|one| (one.kind, one.is_now)).collect()
    }

    #[test]
    fn many_waiters_are_a_trouble_until_they_are_few() {
        let mut looks = vec![(1, lock(Some(1), 10))];
        assert_eq!(troubles(&records(&looks)), [(TroubleKind::ManyWait, true)]);
        looks.push((2, lock(Some(1), 9)));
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
    fn busy_locks_take_no_more_room_after_a_day() {
        let mut records =
            Records::new(Duration::from_secs(1), Past::default(), Troubles::default());
        let mut room = Vec::new();
        for look in 0..400 {
            // Each lock has another holder at each look.
            let all = (0..200).map(|number| {
                let mut lock = lock(Some(look), 3).remove(0);
                lock.resource = ResourceName::new(&format!("stock:{number}")).unwrap();
                lock
            });
            let at = Duration::from_secs(look * 216);
            let when = SnapshotTime { requested: at, answered: at };
            records.absorb(&Snapshot { when, round_trip: Duration::ZERO, all: all.collect() });
            room.push(records.past.all().values().map(|bars| bars.len()).sum::<usize>());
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
            (records.totals(), troubles(&records)),
            ((1, 2), vec![(TroubleKind::StoreDown, true)])
        );
    }
}
