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
pub struct Binary {
    pub path: PathBuf,
    /// The directory of its package.
    pub package: PathBuf,
    /// The name of its target under `tests/`, or `None` for unit tests.
    pub target: Option<String>,
    /// The full names of its tests.
    pub tests: Vec<String>,
}

/// Builds all tests, the CLI and the examples. Returns `None` if the build fails.
///
/// # Errors
/// Fails if Cargo or a test binary cannot be started.
pub fn build(root: &Path) -> io::Result<Option<Vec<Binary>>> {
    let mut command = Command::new(cargo());
    command.args(["test", "--workspace", "--all-features", "--no-run"]);
    command.args(["--message-format", "json-render-diagnostics"]);
    processes::forget_package(&mut command);
    let built = command.current_dir(root).stderr(Stdio::inherit()).output()?;
    if !built.status.success() {
        return Ok(None);
    }
    let messages = String::from_utf8_lossy(&built.stdout);
    let mut binaries: Vec<Binary> = messages.lines().filter_map(test_binary).collect();
    binaries.sort_by(|a, b| a.package.cmp(&b.package));
    for binary in &mut binaries {
        binary.tests = list(&binary.path)?;
    }
    Ok(Some(binaries))
}

fn test_binary(line: &str) -> Option<Binary> {
    let message: Value = serde_json::from_str(line).ok()?;
    let target = &message["target"];
    message["profile"]["test"].as_bool().filter(|is_test| *is_test)?;
    Some(Binary {
        path: message["executable"].as_str()?.into(),
        package: Path::new(message["manifest_path"].as_str()?).parent()?.into(),
        target: target["name"].as_str().filter(|_| target["kind"][0] == "test").map(String::from),
        tests: Vec::new(),
    })
}

fn list(binary: &Path) -> io::Result<Vec<String>> {
    let listed = Command::new(binary).arg("--list").output()?;
    if !listed.status.success() {
        return Err(io::Error::other(format!("{} cannot list its tests", binary.display())));
    }
    let text = String::from_utf8_lossy(&listed.stdout);
    Ok(text.lines().filter_map(|line| line.strip_suffix(": test")).map(String::from).collect())
}
