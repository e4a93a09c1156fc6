//! Runs the tests of the Python, Java, Node.js and Go clients against the built CLI.

use super::group::ExtraBinary;
use super::report::Counts;
use super::runner::GroupRun;
use crate::{dist, processes, python, tree};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, io};

/// The tests of a client with its language's own tools.
#[derive(Debug, PartialEq, Eq)]
pub struct Client {
    /// The client's directory under `clients`.
    folder: &'static str,
    /// Shell commands, which run in that directory.
    steps: &'static [&'static str],
}

/// `suites/languages` runs the same Java classes. The phase `test` leaves them alone, whereas new
/// jars would make Maven compile the modules that depend on them again.
macro_rules! maven_test {
    ($options:literal) => {
        concat!(
            "python3 ../build.py java && mvn --batch-mode --no-transfer-progress test -Dquick",
            $options
        )
    };
}

macro_rules! java_conformance {
    ($options:literal) => {
        concat!(
            "python3 ../check.py --driver",
            $options,
            " -- java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -XX:-UsePerfData \
             -cp core/target/classes:core/target/test-classes dev.leasehold.Driver"
        )
    };
}

pub const JAVA: Client = Client {
    folder: "java",
    steps: &[maven_test!(""), java_conformance!(" --quick")],
};

pub const NODE: Client = Client {
    folder: "node",
    steps: &["npm test"],
};

pub const GO: Client = Client {
    folder: "go",
    // At its timeout, `go test` names the tests that still run. Those in `dev` take longer
    // together, so each has a watchdog of its own. `dev/lint` runs all checks of `go vet`.
    steps: &[
        "go test -count=1 -race -vet=off -v -timeout 290s ./...",
        "cd dev && go test -count=1 -race -vet=off -v -timeout 10m ./...",
    ],
};

pub const JAVA_COMBINATIONS: Client = Client {
    folder: "java",
    steps: &[
        maven_test!(
            " -Plong -Dtest='*Test,!ProjectsTest,!FatJarTest,!GeneratedApplicationsTest' -Dsurefire.failIfNoSpecifiedTests=false"
        ),
        java_conformance!(""),
    ],
};

pub const JAVA_APPLICATIONS: Client = Client {
    folder: "java",
    steps: &[maven_test!(
        " -Plong -Dtest=GeneratedApplicationsTest -Dsurefire.failIfNoSpecifiedTests=false"
    )],
};

pub const JAVA_PROJECTS: Client = Client {
    folder: "java",
    steps: &[maven_test!(
        " -Plong -Dtest=ProjectsTest,FatJarTest -Dsurefire.failIfNoSpecifiedTests=false"
    )],
};

pub const NODE_LONG: Client = Client {
    folder: "node",
    steps: &["npm run test:long"],
};

pub const GO_LONG: Client = Client {
    folder: "go",
    steps: &[
        "cd dev && ./lint long",
        "go test -count=1 -race -v -timeout 20m -tags long -run Long ./...",
        "cd dev && go test -count=1 -race -v -timeout 1h -tags long -run Long ./...",
    ],
};

/// Maven runs too briefly for the JVM's optimizing compiler to pay off.
const MAVEN_OPTIONS: &str = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC";

impl GroupRun<'_> {
    pub(super) fn run_client(&mut self, client: &Client) -> io::Result<()> {
        let root = self.setup.root;
        for step in client.steps {
            let mut command = processes::with_default_signals("sh".as_ref());
            command
                .args(["-c", step])
                .current_dir(root.join("clients").join(client.folder));
            command.envs(test_env(root));
            if self.group.extra_binary == Some(ExtraBinary::Shipped) {
                command.env(dist::SHIPPED_VARIABLE, dist::shipped_binary(root)?);
            }
            command.env(
                "MAVEN_OPTS",
                env::var("MAVEN_OPTS").unwrap_or(MAVEN_OPTIONS.into()),
            );
            let outcome = self.execute(&mut command)?;
            let tally = Counts::from_client(&outcome.stdout);
            self.record(
                &outcome,
                Counts {
                    skipped: 0,
                    ..tally
                },
            );
            if tally.skipped > 0 {
                self.skip(
                    &format!("a part of `{step}`"),
                    "see its output for the reason",
                );
            }
            if !outcome.success() {
                self.note(&format!("`{step}` failed"));
            }
        }
        Ok(())
    }

    pub(super) fn run_python(&mut self, folder: &str, arguments: &[String]) -> io::Result<()> {
        let mut command = self.pytest_command(folder)?;
        if self.setup.long {
            command.args(["-m", "long or not long"]);
        }
        self.run_pytest(command.args(arguments))
    }

    pub(super) fn pytest_command(&self, folder: &str) -> io::Result<Command> {
        let root = self.setup.root;
        let mut command =
            processes::with_default_signals(python::dev_tools(root)?.join("python").as_os_str());
        command.args(["-m", "pytest", "--color=no", "--no-fold-skipped"]);
        command.envs(test_env(root)).current_dir(root.join(folder));
        Ok(command)
    }

    pub(super) fn run_pytest(&mut self, command: &mut Command) -> io::Result<()> {
        // pytest truncates the reason for a skip to the terminal width.
        let outcome = self.execute(command.env("COLUMNS", "250"))?;
        self.record(&outcome, Counts::from_pytest(&outcome.stdout));
        for line in &outcome.stdout {
            if let Some(skipped) = line.strip_prefix("SKIPPED ") {
                let (test, reason) = skipped.split_once(" - ").unwrap_or((skipped, ""));
                self.skip(test, reason.trim_start_matches("Skipped: "));
            } else if line.starts_with("FAILED ") {
                self.note(line);
            }
        }
        Ok(())
    }
}

/// Names the binary under test, and a bytecode cache outside of the source tree that hundreds of
/// Python processes share.
pub(super) fn test_env(root: &Path) -> [(&'static str, PathBuf); 3] {
    [
        ("LEASEHOLD_PROGRAM", tree::debug_cli(root)),
        ("PYTHONPYCACHEPREFIX", tree::target(root).join("bytecode")),
        // Container images often set this, and each process would then compile the standard library.
        ("PYTHONDONTWRITEBYTECODE", PathBuf::new()),
    ]
}
