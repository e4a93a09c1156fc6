//! The JSON of the dashboard's two views: the overview, and the page of one lock.
//!
//! Each view is computed from `Records`, and the scripts in `page/` read its fields by name. In
//! those names, a *trouble* is an incident, and `hand_offs` is a rate per second.

use super::bars::ClaimBar;
use super::deadlocks::DeadlockStep;
use super::history::DurationStats;
use super::incidents::{Incident, IncidentGroup, IncidentKind, group_similar};
use super::order::sorted_by;
use super::pools::{is_pool, taken_members};
use super::records::Records;
use crate::monitor::{ClaimRole, Filter, LockTracker, Progress, TrackedClaim};
use crate::output::view::millis;
use crate::store::pools::is_member;
use leasehold::internal::LockUsage;
use leasehold::internal::text;
use leasehold::url::Url;
use leasehold::{ClaimState, ResourceName};
use serde::{Serialize, Serializer};
use std::collections::{HashMap, HashSet};
use std::time::Duration;

/// The number of holders, and of waiters, that a row of the overview lists.
const MAX_ROW_CLAIMS: usize = 3;

const MAX_INCIDENTS: usize = 30;

/// How long a lock's row keeps its badge after a hold was lost, revoked or ended in an unknown way.
const LOSS_BADGE_TTL: Duration = Duration::from_mins(10);

/// The number of holders and of waiters that the page of a lock shows.
const MAX_CLAIMS: usize = 200;

/// How many ended holds and waits the page of a pool has, like that of any other lock.
const MAX_PAST_CLAIMS: usize = 400;

/// The rows that the overview requests.
#[derive(Clone, Debug)]
pub struct RowQuery {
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
    /// How many of the `held` locks are only in cooldown.
    in_cooldown: usize,
    waiting: usize,
    /// True if `waiting` is only a lower bound.
    overloaded: bool,
    #[serde(serialize_with = "lower_bound")]
    hand_offs: f64,
    /// The lock with the most holds per second.
    hottest: Option<&'r str>,
    lost: u64,
    troubles: Vec<&'r Incident>,
    more_troubles: usize,
    /// The incidents, with similar ones grouped.
    events: Vec<IncidentGroup<'r>>,
    deadlocks: &'r [Vec<DeadlockStep>],
    lost_last_hour: u64,
    /// How many locks match the search.
    matching: usize,
    rows: Vec<LockRow<'r>>,
}

/// The summary of one lock. The holders of a pool are those of its members.
#[derive(Debug, Serialize)]
pub struct LockRow<'r> {
    name: &'r str,
    /// The first holders. Cooldowns come last.
    holders: Vec<ClaimBar>,
    held: usize,
    /// How many of the `held` claims are cooldowns.
    in_cooldown: usize,
    /// The first waiters, in queue order.
    waiters: Vec<ClaimBar>,
    waiting: usize,
    /// True if `waiting` is only a lower bound.
    overloaded: bool,
    #[serde(serialize_with = "lower_bound")]
    hand_offs: f64,
    lost: u32,
    permits: Option<u32>,
    /// True if the name stands for the locks `NAME:…`.
    is_pool: bool,
    /// The number of members, if a poll has seen waiters of this pool.
    pool_size: Option<u32>,
    /// The permits of all holders.
    permits_held: u32,
    trouble: Option<IncidentKind>,
}

/// The detailed view of one lock.
#[derive(Debug, Serialize)]
pub struct LockPage<'r> {
    #[serde(flatten)]
    row: LockRow<'r>,
    /// The first held locks that are named like its members, if it has no holder itself.
    members: Vec<LockRow<'r>>,
    /// Ended holds and waits, the newest first.
    past: Vec<&'r ClaimBar>,
    /// How many holds of the history were lost or revoked.
    past_losses: usize,
    holds: Option<DurationStats>,
    waits: Option<DurationStats>,
    /// The sums of the holds that clients have reported.
    reported: LockUsage,
    /// Since when `past` lacks no bar, and since when it lacks no long hold or loss.
    complete_since: [u64; 2],
    troubles: Vec<&'r Incident>,
    deadlocks: Vec<&'r [DeadlockStep]>,
    /// The command that force-releases the lock.
    release: String,
}

impl<'r> Overview<'r> {
    /// Returns the view, with the rows that `query` selects.
    pub fn new(records: &'r Records, query: &RowQuery) -> Overview<'r> {
        let now = records
            .last_poll
            .map_or(Duration::ZERO, |(time, _)| time.received);
        let sorted = records.incidents.sorted();

        let cutoff = millis(now.saturating_sub(LOSS_BADGE_TTL));
        // The most severe incident of each lock becomes the badge of its row.
        let mut worst: HashMap<&str, IncidentKind> = HashMap::new();
        let has_badge = |incident: &&&Incident| {
            incident.is_now || incident.kind.is_instant() && incident.to > cutoff
        };
        for incident in sorted.iter().filter(has_badge) {
            let kind = worst.entry(incident.name.as_str()).or_insert(incident.kind);
            *kind = incident.kind.min(*kind);
        }
        for step in records.deadlocks.cycles.iter().flatten() {
            worst.insert(&step.name, IncidentKind::Deadlock);
        }

        let mut events = group_similar(&sorted);
        events.truncate(MAX_INCIDENTS);

        let search = Filter::new(&query.search);
        let free = LockTracker::default();
        let past = past_names(records, query).into_iter();
        let found = records
            .tracker
            .locks()
            .map(|(resource, lock)| (resource.as_str(), lock))
            .chain(past.map(|name| (name, last_known(records, name).unwrap_or(&free))));
        let found = found.filter(|(name, lock)| {
            search.matches(
                name,
                lock.holds
                    .iter()
                    .chain(&lock.waits)
                    .map(|claim| &claim.info),
            )
        });
        let found = sorted_by(found.collect(), |&(name, lock)| {
            (sort_key(lock, worst.get(name).copied(), &query.sort), name)
        });

        let row = |(name, lock)| LockRow {
            trouble: worst.get(name).copied(),
            ..LockRow::of_name(records, name, lock, MAX_ROW_CLAIMS)
        };
        let matching = found.len();
        let (held, waiting) = records.tracker.totals();
        Overview {
            locks: records
                .tracker
                .locks()
                .filter(|(_, lock)| !lock.is_free())
                .count(),
            held,
            in_cooldown: records.tracker.locks_in_cooldown(),
            waiting,
            overloaded: records.tracker.has_overload(),
            hand_offs: records.tracker.rate,
            hottest: records.tracker.hottest().map(ResourceName::as_str),
            lost: records.tracker.losses,
            events,
            deadlocks: &records.deadlocks.cycles
                [..records.deadlocks.cycles.len().min(MAX_INCIDENTS)],
            lost_last_hour: records.samples.total_lost(),
            more_troubles: sorted.len().saturating_sub(MAX_INCIDENTS),
            troubles: sorted.into_iter().take(MAX_INCIDENTS).collect(),
            matching,
            rows: found.into_iter().take(query.rows).map(row).collect(),
        }
    }
}

/// Returns the free locks that have a history. Only a search lists them, and only once a poll has
/// shown that they are free.
fn past_names<'r>(records: &'r Records, query: &RowQuery) -> HashSet<&'r str> {
    if query.search.trim().is_empty() || records.last_poll.is_none() {
        return HashSet::new();
    }

    let incidents = records.incidents.sorted().into_iter();
    let mut names: HashSet<&str> = incidents.map(|incident| incident.name.as_str()).collect();
    names.extend(records.history.locks.keys().map(String::as_str));
    names.extend(records.tracker.reported_locks().map(ResourceName::as_str));

    // The incidents of the store have no name.
    names.remove("");
    for (resource, _) in records.tracker.locks() {
        names.remove(resource.as_str());
    }
    names
}

fn last_known<'r>(records: &'r Records, name: &str) -> Option<&'r LockTracker> {
    records.tracker.lock(&ResourceName::new(name).ok()?)
}

/// Serializes a rate with the mark that makes the dashboard show it as "at least".
fn lower_bound<S: Serializer>(rate: &f64, serializer: S) -> Result<S::Ok, S::Error> {
    serde_json::json!({"per_second": rate, "is_least": true}).serialize(serializer)
}

/// Returns a key that sorts ascending, so values that come highest first are subtracted from the
/// maximum. The default order is by the most severe incident, then by the number of waiters.
fn sort_key(lock: &LockTracker, incident: Option<IncidentKind>, sort: &str) -> [u64; 2] {
    let waiting = u64::MAX - lock.waiter_count() as u64;
    match sort {
        "name" => [0, 0],
        "held" => [
            lock.holds
                .iter()
                .map(|hold| millis(hold.began))
                .min()
                .unwrap_or(u64::MAX),
            0,
        ],
        "waiting" => [waiting, 0],
        "hand-offs" => [u64::MAX - (lock.rate * 1000.0) as u64, 0],
        _ => [incident.map_or(u64::MAX, |kind| kind as u64), waiting],
    }
}

impl<'r> LockRow<'r> {
    /// Describes a lock or a pool. Lists at most `max` holders, and as many waiters.
    fn of_name(records: &Records, name: &'r str, lock: &LockTracker, max: usize) -> Self {
        if !is_pool(name, lock, &records.tracker, &records.history) {
            return LockRow::new(name, lock, lock.holds.iter().collect(), max);
        }

        let members = taken_members(&records.tracker, name);
        let holds = members.iter().flat_map(|(_, member)| &member.holds);
        let rate = members.iter().map(|(_, member)| member.rate);
        LockRow {
            is_pool: true,
            hand_offs: rate.fold(0.0, |sum, rate| sum + rate),
            ..LockRow::new(name, lock, holds.collect(), max)
        }
    }

    fn new(name: &'r str, lock: &LockTracker, holds: Vec<&TrackedClaim>, max: usize) -> Self {
        let permits = holds.iter().map(|hold| hold.info.permits.unwrap_or(1));
        let permits_held = permits.sum();
        let (cooldowns, active): (Vec<_>, Vec<_>) = holds
            .into_iter()
            .partition(|hold| hold.info.state == ClaimState::Cooldown);

        let holders = active.iter().chain(&cooldowns).take(max);
        let waiters = lock.waits.iter().take(max);
        LockRow {
            name,
            holders: Vec::from_iter(holders.map(|hold| ClaimBar::new(ClaimRole::Holds, hold))),
            held: active.len() + cooldowns.len(),
            in_cooldown: cooldowns.len(),
            waiters: Vec::from_iter(waiters.map(|wait| ClaimBar::new(ClaimRole::Waits, wait))),
            waiting: lock.waiter_count(),
            overloaded: lock.is_overloaded(),
            hand_offs: lock.rate,
            lost: lock.losses,
            permits: lock.permits,
            is_pool: false,
            pool_size: lock.pool_size,
            permits_held,
            trouble: None,
        }
    }
}

impl<'r> LockPage<'r> {
    /// Returns the view of one lock or pool in the store at `url`. It may be free.
    pub fn new(records: &'r Records, resource: &'r ResourceName, url: &Url) -> LockPage<'r> {
        let name = resource.as_str();
        let free = LockTracker::default();
        let lock = records.tracker.lock(resource).unwrap_or(&free);
        let row = LockRow::of_name(records, name, lock, MAX_CLAIMS);
        let is_pool = row.is_pool;
        let is_own = |other: &str| other == name || is_pool && is_member(other, name);

        let mut members = Vec::new();
        if lock.holds.is_empty() {
            let taken = taken_members(&records.tracker, name).into_iter();
            members.extend(
                taken.take(MAX_CLAIMS).map(|(member, lock)| {
                    LockRow::new(member, lock, lock.holds.iter().collect(), 1)
                }),
            );
        }

        let mut past: Vec<&ClaimBar> = records.history.bars(name).collect();
        if is_pool {
            let locks = records.history.locks.iter();
            let of_members = locks.filter(|(member, _)| is_member(member, name));
            past.extend(of_members.flat_map(|(_, bars)| bars));
            past = sorted_by(past, |&bar| {
                let claim = bar.claim.as_deref().unwrap_or_default();
                ([u64::MAX - bar.to.unwrap_or_default(), 0], claim)
            });
        }

        let incidents = records.incidents.sorted().into_iter();
        let cycles = records.deadlocks.cycles.iter().map(Vec::as_slice);
        LockPage {
            row,
            members,
            past_losses: past.iter().filter(|bar| bar.is_loss()).count(),
            holds: DurationStats::of(past.iter().copied(), ClaimRole::Holds),
            waits: DurationStats::of(past.iter().copied(), ClaimRole::Waits),
            past: past.into_iter().take(MAX_PAST_CLAIMS).collect(),
            reported: lock.reported.clone(),
            complete_since: records.history.complete_since,
            troubles: incidents
                .filter(|incident| is_own(&incident.name))
                .collect(),
            deadlocks: cycles
                .filter(|cycle| cycle.iter().any(|step| is_own(&step.name)))
                .collect(),
            release: release_command(url, name),
        }
    }
}

fn release_command(url: &Url, name: &str) -> String {
    let args: &[&str] = if name.starts_with('-') {
        &["--force", "--", name]
    } else {
        &[name, "--force"]
    };
    text::leasehold(url, "release", args)
}

/// The state of the store, which is part of every streamed event.
#[derive(Debug, Serialize)]
pub struct StoreView<'r> {
    /// Its kind and its address.
    title: String,
    /// The server's clock. Times are Unix milliseconds.
    now: u64,
    /// When the last successful poll finished, and how long it took.
    seen: Option<u64>,
    took: Option<u64>,
    /// In milliseconds, rounded to a tenth.
    round_trip: Option<f64>,
    progress: Option<Progress>,
    down_since: Option<u64>,
    /// The last error of the current outage.
    why: Option<&'r str>,
    /// The start and the end of the latest past outages.
    outages: Vec<[u64; 2]>,
    /// Since when holders have been restoring their locks.
    recovering_since: Option<u64>,
}

impl<'r> StoreView<'r> {
    /// Returns the state at `now`.
    pub fn new(records: &'r Records, title: String, now: Duration) -> StoreView<'r> {
        let recovery = records.tracker.recovery().filter(|it| !it.is_over);
        let last = records.last_poll;
        StoreView {
            title,
            now: millis(now),
            recovering_since: recovery.map(|recovery| millis(recovery.began)),
            seen: last.map(|(time, _)| millis(time.received)),
            took: last.map(|(time, _)| millis(time.received.saturating_sub(time.requested))),
            round_trip: last.map(|(_, rtt)| (rtt.as_secs_f64() * 10_000.0).round() / 10.0),
            progress: records.progress,
            down_since: records.down.as_ref().map(|(since, _)| millis(*since)),
            outages: records.incidents.outages().take(MAX_INCIDENTS).collect(),
            why: records.down.as_ref().map(|(_, reason)| reason.as_str()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::serve::records::SavedState;
    use crate::monitor::fixtures::{claim, lock_with, snapshot};
    use leasehold::Inspection;

    fn lock(name: &str, age: u64, waiters: u64) -> Inspection {
        let new_claim = |serial| claim(1, serial, age * 1000, 0);
        lock_with(
            name,
            vec![new_claim(0)],
            (1..=waiters).map(new_claim).collect(),
        )
    }

    fn records(locks: Vec<Inspection>) -> Records {
        let mut records = Records::new(Duration::from_secs(1), SavedState::default());
        records.update(&snapshot(1_000_000, locks));
        records
    }

    fn names(records: &Records, search: &str, sort: &str) -> String {
        let query = RowQuery {
            search: search.into(),
            sort: sort.into(),
            rows: 100,
        };
        let view = Overview::new(records, &query);
        view.rows
            .iter()
            .map(|row| row.name)
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn locks_with_incidents_sort_first_by_default() {
        let records = records(vec![lock("a", 5, 0), lock("b", 9, 2), lock("c", 1, 12)]);

        for (sort, expected) in [
            ("", "c b a"),
            ("name", "a b c"),
            ("held", "b a c"),
            ("waiting", "c b a"),
        ] {
            assert_eq!(names(&records, "", sort), expected, "{sort}");
        }
        assert_eq!(names(&records, "B", ""), "b");
        assert_eq!(names(&records, "?", "name"), "a b c");
    }

    #[test]
    fn rows_are_limited_but_all_locks_are_counted() {
        let records = records(
            (0..20_000)
                .map(|at| lock(&format!("l{at:05}"), 1, 0))
                .collect(),
        );
        let query = RowQuery {
            search: "l1".into(),
            sort: "name".into(),
            rows: 200,
        };

        let view = Overview::new(&records, &query);

        assert_eq!(
            (view.locks, view.matching, view.rows.len()),
            (20_000, 10_000, 200)
        );
        assert_eq!((view.rows[0].name, view.held), ("l10000", 20_000));
    }

    #[test]
    fn release_command_quotes_name_and_hides_password() {
        let url = &Url::parse("redis://h").unwrap();
        for (name, args) in [
            ("order:1", "order:1 --force"),
            ("it's", "'it'\\''s' --force"),
            ("-x", "--force -- -x"),
        ] {
            let command = format!("leasehold release --url redis://h {args}");
            assert_eq!(release_command(url, name), command);
        }
        assert!(
            !release_command(&Url::parse("redis://:secret@h").unwrap(), "a").contains("secret")
        );
    }
}
