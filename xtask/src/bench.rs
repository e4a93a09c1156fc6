//! `cargo xtask bench`: builds the benchmarks with the `dist` profile, and runs them.

use crate::cargo;
use std::io;
use std::path::Path;
use std::process::Command;

/// The measurements to run.
#[derive(Clone, Debug, clap::Args)]
pub struct BenchOptions {
    /// Fewer and shorter runs, in less than a minute, and nothing is written to the documents.
    #[arg(long)]
    quick: bool,
    /// Runs only the benchmarks with this text in their name; may be given more than once, and
    /// nothing is written to the documents.
    #[arg(long, value_name = "PATTERN")]
    only: Vec<String>,
    /// More options of the program, behind `--`.
    #[arg(last = true)]
    rest: Vec<String>,
}

/// Runs the benchmarks. Returns true if they pass their checks.
///
/// # Errors
/// Fails if Cargo cannot be started.
pub fn run(root: &Path, options: &BenchOptions) -> io::Result<bool> {
    let mut command = Command::new(cargo());
    command.args([
        "run",
        "--quiet",
        "--profile",
        "dist",
        "--package",
        "leasehold-bench",
        "--features",
        "rivals",
        "--",
    ]);
    command.args(arguments(options)).current_dir(root);
    Ok(command.status()?.success())
}

/// Only a full run writes its results to the manual.
fn arguments(options: &BenchOptions) -> Vec<String> {
    let mut arguments = Vec::new();
    if options.quick {
        arguments.push("--quick".into());
    }
    for pattern in &options.only {
        arguments.extend(["--only".into(), pattern.clone()]);
    }
    if !options.quick && options.only.is_empty() && options.rest.is_empty() {
        arguments.extend(["--write".into(), "docs/reference".into()]);
    }
    arguments.extend(options.rest.iter().cloned());
    arguments
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_run_of_everything_writes_to_the_documents() {
        let full = BenchOptions { quick: false, only: Vec::new(), rest: Vec::new() };
        let quick = BenchOptions { quick: true, ..full.clone() };
        let part = BenchOptions { only: vec!["latency".into()], ..full.clone() };

        assert_eq!(arguments(&full), ["--write", "docs/reference"]);
        assert_eq!(arguments(&quick), ["--quick"]);
        assert_eq!(arguments(&part), ["--only", "latency"]);
    }
}
