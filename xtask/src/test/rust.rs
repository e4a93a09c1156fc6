//! Runs the groups of Rust tests.

use super::binaries::Binary;
use super::groups::{MIXED_FLEET, MYSQL, Selection};
use super::report::{self, Tally};
use super::runner::GroupRun;
use super::{last_release, packages};
use crate::{cargo, processes, tree};
use std::process::Command;
use std::{env, io};

const LONG_RUNS: &str = "100";

const LONG_CONTENTION: &str = "60";

/// The variables that seed randomized tests. Only `--long` uses random seeds.
const SEEDS: [&str; 2] = ["LEASEHOLD_SEED", "PROPTEST_RNG_SEED"];

/// How many tests of a group run concurrently, unless they are CPU-bound.
const AT_ONCE: &str = "4";

/// Only `--long` runs these suites, which send thousands of requests that each take milliseconds.
const SLOW: [&str; 4] = [
    "kubernetes::differential",
    "kubernetes::exclusion::never_two",
    "kubernetes::names::strange_names_are",
    "objects::exclusion::never_two",
];

impl GroupRun<'_> {
    /// Runs the selected tests of every binary.
    pub(super) fn run_selection(&mut self, selection: &Selection) -> io::Result<()> {
        let setup = self.setup;
        let slow = SLOW.iter().filter(|_| !setup.long).copied().collect::<Vec<_>>();
        let mut is_empty = true;
        for binary in &setup.binaries {
            let is_selected = |test: &&str| selection.has(binary.target.as_deref(), test, &slow);
            let mut tests = Vec::new();
            for test in binary.tests.iter().map(String::as_str).filter(is_selected) {
                is_empty = false;
                match setup.clouds.missing_for(test).filter(|_| binary.target.is_some()) {
                    Some(server) => self.skip(test, &format!("{server} cannot be installed")),
                    None => tests.push(test),
                }
            }
            let lines = self.run_tests((binary, selection), &tests, None)?;
            if setup.long {
                let tests = report::ignored_until_long(&lines);
                self.run_tests((binary, selection), &tests, Some("--ignored"))?;
            }
        }
        if is_empty {
            return Err(io::Error::other("the group has no tests"));
        }
        Ok(())
    }

    /// Runs the examples in the API documentation.
    pub(super) fn run_doc_tests(&mut self) -> io::Result<()> {
        let mut command = processes::heedful(&cargo());
        command.args(["test", "--workspace", "--all-features", "--no-fail-fast", "--doc"]);
        let outcome = self.execute(command.current_dir(self.setup.root))?;
        report::failures(&outcome.lines).into_iter().for_each(|test| self.remark(test));
        self.count(&outcome, Tally::of_cargo(&outcome.lines));
        Ok(())
    }

    /// Runs the tests with these full names, and returns their output.
    fn run_tests(
        &mut self,
        of: (&Binary, &Selection),
        tests: &[&str],
        option: Option<&str>,
    ) -> io::Result<Vec<String>> {
        // Without a test name, the binary would run every test.
        if tests.is_empty() {
            return Ok(Vec::new());
        }
        let outcome = self.execute(self.command(of)?.args(option).args(tests))?;
        self.count(&outcome, Tally::of_cargo(&outcome.lines));
        for failed in report::failures(&outcome.lines) {
            if !report::lacked_only_a_server(&outcome.lines, failed) {
                self.remark(&format!("{failed} failed"));
                continue;
            }
            let again = self.execute(self.command(of)?.args(option).arg(failed))?;
            self.result.retries += 1;
            let passes = again.success() && Tally::of_cargo(&again.lines).passed > 0;
            if passes {
                self.result.tally.passed += 1;
                self.result.tally.failed = self.result.tally.failed.saturating_sub(1);
            }
            let how = if passes { "passed" } else { "failed" };
            self.remark(&format!("{failed} {how} on a retry, after its server did not start"));
        }
        for (test, reason) in report::skips(&outcome.lines) {
            // The test harness cannot skip a test at run time, and counted it as passed.
            self.result.tally.passed = self.result.tally.passed.saturating_sub(1);
            self.skip(test, reason);
        }
        Ok(outcome.lines)
    }

    /// Returns the command for a test binary. The caller appends the test names.
    fn command(&self, (binary, selection): (&Binary, &Selection)) -> io::Result<Command> {
        let root = self.setup.root;
        let mut command = processes::heedful(binary.path.as_os_str());
        command.arg("--exact").current_dir(&binary.package);
        if self.group.mostly_waits(self.setup.long) {
            command.env("RUST_TEST_THREADS", AT_ONCE);
        }
        if let Some(server) = selection.server {
            command.env(packages::REDIS_SERVER, server.program(&tree::target(root))?);
        }
        if self.group.is(MYSQL) {
            command.env(packages::MYSQL_SERVER, packages::mysqld(&tree::target(root))?);
        }
        if self.group.name == MIXED_FLEET {
            command.envs(last_release::programs(root)?);
        }
        if self.setup.long && self.group.name == "page" {
            command.env("LEASEHOLD_SHIPPED_PROGRAM", crate::dist::build(root, env::consts::ARCH)?);
        }
        if self.setup.long {
            command.env("LEASEHOLD_FAULT_RUNS", LONG_RUNS);
            command.env("LEASEHOLD_CONTENTION_SECONDS", LONG_CONTENTION);
        } else {
            let unset = SEEDS.iter().filter(|seed| env::var_os(seed).is_none());
            command.envs(unset.map(|seed| (seed, "1")));
        }
        Ok(command)
    }
}
