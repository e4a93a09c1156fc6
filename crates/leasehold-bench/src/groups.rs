//! The benchmark groups: a workload, its contenders, and the baseline for their ratios.

use crate::contenders::Kind;
use crate::placement::Placement::{self, Cross, Same};
use crate::record::Hold;
use crate::run::{Outcome, Shape};
use std::collections::BTreeMap;
use std::time::Duration;

/// The value by which a group compares its contenders.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Figure {
    /// Cycles per second.
    Cycles,
    /// Hand-offs per second.
    HandOffs,
    /// The median time from a release to the next grant.
    Gap,
}

impl Figure {
    pub fn of(self, outcome: &Outcome) -> f64 {
        match self {
            Figure::Cycles => outcome.cycles,
            Figure::HandOffs => outcome.hand_offs,
            Figure::Gap => crate::stats::percentile(&outcome.gaps, 0.5) as f64,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Figure::Cycles => "cycles/s",
            Figure::HandOffs => "hand-offs/s",
            Figure::Gap => "release to grant",
        }
    }
}

/// One workload and its contenders, whose runs alternate.
#[derive(Clone, Debug)]
pub struct Group {
    /// `WORKLOAD/PLACEMENT/SIZE`
    pub name: String,
    pub figure: Figure,
    pub shape: Shape,
    /// In the order in which they run. The first is the baseline.
    pub members: Vec<Kind>,
    /// Multiplies the number of repetitions. Many short alternating runs reveal differences of a
    /// few percent, although two identical single-task processes can differ by 20 %.
    pub rounds: usize,
}

impl Group {
    pub fn base(&self) -> Kind {
        self.members[0]
    }

    /// The name that `--only` is matched against.
    pub fn member_name(&self, kind: Kind) -> String {
        format!("{}/{}", self.name, kind.name())
    }
}

const fn ms(time: u64) -> Duration {
    Duration::from_millis(time)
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
    groups.push(processes(quick));
    groups.extend([observed(1, quick), observed(64, quick)]);
    groups.extend([latency(Cross, quick), latency(Same, quick)]);
    groups
}

fn shape(placement: Placement, tasks: usize, time: Duration) -> Shape {
    let warm = (time / 4).min(ms(200));
    Shape {
        placement,
        processes: 1,
        tasks,
        rival_tasks: None,
        one_key: true,
        hold: Hold::NONE,
        warm,
        time,
    }
}

fn uncontended(placement: Placement, tasks: usize, quick: bool) -> Group {
    let (time, rounds) = match (quick, tasks) {
        (true, _) => (ms(200), 1),
        (false, 1) => (ms(250), 4),
        (false, _) => (ms(700), 1),
    };
    Group {
        name: format!("uncontended/{placement}/{tasks}-tasks"),
        figure: Figure::Cycles,
        shape: Shape { one_key: false, ..shape(placement, tasks, time) },
        members: vec![Kind::Bare, Kind::Ours, Kind::Rslock, Kind::Raw],
        rounds,
    }
}

fn observed(tasks: usize, quick: bool) -> Group {
    let (time, rounds) = if quick { (ms(200), 1) } else { (ms(500), 4) };
    Group {
        name: format!("observed/cross/{tasks}-tasks"),
        figure: Figure::Cycles,
        shape: Shape { one_key: false, ..shape(Cross, tasks, time) },
        members: vec![Kind::Ours, Kind::Observed],
        rounds,
    }
}

fn one_key(tasks: usize, quick: bool) -> Group {
    let time = if quick { ms(200) } else { ms(600) };
    let mut members = vec![Kind::Blpop, Kind::Fifo, Kind::Ours, Kind::OursAlone];
    if tasks == 16 || !quick {
        members.extend([Kind::Poll1, Kind::Rslock1]);
    }
    if tasks == 16 {
        members.extend([Kind::Bare, Kind::Poll10, Kind::Rslock]);
    }
    let name = format!("one-key/cross/{tasks}-tasks");
    let shape = shape(Cross, tasks, time);
    Group { name, figure: Figure::HandOffs, shape, members, rounds: 1 }
}

fn processes(quick: bool) -> Group {
    let time = if quick { ms(400) } else { ms(1_000) };
    let mut members = vec![Kind::Blpop, Kind::Fifo, Kind::Ours, Kind::OursAlone];
    if !quick {
        members.extend([Kind::Bare, Kind::Poll1, Kind::Rslock1]);
    }
    Group {
        name: "one-key/cross/4x16-tasks".into(),
        figure: Figure::HandOffs,
        shape: Shape { processes: 4, ..shape(Cross, 16, time) },
        members,
        rounds: 1,
    }
}

fn latency(placement: Placement, quick: bool) -> Group {
    let (time, hold) = (if quick { ms(300) } else { ms(1_500) }, Hold::ms(1, 20));
    let mut members = vec![Kind::Blpop, Kind::OursAlone, Kind::Fifo];
    if placement == Cross && !quick {
        members.extend([Kind::Poll1, Kind::Rslock1]);
    }
    Group {
        name: format!("latency/{placement}/2x1-tasks"),
        figure: Figure::Gap,
        shape: Shape { processes: 2, hold, ..shape(placement, 1, time) },
        members,
        rounds: 1,
    }
}

/// The outcomes of one group: one per contender and repetition, plus a final run of the baseline.
#[derive(Clone, Debug)]
pub struct Measured {
    pub group: Group,
    pub outcomes: BTreeMap<Kind, Vec<Outcome>>,
}

impl Measured {
    /// Returns the metric of each repetition of `kind`.
    pub fn figures(&self, kind: Kind, figure: impl Fn(&Outcome) -> f64) -> Vec<f64> {
        let repeats = if kind == self.group.base() { self.repeats() } else { usize::MAX };
        self.outcomes.get(&kind).into_iter().flatten().take(repeats).map(figure).collect()
    }

    /// Returns the ratio of each repetition of `kind` to the adjacent runs of `base`.
    pub fn ratios(
        &self,
        kind: Kind,
        base: Kind,
        figure: impl Fn(&Outcome) -> f64 + Copy,
    ) -> Vec<f64> {
        let base: Vec<f64> = self.outcomes.get(&base).into_iter().flatten().map(figure).collect();
        crate::stats::ratios(&self.figures(kind, figure), &base)
    }

    /// Returns the samples of all repetitions of `kind`, sorted.
    pub fn pooled(&self, kind: Kind, of: impl Fn(&Outcome) -> &Vec<u64>) -> Vec<u64> {
        let mut all: Vec<u64> = self
            .outcomes
            .get(&kind)
            .into_iter()
            .flatten()
            .flat_map(|outcome| of(outcome).clone())
            .collect();
        all.sort_unstable();
        all
    }

    /// Returns how often each contender ran, not counting the baseline's final run.
    pub fn repeats(&self) -> usize {
        let others = self.outcomes.iter().filter(|(kind, _)| **kind != self.group.base());
        others.map(|(_, outcomes)| outcomes.len()).max().unwrap_or(usize::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::HashSet;

    #[test]
    fn names_are_unique_and_each_group_has_a_base_that_it_does_not_repeat() {
        for quick in [false, true] {
            let groups = all(quick);
            let names: HashSet<&str> = groups.iter().map(|group| group.name.as_str()).collect();
            assert_eq!(names.len(), groups.len());
            for group in &groups {
                let members: HashSet<Kind> = group.members.iter().copied().collect();
                assert_eq!(members.len(), group.members.len(), "{}", group.name);
            }
        }
    }

    #[test]
    fn what_a_lone_task_does_is_repeated_more_often_than_what_a_crowd_does() {
        let rounds = |name: &str| {
            all(false).iter().find(|group| group.name == name).map(|group| group.rounds)
        };
        assert!(rounds("uncontended/same/1-tasks") > rounds("uncontended/same/64-tasks"));
        assert!(rounds("uncontended/cross/1-tasks") > rounds("uncontended/cross/64-tasks"));
    }
}
