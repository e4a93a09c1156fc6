//! The holds and waits that have ended in the last hours, in bounded memory.
//!
//! A *bar* is one such hold or wait, as the dashboard's timeline draws it. When a lock has too
//! many, waits and short holds are dropped first, and losses last.

use super::bars::ClaimBar;
use super::order::sorted_by;
use crate::monitor::{ClaimEnd, ClaimRole, EndedClaim, Ending, TrackedClaim};
use crate::output::view::millis;
use serde::Serialize;
use std::collections::{HashMap, VecDeque};
use std::time::Duration;

/// How long a bar is kept, unless it is evicted earlier.
pub const MAX_AGE: Duration = Duration::from_hours(24);

/// The limit for all locks together. Each bar takes about 400 bytes.
const MAX_BARS: usize = 40_000;

/// The minimum and the maximum number of bars that one lock may have.
const QUOTA: [usize; 2] = [4, 400];

/// A hold of at least this length is *long*, and is kept in preference to shorter ones.
const LONG_HOLD_MS: u64 = 10_000;

const MAX_LOCKS: usize = 10_000;

/// The bars of all locks by lock name, oldest first.
#[derive(Debug, Default)]
pub struct History {
    /// The bars.
    pub locks: HashMap<String, VecDeque<ClaimBar>>,
    /// Two Unix times in milliseconds: since when no bar is missing, and since when no long hold or
    /// loss is missing. Both are zero before the first poll.
    pub complete_since: [u64; 2],
}

/// The distribution of a lock's hold times or wait times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct DurationStats {
    /// The number of claims in the sample.
    pub count: usize,
    /// The median, in milliseconds.
    pub median: u64,
    /// The 99th percentile, in milliseconds.
    pub p99: u64,
}

impl DurationStats {
    /// Returns the statistics of the holds or the waits among `bars`; `None` if there are none.
    pub fn of<'b>(bars: impl Iterator<Item = &'b ClaimBar>, role: ClaimRole) -> Option<Self> {
        let bars = bars.filter(|bar| bar.role == role);
        let mut times: Vec<u64> = bars.map(ClaimBar::duration_ms).collect();
        times.sort_unstable();

        let rank = |percent: usize| times.get((times.len() * percent).div_ceil(100).max(1) - 1);
        Some(DurationStats {
            count: times.len(),
            median: *rank(50)?,
            p99: *rank(99)?,
        })
    }
}

impl History {
    /// Records that holds before `time` may be missing.
    pub fn mark_incomplete(&mut self, time: Duration) {
        self.complete_since = self.complete_since.map(|since| since.max(millis(time)));
    }

    /// Adds claims that have ended.
    pub fn add(&mut self, ended: &[EndedClaim]) {
        for claim in ended {
            self.push(claim.resource.to_string(), ClaimBar::from_ended(claim));
        }

        // A service may use each name only once, so the number of names is unbounded. An eviction
        // sorts all locks, so it waits until the limit is exceeded by a quarter.
        if self.locks.len() > MAX_LOCKS + MAX_LOCKS / 4 {
            self.evict_locks();
        }
    }

    /// Adds the newest bar of a lock.
    pub fn push(&mut self, name: String, bar: ClaimBar) {
        let quota = self.quota();
        let bars = self.locks.entry(name).or_default();
        bars.push_back(bar);
        trim(bars, quota, &mut self.complete_since);
    }

    /// Gives holds the new ending that `ending` returns for them, unless they already count as
    /// losses. A claim may have had several holds, of which only the newest that `ending` selects
    /// is changed. Returns the changed bars with their lock names.
    pub fn amend(
        &mut self,
        ending: &dyn Fn(&ClaimBar) -> Option<Ending>,
    ) -> Vec<(String, ClaimBar)> {
        let mut amended = Vec::new();
        for (name, bars) in &mut self.locks {
            let mut visited = Vec::new();
            for bar in bars
                .iter_mut()
                .rev()
                .filter(|bar| bar.role == ClaimRole::Holds)
            {
                if visited.contains(&bar.claim) {
                    continue;
                }
                let Some(ending) = ending(bar) else {
                    continue;
                };
                visited.push(bar.claim.clone());

                let is_known = (bar.end, bar.cause) == (Some(ending.end), ending.cause);
                if !bar.is_loss() && !is_known {
                    bar.set_ending(ending);
                    amended.push((name.clone(), bar.clone()));
                }
            }
        }

        amended
    }

    /// Records that a wait, which has already ended, did so with a grant at this time.
    pub fn grant_wait(&mut self, name: &str, wait: &TrackedClaim, at: Duration) {
        let claim = wait.info.claim.map(|claim| claim.to_string());
        let mut bars = self.locks.get_mut(name).into_iter().flatten();
        if let Some(bar) = bars.rfind(|bar| bar.role == ClaimRole::Waits && bar.claim == claim) {
            bar.to = Some(millis(at));
            bar.set_ending(ClaimEnd::Granted.into());
        }
    }

    /// Drops the bars that are older than [`MAX_AGE`], or over their lock's quota.
    pub fn expire(&mut self, now: Duration) {
        let oldest = millis(now.saturating_sub(MAX_AGE));
        let quota = self.quota();

        self.locks.retain(|_, bars| {
            while bars
                .front()
                .is_some_and(|bar| bar.to.unwrap_or_default() < oldest)
            {
                bars.pop_front();
            }

            trim(bars, quota, &mut self.complete_since);
            !bars.is_empty()
        });
    }

    /// Returns the bars of one lock, the newest first.
    pub fn bars(&self, name: &str) -> impl Iterator<Item = &ClaimBar> {
        self.locks.get(name).into_iter().flatten().rev()
    }

    /// Returns how many bars one lock may have, so that a busy lock cannot displace the others.
    fn quota(&self) -> usize {
        (MAX_BARS / self.locks.len().max(1)).clamp(QUOTA[0], QUOTA[1])
    }

    /// Evicts the locks whose bars have the lowest priority, oldest first.
    fn evict_locks(&mut self) {
        let rank = |bars: &VecDeque<ClaimBar>| {
            [
                bars.iter().map(priority).max(),
                bars.back().and_then(|bar| bar.to),
            ]
        };
        let ranks = self
            .locks
            .iter()
            .map(|(name, bars)| (rank(bars), name.as_str()));
        let ordered = sorted_by(ranks.collect(), |rank| {
            (rank.0.map(Option::unwrap_or_default), rank.1)
        });

        let evicted = ordered
            .iter()
            .rev()
            .skip(MAX_LOCKS)
            .map(|(_, name)| (*name).to_owned());
        for name in evicted.collect::<Vec<_>>() {
            let bars = self.locks.remove(&name).unwrap_or_default();
            bars.iter()
                .for_each(|bar| record_gap(bar, &mut self.complete_since));
        }
    }
}

/// Returns how much a bar is worth keeping: zero for a wait or a short hold, 1 for a long hold,
/// about one more for each doubling of its length, and the maximum for a loss.
fn priority(bar: &ClaimBar) -> u64 {
    match bar.role {
        ClaimRole::Holds if bar.is_loss() => u64::MAX,
        ClaimRole::Holds => (bar.duration_ms() / LONG_HOLD_MS + 1).ilog2().into(),
        ClaimRole::Waits => 0,
    }
}

/// Removes the bars beyond `quota`: those with the lowest priority in the older half.
fn trim(bars: &mut VecDeque<ClaimBar>, quota: usize, complete_since: &mut [u64; 2]) {
    while bars.len() > quota {
        let lowest = (0..=bars.len() / 2)
            .min_by_key(|&i| priority(&bars[i]))
            .unwrap_or(0);
        bars.remove(lowest)
            .iter()
            .for_each(|bar| record_gap(bar, complete_since));
    }
}

/// Records in `History::complete_since` that `bar` was dropped. Any bar moves the first time, and
/// only a long hold or a loss moves the second.
fn record_gap(bar: &ClaimBar, complete_since: &mut [u64; 2]) {
    for since in complete_since
        .iter_mut()
        .take(if priority(bar) > 0 { 2 } else { 1 })
    {
        *since = bar.to.unwrap_or_default().max(*since);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::monitor::Tracker;
    use crate::monitor::fixtures::{claim, lock_with, snapshot};

    /// Returns a hold of `name` that lasted from second `from` to second `to`.
    fn hold(name: &str, from: u64, to: u64) -> EndedClaim {
        let lock = lock_with(name, vec![claim(1, from, 0, 0)], vec![]);
        let mut tracker = Tracker::new(Duration::from_secs(1));
        tracker.update(&snapshot(from * 1000, vec![lock]));
        tracker.update(&snapshot(to * 1000, vec![])).remove(0)
    }

    #[test]
    fn stats_have_median_and_p99() {
        let mut history = History::default();
        assert_eq!(DurationStats::of(history.bars("a"), ClaimRole::Holds), None);
        for seconds in 1..=200 {
            history.add(&[hold("a", 0, seconds)]);
        }

        let stats = DurationStats::of(history.bars("a"), ClaimRole::Holds);
        assert_eq!(
            stats,
            Some(DurationStats {
                count: 200,
                median: 100_000,
                p99: 198_000
            })
        );
        assert_eq!(DurationStats::of(history.bars("a"), ClaimRole::Waits), None);
    }

    #[test]
    fn busy_lock_keeps_its_losses_and_evicts_no_other_lock() {
        let mut history = History::default();
        let lost = EndedClaim {
            ending: ClaimEnd::Lost.into(),
            ..hold("busy", 1, 2)
        };
        history.add(&[hold("quiet", 1, 2), lost]);
        for second in 10..10_010 {
            history.add(&[EndedClaim {
                at: Duration::from_secs(second),
                ..hold("busy", 9, 10)
            }]);
        }

        assert_eq!(
            (history.bars("quiet").count(), history.bars("busy").count()),
            (1, QUOTA[1])
        );
        assert_eq!(
            history.bars("busy").last().unwrap().end,
            Some(ClaimEnd::Lost)
        );
    }

    #[test]
    fn one_off_names_evict_only_oldest_short_holds() {
        let mut history = History::default();
        history.mark_incomplete(Duration::from_secs(1));
        let lost = EndedClaim {
            ending: ClaimEnd::Lost.into(),
            ..hold("lost", 1, 2)
        };
        history.add(&[hold("nightly", 1, 60), lost]);
        for second in 100..30_100_u64 {
            history.add(&[hold(&format!("order:{second}"), second, second + 2)]);
        }

        assert!(
            history.locks.len() <= MAX_LOCKS * 5 / 4,
            "{}",
            history.locks.len()
        );
        let count = |name: &str| history.bars(name).count();
        assert_eq!(
            ["nightly", "lost", "order:30099", "order:100"].map(count),
            [1, 1, 1, 0]
        );
        let [last_dropped, long_since] = history.complete_since.map(|since| since / 1000);
        let neighbours = [2, 1].map(|before| count(&format!("order:{}", last_dropped - before)));
        assert_eq!((neighbours, long_since), ([0, 1], 1));
        history.expire(Duration::from_mins(485) + MAX_AGE);
        assert!(history.locks.len() <= 1002, "{}", history.locks.len());
    }
}
