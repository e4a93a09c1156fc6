//! The incidents of the last hours, by kind and lock, each with its start and its end.

use super::order::in_order;
use super::past::KEPT;
use crate::output::view::millis;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// Further incidents of a kind are only counted.
const MOST: usize = 200;

/// An incident that recurs within this time counts as the same one.
pub const GAP: Duration = Duration::from_secs(600);

/// Similar incidents form one group if they are less than this far apart.
const FOLDED: Duration = Duration::from_secs(60);

const NAMED: usize = 20;

/// A kind of incident, the most severe first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TroubleKind {
    /// The store is unreachable.
    StoreDown,
    /// Processes wait for each other's locks.
    Deadlock,
    /// A hold ended without a release.
    Lost,
    /// A holder crashed, was killed or hung.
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
}

impl TroubleKind {
    /// Returns true if version 0.1 can read this kind from a history file.
    pub fn is_in_first_format(self) -> bool {
        use TroubleKind::*;
        matches!(self, StoreDown | Lost | SlowHandOver | HeldLong | ManyWait)
    }

    /// Returns true for the ending of a hold, which has no duration.
    pub fn is_instant(self) -> bool {
        use TroubleKind::*;
        matches!(self, Lost | Crashed | Revoked | Unknown)
    }
}

/// An incident as one poll shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sighting {
    /// Its kind.
    pub kind: TroubleKind,
    /// The lock; empty for the store.
    pub name: String,
    /// When it began.
    pub since: Duration,
    /// The message for the dashboard.
    pub text: String,
}

/// An incident, ongoing or ended. Times are Unix milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trouble {
    /// Its kind.
    pub kind: TroubleKind,
    /// The lock; empty for the store.
    pub name: String,
    /// When it first began.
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
pub struct TroubleGroup<'t> {
    /// When the earliest began.
    from: u64,
    /// The number of ended holds, or of affected locks.
    count: u32,
    /// The latest incidents, at most [`MAX_LISTED`].
    troubles: Vec<&'t Trouble>,
    #[serde(skip)]
    earliest_end: u64,
}

/// The incidents of the last hours.
#[derive(Debug, Default)]
pub struct Troubles {
    all: BTreeMap<(TroubleKind, String), Trouble>,
}

impl Troubles {
    /// Restores the incidents of a history file.
    pub fn kept(all: Vec<Trouble>) -> Troubles {
        let mut troubles = Troubles::default();
        for one in all {
            let key = key(one.kind, &one.name, one.from);
            troubles.all.insert(key, Trouble { is_now: false, ..one });
        }
        troubles
    }

    /// Records all incidents that a poll shows. Those that it does not show have ended.
    pub fn update(&mut self, now: Duration, seen: Vec<Sighting>) {
        seen.into_iter().for_each(|sighting| self.note(now, sighting));
        let (at, oldest) = (millis(now), millis(now.saturating_sub(KEPT)));
        self.all.retain(|_, trouble| {
            let has_ended = trouble.is_now && trouble.to != at;
            trouble.is_now &= !has_ended;
            if has_ended && trouble.kind == TroubleKind::StoreDown {
                trouble.to = at;
            }
            trouble.to >= oldest
        });
        self.drop_surplus();
    }

    /// Records one observation.
    pub fn note(&mut self, now: Duration, sighting: Sighting) {
        let Sighting { kind, name, since, text } = sighting;
        let (at, from) = (millis(if kind.is_instant() { since } else { now }), millis(since));
        let trouble = self.all.entry(key(kind, &name, from)).or_insert_with(|| Trouble {
            kind,
            name,
            from,
            to: at,
            times: 0,
            is_now: false,
            text: String::new(),
            more: 0,
        });
        if !trouble.is_now && at.saturating_sub(trouble.to) > millis(GAP) {
            (trouble.from, trouble.times, trouble.more) = (from, 0, 0);
        }
        trouble.times += u32::from(!trouble.is_now);
        (trouble.to, trouble.text, trouble.is_now) = (at, text, !kind.is_instant());
        if trouble.is_now {
            // `evict_excess` counts the locks that are still affected again.
            trouble.more = 0;
        }
    }

    /// Returns all incidents: the ongoing ones first, then the latest first.
    pub fn sorted(&self) -> Vec<&Trouble> {
        in_order(self.all.values().collect(), |one: &&Trouble| {
            let ended = if one.is_now { u64::MAX } else { one.to };
            ([u64::MAX - ended, one.kind as u64], &one.name)
        })
    }

    /// Returns the start and the end of each past outage, the latest first.
    pub fn outages(&self) -> impl Iterator<Item = [u64; 2]> {
        let all = self.all.range(..(TroubleKind::Deadlock, String::new())).rev();
        all.filter(|(_, one)| !one.is_now).map(|(_, one)| [one.from, one.to])
    }

    /// Keeps [`MAX_PER_KIND`] of each kind. The last one kept counts evicted ones of similar age.
    fn drop_surplus(&mut self) {
        if self.all.len() <= MOST {
            return;
        }
        let mut kinds: BTreeMap<TroubleKind, (usize, &Trouble, u32)> = BTreeMap::new();
        let mut surplus = Vec::new();
        for one in self.sorted() {
            let (kept, last, more) = kinds.entry(one.kind).or_insert((0, one, 0));
            if *kept < MOST {
                (*kept, *last) = (*kept + 1, one);
                continue;
            }
            surplus.push(key(one.kind, &one.name, one.from));
            if one.is_now == last.is_now && one.to + millis(FOLDED) > last.to {
                *more += one.count();
            }
        }
        let counted: Vec<_> = kinds
            .into_values()
            .map(|(_, last, more)| (key(last.kind, &last.name, last.from), more))
            .collect();
        for (key, more) in counted {
            self.all.entry(key).and_modify(|last| last.more += more);
        }
        surplus.iter().for_each(|key| drop(self.all.remove(key)));
    }
}

/// Each outage is a separate incident, so that it has its own start and duration.
fn key(kind: TroubleKind, name: &str, from: u64) -> (TroubleKind, String) {
    (kind, if kind == TroubleKind::StoreDown { from.to_string() } else { name.into() })
}

impl Trouble {
    /// Returns why a hold ended: the part of the message before the holder.
    fn cause(&self) -> Option<&str> {
        self.text.split_once(';').filter(|_| self.kind.is_instant()).map(|(cause, _)| cause)
    }

    fn count(&self) -> u32 {
        self.more + if self.kind.is_instant() { self.times } else { 1 }
    }
}

/// Groups incidents, which must be in the order of [`Incidents::sorted`].
pub fn grouped<'t>(troubles: &[&'t Trouble]) -> Vec<TroubleGroup<'t>> {
    let mut groups: Vec<TroubleGroup> = Vec::new();
    for &one in troubles {
        let is_like = |group: &&mut TroubleGroup| {
            let first = group.troubles[0];
            (first.kind, first.is_now, first.cause()) == (one.kind, one.is_now, one.cause())
                && one.kind != TroubleKind::StoreDown
                && one.to + millis(FOLDED) > group.earliest_end
        };
        match groups.iter_mut().rev().find(is_like) {
            Some(group) => {
                group.count += one.count();
                (group.from, group.earliest_end) = (group.from.min(one.from), one.to);
                group.troubles.extend((group.troubles.len() < NAMED).then_some(one));
            }
            None => groups.push(TroubleGroup {
                from: one.from,
                count: one.count(),
                troubles: vec![one],
                earliest_end: one.to,
            }),
        }
    }
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sighting(kind: TroubleKind, name: &str, since: u64) -> Sighting {
        let (name, since) = (name.to_owned(), Duration::from_secs(since));
        Sighting { kind, name, since, text: format!("since {since:?}") }
    }

    fn seconds(at: u64) -> Duration {
        Duration::from_secs(at)
    }

    #[test]
    fn a_trouble_goes_on_until_an_inspection_does_not_show_it() {
        let mut troubles = Troubles::default();
        for at in [100, 101, 102] {
            troubles.update(seconds(at), vec![sighting(TroubleKind::ManyWait, "a", 90)]);
        }
        let shown = |troubles: &Troubles| {
            let all = troubles.sorted();
            all.iter().map(|one| (one.from, one.to, one.times, one.is_now)).collect::<Vec<_>>()
        };
        assert_eq!(shown(&troubles), [(90_000, 102_000, 1, true)]);

        troubles.update(seconds(103), Vec::new());
        assert_eq!(shown(&troubles), [(90_000, 102_000, 1, false)]);
        troubles.update(seconds(200), vec![sighting(TroubleKind::ManyWait, "a", 199)]);
        assert_eq!(shown(&troubles), [(90_000, 200_000, 2, true)]);
        troubles.update(seconds(201), Vec::new());
        troubles.update(seconds(2000), vec![sighting(TroubleKind::ManyWait, "a", 1999)]);
        assert_eq!(shown(&troubles), [(1_999_000, 2_000_000, 1, true)]);
    }

    #[test]
    fn each_lost_lease_counts_and_what_goes_on_comes_first() {
        let mut troubles = Troubles::default();
        for at in [100, 101] {
            troubles.note(seconds(at), sighting(TroubleKind::Lost, "a", at));
        }
        troubles.update(seconds(101), vec![sighting(TroubleKind::HeldLong, "b", 1)]);

        let all = troubles.sorted();
        assert_eq!((all[0].kind, all[0].is_now), (TroubleKind::HeldLong, true));
        assert_eq!((all[1].kind, all[1].times, all[1].is_now), (TroubleKind::Lost, 2, false));
    }

    #[test]
    fn thousands_of_like_troubles_are_one_group_and_displace_no_other() {
        let mut troubles = Troubles::default();
        troubles.note(seconds(90), sighting(TroubleKind::StoreDown, "", 80));
        let many = |kind| (0..3000).map(move |at| sighting(kind, &format!("order:{at}"), 100));
        troubles.update(seconds(100), many(TroubleKind::Lost).collect());
        for at in [101, 102] {
            troubles.update(seconds(at), many(TroubleKind::ManyWait).collect());
        }

        let groups = grouped(&troubles.sorted());

        let found: Vec<_> = groups.iter().map(|it| (it.troubles[0].kind, it.count)).collect();
        use TroubleKind::*;
        assert_eq!(found, [(ManyWait, 3000), (StoreDown, 1), (Lost, 3000)]);
    }

    #[test]
    fn each_outage_has_its_own_start_and_end() {
        let mut troubles = Troubles::default();
        for start in [100, 130] {
            troubles.note(seconds(start + 2), sighting(TroubleKind::StoreDown, "", start));
            troubles.update(seconds(start + 11), Vec::new());
        }

        let found: Vec<_> = troubles.sorted().iter().map(|one| (one.from, one.to)).collect();
        assert_eq!(found, [(130_000, 141_000), (100_000, 111_000)]);
    }

    #[test]
    fn troubles_are_bounded_in_number_and_age() {
        let mut troubles = Troubles::default();
        for at in 4000..5000 {
            let lost = sighting(TroubleKind::Lost, &format!("order:{at}"), at);
            troubles.note(seconds(at), lost);
            troubles.update(seconds(at), Vec::new());
        }
        assert!(troubles.all.len() <= MOST, "{}", troubles.all.len());
        troubles.update(seconds(5000) + KEPT, Vec::new());
        assert_eq!(troubles.all.len(), 0);
    }
}
