//! Runs one test group in its own temporary directory, and collects its result.

use super::binaries::TestBinary;
use super::group::{Group, Kind, Lane};
use super::libtest::Watchdog;
use super::report::{Counts, Row};
use super::{failures, install};
use crate::docs::{self, Check};
use crate::processes::{self, LeakedProcess, Outcome};
use crate::tools::{self, Tool, Toolbox};
use crate::tree;
use leasehold_testkit::skip::SERVER_LACKS;
use std::ops::ControlFlow;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, io};

/// A command's timeout. Each test has a shorter one, from its own framework or the [`Watchdog`].
const COMMAND_TIMEOUT: Duration = Duration::from_mins(20);

/// The timeout for `--long`, and for a command with a low priority.
const SLOW_COMMAND_TIMEOUT: Duration = Duration::from_hours(3);

/// The state that all groups share.
pub struct Setup<'a> {
    pub root: &'a Path,
    pub long: bool,
    /// True if the tests of a plain `cargo test` are left out.
    pub after_cargo_test: bool,
    pub toolbox: Toolbox,
    pub binaries: Vec<TestBinary>,
}

/// A running group.
pub struct GroupRun<'a> {
    pub setup: &'a Setup<'a>,
    pub group: &'a Group,
    /// The tests' temporary directory. A process that still refers to it afterwards has leaked.
    pub temp_dir: &'a Path,
    pub result: Row,
}

/// Runs a group.
///
/// # Errors
/// Fails if the temporary directory cannot be created.
pub fn run(setup: &Setup<'_>, group: &Group) -> io::Result<Row> {
    let temp_dir = tempfile::Builder::new()
        .prefix("leasehold-test-")
        .tempdir()?;
    let started = Instant::now();
    let cpu_before = processes::cpu_time();
    let missing_tools = tools::names(&setup.toolbox.missing_of(&group.needs.tools()));
    let result = Row {
        group: group.name.clone(),
        missing_tools,
        ..Row::default()
    };
    let mut run = GroupRun {
        setup,
        group,
        temp_dir: temp_dir.path(),
        result,
    };
    if let Err(error) = run.dispatch() {
        run.fail(&error.to_string());
    }
    run.report_leaks(processes::kill_leaked(temp_dir.path()));
    Ok(Row {
        time: started.elapsed(),
        cpu: processes::cpu_time() - cpu_before,
        ..run.result
    })
}

impl GroupRun<'_> {
    fn dispatch(&mut self) -> io::Result<()> {
        if !self
            .setup
            .toolbox
            .missing_of(&self.group.needs.all_tests)
            .is_empty()
        {
            self.result
                .output
                .push(format!("skipped without {}", self.result.missing_tools));
            self.skip_for_missing_tools(1);
            return Ok(());
        }

        let root = self.setup.root;
        let temp_dir = self.temp_dir;
        let checks = match &self.group.kind {
            Kind::Rust(selection) => return self.run_selection(selection),
            Kind::DocTests => return self.run_doc_tests(),
            Kind::Python(folder, tests) => return self.run_python(folder, tests),
            Kind::Windows(suite) => return self.run_windows(*suite),
            Kind::Arm64 => return self.run_arm64(),
            Kind::Chaos => return self.run_pytest(self.pytest_command("suites")?.arg("chaos")),
            Kind::Client(client) => return self.run_client(client),
            Kind::Completions => self.check_completions()?,
            Kind::Docs => self.check_documents(docs::Blocks::WithoutCargo)?,
            Kind::Install if self.setup.long => {
                let methods = [install::PACKAGES, install::FROM_DIST].concat();
                install::check(root, temp_dir, &methods)?
            }
            Kind::Install => install::check(root, temp_dir, &[install::WHEEL])?,
            Kind::Builds => {
                let docs_checks = self.check_documents(docs::Blocks::WithCargo)?;
                [
                    docs_checks,
                    install::check(root, temp_dir, &install::FROM_GIT)?,
                ]
                .concat()
            }
            Kind::Traffic => vec![self.compare_traffic()?],
            Kind::ReleasedExamples => self.check_released_examples()?,
            Kind::PreparedRelease => self.check_prepared_release()?,
            Kind::Features => self.lint_features()?,
            Kind::WindowsLints => vec![self.lint_for_windows()?],
            Kind::Macos => vec![self.check_for_macos()?],
        };
        for Check { name, failure } in checks {
            let verdict = if failure.is_none() { "ok" } else { "FAILED" };
            self.result.output.push(format!("{name} ... {verdict}"));
            match failure {
                Some(failure) => self.fail(&format!("{name}: {failure}")),
                None => self.result.counts.passed += 1,
            }
        }
        Ok(())
    }

    fn check_documents(&mut self, blocks: docs::Blocks) -> io::Result<Vec<Check>> {
        let has_redis = self.setup.toolbox.missing_of(&[Tool::Redis]).is_empty();
        let results = docs::check(self.setup.root, self.temp_dir, blocks, has_redis)?;
        self.skip_for_missing_tools(results.skipped);
        Ok(results.checks)
    }

    /// Runs one of the group's commands, and records its output.
    pub(super) fn execute(&mut self, command: &mut Command) -> io::Result<Outcome> {
        let outcome = self.execute_silently(command)?;
        self.result
            .output
            .extend(outcome.stderr.iter().chain(&outcome.stdout).cloned());
        Ok(outcome)
    }

    /// Runs one of the group's commands, and leaves its output to the caller.
    pub(super) fn execute_silently(&mut self, command: &mut Command) -> io::Result<Outcome> {
        self.setup
            .toolbox
            .configure(command, &self.group.needs.tools())?;
        command
            .env("TMPDIR", self.temp_dir)
            .env_remove("LEASEHOLD_URL")
            .env_remove("LEASEHOLD_AGENT")
            .env_remove("KUBERNETES_SERVICE_HOST");

        // Such a test may take very long without hanging, so it is named but not stopped.
        let may_be_slow = self.setup.long || self.group.lane(false) == Lane::Background;
        let timeout = if may_be_slow {
            SLOW_COMMAND_TIMEOUT
        } else {
            COMMAND_TIMEOUT
        };
        let mut watchdog = Watchdog::default();
        let mut hung = Vec::new();
        let watch = |lines: &[String]| {
            for test in watchdog.observe(lines, Instant::now()) {
                let message = format!("{test} has not finished in {:?}", Watchdog::TEST_TIMEOUT);
                println!("{}: {message}", self.group.name);
                if !may_be_slow {
                    hung.push(message);
                }
            }
            if hung.is_empty() {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };
        let (outcome, leaked) = processes::run_watched(command, timeout, self.temp_dir, watch)?;

        self.report_leaks(leaked);
        if outcome.status.is_none() && hung.is_empty() {
            self.note(&format!("timed out after {timeout:?}"));
        }
        hung.iter().for_each(|message| self.note(message));
        Ok(outcome)
    }

    /// Adds the test counts that a command has reported, and the output of its failed tests.
    pub(super) fn record(&mut self, outcome: &Outcome, counts: Counts) {
        if counts.failed > 0 {
            self.result
                .failure_output
                .extend(failures::excerpt(outcome));
        }
        self.record_counts(outcome, counts);
    }

    /// Like [`GroupRun::record`], but leaves the output of failed tests to the caller.
    pub(super) fn record_counts(&mut self, outcome: &Outcome, counts: Counts) {
        self.result.counts.add(counts);

        // A test binary that crashed or did not build prints no summary line.
        if !outcome.success() && counts.failed == 0 {
            self.result
                .failure_output
                .extend(failures::excerpt(outcome));
            self.fail("a command failed without a result for each test");
        }
    }

    /// Reports a test that did not run. In CI, every test must run unless its server lacks a feature:
    /// no installation can help then, and a group on another server runs it.
    pub(super) fn skip(&mut self, test: &str, reason: &str) {
        if is_ci() && !reason.starts_with(SERVER_LACKS) {
            return self.fail(&format!("{test} was skipped, which fails in CI: {reason}"));
        }
        self.result.counts.skipped += 1;
        self.note(&format!("{test} was skipped: {reason}"));
    }

    /// Counts tests that lacked a tool, which the report names once. In CI, every test must run.
    pub(super) fn skip_for_missing_tools(&mut self, count: u64) {
        if count > 0 && is_ci() {
            self.result.counts.failed += count;
            let tools = self.result.missing_tools.clone();
            return self.note(&format!(
                "tests were skipped without {tools}, which fails in CI"
            ));
        }
        self.result.counts.skipped += count;
    }

    pub(super) fn note(&mut self, text: &str) {
        self.result
            .notes
            .push(format!("{}: {text}", self.group.name));
    }

    fn fail(&mut self, reason: &str) {
        self.result.counts.failed += 1;
        self.note(reason);
    }

    fn report_leaks(&mut self, leaked: Vec<LeakedProcess>) {
        for LeakedProcess { pid, command } in leaked {
            self.fail(&format!(
                "process {pid} was left running and had to be killed: {command}"
            ));
        }
    }

    /// Checks that the CLI prints each shell's completions and the man page, and that Bash can
    /// parse its completion script.
    fn check_completions(&self) -> io::Result<Vec<Check>> {
        let scripts = [
            (
                "completions bash",
                "bash -n <<<\"$text\" && grep -q 'complete ' <<<\"$text\"",
            ),
            ("completions fish", "grep -q 'complete ' <<<\"$text\""),
            ("completions zsh", "grep -q '#compdef' <<<\"$text\""),
            ("man", "grep -q '.TH leasehold' <<<\"$text\""),
        ];
        let check = |(args, test): (&str, &str)| {
            let mut bash = Command::new("bash");
            bash.args(["-c", &format!("text=$(\"$0\" {args}) && {test}")]);
            let status = bash.arg(tree::debug_cli(self.setup.root)).status()?;
            let failure = (!status.success()).then(|| "printed nothing usable".to_owned());
            Ok(Check {
                name: format!("leasehold {args}"),
                failure,
            })
        };
        scripts.into_iter().map(check).collect()
    }
}

fn is_ci() -> bool {
    env::var_os("CI").is_some_and(|value| !value.is_empty())
}
