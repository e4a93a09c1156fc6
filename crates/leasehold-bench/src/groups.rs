//! The benchmark groups: a workload, its contenders, and the baseline for their ratios.
//!
//! A *contender* is one lock implementation, and a *cycle* is one acquire and release. The
//! placement `Same` runs clients and server on one CPU, and `Cross` on two.

use crate::contenders::Kind;
use crate::placement::Placement::{self, Cross, Same};
use crate::record::HoldTime;
use crate::run::{Outcome, Workload};
use std::collections::BTreeMap;
use std::time::Duration;

/// The value by which a group compares its contenders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Metric {
    /// Cycles per second.
    Cycles,
    /// Hand-offs per second.
    HandOffs,
    /// The median time from a release to the next grant.
    Latency,
}

impl Metric {
    pub fn value(self, outcome: &Outcome) -> f64 {
        match self {
            Metric::Cycles => outcome.cycles,
            Metric::HandOffs => outcome.hand_offs,
            Metric::Latency => crate::stats::percentile(&outcome.latencies, 0.5) as f64,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Metric::Cycles => "cycles/s",
            Metric::HandOffs => "hand-offs/s",
            Metric::Latency => "release to grant",
        }
    }
}

/// One workload and its contenders, whose runs alternate.
#[derive(Clone, Debug)]
pub struct Group {
    /// `WORKLOAD/PLACEMENT/SIZE`
    pub name: String,
    pub metric: Metric,
    pub workload: Workload,
    /// In the order in which they run. The first is the baseline.
    pub contenders: Vec<Kind>,
    /// Multiplies the number of repetitions. Many short alternating runs reveal differences of a
    /// few percent, although two identical single-task processes can differ by 20 %.
    pub rounds: usize,
}

impl Group {
    pub fn baseline(&self) -> Kind {
        self.contenders[0]
    }

    /// The name that `--only` is matched against.
    pub fn full_name(&self, kind: Kind) -> String {
        format!("{}/{}", self.name, kind.name())
    }
}

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// Returns every group, for a full or a quick run.
pub fn all(quick: bool) -> Vec<Group> {
    let mut groups = Vec::new();
    for (placement, tasks) in [(Same, 1), (Same, 64), (Cross, 1), (Cross, 16), (Cross, 64)] {
        groups.push(uncontended(placement, tasks, quick));
    }
    for tasks in [2, 16, 64] {
        groups.push(one_key(tasks, quick));
    }
    groups.push(multi_process(quick));
    groups.extend([with_metrics(1, quick), with_metrics(64, quick)]);
    groups.extend([latency(Cross, quick), latency(Same, quick)]);
    groups
}

fn workload(placement: Placement, tasks: usize, duration: Duration) -> Workload {
    let warmup = (duration / 4).min(ms(200));
    Workload {
        placement,
        processes: 1,
        tasks,
        rival_tasks: None,
        one_key: true,
        hold: HoldTime::NONE,
        warmup,
        duration,
    }
}

fn uncontended(placement: Placement, tasks: usize, quick: bool) -> Group {
    let (duration, rounds) = match (quick, tasks) {
        (true, _) => (ms(200), 1),
        (false, 1) => (ms(250), 4),
        (false, _) => (ms(700), 1),
    };
    Group {
        name: format!("uncontended/{placement}/{tasks}-tasks"),
        metric: Metric::Cycles,
        workload: Workload {
            one_key: false,
            ..workload(placement, tasks, duration)
        },
        contenders: vec![Kind::Bare, Kind::Ours, Kind::Rslock, Kind::Raw],
        rounds,
    }
}

fn with_metrics(tasks: usize, quick: bool) -> Group {
    let (duration, rounds) = if quick { (ms(200), 1) } else { (ms(500), 4) };
    Group {
        name: format!("observed/cross/{tasks}-tasks"),
        metric: Metric::Cycles,
        workload: Workload {
            one_key: false,
            ..workload(Cross, tasks, duration)
        },
        contenders: vec![Kind::Ours, Kind::OursWithMetrics],
        rounds,
    }
}

fn one_key(tasks: usize, quick: bool) -> Group {
    let duration = if quick { ms(200) } else { ms(600) };
    let mut contenders = vec![Kind::Blpop, Kind::Fifo, Kind::Ours, Kind::OursViaRedis];
    if tasks == 16 || !quick {
        contenders.extend([Kind::Poll1, Kind::Rslock1]);
    }
    if tasks == 16 {
        contenders.extend([Kind::Bare, Kind::Poll10, Kind::Rslock]);
    }
    let name = format!("one-key/cross/{tasks}-tasks");
    let workload = workload(Cross, tasks, duration);
    Group {
        name,
        metric: Metric::HandOffs,
        workload,
        contenders,
        rounds: 1,
    }
}

fn multi_process(quick: bool) -> Group {
    let duration = if quick { ms(400) } else { ms(1_000) };
    let mut contenders = vec![Kind::Blpop, Kind::Fifo, Kind::Ours, Kind::OursViaRedis];
    if !quick {
        contenders.extend([Kind::Bare, Kind::Poll1, Kind::Rslock1]);
    }
    Group {
        name: "one-key/cross/4x16-tasks".into(),
        metric: Metric::HandOffs,
        workload: Workload {
            processes: 4,
            ..workload(Cross, 16, duration)
        },
        contenders,
        rounds: 1,
    }
}

fn latency(placement: Placement, quick: bool) -> Group {
    let duration = if quick { ms(300) } else { ms(1_500) };
    let hold = HoldTime::ms(1, 20);
    let mut contenders = vec![Kind::Blpop, Kind::OursViaRedis, Kind::Fifo];
    if placement == Cross && !quick {
        contenders.extend([Kind::Poll1, Kind::Rslock1]);
    }
    Group {
        name: format!("latency/{placement}/2x1-tasks"),
        metric: Metric::Latency,
        workload: Workload {
            processes: 2,
            hold,
            ..workload(placement, 1, duration)
        },
        contenders,
        rounds: 1,
    }
}

/// The outcomes of one group: one per contender and repetition, plus a final run of the baseline.
#[derive(Clone, Debug)]
pub struct GroupRuns {
    pub group: Group,
    pub outcomes: BTreeMap<Kind, Vec<Outcome>>,
}

impl GroupRuns {
    /// Returns the metric of each repetition of `kind`, without the baseline's extra final run.
    pub fn values(&self, kind: Kind, metric: impl Fn(&Outcome) -> f64) -> Vec<f64> {
        let repeats = if kind == self.group.baseline() {
            self.repeats()
        } else {
            usize::MAX
        };
        self.outcomes
            .get(&kind)
            .into_iter()
            .flatten()
            .take(repeats)
            .map(metric)
            .collect()
    }

    /// Returns the ratio of each repetition of `kind` to the adjacent runs of `base`.
    pub fn ratios(
        &self,
        kind: Kind,
        base: Kind,
        metric: impl Fn(&Outcome) -> f64 + Copy,
    ) -> Vec<f64> {
        let base: Vec<f64> = self
            .outcomes
            .get(&base)
            .into_iter()
            .flatten()
            .map(metric)
            .collect();
        crate::stats::ratios(&self.values(kind, metric), &base)
    }

    /// Returns the samples of all repetitions of `kind`, sorted.
    pub fn samples(&self, kind: Kind, select: impl Fn(&Outcome) -> &Vec<u64>) -> Vec<u64> {
        let mut all: Vec<u64> = self
            .outcomes
            .get(&kind)
            .into_iter()
            .flatten()
            .flat_map(|outcome| select(outcome).clone())
            .collect();
        all.sort_unstable();
        all
    }

    /// Returns how often each contender ran, not counting the baseline's final run. If only the
    /// baseline ran, returns `usize::MAX`, which sets no limit.
    pub fn repeats(&self) -> usize {
        let others = self
            .outcomes
            .iter()
            .filter(|(kind, _)| **kind != self.group.baseline());
        others
            .map(|(_, outcomes)| outcomes.len())
            .max()
            .unwrap_or(usize::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn group_names_and_their_contenders_are_unique() {
        for quick in [false, true] {
            let groups = all(quick);
            let names: HashSet<&str> = groups.iter().map(|group| group.name.as_str()).collect();
            assert_eq!(names.len(), groups.len());
            for group in &groups {
                let contenders: HashSet<Kind> = group.contenders.iter().copied().collect();
                assert_eq!(contenders.len(), group.contenders.len(), "{}", group.name);
            }
        }
    }

    #[test]
    fn single_task_groups_run_more_rounds() {
        let rounds = |name: &str| {
            all(false)
                .iter()
                .find(|group| group.name == name)
                .map(|group| group.rounds)
        };
        assert!(rounds("uncontended/same/1-tasks") > rounds("uncontended/same/64-tasks"));
        assert!(rounds("uncontended/cross/1-tasks") > rounds("uncontended/cross/64-tasks"));
    }
}
