//! Runs one test group in its own temporary directory, and collects its result.

use super::binaries::Binary;
use super::groups::{Group, How, Lane};
use super::report::{Row, Tally};
use super::{install, packages};
use crate::docs::{self, Check};
use crate::processes::{self, Outcome, Process};
use crate::{cross, tree};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, io};

/// A command's timeout: the default, and the one for `--long` or a low priority.
const COMMAND_MAX: [Duration; 2] = [Duration::from_secs(20 * 60), Duration::from_secs(3 * 3600)];

/// The state that all groups share.
pub struct Setup<'a> {
    pub root: &'a Path,
    pub long: bool,
    pub clouds: packages::Clouds,
    pub binaries: Vec<Binary>,
}

/// A running group.
pub struct GroupRun<'a> {
    pub setup: &'a Setup<'a>,
    pub group: &'a Group,
    /// The tests' temporary directory. A process that still refers to it afterwards has leaked.
    pub place: &'a Path,
    pub result: Row,
}

/// Runs a group.
///
/// # Errors
/// Fails if the temporary directory cannot be created.
pub fn run(setup: &Setup<'_>, group: &Group) -> io::Result<Row> {
    let place = tempfile::Builder::new().prefix("leasehold-test-").tempdir()?;
    let (started, cpu_before) = (Instant::now(), processes::cpu_time());
    let result = Row { group: group.name.clone(), ..Row::default() };
    let mut run = GroupRun { setup, group, place: place.path(), result };
    if let Err(error) = run.dispatch() {
        run.fail(&error.to_string());
    }
    run.note_leftovers(processes::sweep(place.path()));
    Ok(Row { took: started.elapsed(), cpu: processes::cpu_time() - cpu_before, ..run.result })
}

impl GroupRun<'_> {
    fn dispatch(&mut self) -> io::Result<()> {
        let (root, place) = (self.setup.root, self.place);
        let checks = match &self.group.how {
            How::Rust(selection) => return self.run_selection(selection),
            How::DocTests => return self.run_doc_tests(),
            How::Python(tests) => return self.run_python(tests),
            How::Windows => return self.run_windows(),
            How::Chaos => return self.run_pytest(self.pytest(".")?.arg("chaos")),
            How::Client(client) => return self.run_client(client),
            How::Completions => self.check_completions()?,
            How::Docs => docs::check_all(root, place)?,
            How::Install if self.setup.long => install::check(root, place, &install::PACKAGES)?,
            How::Install => install::check(root, place, &[install::WHEEL])?,
            How::Builds => {
                let of_documents = docs::check_builds(root, place)?;
                [of_documents, install::check(root, place, &install::FROM_GIT)?].concat()
            }
            How::Macos => {
                let wrong = (!cross::check_for_macos(root)?).then(|| "see above".to_owned());
                vec![Check { what: "type-check for macOS".into(), wrong }]
            }
        };
        for Check { what, wrong } in checks {
            let verdict = if wrong.is_none() { "ok" } else { "FAILED" };
            self.result.output.push(format!("{what} ... {verdict}"));
            match wrong {
                Some(wrong) => self.fail(&format!("{what}: {wrong}")),
                None => self.result.tally.passed += 1,
            }
        }
        Ok(())
    }

    /// Runs one of the group's commands, and records its output.
    pub(super) fn execute(&mut self, command: &mut Command) -> io::Result<Outcome> {
        let own = command.get_envs().find_map(|(name, value)| value.filter(|_| name == "PATH"));
        let path = own.map(Into::into).or_else(|| env::var_os("PATH")).unwrap_or_default();
        let folders = env::split_paths(&path).chain(self.setup.clouds.folders.iter().cloned());
        command.env("PATH", env::join_paths(folders).map_err(io::Error::other)?);
        command.env("TMPDIR", self.place).env_remove("LEASEHOLD_URL");
        let may_starve = self.group.lane(self.setup.long) == Lane::Background;
        let limit = COMMAND_MAX[usize::from(self.setup.long || may_starve)];
        let (outcome, left) = processes::run(command, limit, self.place)?;
        self.result.output.extend(outcome.errors.iter().chain(&outcome.lines).cloned());
        self.note_leftovers(left);
        if outcome.status.is_none() {
            self.remark(&format!("timed out after {limit:?}"));
        }
        Ok(outcome)
    }

    /// Adds the test counts that a command has reported.
    pub(super) fn count(&mut self, outcome: &Outcome, tally: Tally) {
        self.result.tally.add(tally);
        // A test binary that crashed or did not build prints no summary line.
        if !outcome.success() && tally.failed == 0 {
            self.fail("a command failed without naming a test");
        }
    }

    /// Reports a test that did not run. In CI, every test must run.
    pub(super) fn skip(&mut self, test: &str, reason: &str) {
        if env::var_os("CI").is_some_and(|value| !value.is_empty()) {
            return self.fail(&format!("{test} was skipped, which fails in CI: {reason}"));
        }
        self.result.tally.skipped += 1;
        self.remark(&format!("{test} was skipped: {reason}"));
    }

    pub(super) fn remark(&mut self, text: &str) {
        self.result.remarks.push(format!("{}: {text}", self.group.name));
    }

    fn fail(&mut self, why: &str) {
        self.result.tally.failed += 1;
        self.remark(why);
    }

    fn note_leftovers(&mut self, left: Vec<Process>) {
        for Process { pid, what } in left {
            self.fail(&format!("process {pid} was left running and had to be killed: {what}"));
        }
    }

    /// Checks that the CLI prints each shell's completions and the man page, and that Bash can
    /// parse its completion script.
    fn check_completions(&self) -> io::Result<Vec<Check>> {
        let scripts = [
            ("completions bash", "bash -n <<<\"$text\" && grep -q 'complete ' <<<\"$text\""),
            ("completions fish", "grep -q 'complete ' <<<\"$text\""),
            ("completions zsh", "grep -q '#compdef' <<<\"$text\""),
            ("man", "grep -q '.TH leasehold' <<<\"$text\""),
        ];
        let check = |(words, test): (&str, &str)| {
            let mut bash = Command::new("bash");
            bash.args(["-c", &format!("text=$(\"$0\" {words}) && {test}")]);
            let status = bash.arg(tree::program(self.setup.root)).status()?;
            let wrong = (!status.success()).then(|| "printed nothing usable".to_owned());
            Ok(Check { what: format!("leasehold {words}"), wrong })
        };
        scripts.into_iter().map(check).collect()
    }
}
