//! Builds the test binaries, and lists their tests.
//!
//! Groups run the binaries directly, because concurrent `cargo test` runs would lock `target`.

use crate::{cargo, processes};
use serde_json::Value;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// A test binary.
#[derive(Clone, Debug)]
pub struct TestBinary {
    pub path: PathBuf,
    /// The directory of its package.
    pub package_dir: PathBuf,
    /// The name of its target under `tests/`, or `None` for unit tests.
    pub target: Option<String>,
    /// The full names of its tests.
    pub tests: Vec<String>,
}

/// Builds all tests, the CLI and the examples. Returns `None` if the build fails.
///
/// # Errors
/// Fails if Cargo or a test binary cannot be started.
pub fn build(root: &Path) -> io::Result<Option<Vec<TestBinary>>> {
    let mut command = Command::new(cargo());
    command.args(["test", "--workspace", "--all-features", "--no-run"]);
    command.args(["--message-format", "json-render-diagnostics"]);
    processes::clear_package_env(&mut command);
    let output = command
        .current_dir(root)
        .stderr(Stdio::inherit())
        .output()?;
    if !output.status.success() {
        return Ok(None);
    }
    let messages = String::from_utf8_lossy(&output.stdout);
    let mut binaries: Vec<TestBinary> = messages.lines().filter_map(parse_cargo_message).collect();
    binaries.sort_by(|a, b| a.package_dir.cmp(&b.package_dir));
    for binary in &mut binaries {
        binary.tests = list_tests(&binary.path)?;
    }
    Ok(Some(binaries))
}

fn parse_cargo_message(line: &str) -> Option<TestBinary> {
    let message: Value = serde_json::from_str(line).ok()?;
    let target = &message["target"];
    message["profile"]["test"]
        .as_bool()
        .filter(|is_test| *is_test)?;
    Some(TestBinary {
        path: message["executable"].as_str()?.into(),
        package_dir: Path::new(message["manifest_path"].as_str()?)
            .parent()?
            .into(),
        target: if target["kind"][0] == "test" {
            target["name"].as_str().map(String::from)
        } else {
            None
        },
        tests: Vec::new(),
    })
}

fn list_tests(binary: &Path) -> io::Result<Vec<String>> {
    let output = Command::new(binary).arg("--list").output()?;
    if !output.status.success() {
        return Err(io::Error::other(format!(
            "{} cannot list its tests",
            binary.display()
        )));
    }
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(text
        .lines()
        .filter_map(|line| line.strip_suffix(": test"))
        .map(String::from)
        .collect())
}
