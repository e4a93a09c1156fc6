//! Runs the tests of the Python, Java, Node.js and Go clients against the built CLI.

use super::needs::Needs;
use super::report::Counts;
use super::runner::GroupRun;
use crate::tools::Tool;
use crate::{dist, processes, python, tree};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, io};

/// A client that is tested with its language's own tools.
#[derive(Debug, PartialEq, Eq)]
pub struct Client {
    /// The name of its group, and of its directory under `clients`.
    pub name: &'static str,
    toolchain: Tool,
    /// Shell commands, which run in its directory.
    steps: &'static [&'static str],
    /// Additional commands for `--long`.
    long_steps: &'static [&'static str],
}

pub const CLIENTS: [Client; 3] = [
    Client {
        name: "java",
        toolchain: Tool::Maven,
        // The Python tests run the same classes. The phase `test` leaves them alone, whereas new
        // jars would make Maven compile the modules that depend on them again.
        steps: &[
            "python3 ../build.py java && mvn --batch-mode --no-transfer-progress test -Dquick",
            "python3 ../check.py --driver --quick -- java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC \
             -XX:-UsePerfData -cp core/target/classes:core/target/test-classes dev.leasehold.Driver",
        ],
        long_steps: &[
            "python3 ../build.py java && mvn --batch-mode --no-transfer-progress test -Plong -Dquick",
            "python3 ../check.py --driver -- java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC \
             -XX:-UsePerfData -cp core/target/classes:core/target/test-classes dev.leasehold.Driver",
        ],
    },
    Client {
        name: "node",
        toolchain: Tool::Node,
        steps: &["npm test"],
        long_steps: &["npm run test:long"],
    },
    Client {
        name: "go",
        toolchain: Tool::Go,
        // At its timeout, `go test` names the tests that still run. Those in `dev` take longer
        // together, so each has a watchdog of its own. `dev/lint` runs all checks of `go vet`.
        steps: &[
            "go test -count=1 -race -vet=off -v -timeout 290s ./...",
            "cd dev && go test -count=1 -race -vet=off -v -timeout 10m ./...",
        ],
        long_steps: &[
            "cd dev && ./lint long",
            "go test -count=1 -race -v -timeout 20m -tags long -run Long ./...",
            "cd dev && go test -count=1 -race -v -timeout 1h -tags long -run Long ./...",
        ],
    },
];

impl Client {
    pub fn needs(&self, long: bool) -> Needs {
        // The conformance suite is written in Python.
        let mut needs = Needs::for_all_tests(&[self.toolchain, Tool::Python, Tool::Redis]);
        if self.toolchain == Tool::Maven {
            needs
                .all_tests
                .extend([Tool::Openssl, Tool::Postgres, Tool::Mariadb]);
            needs.some_tests = vec![Tool::Jdk21, Tool::UserNamespaces];
            needs.some_tests.extend(long.then_some(Tool::Gradle));
        }
        needs
    }
}

/// Maven runs too briefly for the JVM's optimizing compiler to pay off.
const MAVEN_OPTIONS: &str = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC";

impl GroupRun<'_> {
    pub(super) fn run_client(&mut self, client: &Client) -> io::Result<()> {
        let root = self.setup.root;
        let long = self.setup.long;
        for step in client
            .steps
            .iter()
            .chain(client.long_steps.iter().filter(|_| long))
        {
            let mut command = processes::with_default_signals("sh".as_ref());
            command
                .args(["-c", step])
                .current_dir(root.join("clients").join(client.name));
            command.envs(test_env(root));
            if long && client.toolchain == Tool::Go {
                command.env(
                    "LEASEHOLD_SHIPPED_PROGRAM",
                    dist::build(root, env::consts::ARCH)?,
                );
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

    pub(super) fn run_python(&mut self, file: &str) -> io::Result<()> {
        let root = self.setup.root;
        let mut command = self.pytest_command(python::PACKAGE_DIR)?;
        if self.setup.long {
            command.args(["-m", "long or not long"]);
            command.env(
                "LEASEHOLD_SHIPPED_PROGRAM",
                dist::build(root, env::consts::ARCH)?,
            );
        }
        self.run_pytest(command.arg(file))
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
fn test_env(root: &Path) -> [(&'static str, PathBuf); 3] {
    [
        ("LEASEHOLD_PROGRAM", tree::debug_cli(root)),
        ("PYTHONPYCACHEPREFIX", tree::target(root).join("bytecode")),
        // Container images often set this, and each process would then compile the standard library.
        ("PYTHONDONTWRITEBYTECODE", PathBuf::new()),
    ]
}
