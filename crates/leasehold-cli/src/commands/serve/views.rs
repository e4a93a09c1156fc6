//! The JSON of the dashboard's two views: the overview, and the page of one lock.

use super::bars::ClaimBar;
use super::order::in_order;
use super::past::UsualTime;
use super::records::{DeadlockStep, Records};
use super::troubles::{Trouble, TroubleGroup, TroubleKind, grouped};
use crate::monitor::{ClaimRole, Filter, LockHistory, Progress, SeenClaim};
use crate::output::view::millis;
use leasehold::diagnose::text;
use leasehold::{LockUsage, ResourceName};
use serde::{Serialize, Serializer};
use std::collections::HashMap;
use std::time::Duration;

/// The number of holders, and of waiters, that a row of the overview lists.
const NAMED: usize = 3;

const TROUBLES: usize = 30;

const LATELY: Duration = Duration::from_secs(600);

/// The number of holders and of waiters that the page of a lock shows.
const MAX_CLAIMS: usize = 200;

/// The rows that the overview requests.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// A text to search for; empty for all locks.
    pub search: String,
    /// The name of the sort order.
    pub sort: String,
    /// The number of rows.
    pub rows: usize,
}

/// The view of all locks.
#[derive(Debug, Serialize)]
pub struct Overview<'r> {
    locks: usize,
    held: usize,
    waiting: usize,
    #[serde(serialize_with = "lower_bound")]
    hand_offs: f64,
    hottest: Option<&'r str>,
    lost: u64,
    troubles: Vec<&'r Trouble>,
    more_troubles: usize,
    /// The incidents, with similar ones grouped.
    events: Vec<TroubleGroup<'r>>,
    deadlocks: &'r [Vec<DeadlockStep>],
    lost_last_hour: u64,
    /// How many locks match the search.
    matching: usize,
    rows: Vec<LockRow<'r>>,
}

/// The summary of one lock.
#[derive(Debug, Serialize)]
pub struct LockRow<'r> {
    name: &'r str,
    /// The first holders.
    holders: Vec<ClaimBar>,
    held: usize,
    /// The first waiters, in queue order.
    waiters: Vec<ClaimBar>,
    waiting: usize,
    #[serde(serialize_with = "lower_bound")]
    hand_offs: f64,
    lost: u32,
    permits: Option<u32>,
    /// The permits of all holders.
    permits_held: u32,
    trouble: Option<TroubleKind>,
}

/// The detailed view of one lock.
#[derive(Debug, Serialize)]
pub struct LockPage<'r> {
    #[serde(flatten)]
    row: LockRow<'r>,
    /// Ended holds and waits, the newest first.
    past: Vec<&'r ClaimBar>,
    holds: Option<UsualTime>,
    waits: Option<UsualTime>,
    /// The sums of the holds that clients have reported.
    reported: LockUsage,
    complete_since: [u64; 2],
    troubles: Vec<&'r Trouble>,
    deadlocks: Vec<&'r [DeadlockStep]>,
    /// The command that force-releases the lock.
    release: String,
}

impl<'r> Overview<'r> {
    /// Returns the view, with the rows that `query` selects.
    pub fn new(records: &'r Records, wanted: &Wanted) -> Overview<'r> {
        let now = records.last.map_or(Duration::ZERO, |(when, _)| when.answered);
        let troubles = records.troubles.sorted();
        let lately = millis(now.saturating_sub(LATELY));
        let mut worst: HashMap<&str, TroubleKind> = HashMap::new();
        let is_marked = |one: &&&Trouble| one.is_now || one.kind.is_instant() && one.to > lately;
        for trouble in troubles.iter().filter(is_marked) {
            let kind = worst.entry(trouble.name.as_str()).or_insert(trouble.kind);
            *kind = trouble.kind.min(*kind);
        }
        for step in records.deadlocks.iter().flatten() {
            worst.insert(&step.name, TroubleKind::Deadlock);
        }
        let mut events = grouped(&troubles);
        events.truncate(TROUBLES);
        let search = Filter::new(&wanted.search);
        let found = records.history.locks().map(|(resource, lock)| (resource.as_str(), lock));
        let found = found.filter(|(name, lock)| {
            search.matches(name, lock.holds.iter().chain(&lock.waits).map(|claim| &claim.info))
        });
        let found = in_order(found.collect(), |&(name, lock)| {
            (rank(lock, worst.get(name).copied(), &wanted.sort), name)
        });
        let row = |(name, lock)| LockRow::new(name, lock, worst.get(name).copied(), NAMED);
        let matching = found.len();
        let (held, waiting) = records.history.totals();
        Overview {
            locks: records.history.locks().filter(|(_, lock)| !lock.is_free()).count(),
            held,
            waiting,
            hand_offs: records.history.rate,
            hottest: records.history.hottest().map(ResourceName::as_str),
            lost: records.history.ran_out,
            events,
            deadlocks: &records.deadlocks[..records.deadlocks.len().min(TROUBLES)],
            lost_last_hour: records.samples.lost(),
            more_troubles: troubles.len().saturating_sub(TROUBLES),
            troubles: troubles.into_iter().take(TROUBLES).collect(),
            matching,
            rows: found.into_iter().take(wanted.rows).map(row).collect(),
        }
    }
}

fn lower_bound<S: Serializer>(rate: &f64, serializer: S) -> Result<S::Ok, S::Error> {
    serde_json::json!({"per_second": rate, "is_least": true}).serialize(serializer)
}

fn rank(lock: &LockHistory, trouble: Option<TroubleKind>, sort: &str) -> [u64; 2] {
    let waiting = u64::MAX - lock.waits.len() as u64;
    match sort {
        "name" => [0, 0],
        "held" => [lock.holds.iter().map(|hold| millis(hold.began)).min().unwrap_or(u64::MAX), 0],
        "waiting" => [waiting, 0],
        "hand-offs" => [u64::MAX - (lock.rate * 1000.0) as u64, 0],
        _ => [trouble.map_or(u64::MAX, |kind| kind as u64), waiting],
    }
}

impl<'r> LockRow<'r> {
    /// Lists at most `max` holders, and as many waiters.
    fn new(name: &'r str, lock: &LockHistory, trouble: Option<TroubleKind>, most: usize) -> Self {
        let bars = |role, claims: &[SeenClaim]| {
            claims.iter().take(most).map(|claim| ClaimBar::of(role, claim)).collect()
        };
        LockRow {
            name,
            holders: bars(ClaimRole::Holds, &lock.holds),
            held: lock.holds.len(),
            waiters: bars(ClaimRole::Waits, &lock.waits),
            waiting: lock.waits.len(),
            hand_offs: lock.rate,
            lost: lock.ran_out,
            permits: lock.permits,
            permits_held: lock.holds.iter().map(|hold| hold.info.permits.unwrap_or(1)).sum(),
            trouble,
        }
    }
}

impl<'r> LockPage<'r> {
    /// Returns the view of one lock in the store at `url`. It may be free.
    pub fn new(records: &'r Records, resource: &'r ResourceName, url: &str) -> LockPage<'r> {
        let name = resource.as_str();
        let free = LockHistory::default();
        let lock = records.history.lock(resource).unwrap_or(&free);
        let troubles = records.troubles.sorted();
        let cycles = records.deadlocks.iter().map(Vec::as_slice);
        LockPage {
            row: LockRow::new(name, lock, None, MAX_CLAIMS),
            past: records.past.of(name).collect(),
            holds: records.past.usual(name, ClaimRole::Holds),
            waits: records.past.usual(name, ClaimRole::Waits),
            reported: lock.reported.clone(),
            complete_since: records.past.complete_since,
            troubles: troubles.into_iter().filter(|trouble| trouble.name == name).collect(),
            deadlocks: cycles.filter(|cycle| cycle.iter().any(|step| step.name == name)).collect(),
            release: release_command(url, name),
        }
    }
}

fn release_command(url: &str, name: &str) -> String {
    let words: &[&str] = match name.starts_with('-') {
        true => &["--force", "--", name],
        false => &[name, "--force"],
    };
    text::leasehold(url, "release", words)
}

/// The state of the store, which is part of every streamed event.
#[derive(Debug, Serialize)]
pub struct StoreView<'r> {
    /// The server's clock. Times are Unix milliseconds.
    now: u64,
    /// When the last successful poll finished, and how long it took.
    seen: Option<u64>,
    took: Option<u64>,
    round_trip: Option<f64>,
    progress: Option<Progress>,
    down_since: Option<u64>,
    why: Option<&'r str>,
    /// The start and the end of the latest past outages.
    outages: Vec<[u64; 2]>,
}

impl<'r> StoreView<'r> {
    /// Returns the state at `now`.
    pub fn new(records: &'r Records, now: Duration) -> StoreView<'r> {
        let last = records.last;
        StoreView {
            now: millis(now),
            seen: last.map(|(when, _)| millis(when.answered)),
            took: last.map(|(when, _)| millis(when.answered.saturating_sub(when.requested))),
            round_trip: last.map(|(_, trip)| (trip.as_secs_f64() * 10_000.0).round() / 10.0),
            progress: records.progress,
            down_since: records.down.as_ref().map(|(since, _)| millis(*since)),
            outages: records.troubles.outages().take(TROUBLES).collect(),
            why: records.down.as_ref().map(|(_, why)| why.as_str()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::serve::records::Kept;
    use crate::monitor::fixtures::{claim, lock_of, snapshot};
    use leasehold::Inspection;

    fn lock(name: &str, age: u64, waiters: u64) -> Inspection {
        let of = |serial| claim(1, serial, [age * 1000, 0]);
        lock_of(name, vec![of(0)], (1..=waiters).map(of).collect())
    }

    fn records(all: Vec<Inspection>) -> Records {
        let mut records = Records::new(Duration::from_secs(1), Kept::default());
        records.absorb(&snapshot(1_000_000, all));
        records
    }

    fn names(records: &Records, search: &str, sort: &str) -> String {
        let wanted = Wanted { search: search.into(), sort: sort.into(), rows: 100 };
        let view = Overview::new(records, &wanted);
        view.rows.iter().map(|row| row.name).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn locks_with_trouble_come_first_unless_another_order_is_wanted() {
        let records = records(vec![lock("a", 5, 0), lock("b", 9, 2), lock("c", 1, 12)]);

        for (sort, expected) in
            [("", "c b a"), ("name", "a b c"), ("held", "b a c"), ("waiting", "c b a")]
        {
            assert_eq!(names(&records, "", sort), expected, "{sort}");
        }
        assert_eq!(names(&records, "B", ""), "b");
        assert_eq!(names(&records, "?", "name"), "a b c");
    }

    #[test]
    fn of_many_locks_the_first_are_shown_and_the_others_are_counted() {
        let records = records((0..20_000).map(|at| lock(&format!("l{at:05}"), 1, 0)).collect());
        let wanted = Wanted { search: "l1".into(), sort: "name".into(), rows: 200 };

        let view = Overview::new(&records, &wanted);

        assert_eq!((view.locks, view.matching, view.rows.len()), (20_000, 10_000, 200));
        assert_eq!((view.rows[0].name, view.held), ("l10000", 20_000));
    }

    #[test]
    fn the_command_that_takes_a_lock_away_has_its_name_as_one_word() {
        let url = "redis://h";
        for (name, words) in [
            ("order:1", "order:1 --force"),
            ("it's", "'it'\\''s' --force"),
            ("-x", "--force -- -x"),
        ] {
            let command = format!("leasehold release --url redis://h {words}");
            assert_eq!(release_command(url, name), command);
        }
        assert!(!release_command("redis://:secret@h", "a").contains("secret"));
    }
}
