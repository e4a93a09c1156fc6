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
    /// Those of them that are marked as ignored.
    pub ignored: Vec<String>,
}

impl TestBinary {
    /// Forgets the tests that another build of the same target has.
    pub fn remove_tests_of(&mut self, others: &[TestBinary]) {
        for other in others {
            if other.package_dir == self.package_dir && other.target == self.target {
                self.tests.retain(|test| !other.tests.contains(test));
            }
        }
    }
}

/// Builds all tests, the CLI and the examples. Returns `None` if the build fails.
///
/// # Errors
/// Fails if Cargo or a test binary cannot be started.
pub fn build(root: &Path) -> io::Result<Option<Vec<TestBinary>>> {
    build_with(root, &["--workspace", "--all-features"])
}

/// Returns the binaries of a plain `cargo test`, each with only the tests that this command runs.
///
/// # Errors
/// Fails if they cannot be built or started.
pub fn of_cargo_test(root: &Path) -> io::Result<Vec<TestBinary>> {
    let Some(mut binaries) = build_with(root, &[])? else {
        return Err(io::Error::other("`cargo test` does not build"));
    };

    for binary in &mut binaries {
        binary.tests.retain(|test| !binary.ignored.contains(test));
    }
    Ok(binaries)
}

fn build_with(root: &Path, options: &[&str]) -> io::Result<Option<Vec<TestBinary>>> {
    let mut command = Command::new(cargo());
    command.args(["test", "--no-run"]).args(options);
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
        binary.tests = list_tests(&binary.path, None)?;
        binary.ignored = list_tests(&binary.path, Some("--ignored"))?;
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
        ignored: Vec::new(),
    })
}

fn list_tests(binary: &Path, flag: Option<&str>) -> io::Result<Vec<String>> {
    let output = Command::new(binary).arg("--list").args(flag).output()?;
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

#[cfg(test)]
mod tests {
    use super::*;

    fn binary(package: &str, tests: &[&str]) -> TestBinary {
        TestBinary {
            path: PathBuf::new(),
            package_dir: package.into(),
            target: None,
            tests: tests.iter().map(|test| test.to_string()).collect(),
            ignored: Vec::new(),
        }
    }

    #[test]
    fn namesake_in_another_package_is_not_removed() {
        let mut library = binary("library", &["a", "b"]);

        library.remove_tests_of(&[binary("library", &["a"]), binary("cli", &["b"])]);

        assert_eq!(library.tests, ["b"]);
    }
}
