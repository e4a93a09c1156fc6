//! The holds and waits that have ended in the last hours, in bounded memory.

use super::bars::ClaimBar;
use super::order::in_order;
use crate::monitor::{ClaimRole, EndedClaim, Ending};
use crate::output::view::millis;
use serde::Serialize;
use std::collections::{HashMap, VecDeque};
use std::time::Duration;

/// How long a bar is kept, unless it is evicted earlier.
pub const KEPT: Duration = Duration::from_secs(24 * 3600);

/// The limit for all locks together. Each bar takes about 400 bytes.
const MOST_BARS: usize = 40_000;

/// The minimum and the maximum number of bars that one lock may have.
const SHARE: [usize; 2] = [4, 400];

const LONG: u64 = 10_000;

const MOST_LOCKS: usize = 10_000;

/// The bars of all locks by lock name, oldest first.
#[derive(Debug, Default)]
pub struct Past {
    /// The bars.
    pub locks: HashMap<String, VecDeque<ClaimBar>>,
    /// Since when no bar was missed or dropped, and no long hold or loss; zero before the start.
    pub complete_since: [u64; 2],
}

/// The distribution of a lock's hold times or wait times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct UsualTime {
    /// The number of claims in the sample.
    pub count: usize,
    /// The median, in milliseconds.
    pub median: u64,
    /// The 99th percentile, in milliseconds.
    pub p99: u64,
}

impl Past {
    /// Notes that holds before `time` may be missing.
    pub fn begin(&mut self, time: Duration) {
        self.complete_since = self.complete_since.map(|since| since.max(millis(time)));
    }

    /// Adds claims that have ended.
    pub fn add(&mut self, ended: &[EndedClaim]) {
        for one in ended {
            self.push(one.resource.to_string(), ClaimBar::of_ended(one));
        }
        // A service may use each name only once, so the number of names is unbounded.
        if self.locks.len() > MOST_LOCKS + MOST_LOCKS / 4 {
            self.forget_locks();
        }
    }

    /// Adds the newest bar of a lock.
    pub fn push(&mut self, name: String, bar: ClaimBar) {
        let share = self.share();
        let bars = self.locks.entry(name).or_default();
        bars.push_back(bar);
        shorten(bars, share, &mut self.complete_since);
    }

    /// Corrects the ending of holds that did not count as losses, at most the newest one per claim.
    /// Returns the corrected bars with their lock names.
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

    /// Drops the bars that are older than [`MAX_AGE`], or over their lock's quota.
    pub fn forget_old(&mut self, now: Duration) {
        let (oldest, share) = (millis(now.saturating_sub(KEPT)), self.share());
        self.locks.retain(|_, bars| {
            while bars.front().is_some_and(|bar| bar.to.unwrap_or_default() < oldest) {
                bars.pop_front();
            }
            shorten(bars, share, &mut self.complete_since);
            !bars.is_empty()
        });
    }

    /// Returns the bars of one lock, the newest first.
    pub fn of(&self, name: &str) -> impl Iterator<Item = &ClaimBar> {
        self.locks.get(name).into_iter().flatten().rev()
    }

    /// Returns the statistics of a lock's holds or waits; `None` if none has ended.
    pub fn usual(&self, name: &str, role: ClaimRole) -> Option<UsualTime> {
        let bars = self.of(name).filter(|bar| bar.role == role);
        let mut times: Vec<u64> = bars.map(ClaimBar::lasted).collect();
        times.sort_unstable();
        let at = |per_cent: usize| times.get((times.len() * per_cent).div_ceil(100).max(1) - 1);
        Some(UsualTime { count: times.len(), median: *at(50)?, p99: *at(99)? })
    }

    /// Returns how many bars one lock may have, so that a busy lock cannot displace the others.
    fn share(&self) -> usize {
        (MOST_BARS / self.locks.len().max(1)).clamp(SHARE[0], SHARE[1])
    }

    /// Evicts the locks whose bars have the lowest priority, oldest first.
    fn forget_locks(&mut self) {
        let rank = |bars: &VecDeque<ClaimBar>| {
            [bars.iter().map(weight).max(), bars.back().and_then(|bar| bar.to)]
        };
        let ranks = self.locks.iter().map(|(name, bars)| (rank(bars), name.as_str()));
        let ordered = in_order(ranks.collect(), |it| (it.0.map(Option::unwrap_or_default), it.1));
        let gone = ordered.iter().rev().skip(MOST_LOCKS).map(|(_, name)| (*name).to_owned());
        for name in gone.collect::<Vec<_>>() {
            let bars = self.locks.remove(&name).unwrap_or_default();
            bars.iter().for_each(|bar| note_dropped(bar, &mut self.complete_since));
        }
    }
}

/// Zero for a wait or a short hold, higher for longer holds, and highest for a loss.
fn weight(bar: &ClaimBar) -> u64 {
    match bar.role {
        ClaimRole::Holds if bar.is_loss() => u64::MAX,
        ClaimRole::Holds => (bar.lasted() / LONG + 1).ilog2().into(),
        ClaimRole::Waits => 0,
    }
}

/// Removes the bars beyond `quota`: those with the lowest priority in the older half.
fn shorten(bars: &mut VecDeque<ClaimBar>, share: usize, complete_since: &mut [u64; 2]) {
    while bars.len() > share {
        let least = (0..=bars.len() / 2).min_by_key(|&at| weight(&bars[at])).unwrap_or(0);
        bars.remove(least).iter().for_each(|bar| note_dropped(bar, complete_since));
    }
}

fn note_dropped(bar: &ClaimBar, complete_since: &mut [u64; 2]) {
    for since in complete_since.iter_mut().take(if weight(bar) > 0 { 2 } else { 1 }) {
        *since = bar.to.unwrap_or_default().max(*since);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::fixtures::{claim, lock_of, snapshot};
    use crate::monitor::{ClaimEnd, History};

    /// Returns a hold of `name` that lasted from second `from` to second `to`.
    fn hold(name: &str, from: u64, to: u64) -> EndedClaim {
        let lock = lock_of(name, vec![claim(1, from, [0, 0])], vec![]);
        let mut history = History::new(Duration::from_secs(1));
        history.absorb(&snapshot(from * 1000, vec![lock]));
        history.absorb(&snapshot(to * 1000, vec![])).remove(0)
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
    fn names_that_come_once_displace_the_oldest_short_holds_but_no_long_hold_and_no_loss() {
        let mut past = Past::default();
        past.begin(Duration::from_secs(1));
        let lost = EndedClaim { ending: ClaimEnd::Lost.into(), ..hold("lost", 1, 2) };
        past.add(&[hold("nightly", 1, 60), lost]);
        for at in 100..30_100_u64 {
            past.add(&[hold(&format!("order:{at}"), at, at + 2)]);
        }

        assert!(past.locks.len() <= MOST_LOCKS * 5 / 4, "{}", past.locks.len());
        let kept = |name: &str| past.of(name).count();
        assert_eq!(["nightly", "lost", "order:30099", "order:100"].map(kept), [1, 1, 1, 0]);
        let [last_dropped, long] = past.complete_since.map(|since| since / 1000);
        let around = [2, 1].map(|before| kept(&format!("order:{}", last_dropped - before)));
        assert_eq!((around, long), ([0, 1], 1));
        past.forget_old(Duration::from_secs(29_100) + KEPT);
        assert!(past.locks.len() <= 1002, "{}", past.locks.len());
    }
}
