//! Runs the selected groups and sections one after another, and prints the results.

use crate::contenders::Kind;
use crate::groups::{self, Group, Measured};
use crate::run::{Outcome, run as run_once};
use crate::sections;
use crate::server::Server;
use crate::table::Section;
use crate::thresholds::{self, Check};
use crate::{Fault, Options, table};
use std::collections::BTreeMap;
use std::fmt;
use std::time::Instant;

/// Everything that was measured.
#[derive(Clone, Debug, Default)]
pub struct Results {
    pub groups: Vec<Measured>,
    pub sections: Vec<Section>,
}

impl Results {
    pub fn checks(&self) -> Vec<Check> {
        let sections = self.sections.iter().flat_map(|section| section.checks.clone());
        self.groups.iter().flat_map(thresholds::of).chain(sections).collect()
    }

    fn violations(&self) -> Vec<String> {
        let sections = self.sections.iter().flat_map(|section| section.violations.clone());
        self.groups.iter().flat_map(broken).chain(sections).collect()
    }
}

struct Took(Instant);

impl Took {
    fn start(name: &str) -> Took {
        eprintln!("measuring {name}");
        Took(Instant::now())
    }
}

impl fmt::Display for Took {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "took {:.1} s", self.0.elapsed().as_secs_f64())
    }
}

/// Runs the benchmarks that `options` select. Returns true if no run had a safety violation.
pub fn run(options: &Options) -> Result<bool, Fault> {
    let groups = wanted(options);
    let sections = sections::ALL.iter().filter(|(name, _)| options.wants(name));
    if options.list {
        for group in &groups {
            group.members.iter().for_each(|kind| println!("{}", group.member_name(*kind)));
        }
        sections.for_each(|(name, _)| println!("{name}"));
        return Ok(true);
    }
    let mut server = Server::start()?;
    let mut results = Results::default();
    for group in groups {
        let took = Took::start(&group.name);
        let measured = measure(&mut server, group, options)?;
        print!("{}{took}", table::group(&measured));
        results.groups.push(measured);
    }
    for (name, measure) in sections {
        let took = Took::start(name);
        let section = measure(&mut server, options).map_err(|fault| format!("{name}: {fault}"))?;
        print!("{}{took}", table::section(&section));
        results.sections.push(section);
    }
    let checks = results.checks();
    if !checks.is_empty() {
        print!("\n{}", thresholds::render(&checks));
    }
    let violations = results.violations();
    // Results are not worth keeping if a lock violated its guarantees.
    if let Some(folder) = options.write.as_ref().filter(|_| violations.is_empty()) {
        crate::report::write(&results, &mut server, options, folder)?;
    }
    violations.iter().for_each(|violation| println!("VIOLATION {violation}"));
    Ok(violations.is_empty())
}

/// Returns the groups with their selected contenders. A selected group always keeps its baseline.
fn wanted(options: &Options) -> Vec<Group> {
    let mut groups = groups::all(options.quick);
    for group in &mut groups {
        let name = group.name.clone();
        let wants = |kind: Kind| options.wants(&format!("{name}/{}", kind.name()));
        let base = group.base();
        if group.members.iter().any(|kind| wants(*kind)) {
            group.members.retain(|kind| *kind == base || wants(*kind));
        } else {
            group.members.clear();
        }
        if !cfg!(feature = "rivals") {
            group.members.retain(|kind| !matches!(kind, Kind::Rslock | Kind::Rslock1));
        }
    }
    groups.retain(|group| !group.members.is_empty());
    groups
}

fn measure(server: &mut Server, group: Group, options: &Options) -> Result<Measured, Fault> {
    let repeats = options.repeats() * group.rounds;
    let mut outcomes: BTreeMap<Kind, Vec<Outcome>> = BTreeMap::new();
    let turns = (0..repeats).flat_map(|_| group.members.clone()).chain([group.base()]);
    for kind in turns {
        let outcome = run_once(server, kind, &group.shape, options);
        let outcome = outcome.map_err(|fault| format!("{}: {fault}", group.member_name(kind)))?;
        outcomes.entry(kind).or_default().push(outcome);
    }
    Ok(Measured { group, outcomes })
}

/// Returns one line per contender with violations: its name, the first violation, and the count.
fn broken(measured: &Measured) -> Vec<String> {
    let mut found = Vec::new();
    for (kind, outcomes) in &measured.outcomes {
        let all: Vec<&String> = outcomes.iter().flat_map(|outcome| &outcome.violations).collect();
        if let Some(first) = all.first() {
            found.push(format!(
                "{}: {first} ({} in all)",
                measured.group.member_name(*kind),
                all.len()
            ));
        }
    }
    found
}
