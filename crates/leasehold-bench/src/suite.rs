//! Runs the selected benchmarks one after another, and prints the results.
//!
//! The *comparisons* come first, and fill the benchmark page. A *group* looks closer at the Rust
//! library on Redis: it pins its *contenders* (lock implementations) to CPUs, and counts their
//! requests. A *section* is any other measurement, with its own table. A missed target is only
//! printed, but a safety violation fails the run.

use crate::archive::Archive;
use crate::comparisons::plan::{self, Comparison};
use crate::contenders::Kind;
use crate::groups::{self, Group, GroupRuns};
use crate::run::{Outcome, run as run_once};
use crate::sections;
use crate::server::Server;
use crate::table::Section;
use crate::thresholds::{self, Check};
use crate::{Error, Options, comparisons, page, table};
use std::collections::BTreeMap;
use std::fmt;
use std::panic;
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

/// Runs the benchmarks that `options` select. Returns true if none failed or was unsafe.
pub fn run(options: &Options) -> Result<bool, Error> {
    let mut comparisons = plan::on_page();
    comparisons.retain(|one| options.only.is_empty() || options.is_selected(&one.name));
    let changes_page = !comparisons.is_empty();
    comparisons.extend(
        plan::others()
            .into_iter()
            .filter(|one| options.is_selected(&one.name)),
    );

    let names = selected_names(&comparisons, options);
    if names.is_empty() {
        return Err("--only matches no benchmark; --list names them".into());
    }
    if options.list {
        println!("{}", names.join("\n"));
        return Ok(true);
    }
    let archive = Archive::open(options)?;
    if options.build_only {
        comparisons
            .iter()
            .try_for_each(|one| one.language.build())?;
        return Ok(true);
    }
    if options.page_only {
        return write_page(&archive);
    }

    let mut results = Results::default();
    let mut failures = Vec::new();
    for comparison in &comparisons {
        match run_comparison(comparison, options, &archive) {
            Ok(section) => results.sections.push(section),
            Err(error) => failures.push(format!("FAILED {}: {error}", comparison.name)),
        }
    }
    if let Err(error) = run_groups_and_sections(&mut results, options, &archive) {
        failures.push(format!("FAILED {error}"));
    }

    let checks = results.checks();
    if !checks.is_empty() {
        archive.report("targets", &format!("\n{}", thresholds::render(&checks)))?;
    }
    failures.extend(
        results
            .violations()
            .iter()
            .map(|violation| format!("VIOLATION {violation}")),
    );
    if !failures.is_empty() {
        println!("{}", failures.join("\n"));
        return Ok(false);
    }

    if changes_page {
        write_page(&archive)?;
    }
    Ok(true)
}

fn selected_names(comparisons: &[Comparison], options: &Options) -> Vec<String> {
    let mut names: Vec<String> = comparisons.iter().map(|one| one.name.clone()).collect();
    for group in selected_groups(options) {
        names.extend(group.contenders.iter().map(|kind| group.full_name(*kind)));
    }
    let sections = sections::ALL.iter().map(|(name, _)| name.to_string());
    names.extend(sections.filter(|name| options.is_selected(name)));
    names
}

fn run_comparison(
    comparison: &Comparison,
    options: &Options,
    archive: &Archive,
) -> Result<Section, Error> {
    let stopwatch = Stopwatch::start(&comparison.name);
    // An earlier result must not stand in for one that fails now.
    archive.remove(&comparison.name)?;

    // The testkit panics if a server is missing, which should not stop the other comparisons.
    let measured = panic::catch_unwind(|| comparisons::measure(comparison, options));
    let measurement = measured.map_err(|_| "see the panic above")??;

    archive.save(&measurement)?;
    let section = measurement.to_section();
    archive.report(
        &section.name,
        &format!("{}{stopwatch}", table::section(&section)),
    )?;
    Ok(section)
}

fn run_groups_and_sections(
    results: &mut Results,
    options: &Options,
    archive: &Archive,
) -> Result<(), Error> {
    let groups = selected_groups(options);
    if !groups.is_empty() {
        let contenders = Kind::ALL.map(|kind| format!("- {kind}: {}.\n", kind.description()));
        archive.report(
            "legend",
            &(include_str!("legend.txt").to_owned() + &contenders.concat()),
        )?;
    }

    for group in groups {
        let stopwatch = Stopwatch::start(&group.name);
        let runs = measure_group(&mut Server::start()?, group, options)?;
        archive.report(
            &runs.group.name,
            &format!("{}{stopwatch}", table::group(&runs)),
        )?;
        results.groups.push(runs);
    }

    for (name, measure) in sections::ALL
        .iter()
        .filter(|(name, _)| options.is_selected(name))
    {
        let stopwatch = Stopwatch::start(name);
        let section =
            measure(&mut Server::start()?, options).map_err(|error| format!("{name}: {error}"))?;
        archive.report(name, &format!("{}{stopwatch}", table::section(&section)))?;
        results.sections.push(section);
    }
    Ok(())
}

/// Returns false, and writes nothing, unless all results of the page are saved.
fn write_page(archive: &Archive) -> Result<bool, Error> {
    let mut measurements = Vec::new();
    let mut missing = String::new();
    for comparison in plan::on_page() {
        match archive.load(&comparison.name) {
            Some(measurement) => measurements.push(measurement),
            None => missing += &format!(" --only {}", comparison.name),
        }
    }
    if !missing.is_empty() {
        println!("the page is unchanged, since it still needs{missing}");
        return Ok(false);
    }

    page::write(&measurements, &archive.manual)?;
    Ok(true)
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
