//! Builds and starts the worker of each language. Paths are relative to the repository's root.

use crate::{Error, system};
use serde::{Deserialize, Serialize};
use std::process::Command;
use std::time::Duration;
use std::{env, fs};

const GO_WORKER: &str = "bench/go-worker";

/// These would send a client to another agent or store than the benchmark's.
const IGNORED_VARIABLES: [&str; 4] = [
    "LEASEHOLD_AGENT",
    "LEASEHOLD_FALLBACK",
    "LEASEHOLD_URL",
    "LEASEHOLD_URL_FILE",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Language {
    Rust,
    Python,
    Java,
    Node,
    Go,
}

impl Language {
    pub fn label(self) -> &'static str {
        match self {
            Language::Rust => "Rust",
            Language::Python => "Python",
            Language::Java => "Java",
            Language::Node => "Node.js",
            Language::Go => "Go",
        }
    }

    /// How long each contender must run before its code is compiled.
    pub fn jit_warmup(self) -> Option<Duration> {
        match self {
            Language::Java => Some(Duration::from_secs(12)),
            Language::Node => Some(Duration::from_secs(1)),
            _ => None,
        }
    }

    /// The length of the unmeasured run before each case, which opens connections and starts threads.
    pub fn case_warmup(self) -> Duration {
        Duration::from_millis(if self == Language::Java { 800 } else { 150 })
    }

    /// Compiles the worker, unless it is up to date.
    pub fn build(self) -> Result<(), Error> {
        let status = match self {
            Language::Rust | Language::Python => return Ok(()),
            Language::Java => Command::new("mvn")
                .args(["--batch-mode", "--quiet", "-f", "clients/java", "-Dquick"])
                .args(["-Pbench", "-pl", "bench", "-am", "compile"])
                .arg("org.apache.maven.plugins:maven-dependency-plugin:3.11.0:build-classpath")
                .arg("-Dmdep.outputFile=target/bench-classpath")
                .status(),
            Language::Node => Command::new("python3")
                .args(["clients/build.py", "node"])
                .status(),
            Language::Go => Command::new("go")
                .args(["build", "-C", "clients/go/dev", "-tags", "long", "-o"])
                .arg(system::in_target(GO_WORKER))
                .arg("./bench")
                .status(),
        };

        match status {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(format!("the worker's build ended with {status}").into()),
            Err(error) => {
                Err(format!("cannot start {}'s build tool: {error}", self.label()).into())
            }
        }
    }

    /// Returns the command that starts a worker.
    pub fn worker(self) -> Result<Command, Error> {
        let mut command = isolated(match self {
            Language::Rust => env::current_exe()?,
            Language::Python => system::in_target("python/bin/python"),
            Language::Java => "java".into(),
            Language::Node => "node".into(),
            Language::Go => system::in_target(GO_WORKER),
        });
        match self {
            Language::Rust => command.arg("comparison-worker"),
            Language::Python => command
                .arg("clients/python/bench/bench_worker.py")
                .env("PYTHONPATH", "clients/python/src"),
            Language::Java => command.args(["-cp", &class_path()?, "dev.leasehold.bench.Worker"]),
            Language::Node => command.arg("clients/node/bench/worker.mjs"),
            Language::Go => &mut command,
        };
        command.env("LEASEHOLD_PROGRAM", system::binary_dir().join("leasehold"));
        Ok(command)
    }
}

/// Returns a command that ignores the user's Leasehold settings.
pub fn isolated(program: std::path::PathBuf) -> Command {
    let mut command = Command::new(program);
    for name in IGNORED_VARIABLES {
        command.env_remove(name);
    }
    command
}

fn class_path() -> Result<String, Error> {
    let libraries = fs::read_to_string("clients/java/bench/target/bench-classpath")?;
    Ok(format!("clients/java/bench/target/classes:{libraries}"))
}
