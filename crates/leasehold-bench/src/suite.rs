//! Runs the selected benchmarks one after another, and prints the results.
//!
//! A missed target is only printed, but a safety violation fails the run.

use crate::archive::Archive;
use crate::comparisons::plan::{self, Comparison};
use crate::table::Section;
use crate::targets::{self, Check};
use crate::{Error, Options, comparisons, held_locks, page, table, traffic};
use std::panic::{self, UnwindSafe};
use std::time::Instant;

/// Runs the benchmarks that `options` select. Returns true if none failed or was unsafe.
pub fn run(options: &Options) -> Result<bool, Error> {
    let mut comparisons = plan::on_page();
    comparisons.retain(|one| options.only.is_empty() || options.is_selected(&one.name));
    // The traffic has no short form, so a quick run measures it only if it is named.
    let is_full_run = options.only.is_empty() && !options.quick;
    let has_traffic = is_full_run || options.is_selected(traffic::NAME);
    let changes_page = has_traffic || !comparisons.is_empty();
    comparisons.extend(
        plan::others()
            .into_iter()
            .filter(|one| options.is_selected(&one.name)),
    );

    let mut names: Vec<&str> = comparisons.iter().map(|one| one.name.as_str()).collect();
    if has_traffic {
        names.push(traffic::NAME);
    }
    if options.is_selected(held_locks::NAME) {
        names.push(held_locks::NAME);
    }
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

    let mut report = Report::default();
    if options.is_selected(held_locks::NAME) {
        report.add(held_locks::NAME, &archive, || held_locks::measure(options))?;
    }
    for comparison in &comparisons {
        report.add(&comparison.name, &archive, || {
            compare(comparison, options, &archive)
        })?;
    }
    if has_traffic {
        report.add(traffic::NAME, &archive, || replay_traffic(&archive))?;
    }

    if !report.checks.is_empty() {
        archive.report("targets", &format!("\n{}", targets::render(&report.checks)))?;
    }
    if !report.failures.is_empty() {
        println!("{}", report.failures.join("\n"));
        return Ok(false);
    }

    if changes_page {
        write_page(&archive)?;
    }
    Ok(true)
}

/// What is printed after the last benchmark.
#[derive(Default)]
struct Report {
    checks: Vec<Check>,
    failures: Vec<String>,
}

impl Report {
    /// Runs one benchmark, and prints its table.
    fn add(
        &mut self,
        name: &str,
        archive: &Archive,
        measure: impl FnOnce() -> Result<Section, Error> + UnwindSafe,
    ) -> Result<(), Error> {
        eprintln!("measuring {name}");
        let started = Instant::now();
        // An earlier result must not stand in for one that fails now.
        archive.remove(name)?;

        // The testkit panics if a server is missing, which should not stop the other benchmarks.
        match panic::catch_unwind(measure).unwrap_or_else(|_| Err("see the panic above".into())) {
            Ok(section) => {
                let text = format!(
                    "{}took {:.1?}\n",
                    table::section(&section),
                    started.elapsed()
                );
                archive.report(name, &text)?;
                self.checks.extend(section.checks);
            }
            Err(error) => self.failures.push(format!("FAILED {name}: {error}")),
        }
        Ok(())
    }
}

fn compare(
    comparison: &Comparison,
    options: &Options,
    archive: &Archive,
) -> Result<Section, Error> {
    let measurement = comparisons::measure(comparison, options)?;
    archive.save(&measurement.name, &measurement)?;
    Ok(measurement.to_section())
}

fn replay_traffic(archive: &Archive) -> Result<Section, Error> {
    let results = traffic::measure()?;
    archive.save(traffic::NAME, &results)?;
    Ok(traffic::to_section(&results))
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
    let traffic: Vec<_> = archive.load(traffic::NAME).unwrap_or_default();
    if traffic.is_empty() && !archive.is_draft {
        missing += &format!(" --only {}", traffic::NAME);
    }
    if !missing.is_empty() {
        println!("the page is unchanged, since it still needs{missing}");
        return Ok(false);
    }

    page::write(&measurements, &traffic, &archive.root)?;
    Ok(true)
}
