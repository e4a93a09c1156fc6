//! The events of the last hours: each kind of trouble of each lock, with its start and its end.

use super::order::in_order;
use super::past::KEPT;
use crate::output::view::millis;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// The number of troubles of one kind that are kept. Further ones are only counted.
const MOST: usize = 200;

/// A trouble that comes back within this time is the same one.
pub const GAP: Duration = Duration::from_secs(600);

/// Troubles of one kind are one event if less time than this is between them.
const FOLDED: Duration = Duration::from_secs(60);

/// The number of troubles that an event names.
const NAMED: usize = 20;

/// A kind of trouble, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TroubleKind {
    /// The store does not answer.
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
    /// Claims wait, though none holds.
    SlowHandOver,
    /// A claim holds far longer than usual.
    HeldLong,
    /// Many claims wait.
    ManyWait,
    /// A hold ended during a fault of the store, and may have been lost.
    Unknown,
}

impl TroubleKind {
    /// Returns true if version 0.1 can read this kind from a history file.
    pub fn is_in_first_format(self) -> bool {
        use TroubleKind::*;
        matches!(self, StoreDown | Lost | SlowHandOver | HeldLong | ManyWait)
    }

    /// Returns true for the ending of a hold, which is over at once.
    pub fn is_instant(self) -> bool {
        use TroubleKind::*;
        matches!(self, Lost | Crashed | Revoked | Unknown)
    }
}

/// A trouble, as one inspection shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sighting {
    /// Its kind.
    pub kind: TroubleKind,
    /// The lock; empty for the store.
    pub name: String,
    /// When it began.
    pub since: Duration,
    /// A sentence for people.
    pub text: String,
}

/// A trouble that goes on or has ended. Times are milliseconds since 1970.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Trouble {
    /// Its kind.
    pub kind: TroubleKind,
    /// The lock; empty for the store.
    pub name: String,
    /// When it began first.
    pub from: u64,
    /// When it was last seen.
    pub to: u64,
    /// How often it began.
    pub times: u32,
    /// True if the last inspection showed it.
    pub is_now: bool,
    /// A sentence for people, about the last time.
    pub text: String,
    /// How many like troubles it stands for, which are not kept.
    #[serde(default)]
    pub more: u32,
}

/// Like troubles at about the same time.
#[derive(Debug, Serialize)]
pub struct TroubleGroup<'t> {
    /// When the earliest began.
    from: u64,
    /// How many holds have ended, or how many locks have this trouble.
    count: u32,
    /// The latest of them.
    troubles: Vec<&'t Trouble>,
    #[serde(skip)]
    earliest_end: u64,
}

/// The troubles of the last hours.
#[derive(Debug, Default)]
pub struct Troubles {
    all: BTreeMap<(TroubleKind, String), Trouble>,
}

impl Troubles {
    /// Returns the troubles that a file has kept.
    pub fn kept(all: Vec<Trouble>) -> Troubles {
        let mut troubles = Troubles::default();
        for one in all {
            let key = key(one.kind, &one.name, one.from);
            troubles.all.insert(key, Trouble { is_now: false, ..one });
        }
        troubles
    }

    /// Takes all troubles that an inspection shows. Those that it does not show have ended.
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

    /// Takes one trouble.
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
            // Those that still have it are counted again.
            trouble.more = 0;
        }
    }

    /// Returns all troubles: those of now first, then the latest first.
    pub fn sorted(&self) -> Vec<&Trouble> {
        in_order(self.all.values().collect(), |one: &&Trouble| {
            let ended = if one.is_now { u64::MAX } else { one.to };
            ([u64::MAX - ended, one.kind as u64], &one.name)
        })
    }

    /// Returns the start and the end of the outages that are over, the latest first.
    pub fn outages(&self) -> impl Iterator<Item = [u64; 2]> {
        let all = self.all.range(..(TroubleKind::Deadlock, String::new())).rev();
        all.filter(|(_, one)| !one.is_now).map(|(_, one)| [one.from, one.to])
    }

    /// Keeps [`MOST`] troubles of each kind. The last one counts those that were about as old.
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

/// Each outage is a trouble of its own, so that it has a start and a length.
fn key(kind: TroubleKind, name: &str, from: u64) -> (TroubleKind, String) {
    (kind, if kind == TroubleKind::StoreDown { from.to_string() } else { name.into() })
}

impl Trouble {
    /// Returns why a hold ended, which is the text up to its holder.
    fn cause(&self) -> Option<&str> {
        self.text.split_once(';').filter(|_| self.kind.is_instant()).map(|(cause, _)| cause)
    }

    fn count(&self) -> u32 {
        self.more + if self.kind.is_instant() { self.times } else { 1 }
    }
}

/// Folds troubles in the order of [`Troubles::sorted`] into groups.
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
