//! The holds and waits that have ended in the last hours, in bounded memory.

use super::bars::ClaimBar;
use super::order::in_order;
use crate::monitor::{ClaimRole, EndedClaim, Ending};
use crate::output::view::millis;
use serde::Serialize;
use std::collections::{HashMap, VecDeque};
use std::time::Duration;

/// How long a bar is kept, if there is room.
pub const KEPT: Duration = Duration::from_secs(24 * 3600);

/// The number of bars of all locks together. Each takes about 400 bytes.
const MOST_BARS: usize = 40_000;

/// The least and the largest number of bars of one lock.
const SHARE: [usize; 2] = [4, 400];

/// The number of locks that have bars.
const MOST_LOCKS: usize = 10_000;

/// The bars of all locks, by the locks' names, each with the oldest first.
#[derive(Debug, Default)]
pub struct Past {
    locks: HashMap<String, VecDeque<ClaimBar>>,
}

/// How long the claims of a lock usually hold it or wait for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct UsualTime {
    /// The number of claims that this is computed from.
    pub count: usize,
    /// Half of them took less, in milliseconds.
    pub median: u64,
    /// 99 % of them took less, in milliseconds.
    pub p99: u64,
}

impl Past {
    /// Returns the past that a file has kept.
    pub fn kept(locks: HashMap<String, VecDeque<ClaimBar>>) -> Past {
        Past { locks }
    }

    /// Adds claims that have ended.
    pub fn add(&mut self, ended: &[EndedClaim]) {
        for one in ended {
            self.push(one.resource.to_string(), ClaimBar::of_ended(one));
        }
        // A service may use each name once, so names come and go.
        if self.locks.len() > MOST_LOCKS + MOST_LOCKS / 4 {
            self.forget_oldest_locks();
        }
    }

    /// Adds the newest bar of a lock.
    pub fn push(&mut self, name: String, bar: ClaimBar) {
        let share = self.share();
        let bars = self.locks.entry(name).or_default();
        bars.push_back(bar);
        shorten(bars, share);
    }

    /// Corrects the ending of holds that did not count as losses. Of each claim, `ending` gets only
    /// the newest hold. Returns the corrected bars, each with its lock.
    pub fn amend(
        &mut self,
        ending: &dyn Fn(&ClaimBar) -> Option<Ending>,
    ) -> Vec<(String, ClaimBar)> {
        let mut amended = Vec::new();
        for (name, bars) in &mut self.locks {
            let mut done = Vec::new();
            for bar in bars.iter_mut().rev().filter(|bar| bar.role == ClaimRole::Holds) {
                let Some(ending) = ending(bar).filter(|_| !done.contains(&bar.claim)) else {
                    continue;
                };
                done.push(bar.claim.clone());
                if !bar.is_loss() {
                    bar.set_ending(ending);
                    amended.push((name.clone(), bar.clone()));
                }
            }
        }
        amended
    }

    /// Forgets the bars that ended too long ago.
    pub fn forget_old(&mut self, now: Duration) {
        let (oldest, share) = (millis(now.saturating_sub(KEPT)), self.share());
        self.locks.retain(|_, bars| {
            while bars.front().is_some_and(|bar| bar.to.unwrap_or_default() < oldest) {
                bars.pop_front();
            }
            shorten(bars, share);
            !bars.is_empty()
        });
    }

    /// Returns the bars of all locks.
    pub fn all(&self) -> &HashMap<String, VecDeque<ClaimBar>> {
        &self.locks
    }

    /// Returns the bars of one lock, the newest first.
    pub fn of(&self, name: &str) -> impl Iterator<Item = &ClaimBar> {
        self.locks.get(name).into_iter().flatten().rev()
    }

    /// Returns how long claims usually have this role. `None` if none has ended.
    pub fn usual(&self, name: &str, role: ClaimRole) -> Option<UsualTime> {
        let bars = self.of(name).filter(|bar| bar.role == role);
        let mut times: Vec<u64> = bars.map(ClaimBar::lasted).collect();
        times.sort_unstable();
        let at = |per_cent: usize| times.get((times.len() * per_cent).div_ceil(100).max(1) - 1);
        Some(UsualTime { count: times.len(), median: *at(50)?, p99: *at(99)? })
    }

    /// Returns how many bars one lock may have, so that a busy lock takes none from the others.
    fn share(&self) -> usize {
        (MOST_BARS / self.locks.len().max(1)).clamp(SHARE[0], SHARE[1])
    }

    fn forget_oldest_locks(&mut self) {
        let end = |bars: &VecDeque<ClaimBar>| bars.back().and_then(|bar| bar.to);
        let ends = self.locks.iter().map(|(name, bars)| (end(bars).unwrap_or_default(), name));
        let oldest_first = in_order(ends.collect(), |&(end, name)| ([end, 0], name));
        let surplus = oldest_first.len().saturating_sub(MOST_LOCKS);
        let gone: Vec<String> =
            oldest_first[..surplus].iter().map(|(_, name)| (*name).clone()).collect();
        for name in gone {
            self.locks.remove(&name);
        }
    }
}

/// Removes the oldest bars beyond `share`. Losses stay longer, up to half of the share.
fn shorten(bars: &mut VecDeque<ClaimBar>, share: usize) {
    while bars.len() > share {
        let ordinary = bars.iter().position(|bar| !bar.is_loss());
        bars.remove(ordinary.filter(|&at| at < share / 2).unwrap_or(0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::{ClaimEnd, History, Snapshot, SnapshotTime};
    use leasehold::{ClaimId, ClaimInfo, Inspection, ResourceName};

    /// Returns a hold of `name` that lasted from second `from` to second `to`.
    fn hold(name: &str, from: u64, to: u64) -> EndedClaim {
        let at = |seconds| {
            let at = Duration::from_secs(seconds);
            Snapshot { when: SnapshotTime { requested: at, answered: at }, ..Snapshot::default() }
        };
        let mut lock = Inspection::free(ResourceName::new(name).unwrap());
        lock.holders.push(ClaimInfo::default());
        lock.holders[0].claim = Some(ClaimId::new(1, from));
        let mut history = History::new(Duration::from_secs(1));
        history.absorb(&Snapshot { all: vec![lock], ..at(from) });
        history.absorb(&at(to)).remove(0)
    }

    #[test]
    fn the_usual_time_is_that_of_the_middle_and_of_almost_all() {
        let mut past = Past::default();
        assert_eq!(past.usual("a", ClaimRole::Holds), None);
        for seconds in 1..=200 {
            past.add(&[hold("a", 0, seconds)]);
        }

        let usual = past.usual("a", ClaimRole::Holds);
        assert_eq!(usual, Some(UsualTime { count: 200, median: 100_000, p99: 198_000 }));
        assert_eq!(past.usual("a", ClaimRole::Waits), None);
    }

    #[test]
    fn a_busy_lock_keeps_its_lost_leases_and_takes_nothing_from_others() {
        let mut past = Past::default();
        let lost = EndedClaim { ending: ClaimEnd::Lost.into(), ..hold("busy", 1, 2) };
        past.add(&[hold("quiet", 1, 2), lost]);
        for at in 10..10_010 {
            past.add(&[EndedClaim { at: Duration::from_secs(at), ..hold("busy", 9, 10) }]);
        }

        assert_eq!((past.of("quiet").count(), past.of("busy").count()), (1, SHARE[1]));
        assert_eq!(past.of("busy").last().unwrap().end, Some(ClaimEnd::Lost));
    }

    #[test]
    fn names_that_come_once_are_forgotten_the_oldest_first() {
        let mut past = Past::default();
        let one = hold("a", 1, 2);
        for at in 0..30_000_u64 {
            let resource = ResourceName::new(&format!("order:{at}")).unwrap();
            past.add(&[EndedClaim { resource, at: Duration::from_secs(at + 2), ..one.clone() }]);
        }

        assert!(past.all().len() <= MOST_LOCKS * 5 / 4, "{}", past.all().len());
        assert_eq!((past.of("order:29999").count(), past.of("order:0").count()), (1, 0));
        past.forget_old(Duration::from_secs(29_000) + KEPT);
        assert!(past.all().len() <= 1002, "{}", past.all().len());
    }
}
