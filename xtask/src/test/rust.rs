//! Runs the groups of Rust tests.

use super::binaries::TestBinary;
use super::groups::{MIXED_FLEET, ORACLE_MYSQL, Selection};
use super::report::{self, Counts};
use super::runner::GroupRun;
use super::{last_release, packages};
use crate::{cargo, processes, tree};
use std::process::Command;
use std::{env, io};

const LONG_FAULT_RUNS: &str = "100";

const LONG_CONTENTION_SECONDS: &str = "60";

/// The variables that seed randomized tests. Only `--long` uses random seeds.
const SEED_VARIABLES: [&str; 2] = ["LEASEHOLD_SEED", "PROPTEST_RNG_SEED"];

/// How many tests of a group run concurrently, unless they are CPU-bound.
const TEST_THREADS: &str = "4";

/// Only `--long` runs these suites, which send thousands of requests that each take milliseconds.
const SLOW_SUITES: [&str; 4] = [
    "kubernetes::differential",
    "kubernetes::exclusion::never_two",
    "kubernetes::names::strange_names_are",
    "objects::exclusion::never_two",
];

impl GroupRun<'_> {
    /// Runs the selected tests of every binary.
    pub(super) fn run_selection(&mut self, selection: &Selection) -> io::Result<()> {
        let setup = self.setup;
        let slow = SLOW_SUITES.iter().filter(|_| !setup.long).copied().collect::<Vec<_>>();
        let mut is_empty = true;
        for binary in &setup.binaries {
            let is_selected =
                |test: &&str| selection.selects(binary.target.as_deref(), test, &slow);
            let mut tests = Vec::new();
            for test in binary.tests.iter().map(String::as_str).filter(is_selected) {
                is_empty = false;
                match setup.clouds.missing_for(test).filter(|_| binary.target.is_some()) {
                    Some(server) => self.skip(test, &format!("{server} cannot be installed")),
                    None => tests.push(test),
                }
            }
            let lines = self.run_tests(binary, selection, &tests, None)?;
            if setup.long {
                let tests = report::long_only_tests(&lines);
                self.run_tests(binary, selection, &tests, Some("--ignored"))?;
            }
        }
        if is_empty {
            return Err(io::Error::other("the group has no tests"));
        }
        Ok(())
    }

    /// Runs the examples in the API documentation.
    pub(super) fn run_doc_tests(&mut self) -> io::Result<()> {
        let mut command = processes::with_default_signals(&cargo());
        command.args(["test", "--workspace", "--all-features", "--no-fail-fast", "--doc"]);
        let outcome = self.execute(command.current_dir(self.setup.root))?;
        report::failures(&outcome.stdout).into_iter().for_each(|test| self.note(test));
        self.record(&outcome, Counts::from_cargo(&outcome.stdout));
        Ok(())
    }

    /// Runs the tests with these full names, and returns their output.
    fn run_tests(
        &mut self,
        binary: &TestBinary,
        selection: &Selection,
        tests: &[&str],
        flag: Option<&str>,
    ) -> io::Result<Vec<String>> {
        // Without a test name, the binary would run every test.
        if tests.is_empty() {
            return Ok(Vec::new());
        }
        let outcome = self.execute(self.command(binary, selection)?.args(flag).args(tests))?;
        self.record(&outcome, Counts::from_cargo(&outcome.stdout));
        for failed in report::failures(&outcome.stdout) {
            if !report::is_startup_failure(&outcome.stdout, failed) {
                self.note(&format!("{failed} failed"));
                continue;
            }
            let retry = self.execute(self.command(binary, selection)?.args(flag).arg(failed))?;
            self.result.retries += 1;
            let passed = retry.success() && Counts::from_cargo(&retry.stdout).passed > 0;
            if passed {
                self.result.counts.passed += 1;
                self.result.counts.failed = self.result.counts.failed.saturating_sub(1);
            }
            let verdict = if passed { "passed" } else { "failed" };
            self.note(&format!("{failed} {verdict} on a retry, after its server did not start"));
        }
        for (test, reason) in report::skips(&outcome.stdout) {
            // The test harness cannot skip a test at run time, and counted it as passed.
            self.result.counts.passed = self.result.counts.passed.saturating_sub(1);
            self.skip(test, reason);
        }
        Ok(outcome.stdout)
    }

    /// Returns the command for a test binary. The caller appends the test names.
    fn command(&self, binary: &TestBinary, selection: &Selection) -> io::Result<Command> {
        let root = self.setup.root;
        let mut command = processes::with_default_signals(binary.path.as_os_str());
        command.arg("--exact").current_dir(&binary.package_dir);
        if self.group.mostly_waits(self.setup.long) {
            command.env("RUST_TEST_THREADS", TEST_THREADS);
        }
        if let Some(server) = selection.server {
            command.env(packages::REDIS_SERVER_ENV, server.install(&tree::target(root))?);
        }
        if self.group.is_in(ORACLE_MYSQL) {
            command.env(packages::MYSQL_SERVER_ENV, packages::mysqld(&tree::target(root))?);
        }
        if self.group.name == MIXED_FLEET {
            command.envs(last_release::binaries(root)?);
        }
        if self.setup.long && self.group.name == "page" {
            command.env("LEASEHOLD_SHIPPED_PROGRAM", crate::dist::build(root, env::consts::ARCH)?);
        }
        if self.setup.long {
            command.env("LEASEHOLD_FAULT_RUNS", LONG_FAULT_RUNS);
            command.env("LEASEHOLD_CONTENTION_SECONDS", LONG_CONTENTION_SECONDS);
        } else {
            let unset = SEED_VARIABLES.iter().filter(|seed| env::var_os(seed).is_none());
            command.envs(unset.map(|seed| (seed, "1")));
        }
        Ok(command)
    }
}
