//! Runs the selected groups and sections one after another, and prints the results.
//!
//! A *group* runs several *contenders* (lock implementations) on one workload. A *section* is any
//! other measurement, with its own table. A missed target is only printed, but a safety violation
//! fails the run.

use crate::contenders::Kind;
use crate::groups::{self, Group, GroupRuns};
use crate::run::{Outcome, run as run_once};
use crate::sections;
use crate::server::Server;
use crate::table::Section;
use crate::thresholds::{self, Check};
use crate::{Error, Options, table};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Instant;

/// Everything that was measured.
#[derive(Clone, Debug, Default)]
pub struct Results {
    pub groups: Vec<GroupRuns>,
    pub sections: Vec<Section>,
}

impl Results {
    pub fn checks(&self) -> Vec<Check> {
        let sections = self
            .sections
            .iter()
            .flat_map(|section| section.checks.clone());
        self.groups
            .iter()
            .flat_map(thresholds::check_group)
            .chain(sections)
            .collect()
    }

    fn violations(&self) -> Vec<String> {
        let sections = self
            .sections
            .iter()
            .flat_map(|section| section.violations.clone());
        self.groups
            .iter()
            .flat_map(summarize_violations)
            .chain(sections)
            .collect()
    }
}

struct Stopwatch(Instant);

impl Stopwatch {
    fn start(name: &str) -> Stopwatch {
        eprintln!("measuring {name}");
        Stopwatch(Instant::now())
    }
}

impl fmt::Display for Stopwatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "took {:.1} s", self.0.elapsed().as_secs_f64())
    }
}

/// Runs the benchmarks that `options` select. Returns true if no run had a safety violation.
pub fn run(options: &Options) -> Result<bool, Error> {
    let groups = selected_groups(options);
    let sections = sections::ALL
        .iter()
        .filter(|(name, _)| options.is_selected(name));
    if options.list {
        for group in &groups {
            group
                .contenders
                .iter()
                .for_each(|kind| println!("{}", group.full_name(*kind)));
        }
        sections.for_each(|(name, _)| println!("{name}"));
        return Ok(true);
    }
    let mut server = Server::start()?;
    let mut results = Results::default();
    for group in groups {
        let stopwatch = Stopwatch::start(&group.name);
        let runs = measure_group(&mut server, group, options)?;
        print!("{}{stopwatch}", table::group(&runs));
        results.groups.push(runs);
    }
    for (name, measure) in sections {
        let stopwatch = Stopwatch::start(name);
        let section = measure(&mut server, options).map_err(|error| format!("{name}: {error}"))?;
        print!("{}{stopwatch}", table::section(&section));
        results.sections.push(section);
    }
    let checks = results.checks();
    if !checks.is_empty() {
        print!("\n{}", thresholds::render(&checks));
    }
    let violations = results.violations();
    // Results are not worth keeping if a lock violated its guarantees.
    if let Some(folder) = &options.write
        && violations.is_empty()
    {
        crate::report::write(&results, &mut server, options, folder)?;
    }
    violations
        .iter()
        .for_each(|violation| println!("VIOLATION {violation}"));
    Ok(violations.is_empty())
}

/// Returns the groups with their selected contenders. A selected group always keeps its baseline.
fn selected_groups(options: &Options) -> Vec<Group> {
    let mut groups = groups::all(options.quick);
    for group in &mut groups {
        let name = group.name.clone();
        let selected = |kind: Kind| options.is_selected(&format!("{name}/{}", kind.name()));
        let baseline = group.baseline();
        if group.contenders.iter().any(|kind| selected(*kind)) {
            group
                .contenders
                .retain(|kind| *kind == baseline || selected(*kind));
        } else {
            group.contenders.clear();
        }
        if !cfg!(feature = "rivals") {
            group
                .contenders
                .retain(|kind| !matches!(kind, Kind::Rslock | Kind::Rslock1));
        }
    }
    groups.retain(|group| !group.contenders.is_empty());
    groups
}

fn measure_group(server: &mut Server, group: Group, options: &Options) -> Result<GroupRuns, Error> {
    let repeats = options.repeats() * group.rounds;
    let mut outcomes: BTreeMap<Kind, Vec<Outcome>> = BTreeMap::new();
    // The contenders alternate, and the baseline runs first and last. So each run has a run of the
    // baseline before and after it, and a drift in the machine's speed cancels out.
    let schedule = (0..repeats)
        .flat_map(|_| group.contenders.clone())
        .chain([group.baseline()]);
    for kind in schedule {
        let outcome = run_once(server, kind, &group.workload, options);
        let outcome = outcome.map_err(|error| format!("{}: {error}", group.full_name(kind)))?;
        outcomes.entry(kind).or_default().push(outcome);
    }
    Ok(GroupRuns { group, outcomes })
}

/// Returns one line per contender with violations: its name, the first violation, and the count.
fn summarize_violations(runs: &GroupRuns) -> Vec<String> {
    let mut lines = Vec::new();
    for (kind, outcomes) in &runs.outcomes {
        let all: Vec<&String> = outcomes
            .iter()
            .flat_map(|outcome| &outcome.violations)
            .collect();
        if let Some(first) = all.first() {
            lines.push(format!(
                "{}: {first} ({} in all)",
                runs.group.full_name(*kind),
                all.len()
            ));
        }
    }
    lines
}
