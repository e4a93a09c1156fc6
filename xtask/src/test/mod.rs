//! `cargo xtask test`: runs all tests in one command, even on a fresh machine.

mod arm64;
mod binaries;
mod clients;
mod examples;
mod failures;
mod group;
pub mod group_table;
mod groups;
mod install;
mod last_release;
mod libtest;
mod lints;
mod parts;
mod prepared_release;
mod progress;
mod redis_versions;
mod report;
mod runner;
mod rust;
mod schedule;
mod selection;
mod traffic;
mod windows;

use crate::tools::Toolbox;
use binaries::TestBinary;
use group::{ExtraBinary, Group, Lane};
use parts::PARTS;
use progress::Progress;
use report::{Report, Row};
use runner::Setup;
use std::path::Path;
use std::time::Instant;
use std::{io, panic, thread};

/// Gives the background lane a third of the CPU time that another process gets.
const BACKGROUND_NICENESS: i32 = 5;

/// The tests to run, and how often.
#[derive(Clone, Debug, clap::Args)]
pub struct TestOptions {
    /// Runs this group alone, and installs only what it needs; may be given more than once.
    #[arg(long, value_name = "GROUP")]
    only: Vec<String>,
    /// Lists the groups, or with `--long` the parts, and runs no tests.
    #[arg(long)]
    list: bool,
    /// Runs at most so many groups at once [default: one per core].
    #[arg(long, value_name = "N")]
    jobs: Option<usize>,
    /// Adds the group `builds`, which is also a part of `--long`.
    #[arg(long, hide = true)]
    builds: bool,
    /// Tries the combinations, repeats the decisive tests, and adds those that take minutes. Runs
    /// the named parts, or all of them, which takes hours.
    #[arg(long, value_name = "PART", num_args = 0.., value_parser = PARTS.map(|part| part.name))]
    long: Option<Vec<String>>,
    /// Leaves out the tests that a plain `cargo test` runs.
    #[arg(long, conflicts_with = "long")]
    after_cargo_test: bool,
    /// Prints the whole output of each group when it finishes.
    #[arg(long)]
    verbose: bool,
}

impl TestOptions {
    /// Returns the command that runs the same groups again.
    fn command_line(&self) -> String {
        let mut line = String::from("cargo xtask test");
        if let Some(parts) = &self.long {
            line += " --long";
            parts.iter().for_each(|part| line += &format!(" {part}"));
        }
        if self.builds {
            line += " --builds";
        }
        for group in &self.only {
            line += &format!(" --only {group}");
        }
        line
    }
}

/// Runs the tests. Returns true if none of them fails.
///
/// # Errors
/// Fails if the tests cannot be run at all.
pub fn run(root: &Path, options: &TestOptions) -> io::Result<bool> {
    let long = options.long.is_some();
    let mut groups = groups::all(root, long, options.builds)?;
    if let Some(parts) = &options.long
        && !parts.is_empty()
    {
        groups.retain(|group| parts.iter().any(|part| part == group.part));
    }
    let mut groups = select(groups, &options.only)?;

    if options.list {
        print_list(&groups, long);
        return Ok(true);
    }
    if !cfg!(target_os = "linux") {
        return Err(io::Error::other(
            "the full test suite needs Linux; `cargo test --lib --bins` runs the unit tests",
        ));
    }

    let wanted = groups
        .iter()
        .flat_map(|group| group.needs.tools())
        .collect();
    let toolbox = Toolbox::provide(root, &wanted);

    let started = Instant::now();
    // This comes first, because each build replaces the CLI that the tests run.
    let already_run = if options.after_cargo_test {
        binaries::of_cargo_test(root)?
    } else {
        Vec::new()
    };
    let Some(mut binaries) = binaries::build(root)? else {
        println!("the build failed, so no test was run\n0 passed, 1 failed");
        return Ok(false);
    };
    groups::check_names(root, &binaries)?;
    leave_out(&already_run, &mut binaries, &mut groups);
    let needs_last_release = |group: &Group| group.extra_binary == Some(ExtraBinary::LastRelease);
    if groups.iter().any(needs_last_release) {
        last_release::debug_binary(root)?;
    }
    println!("built in {:.0} s", started.elapsed().as_secs_f64());

    let started = Instant::now();
    let remedy = toolbox.remedy(&options.command_line());
    let setup = Setup {
        root,
        long,
        after_cargo_test: options.after_cargo_test,
        toolbox,
        binaries,
    };
    let jobs = options.jobs.unwrap_or_else(core_count).max(1);
    let progress = Progress::start(groups.len(), options.verbose);
    let rows = run_groups(&setup, groups, jobs, &progress);

    let report = Report {
        rows,
        time: started.elapsed(),
        remedy,
    };
    println!("\n{report}");
    Ok(report.total().failed == 0)
}

/// Removes the tests that have already run, and the groups that this leaves empty.
fn leave_out(already_run: &[TestBinary], binaries: &mut [TestBinary], groups: &mut Vec<Group>) {
    for binary in &mut *binaries {
        binary.remove_tests_of(already_run);
    }
    groups.retain(|group| group.has_tests_in(binaries) || !group.has_tests_in(already_run));
}

fn print_list(groups: &[Group], long: bool) {
    if !long {
        groups.iter().for_each(|group| println!("{}", group.name));
        return;
    }

    for part in &PARTS {
        if groups.iter().any(|group| group.part == part.name) {
            println!("{:20}{}", part.name, part.description);
        }
    }
}

fn core_count() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

fn run_groups(
    setup: &Setup<'_>,
    mut groups: Vec<Group>,
    jobs: usize,
    progress: &Progress,
) -> Vec<Row> {
    groups.sort_by_key(Group::start_order);
    let run = |lane, jobs| {
        let own: Vec<_> = groups
            .iter()
            .filter(|group| group.lane(setup.long) == lane)
            .cloned()
            .collect();
        run_lane(setup, &own, jobs, progress)
    };
    let mut rows = thread::scope(|scope| {
        let background = scope.spawn(|| {
            // On Linux, this affects only the current thread and the processes that it starts.
            let _ = rustix::process::nice(BACKGROUND_NICENESS);
            run(Lane::Background, 1)
        });
        let shared = run(Lane::Shared, jobs);
        [
            shared,
            background
                .join()
                .unwrap_or_else(|panic| panic::resume_unwind(panic)),
        ]
        .concat()
    });
    rows.extend(run(Lane::Exclusive, 1));
    rows.sort_by(|a, b| a.group.cmp(&b.group));
    rows
}

fn run_lane(setup: &Setup<'_>, groups: &[Group], jobs: usize, progress: &Progress) -> Vec<Row> {
    let mut rows = Vec::new();
    let work = |group: &Group| runner::run(setup, group);
    schedule::run(groups, jobs, work, |group, result| {
        let result = result.unwrap_or_else(|_| Err(io::Error::other("xtask panicked")));
        let row = result.unwrap_or_else(|error| Row::failed(&group.name, &error));
        progress.finish(&row);
        rows.push(row);
    });
    rows
}

fn select(all: Vec<Group>, only: &[String]) -> io::Result<Vec<Group>> {
    if let Some(unknown) = only
        .iter()
        .find(|name| !all.iter().any(|group| group.is_in(name)))
    {
        let names: Vec<&str> = all.iter().map(|group| group.name.as_str()).collect();
        return Err(io::Error::other(format!(
            "unknown group {unknown:?}: expected one of {}",
            names.join(" ")
        )));
    }
    let is_selected = |group: &Group| only.is_empty() || only.iter().any(|name| group.is_in(name));
    Ok(all.into_iter().filter(is_selected).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(name: &str) -> Group {
        Group::new(name, group::Kind::Docs)
    }

    #[test]
    fn unknown_group_error_lists_valid_groups() {
        let error = select(vec![group("units"), group("docs")], &["unit".into()]).unwrap_err();

        assert_eq!(
            error.to_string(),
            "unknown group \"unit\": expected one of units docs"
        );
    }

    #[test]
    fn group_name_selects_all_its_parts() {
        let all = ["python/a", "python/b", "python-3"].map(group).to_vec();

        assert_eq!(select(all.clone(), &["python".into()]).unwrap(), all[..2]);
        assert_eq!(
            select(all.clone(), &["python/b".into()]).unwrap(),
            all[1..2]
        );
    }

    #[test]
    fn all_groups_run_without_filter() {
        assert_eq!(
            select(vec![group("units"), group("docs")], &[])
                .unwrap()
                .len(),
            2
        );
        assert_eq!(
            select(vec![group("units"), group("docs")], &["docs".into()]).unwrap(),
            [group("docs")]
        );
    }
}
