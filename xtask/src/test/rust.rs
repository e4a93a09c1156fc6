//! Runs the groups of Rust tests.

use super::binaries::TestBinary;
use super::group::ExtraBinary;
use super::groups::TABLE;
use super::report::Counts;
use super::runner::GroupRun;
use super::selection::Selection;
use super::{core_count, failures, last_release, libtest};
use crate::{cargo, dist, processes, tools};
use std::process::Command;
use std::{env, io};

const LONG_FAULT_RUNS: &str = "100";

const LONG_CONTENTION_SECONDS: &str = "60";

const LONG_PROPTEST_CASES: &str = "10000";

/// The variables that seed randomized tests. Only `--long` draws seeds, unless these are set.
const SEED_VARIABLES: [&str; 2] = ["LEASEHOLD_SEED", "PROPTEST_RNG_SEED"];

/// How many tests of a group run concurrently, unless they are CPU-bound.
const TEST_THREADS: usize = 4;

impl GroupRun<'_> {
    /// Runs the selected tests of every binary.
    pub(super) fn run_selection(&mut self, selection: &Selection) -> io::Result<()> {
        let setup = self.setup;
        let mut is_empty = true;
        for binary in &setup.binaries {
            let is_selected = |test: &&str| {
                selection.selects(binary.target.as_deref(), test)
                    && (setup.long || !self.group.is_combination(test))
            };
            let tests: Vec<&str> = binary
                .tests
                .iter()
                .map(String::as_str)
                .filter(is_selected)
                .collect();
            is_empty &= tests.is_empty();

            let lines = self.run_tests(binary, &tests, None)?;
            if setup.long {
                self.run_tests(binary, &libtest::long_only_tests(&lines), Some("--ignored"))?;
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
        command.args([
            "test",
            "--workspace",
            "--all-features",
            "--no-fail-fast",
            "--doc",
        ]);
        if self.setup.after_cargo_test {
            // Only the manual's examples remain. `--package` would build with other features.
            command.args(["--", "leasehold-docs"]);
        }
        command.env("RUST_TEST_THREADS", self.test_threads().to_string());
        let outcome = self.execute(command.current_dir(self.setup.root))?;
        libtest::failures(&outcome.stdout)
            .into_iter()
            .for_each(|test| self.note(test));
        self.record(&outcome, Counts::from_cargo(&outcome.stdout));
        Ok(())
    }

    /// Runs the tests with these full names, and returns their output.
    fn run_tests(
        &mut self,
        binary: &TestBinary,
        tests: &[&str],
        flag: Option<&str>,
    ) -> io::Result<Vec<String>> {
        // Without a test name, the binary would run every test.
        if tests.is_empty() {
            return Ok(Vec::new());
        }
        let outcome = self.execute_silently(self.command(binary)?.args(flag).args(tests))?;
        let lines = &outcome.stdout;

        let (lacked_tool, failed): (Vec<&str>, Vec<&str>) = libtest::failures(lines)
            .into_iter()
            .partition(|test| self.lacked_tool(lines, test));
        self.result.output.extend_from_slice(&outcome.stderr);
        self.result
            .output
            .extend(libtest::show_as_skipped(lines, &lacked_tool));

        // The harness cannot skip a test at run time. It has counted one that lacked a tool as
        // failed, and one that skipped itself as passed.
        let skips = libtest::skips(lines);
        let counts = Counts::from_cargo(lines);
        self.record_counts(&outcome, counts);
        self.result.counts.failed -= counts.failed.min(lacked_tool.len() as u64);
        self.result.counts.passed -= counts.passed.min(skips.len() as u64);
        self.skip_for_missing_tools(lacked_tool.len() as u64);
        for (test, reason) in skips {
            self.skip(test, reason);
        }

        // The harness captures neither the output of a test's child processes, nor that of a crash.
        if !failed.is_empty() {
            let shown = &mut self.result.failure_output;
            shown.extend(
                failed
                    .iter()
                    .flat_map(|test| libtest::report_of(lines, test)),
            );
            shown.extend_from_slice(failures::tail(&outcome.stderr));
        }

        for test in failed {
            if let Some(tool) = libtest::missing_tool(lines, test) {
                self.note(&format!("{test} uses {tool}: add it to {TABLE}"));
            } else if libtest::is_startup_failure(lines, test) {
                self.retry(binary, test, flag)?;
            } else {
                self.note(&format!("{test} failed"));
            }
        }
        Ok(outcome.stdout)
    }

    /// Returns true if `test` stopped at a tool that its group declares and the machine lacks.
    fn lacked_tool(&self, lines: &[String], test: &str) -> bool {
        let declared = tools::with_requirements(self.group.needs.tools());
        let id = libtest::missing_tool(lines, test);
        // A declared tool is withheld only if it is missing.
        declared.iter().any(|tool| id == Some(&tool.id()))
    }

    /// Runs a test again whose server did not start.
    fn retry(&mut self, binary: &TestBinary, test: &str, flag: Option<&str>) -> io::Result<()> {
        let retry = self.execute(self.command(binary)?.args(flag).arg(test))?;
        self.result.retries += 1;

        let passed = retry.success() && Counts::from_cargo(&retry.stdout).passed > 0;
        if passed {
            self.result.counts.passed += 1;
            self.result.counts.failed = self.result.counts.failed.saturating_sub(1);
        } else {
            self.result.failure_output.extend(failures::excerpt(&retry));
        }
        let verdict = if passed { "passed" } else { "failed" };
        self.note(&format!(
            "{test} {verdict} on a retry, after its server did not start"
        ));
        Ok(())
    }

    fn test_threads(&self) -> usize {
        if self.group.mostly_waits(self.setup.long) {
            return TEST_THREADS;
        }
        // With one thread, the harness does not warn of slow tests, which the watchdog relies on.
        core_count().max(2)
    }

    /// Returns the command for a test binary. The caller appends the test names.
    fn command(&self, binary: &TestBinary) -> io::Result<Command> {
        let root = self.setup.root;
        let mut command = processes::with_default_signals(binary.path.as_os_str());
        command.arg("--exact").current_dir(&binary.package_dir);
        command.env("RUST_TEST_THREADS", self.test_threads().to_string());
        if self.group.extra_binary == Some(ExtraBinary::LastRelease) {
            command.env(
                last_release::BINARY_VARIABLE,
                last_release::debug_binary(root)?,
            );
        }
        if self.setup.long && self.group.extra_binary == Some(ExtraBinary::Shipped) {
            command.env(dist::SHIPPED_VARIABLE, dist::shipped_binary(root)?);
        }
        if self.setup.long {
            command.env("LEASEHOLD_FAULT_RUNS", LONG_FAULT_RUNS);
            command.env("LEASEHOLD_CONTENTION_SECONDS", LONG_CONTENTION_SECONDS);
            command.env("PROPTEST_CASES", LONG_PROPTEST_CASES);
        } else {
            let unset = SEED_VARIABLES
                .iter()
                .filter(|seed| env::var_os(seed).is_none());
            command.envs(unset.map(|seed| (seed, "1")));
        }
        Ok(command)
    }
}
