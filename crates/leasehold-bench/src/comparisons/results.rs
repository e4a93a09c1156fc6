//! The saved results of a comparison, their statistics, and their table for the terminal.

use super::languages::Language;
use super::plan::{Case, LockKind, Target};
use super::sample::Sample;
use super::stores::Store;
use crate::stats::median;
use crate::system::Conditions;
use crate::table::{self, Section};
use crate::targets::Check;
use serde::{Deserialize, Serialize};

/// The indexes of Leasehold and its first peer among the contenders.
pub const OURS: usize = 0;
pub const FIRST_PEER: usize = 1;

/// All that one comparison measured.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Measurement {
    pub name: String,
    pub store: Store,
    pub store_version: String,
    pub language: Language,
    pub conditions: Conditions,
    pub contenders: Vec<String>,
    pub cases: Vec<CaseRuns>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct CaseRuns {
    pub case: Case,
    /// The round trip through the proxy before each round, in nanoseconds.
    pub round_trips: Vec<f64>,
    /// For each round, a sample of each contender.
    pub rounds: Vec<Vec<Sample>>,
}

impl CaseRuns {
    pub fn median(&self, contender: usize, figure: fn(&Sample) -> f64) -> f64 {
        median(self.values(contender, figure))
    }

    /// Returns a contender's figure for each round.
    pub fn values(&self, contender: usize, figure: fn(&Sample) -> f64) -> Vec<f64> {
        self.rounds
            .iter()
            .map(|round| figure(&round[contender]))
            .collect()
    }

    /// Returns Leasehold's figure divided by that of `peer`, for each round.
    pub fn ratios(&self, peer: usize, figure: fn(&Sample) -> f64) -> Vec<f64> {
        self.rounds
            .iter()
            .map(|round| figure(&round[OURS]) / figure(&round[peer]))
            .collect()
    }

    /// Returns NaN for a case without the proxy.
    pub fn round_trip(&self) -> f64 {
        median(self.round_trips.iter().copied())
    }

    pub fn idle_round_trips(&self, contender: usize) -> f64 {
        self.median(contender, |sample| sample.idle) / self.round_trip()
    }

    fn row(&self, contender: usize, name: &str) -> Vec<String> {
        let ratios = self.ratios(contender, |sample| sample.holds);
        let mut row = vec![
            self.case.label(),
            table::time(self.round_trip()),
            name.to_owned(),
            table::number(self.median(contender, |sample| sample.holds)),
            table::ratio(if contender == OURS { &[] } else { &ratios }),
            table::time(self.median(contender, |sample| sample.longest_wait)),
        ];
        if self.case.one_lock && self.case.kind == LockKind::Mutex {
            let figures = [
                self.idle_round_trips(contender),
                self.median(contender, |sample| sample.hand_offs),
                self.median(contender, |sample| sample.fairness),
            ];
            row.extend(figures.map(table::number));
        }
        row
    }

    fn check(&self, comparison: &str) -> Option<Check> {
        let name = |figure: &str| format!("{comparison}, {}: {figure}", self.case.label());
        let at_least = |min: f64, label: &str, figure: fn(&Sample) -> f64| {
            let ratios = self.ratios(FIRST_PEER, figure);
            Check::new(
                name(label),
                format!("≥ {min} ×"),
                table::ratio(&ratios),
                median(ratios) >= min,
            )
        };

        Some(match self.case.target? {
            Target::HoldRatio(min) => at_least(min, "holds/s", |sample| sample.holds),
            Target::HandOffRatio(min) => at_least(min, "hand-offs/s", |sample| sample.hand_offs),
            Target::Pool { min_busy, max_wait } => {
                let busy = self.median(OURS, |sample| sample.busy);
                let wait = self.median(OURS, |sample| sample.longest_wait);
                Check::new(
                    name("members busy, longest wait"),
                    format!("≥ {min_busy}, ≤ {max_wait:?}"),
                    format!("{}, {}", table::number(busy), table::time(wait)),
                    busy >= min_busy && wait <= max_wait.as_nanos() as f64,
                )
            }
            Target::IdleRoundTrips(max) => {
                let idle = self.idle_round_trips(OURS);
                Check::new(
                    name("idle round trips"),
                    format!("≤ {max}"),
                    table::number(idle),
                    idle <= max,
                )
            }
        })
    }
}

impl Measurement {
    pub fn to_section(&self) -> Section {
        let header = [
            "workload",
            "round trip",
            "lock",
            "holds/s",
            "Leasehold ÷ it",
            "longest wait",
            "idle round trips",
            "hand-offs/s",
            "Jain",
        ];
        let mut rows = vec![header.map(str::to_owned).to_vec()];
        for runs in &self.cases {
            let contenders = self.contenders.iter().enumerate();
            rows.extend(contenders.map(|(index, name)| runs.row(index, name)));
        }

        Section {
            name: self.name.clone(),
            intro: format!("{} on {}", self.language.label(), self.server()),
            rows,
            checks: self
                .cases
                .iter()
                .filter_map(|runs| runs.check(&self.name))
                .collect(),
        }
    }

    pub fn server(&self) -> String {
        format!("{} {}", self.store.label(), self.store_version)
    }
}
