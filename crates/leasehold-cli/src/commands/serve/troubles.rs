//! What went wrong lately: each kind of trouble of each lock, with its begin and its end.

use super::order::in_order;
use super::past::KEPT;
use crate::output::view::millis;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::time::Duration;

/// The number of troubles that are kept.
const MOST: usize = 1000;

/// A trouble that comes back within this time is the same one.
const GAP: Duration = Duration::from_secs(600);

/// A kind of trouble, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TroubleKind {
    /// The store does not answer.
    StoreDown,
    /// A lease ran out.
    Lost,
    /// Claims wait, though none holds.
    SlowHandOver,
    /// A claim holds far longer than usual.
    HeldLong,
    /// Many claims wait.
    ManyWait,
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
}

/// The troubles of the last hours.
#[derive(Debug, Default)]
pub struct Troubles {
    all: HashMap<(TroubleKind, String), Trouble>,
}

impl Troubles {
    /// Returns the troubles that a file has kept.
    pub fn kept(all: Vec<Trouble>) -> Troubles {
        let ended = all.into_iter().map(|trouble| Trouble { is_now: false, ..trouble });
        Troubles { all: ended.map(|one| ((one.kind, one.name.clone()), one)).collect() }
    }

    /// Takes all troubles that an inspection shows. Those that it does not show have ended.
    pub fn update(&mut self, now: Duration, seen: Vec<Sighting>) {
        seen.into_iter().take(MOST).for_each(|sighting| self.note(now, sighting));
        let (at, oldest) = (millis(now), millis(now.saturating_sub(KEPT)));
        self.all.retain(|_, trouble| {
            trouble.is_now &= trouble.to == at;
            trouble.to >= oldest
        });
        while self.all.len() > MOST {
            let oldest = self.all.iter().min_by_key(|(_, trouble)| trouble.to);
            let oldest = oldest.map(|(key, _)| key.clone());
            oldest.and_then(|key| self.all.remove(&key));
        }
    }

    /// Takes one trouble. A lost lease is over at once.
    pub fn note(&mut self, now: Duration, sighting: Sighting) {
        let Sighting { kind, name, since, text } = sighting;
        let (at, from) = (millis(now), millis(since));
        let trouble = self.all.entry((kind, name.clone())).or_insert_with(|| Trouble {
            kind,
            name,
            from,
            to: at,
            times: 0,
            is_now: false,
            text: String::new(),
        });
        if !trouble.is_now && at.saturating_sub(trouble.to) > millis(GAP) {
            (trouble.from, trouble.times) = (from, 0);
        }
        trouble.times += u32::from(!trouble.is_now);
        (trouble.to, trouble.text) = (at, text);
        trouble.is_now = kind != TroubleKind::Lost;
    }

    /// Returns all troubles: those of now first, then the latest first.
    pub fn sorted(&self) -> Vec<&Trouble> {
        in_order(self.all.values().collect(), |one: &&Trouble| {
            let ended = if one.is_now { u64::MAX } else { one.to };
            ([u64::MAX - ended, one.kind as u64], &one.name)
        })
    }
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
    fn troubles_are_bounded_in_number_and_age() {
        let mut troubles = Troubles::default();
        for at in 0..5000 {
            let lost = sighting(TroubleKind::Lost, &format!("order:{at}"), at);
            troubles.note(seconds(at), lost);
            troubles.update(seconds(at), Vec::new());
        }
        assert!(troubles.all.len() <= MOST, "{}", troubles.all.len());
        troubles.update(seconds(5000) + KEPT, Vec::new());
        assert_eq!(troubles.all.len(), 0);
    }
}
