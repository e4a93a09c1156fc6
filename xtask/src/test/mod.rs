//! `cargo xtask test`: runs all tests in one command, even on a fresh machine.

mod groups;
mod install;
mod last_release;
mod packages;
mod report;

use crate::processes::{self, Process};
use crate::{cargo, dist, docs, python, tree};
use groups::{Group, How, INTEGRATION, MIXED_FLEET, Selection};
use report::{Report, Row, Tally};
use std::ffi::OsString;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, io};

/// The time limit of a group: without `--long`, and with it.
const GROUP_MAX: [Duration; 2] = [Duration::from_secs(8 * 60), Duration::from_secs(3 * 3600)];

/// How often `--long` repeats each decisive test.
const LONG_RUNS: &str = "100";

/// For how many seconds `--long` lets many processes contend for one lock.
const LONG_CONTENTION: &str = "60";

/// The seeds of randomized tests. Only `--long` leaves them to chance.
const SEEDS: [&str; 2] = ["LEASEHOLD_SEED", "PROPTEST_RNG_SEED"];

/// How many tests run at once. Most tests wait more than they compute.
const AT_ONCE: &str = "4";

/// Tests that fill the machine by themselves, or measure it.
const BUSY: [&str; 9] = [
    "chaos",
    "cross_process",
    "faults",
    "figures",
    "kinds",
    "page",
    "redlock_speed",
    "rivals",
    "simulation",
];

/// Suites that send thousands of requests, on stores where each takes milliseconds: for `--long`.
const SLOW: [&str; 4] = [
    "kubernetes::differential",
    "kubernetes::exclusion::never_two",
    "kubernetes::names::strange_names_are",
    "objects::exclusion::never_two",
];

/// The time limit of a build.
const BUILD_MAX: Duration = Duration::from_secs(40 * 60);

/// The tests to run, and how often.
#[derive(Clone, Debug, clap::Args)]
pub struct TestOptions {
    /// Runs this group alone; may be given more than once.
    #[arg(long, value_name = "GROUP")]
    only: Vec<String>,
    /// Lists the groups, and runs no tests.
    #[arg(long)]
    list: bool,
    /// Repeats each decisive test (`faults`, `rivals`) 100 times instead of 20, lets processes
    /// contend for longer, and adds the slowest suites of buckets and Kubernetes, a type-check for macOS,
    /// and `mixed_fleet`, for which it builds the earlier releases.
    #[arg(long)]
    long: bool,
}

/// Runs the tests. Returns true if every one passed.
///
/// # Errors
/// The reason why the tests could not run at all.
pub fn run(root: &Path, options: &TestOptions) -> io::Result<bool> {
    let groups = chosen(groups::all(root, options.long)?, &options.only)?;
    if options.list {
        groups.iter().for_each(|group| println!("{}", group.name));
        return Ok(true);
    }
    packages::install_missing()?;
    let place = tempfile::Builder::new().prefix("leasehold-test-").tempdir()?;
    let clouds = packages::Clouds::install(&tree::target(root));
    let mut runner =
        Runner { root, place: place.path(), long: options.long, clouds, tests: Vec::new() };
    if !runner.build(&groups)? {
        println!("the build failed, so no test was run\n0 passed, 1 failed");
        return Ok(false);
    }
    runner.tests = runner.list()?;
    let mut report = Report::default();
    for tests in &runner.clouds.left_out {
        report.remarks.push(format!("{tests}: left out, since there is no server for it"));
    }
    for group in groups.iter().filter(|group| !runner.clouds.lacks(&group.name)) {
        runner.run(group, &mut report)?;
    }
    println!("\n{report}");
    Ok(report.sum().failed == 0)
}

fn chosen(all: Vec<Group>, only: &[String]) -> io::Result<Vec<Group>> {
    if let Some(unknown) = only.iter().find(|name| !all.iter().any(|group| group.name == **name)) {
        let names: Vec<&str> = all.iter().map(|group| group.name.as_str()).collect();
        return Err(io::Error::other(format!(
            "there is no group {unknown:?}, only: {}",
            names.join(" ")
        )));
    }
    Ok(all.into_iter().filter(|group| only.is_empty() || only.contains(&group.name)).collect())
}

struct Runner<'a> {
    root: &'a Path,
    /// The temporary directory of every test. A process that still mentions it afterwards was left
    /// behind.
    place: &'a Path,
    long: bool,
    clouds: packages::Clouds,
    /// See [`Runner::list`].
    tests: Vec<String>,
}

impl Runner<'_> {
    fn group_max(&self) -> Duration {
        GROUP_MAX[usize::from(self.long)]
    }

    /// Builds all tests first, so that the times of the groups are those of the tests alone.
    fn build(&self, groups: &[Group]) -> io::Result<bool> {
        let started = Instant::now();
        // This also builds the program and the examples, which groups without cargo use.
        if !self.cargo(&["test", "--workspace", "--all-features", "--no-run"])? {
            return Ok(false);
        }
        if groups.iter().any(|group| group.name == MIXED_FLEET) {
            last_release::programs(self.root)?;
        }
        println!("built in {:.0} s", started.elapsed().as_secs_f64());
        Ok(true)
    }

    fn cargo(&self, arguments: &[&str]) -> io::Result<bool> {
        let mut command = Command::new(cargo());
        command.args(arguments).current_dir(self.root);
        Ok(processes::run(&mut command, BUILD_MAX, self.place, true)?.0.success())
    }

    fn run(&self, group: &Group, report: &mut Report) -> io::Result<()> {
        println!("\n=== {} ===", group.name);
        let started = Instant::now();
        let (mut tally, mut left) = match &group.how {
            How::Cargo(filters) => self.run_cargo(group, filters, &[], report)?,
            How::Modules(selection) => {
                let filters = ["--test", INTEGRATION].map(String::from);
                self.run_cargo(group, &filters, &self.selected(selection)?, report)?
            }
            How::Completions => self.run_completions(report)?,
            How::Python => self.run_python(report)?,
            How::Docs => (note(group, docs::check_all(self.root, self.place)?, report), Vec::new()),
            How::Install => {
                let checks = install::check_all(self.root, self.place, self.long)?;
                (note(group, checks, report), Vec::new())
            }
            How::Macos => {
                let wrong = (!dist::check_for_macos(self.root)?).then(|| "see above".to_owned());
                let check = docs::Check { what: "type-check for macOS".into(), wrong };
                (note(group, vec![check], report), Vec::new())
            }
        };
        left.extend(processes::sweep(self.place));
        for Process { pid, what } in left {
            tally.add(Tally::FAILED);
            report.remarks.push(format!(
                "{}: process {pid} was left running and had to be ended: {what}",
                group.name
            ));
        }
        report.rows.push(Row { group: group.name.clone(), tally, took: started.elapsed() });
        Ok(())
    }

    /// Runs the tests with these full names; all if there is none.
    fn run_cargo(
        &self,
        group: &Group,
        filters: &[String],
        tests: &[String],
        report: &mut Report,
    ) -> io::Result<(Tally, Vec<Process>)> {
        let mut command = self.cargo_test(group, filters)?;
        command.arg("--exact").args(tests);
        let (outcome, mut left) = processes::run(&mut command, self.group_max(), self.place, true)?;
        let mut tally = Tally::of_cargo(&outcome.lines);
        for failed in report::failures(&outcome.lines) {
            if !report::lacked_only_a_server(&outcome.lines, failed) {
                report.remarks.push(format!("{}: {failed} failed", group.name));
                continue;
            }
            let mut alone = self.cargo_test(group, filters)?;
            alone.args(["--exact", failed]);
            let (again, more) = processes::run(&mut alone, self.group_max(), self.place, true)?;
            left.extend(more);
            report.retries += 1;
            let passes = again.success() && Tally::of_cargo(&again.lines).passed > 0;
            if passes {
                (tally.passed, tally.failed) = (tally.passed + 1, tally.failed - 1);
            }
            let how = if passes { "passed" } else { "failed" };
            let group = &group.name;
            report.remarks.push(format!("{group}: {failed} {how} after its server did not start"));
        }
        if outcome.status.is_none() {
            report.remarks.push(format!(
                "{} did not end within {:?}",
                group.name,
                self.group_max()
            ));
        }
        // A test program that crashed or did not build has no summary line.
        if !outcome.success() && Tally::of_cargo(&outcome.lines).failed == 0 {
            tally.add(Tally::FAILED);
        }
        Ok((tally, left))
    }

    /// The command for a group. More options for the tests may follow.
    fn cargo_test(&self, group: &Group, filters: &[String]) -> io::Result<Command> {
        let mut command = processes::heedful(&cargo());
        command
            .args(["test", "--workspace", "--all-features", "--no-fail-fast"])
            .args(filters)
            .arg("--")
            .env("PATH", self.path()?)
            .current_dir(self.root);
        command.env("TMPDIR", self.place);
        if !BUSY.contains(&group.name.as_str()) {
            command.env("RUST_TEST_THREADS", AT_ONCE);
        }
        command.env_remove("LEASEHOLD_URL");
        if let How::Modules(Selection { server, ignored, .. }) = &group.how {
            command.args(ignored.then_some("--ignored"));
            if let Some(server) = server {
                command.env(packages::REDIS_SERVER, server.program(&self.root.join("target"))?);
            }
        }
        if group.name == MIXED_FLEET {
            command.envs(last_release::programs(self.root)?);
        }
        if self.long {
            command
                .env("LEASEHOLD_FAULT_RUNS", LONG_RUNS)
                .env("LEASEHOLD_CONTENTION_SECONDS", LONG_CONTENTION);
        } else {
            let unset = SEEDS.iter().filter(|seed| env::var_os(seed).is_none());
            command.envs(unset.map(|seed| (seed, "1")));
        }
        Ok(command)
    }

    /// The full names of a group's tests, except those without a server and those for `--long`.
    fn selected(&self, selection: &Selection) -> io::Result<Vec<String>> {
        let long = SLOW.iter().filter(|_| !self.long);
        let skips: Vec<&str> = self.clouds.left_out.iter().chain(long).copied().collect();
        let tests = self.tests.iter().filter(|test| selection.has(test, &skips));
        let tests: Vec<String> = tests.cloned().collect();
        if tests.is_empty() {
            // Without a name, `cargo test` would run every test.
            return Err(io::Error::other(format!("no test is in {:?}", selection.modules)));
        }
        Ok(tests)
    }

    /// The full names of all tests in the `integration` binaries.
    fn list(&self) -> io::Result<Vec<String>> {
        let mut command = Command::new(cargo());
        command.args(["test", "--workspace", "--all-features", "--test", INTEGRATION]);
        command.args(["--", "--list"]).current_dir(self.root);
        let (outcome, _) = processes::run(&mut command, BUILD_MAX, self.place, false)?;
        let names = outcome.lines.iter().filter_map(|line| line.strip_suffix(": test"));
        Ok(names.map(String::from).collect())
    }

    /// The `PATH` of tests.
    fn path(&self) -> io::Result<OsString> {
        let path = env::var_os("PATH").unwrap_or_default();
        let folders = env::split_paths(&path).chain(self.clouds.folders.iter().cloned());
        env::join_paths(folders).map_err(io::Error::other)
    }

    /// Checks that the program prints each shell's script and the manual page, and that bash can
    /// parse its script.
    fn run_completions(&self, report: &mut Report) -> io::Result<(Tally, Vec<Process>)> {
        let mut tally = Tally::default();
        let mut left = Vec::new();
        let printed: [(&[&str], &str); 4] = [
            (&["completions", "bash"], "complete "),
            (&["completions", "fish"], "complete "),
            (&["completions", "zsh"], "#compdef"),
            (&["man"], ".TH leasehold"),
        ];
        for (arguments, sign) in printed {
            let mut command = Command::new(tree::target(self.root).join("debug/leasehold"));
            command.args(arguments).current_dir(self.root);
            let (outcome, more) =
                processes::run(&mut command, self.group_max(), self.place, false)?;
            left.extend(more);
            let has_sign = outcome.lines.iter().any(|line| line.contains(sign));
            let ok = outcome.success() && has_sign && self.reads(arguments, &outcome.lines)?;
            let name = arguments.join(" ");
            println!("{name} ... {}", if ok { "ok" } else { "FAILED" });
            if !ok {
                report
                    .remarks
                    .push(format!("completions: `leasehold {name}` printed nothing usable"));
            }
            tally.add(if ok { Tally::PASSED } else { Tally::FAILED });
        }
        Ok((tally, left))
    }

    /// Returns false if this is a script for bash that bash cannot parse.
    fn reads(&self, arguments: &[&str], lines: &[String]) -> io::Result<bool> {
        if arguments.last() != Some(&"bash") {
            return Ok(true);
        }
        let script = self.place.join("completions.bash");
        std::fs::write(&script, lines.join("\n"))?;
        Ok(Command::new("bash").arg("-n").arg(&script).status()?.success())
    }

    /// Runs the tests of the Python client with the program that was built.
    fn run_python(&self, report: &mut Report) -> io::Result<(Tally, Vec<Process>)> {
        let interpreter = python::environment(self.root)?.join("python");
        let program = tree::target(self.root).join("debug/leasehold");
        let mut command = processes::heedful(interpreter.as_os_str());
        command.args(["-m", "pytest", "--color=no"]).current_dir(self.root.join(python::PACKAGE));
        if self.long {
            command.args(["-m", "long or not long"]);
            command.env("LEASEHOLD_SHIPPED_PROGRAM", dist::build(self.root, env::consts::ARCH)?);
        }
        command.env("TMPDIR", self.place).env("LEASEHOLD_PROGRAM", program);
        command.env("PYTHONDONTWRITEBYTECODE", "1");
        let (outcome, left) = processes::run(&mut command, self.group_max(), self.place, true)?;
        let mut tally = Tally::of_pytest(&outcome.lines);
        let failed = outcome.lines.iter().filter_map(|line| line.strip_prefix("FAILED "));
        report.remarks.extend(failed.map(|test| format!("python: {test}")));
        if !outcome.success() && tally.failed == 0 {
            tally.add(Tally::FAILED);
        }
        Ok((tally, left))
    }
}

/// Prints and counts the results of a group.
fn note(group: &Group, checks: Vec<docs::Check>, report: &mut Report) -> Tally {
    let mut tally = Tally::default();
    for docs::Check { what, wrong } in checks {
        println!("{what} ... {}", if wrong.is_none() { "ok" } else { "FAILED" });
        tally.add(if wrong.is_none() { Tally::PASSED } else { Tally::FAILED });
        report.remarks.extend(wrong.map(|wrong| format!("{}: {what}: {wrong}", group.name)));
    }
    tally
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

        assert_eq!(error.to_string(), "there is no group \"unit\", only: units docs");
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
