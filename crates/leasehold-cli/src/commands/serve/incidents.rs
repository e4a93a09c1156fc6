//! The incidents of the last hours, by kind and lock, each with its start and its end.
//!
//! Each poll of `leasehold serve` yields *observations*, such as a long queue. Those of one kind,
//! lock and cause merge into an *incident*, which lasts while polls show it, and counts its prompt
//! recurrences. The dashboard's list of events shows similar incidents as one group.

use super::history::MAX_AGE;
use super::order::sorted_by;
use crate::output::view::millis;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How many incidents of one kind are kept. Further ones are only counted, in `Incident::more`.
const MAX_PER_KIND: usize = 200;

/// An incident that recurs within this time counts as the same one.
pub const MAX_GAP: Duration = Duration::from_mins(10);

/// Similar incidents form one group if they are less than this far apart.
const MAX_GROUP_GAP: Duration = Duration::from_mins(1);

const MAX_LISTED: usize = 20;

/// A kind of incident, the most severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IncidentKind {
    /// The store is unreachable.
    StoreDown,
    /// Processes wait for each other's locks.
    Deadlock,
    /// A wait has failed, since it was in a deadlock.
    DeadlockVictim,
    /// A Redis primary grants no lock, because its replicas are silent.
    ReplicaStall,
    /// The store has lost data, or may have, and holders restore their locks.
    Recovery,
    /// A hold ended without a release.
    Lost,
    /// A holder crashed, was killed, hung or reached `--max-runtime`.
    Crashed,
    /// An operator force-released a lock.
    Revoked,
    /// A holder has stopped renewing its lease.
    NotRenewing,
    /// The lock has waiters but no holder.
    SlowHandOver,
    /// A hold lasts far longer than usual.
    HeldLong,
    /// The queue is long.
    ManyWait,
    /// A hold ended during a store failure, and may have been lost.
    Unknown,
    /// A signal terminated a `leasehold run`, which released its locks.
    Terminated,
}

impl IncidentKind {
    /// Returns true if each occurrence is a separate incident, with its own duration.
    fn is_separate(self) -> bool {
        matches!(self, IncidentKind::StoreDown | IncidentKind::Recovery)
    }

    /// Returns true for the ending of a hold, which has no duration.
    pub fn is_instant(self) -> bool {
        use IncidentKind::*;
        matches!(
            self,
            DeadlockVictim | Lost | Crashed | Revoked | Unknown | Terminated
        )
    }
}

/// An incident as one poll shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Observation {
    /// Its kind.
    pub kind: IncidentKind,
    /// The lock; empty for the store.
    pub name: String,
    /// When it began.
    pub since: Duration,
    /// The message for the dashboard.
    pub text: String,
}

/// An incident, ongoing or ended. Times are Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incident {
    /// Its kind.
    pub kind: IncidentKind,
    /// The lock; empty for the store.
    pub name: String,
    /// When the first hold ended or, for a problem that lasts, when its latest occurrence began.
    pub from: u64,
    /// When it was last seen.
    pub to: u64,
    /// How often it occurred.
    pub times: u32,
    /// True if the last poll showed it.
    pub is_now: bool,
    /// The message of its latest occurrence.
    pub text: String,
    /// The number of similar incidents that were evicted and are counted here.
    #[serde(default)]
    pub more: u32,
}

/// Similar incidents at about the same time, which the dashboard shows as one event.
#[derive(Debug, Serialize)]
pub struct IncidentGroup<'t> {
    /// When the earliest began.
    from: u64,
    /// The number of affected locks.
    count: u32,
    /// The latest incidents, at most [`MAX_LISTED`]. The dashboard's scripts call them *troubles*.
    troubles: Vec<&'t Incident>,
    /// The end of the incident that was added last, from which the gap to the next is measured.
    #[serde(skip)]
    earliest_end: u64,
    /// The locks that `count` includes.
    #[serde(skip)]
    names: BTreeSet<&'t str>,
}

/// The incidents of the last hours.
#[derive(Debug, Default)]
pub struct Incidents {
    entries: BTreeMap<IncidentKey, Incident>,
}

/// The kind, the lock, the start and the subject of an incident.
type IncidentKey = (IncidentKind, String, u64, String);

impl Incidents {
    /// Restores the incidents of a history file.
    pub fn from_saved(saved: Vec<Incident>) -> Incidents {
        let mut incidents = Incidents::default();
        for item in saved {
            let key = item.key();
            incidents.entries.insert(
                key,
                Incident {
                    is_now: false,
                    ..item
                },
            );
        }
        incidents
    }

    /// Records all incidents that a poll shows. Those that it does not show have ended.
    pub fn update(&mut self, now: Duration, observed: Vec<Observation>) {
        observed
            .into_iter()
            .for_each(|observation| self.record(now, observation));

        let at = millis(now);
        let oldest = millis(now.saturating_sub(MAX_AGE));
        self.entries.retain(|_, entry| {
            // `record` has just set `to` for each incident that this poll shows.
            let has_ended = entry.is_now && entry.to != at;
            entry.is_now &= !has_ended;

            // An outage lasts until this first successful poll, not until the last failed one.
            if has_ended && entry.kind == IncidentKind::StoreDown {
                entry.to = at;
            }
            entry.to >= oldest
        });

        self.evict_excess();
    }

    /// Ends the incidents of one kind, even if the last poll has shown them.
    pub fn end_all(&mut self, kind: IncidentKind) {
        let entries = self.entries.values_mut().filter(|entry| entry.kind == kind);
        entries.for_each(|entry| entry.is_now = false);
    }

    /// Records one observation.
    pub fn record(&mut self, now: Duration, observation: Observation) {
        let Observation {
            kind,
            name,
            since,
            text,
        } = observation;

        let at = millis(if kind.is_instant() { since } else { now });
        let from = millis(since);
        let mut incident = Incident {
            kind,
            name,
            from,
            to: at,
            times: 1,
            is_now: !kind.is_instant(),
            text,
            more: 0,
        };

        if let Some(earlier) = self.remove_predecessor(&incident) {
            incident.continue_from(&earlier);
        }
        self.entries.insert(incident.key(), incident);
    }

    /// Removes and returns the incident that `next` continues or repeats.
    fn remove_predecessor(&mut self, next: &Incident) -> Option<Incident> {
        let is_predecessor = |item: &&Incident| {
            if next.kind.is_separate() {
                return item.from == next.from;
            }
            item.subject() == next.subject()
                && (item.is_now || item.to + millis(MAX_GAP) >= next.to)
        };

        let bound = |from| (next.kind, next.name.clone(), from, String::new());
        let same_lock = self.entries.range(bound(0)..bound(u64::MAX));
        let key = same_lock.map(|(_, item)| item).rfind(is_predecessor)?.key();
        self.entries.remove(&key)
    }

    /// Returns all incidents: the ongoing ones first, then the latest first.
    pub fn sorted(&self) -> Vec<&Incident> {
        sorted_by(self.entries.values().collect(), |item: &&Incident| {
            let ended = if item.is_now { u64::MAX } else { item.to };
            // The sort is ascending, so the subtraction puts the latest first.
            ([u64::MAX - ended, item.kind as u64], &item.name)
        })
    }

    /// Returns the start and the end of each past outage, the latest first.
    pub fn outages(&self) -> impl Iterator<Item = [u64; 2]> {
        // `StoreDown` is the only kind that sorts before `Deadlock`.
        let outages = self
            .entries
            .range(..(IncidentKind::Deadlock, String::new(), 0, String::new()))
            .rev();
        outages
            .filter(|(_, item)| !item.is_now)
            .map(|(_, item)| [item.from, item.to])
    }

    /// Keeps the first [`MAX_PER_KIND`] of each kind, in the order of `sorted`. Evicted incidents
    /// that ended close to the last kept one are added to its `more`, so that its group has the
    /// full count.
    fn evict_excess(&mut self) {
        if self.entries.len() <= MAX_PER_KIND {
            return;
        }

        // For each kind: how many are kept, the last of those, and the count to add to it.
        let mut kinds: BTreeMap<IncidentKind, (usize, &Incident, u32)> = BTreeMap::new();
        let mut excess = Vec::new();
        for item in self.sorted() {
            let (kept, last, omitted) = kinds.entry(item.kind).or_insert((0, item, 0));
            if *kept < MAX_PER_KIND {
                *kept += 1;
                *last = item;
                continue;
            }

            excess.push(item.key());
            if item.is_similar(last) && item.to + millis(MAX_GROUP_GAP) > last.to {
                *omitted += 1 + item.more;
            }
        }

        let counts: Vec<_> = kinds
            .into_values()
            .map(|(_, last, omitted)| (last.key(), omitted))
            .collect();
        for (key, omitted) in counts {
            self.entries
                .entry(key)
                .and_modify(|last| last.more += omitted);
        }

        excess.iter().for_each(|key| drop(self.entries.remove(key)));
    }
}

impl Incident {
    fn key(&self) -> IncidentKey {
        let subject = self.subject().unwrap_or_default();
        (self.kind, self.name.clone(), self.from, subject.into())
    }

    /// Returns what tells incidents of one kind and lock apart: the cause, or a deadlock's cycle.
    fn subject(&self) -> Option<&str> {
        if self.kind == IncidentKind::Deadlock {
            return Some(&self.text);
        }
        self.cause()
    }

    /// Returns why a hold ended: the part of the message before the holder.
    fn cause(&self) -> Option<&str> {
        if !self.kind.is_instant() {
            return None;
        }
        self.text.split_once(';').map(|(cause, _)| cause)
    }

    fn is_similar(&self, other: &Incident) -> bool {
        (self.kind, self.is_now, self.cause()) == (other.kind, other.is_now, other.cause())
    }

    /// Takes over the start and the counts of the incident that this one continues or repeats.
    fn continue_from(&mut self, earlier: &Incident) {
        if self.kind.is_instant() {
            // A notice can report an ending after a later one was recorded.
            if self.to < earlier.to {
                self.text.clone_from(&earlier.text);
            }
            self.from = self.from.min(earlier.from);
            self.to = self.to.max(earlier.to);
            self.times += earlier.times;
            self.more = earlier.more;
            return;
        }

        // `more` stays zero: each poll shows the evicted ongoing incidents again, and
        // `evict_excess` then counts them again.
        let has_recurred = !earlier.is_now && self.from > earlier.to;
        self.times = earlier.times + u32::from(has_recurred);
        if !has_recurred {
            self.from = earlier.from;
        }
    }
}

/// Groups incidents, which must be in the order of [`Incidents::sorted`].
pub fn group_similar<'t>(incidents: &[&'t Incident]) -> Vec<IncidentGroup<'t>> {
    let mut groups: Vec<IncidentGroup> = Vec::new();
    for &item in incidents {
        let is_similar = |group: &&mut IncidentGroup| {
            item.is_similar(group.troubles[0])
                && !item.kind.is_separate()
                && item.to + millis(MAX_GROUP_GAP) > group.earliest_end
        };

        match groups.iter_mut().rev().find(is_similar) {
            Some(group) => {
                group.count += u32::from(group.names.insert(&item.name)) + item.more;
                group.from = group.from.min(item.from);
                group.earliest_end = item.to;
                group
                    .troubles
                    .extend((group.troubles.len() < MAX_LISTED).then_some(item));
            }
            None => groups.push(IncidentGroup {
                from: item.from,
                count: 1 + item.more,
                names: BTreeSet::from([item.name.as_str()]),
                troubles: vec![item],
                earliest_end: item.to,
            }),
        }
    }

    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observed(kind: IncidentKind, name: &str, since: u64) -> Observation {
        let name = name.to_owned();
        let since = Duration::from_secs(since);
        Observation {
            kind,
            name,
            since,
            text: format!("since {since:?}"),
        }
    }

    fn secs(at: u64) -> Duration {
        Duration::from_secs(at)
    }

    #[test]
    fn ending_that_is_reported_late_keeps_the_latest_text() {
        let mut incidents = Incidents::default();

        for since in [99, 98] {
            incidents.record(secs(100), observed(IncidentKind::Revoked, "a", since));
        }

        let incident = incidents.sorted()[0];
        assert_eq!((incident.times, &*incident.text), (2, "since 99s"));
    }

    #[test]
    fn incident_lasts_until_poll_no_longer_shows_it() {
        let mut incidents = Incidents::default();
        for at in [100, 101, 102] {
            incidents.update(secs(at), vec![observed(IncidentKind::ManyWait, "a", 90)]);
        }
        let summary = |incidents: &Incidents| {
            let all = incidents.sorted();
            all.iter()
                .map(|item| (item.from, item.to, item.times, item.is_now))
                .collect::<Vec<_>>()
        };
        assert_eq!(summary(&incidents), [(90_000, 102_000, 1, true)]);

        incidents.update(secs(103), Vec::new());
        assert_eq!(summary(&incidents), [(90_000, 102_000, 1, false)]);
        incidents.update(secs(200), vec![observed(IncidentKind::ManyWait, "a", 199)]);
        assert_eq!(summary(&incidents), [(199_000, 200_000, 2, true)]);
        incidents.update(secs(201), Vec::new());
        incidents.update(
            secs(2000),
            vec![observed(IncidentKind::ManyWait, "a", 1999)],
        );
        assert_eq!(
            summary(&incidents),
            [
                (1_999_000, 2_000_000, 1, true),
                (199_000, 200_000, 2, false)
            ]
        );
    }

    #[test]
    fn loss_keeps_earlier_ones_of_another_time_or_cause() {
        let mut incidents = Incidents::default();
        for (at, cause) in [
            (100, "expired"),
            (800, "expired"),
            (810, "flushed"),
            (820, "expired"),
        ] {
            let text = format!("{cause}; holder: {at}");
            incidents.record(
                secs(at),
                Observation {
                    text,
                    ..observed(IncidentKind::Lost, "a", at)
                },
            );
        }

        let restored = Incidents::from_saved(incidents.sorted().into_iter().cloned().collect());

        let all = restored.sorted();
        let found = Vec::from_iter(
            all.iter()
                .map(|item| (item.from, item.times, item.text.as_str())),
        );
        assert_eq!(
            found,
            [
                (800_000, 2, "expired; holder: 820"),
                (810_000, 1, "flushed; holder: 810"),
                (100_000, 1, "expired; holder: 100"),
            ]
        );
    }

    #[test]
    fn deadlock_starts_anew_only_after_it_was_resolved() {
        let deadlock = |since| {
            vec![Observation {
                text: "a → b → a".into(),
                ..observed(IncidentKind::Deadlock, "a", since)
            }]
        };
        let after_restart = |since| {
            let mut before = Incidents::default();
            before.update(secs(100), deadlock(90));
            let mut incidents = Incidents::from_saved(vec![before.sorted()[0].clone()]);
            incidents.update(secs(200), deadlock(since));
            Vec::from_iter(
                incidents
                    .sorted()
                    .iter()
                    .map(|item| (item.from, item.times)),
            )
        };

        assert_eq!(after_restart(90), [(90_000, 1)]);
        assert_eq!(after_restart(190), [(190_000, 2)]);
    }

    #[test]
    fn each_loss_counts_and_ongoing_incidents_sort_first() {
        let mut incidents = Incidents::default();
        for at in [100, 101] {
            incidents.record(secs(at), observed(IncidentKind::Lost, "a", at));
        }
        incidents.update(secs(101), vec![observed(IncidentKind::HeldLong, "b", 1)]);

        let all = incidents.sorted();
        assert_eq!((all[0].kind, all[0].is_now), (IncidentKind::HeldLong, true));
        assert_eq!(
            (all[1].kind, all[1].times, all[1].is_now),
            (IncidentKind::Lost, 2, false)
        );
    }

    #[test]
    fn similar_incidents_are_grouped_and_evict_no_others() {
        let mut incidents = Incidents::default();
        incidents.record(secs(90), observed(IncidentKind::StoreDown, "", 80));
        let many = |kind| (0..3000).map(move |at| observed(kind, &format!("order:{at}"), 100));
        incidents.update(secs(100), many(IncidentKind::Lost).collect());
        for at in [101, 102] {
            incidents.update(secs(at), many(IncidentKind::ManyWait).collect());
        }

        let groups = group_similar(&incidents.sorted());

        let found: Vec<_> = groups
            .iter()
            .map(|group| (group.troubles[0].kind, group.count))
            .collect();
        use IncidentKind::*;
        assert_eq!(found, [(ManyWait, 3000), (StoreDown, 1), (Lost, 3000)]);
    }

    #[test]
    fn each_outage_has_its_own_start_and_end() {
        let mut incidents = Incidents::default();
        for start in [100, 130] {
            incidents.record(
                secs(start + 2),
                observed(IncidentKind::StoreDown, "", start),
            );
            incidents.update(secs(start + 11), Vec::new());
        }

        let found: Vec<_> = incidents
            .sorted()
            .iter()
            .map(|item| (item.from, item.to))
            .collect();
        assert_eq!(found, [(130_000, 141_000), (100_000, 111_000)]);
    }

    #[test]
    fn incidents_are_bounded_in_number_and_age() {
        let mut incidents = Incidents::default();
        for at in 4000..5000 {
            let lost = observed(IncidentKind::Lost, &format!("order:{at}"), at);
            incidents.record(secs(at), lost);
            incidents.update(secs(at), Vec::new());
        }
        assert!(
            incidents.entries.len() <= MAX_PER_KIND,
            "{}",
            incidents.entries.len()
        );
        incidents.update(secs(5000) + MAX_AGE, Vec::new());
        assert_eq!(incidents.entries.len(), 0);
    }
}
