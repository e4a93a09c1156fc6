//! The machine and the build that a run measures, and where its files go.

use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

/// The conditions of a measurement.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Conditions {
    pub date: String,
    pub machine: String,
    pub build: String,
}

impl Conditions {
    pub fn current() -> Conditions {
        let cpus = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
        let count = cpus
            .lines()
            .filter(|line| line.starts_with("processor"))
            .count();
        let model = cpus
            .lines()
            .find_map(|line| line.strip_prefix("model name"))
            .unwrap_or("unknown")
            .trim_start_matches(['\t', ' ', ':']);

        Conditions {
            date: stdout_of("date", &["-u", "+%F"]),
            machine: format!("{count} × {model}"),
            build: format!(
                "{} at commit `{}`, Cargo profile `{}`",
                env!("CARGO_PKG_VERSION"),
                stdout_of("git", &["rev-parse", "--short", "HEAD"]),
                binary_dir().file_name().unwrap_or_default().display()
            ),
        }
    }
}

/// The directory of this binary, which Cargo names after the profile. The CLI lies there too.
pub fn binary_dir() -> PathBuf {
    let program = env::current_exe().expect("Linux knows the path of a process's binary");
    program.parent().map(Path::to_owned).unwrap_or_default()
}

/// Returns the path of `name` in Cargo's target directory.
pub fn in_target(name: &str) -> PathBuf {
    binary_dir().with_file_name(name)
}

/// Returns what a program prints, or nothing if it is missing.
pub fn stdout_of(program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).output();
    let stdout = output.map(|output| output.stdout).unwrap_or_default();
    String::from_utf8_lossy(&stdout).trim().to_owned()
}
