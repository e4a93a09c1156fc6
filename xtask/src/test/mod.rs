//! `cargo xtask test`: runs all tests in one command, even on a fresh machine.

mod binaries;
mod clients;
mod groups;
mod install;
mod last_release;
pub mod packages;
mod report;
mod runner;
mod rust;
mod schedule;
mod windows;

use crate::{python, tree};
use groups::{Group, How, Lane, MIXED_FLEET};
use report::{Report, Row};
use runner::Setup;
use schedule::Limits;
use std::io::{self, Write};
use std::path::Path;
use std::time::Instant;
use std::{panic, thread};

/// Gives the background lane a third of the CPU time that another process gets.
const BACKGROUND_NICENESS: i32 = 5;

/// The tests to run, and how often.
#[derive(Clone, Debug, clap::Args)]
pub struct TestOptions {
    /// Runs this group alone; may be given more than once.
    #[arg(long, value_name = "GROUP")]
    only: Vec<String>,
    /// Lists the groups, and runs no tests.
    #[arg(long)]
    list: bool,
    /// Runs at most so many groups at once [default: two per core, while processors are idle].
    #[arg(long, value_name = "N")]
    jobs: Option<usize>,
    /// Adds the group `builds`, which compiles everything again: with the README's `cargo run`, with
    /// `cargo install --git` and with `cargo add --git`.
    #[arg(long)]
    builds: bool,
    /// Repeats each decisive test (`faults`, `rivals`) 100 times instead of 7, lets processes
    /// contend for longer, and adds the tests that take minutes: the slowest suites, `builds`, a
    /// type-check for macOS, `windows` under Wine, `chaos` in network namespaces, and `mixed_fleet`, for which it builds the earlier releases.
    #[arg(long)]
    long: bool,
}

/// Runs the tests. Returns true if all of them pass.
///
/// # Errors
/// Fails if the tests cannot be run at all.
pub fn run(root: &Path, options: &TestOptions) -> io::Result<bool> {
    let groups = chosen(groups::all(root, options.long, options.builds)?, &options.only)?;
    if options.list {
        groups.iter().for_each(|group| println!("{}", group.name));
        return Ok(true);
    }
    packages::install_missing(&packages::NEEDED)?;
    let started = Instant::now();
    let Some(binaries) = binaries::build(root)? else {
        println!("the build failed, so no test was run\n0 passed, 1 failed");
        return Ok(false);
    };
    let clouds = packages::Clouds::install(&tree::target(root));
    prepare(root, &groups)?;
    println!("built in {:.0} s", started.elapsed().as_secs_f64());

    let setup = Setup { root, long: options.long, clouds, binaries };
    let report = run_groups(&setup, groups, Limits::of_machine(options.jobs));
    println!("\n{report}");
    Ok(report.sum().failed == 0)
}

/// Installs the tools that several groups need, before the groups run concurrently.
fn prepare(root: &Path, groups: &[Group]) -> io::Result<()> {
    for group in groups {
        match &group.how {
            How::Python(_) | How::Install => drop(python::environment(root)?),
            How::Chaos => {
                packages::install_missing(&packages::NETWORK)?;
                python::environment(root)?;
            }
            How::Rust(_) if group.name == MIXED_FLEET => drop(last_release::programs(root)?),
            How::Rust(_) if group.is(groups::MYSQL) => drop(packages::mysqld(&tree::target(root))?),
            How::Rust(selection) => {
                selection.server.map(|server| server.program(&tree::target(root))).transpose()?;
            }
            _ => {}
        }
    }
    Ok(())
}

/// Runs the groups, and prints each one's output when it finishes.
fn run_groups(setup: &Setup<'_>, mut groups: Vec<Group>, limits: Limits) -> Report {
    let started = Instant::now();
    groups.sort_by_key(Group::start_order);
    let run = |lane, limits| {
        let own: Vec<_> = groups.iter().filter(|it| it.lane(setup.long) == lane).cloned().collect();
        run_lane(setup, &own, limits)
    };
    let mut rows = thread::scope(|scope| {
        let background = scope.spawn(|| {
            // On Linux, this affects only the current thread and the processes that it starts.
            let _ = rustix::process::nice(BACKGROUND_NICENESS);
            run(Lane::Background, Limits::ONE)
        });
        let shared = run(Lane::Shared, limits);
        [shared, background.join().unwrap_or_else(|panic| panic::resume_unwind(panic))].concat()
    });
    rows.extend(run(Lane::Alone, Limits::ONE));
    rows.sort_by(|a, b| a.group.cmp(&b.group));
    Report { rows, took: started.elapsed() }
}

fn run_lane(setup: &Setup<'_>, groups: &[Group], limits: Limits) -> Vec<Row> {
    let mut rows = Vec::new();
    let work = |group: &Group| runner::run(setup, group);
    schedule::run(groups, limits, work, |group, result| {
        let result = result.unwrap_or_else(|_| Err(io::Error::other("xtask panicked")));
        let row = result.unwrap_or_else(|error| Row::failed(&group.name, &error));
        // Keep running the tests even if stdout has been closed.
        let _ = writeln!(io::stdout(), "\n=== {} ===\n{}", group.name, row.output.join("\n"));
        rows.push(row);
    });
    rows
}

fn chosen(all: Vec<Group>, only: &[String]) -> io::Result<Vec<Group>> {
    if let Some(unknown) = only.iter().find(|name| !all.iter().any(|group| group.is(name))) {
        let names: Vec<&str> = all.iter().map(|group| group.name.as_str()).collect();
        return Err(io::Error::other(format!(
            "unknown group {unknown:?}: expected one of {}",
            names.join(" ")
        )));
    }
    let is_chosen = |group: &Group| only.is_empty() || only.iter().any(|name| group.is(name));
    Ok(all.into_iter().filter(is_chosen).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn group(name: &str) -> Group {
        Group { name: name.into(), how: How::Docs }
    }

    #[test]
    fn a_group_that_does_not_exist_is_an_error_that_names_those_that_do() {
        let error = chosen(vec![group("units"), group("docs")], &["unit".into()]).unwrap_err();

        assert_eq!(error.to_string(), "unknown group \"unit\": expected one of units docs");
    }

    #[test]
    fn a_name_chooses_all_parts_of_its_group() {
        let all = ["python/a", "python/b", "python-3"].map(group).to_vec();

        assert_eq!(chosen(all.clone(), &["python".into()]).unwrap(), all[..2]);
        assert_eq!(chosen(all.clone(), &["python/b".into()]).unwrap(), all[1..2]);
    }

    #[test]
    fn without_a_choice_every_group_runs() {
        assert_eq!(chosen(vec![group("units"), group("docs")], &[]).unwrap().len(), 2);
        assert_eq!(
            chosen(vec![group("units"), group("docs")], &["docs".into()]).unwrap(),
            [group("docs")]
        );
    }
}
