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
    command.args(bench_args(options)).current_dir(root);
    Ok(command.status()?.success())
}

/// Only a full run writes its results to the manual.
fn bench_args(options: &BenchOptions) -> Vec<String> {
    let mut args = Vec::new();
    if options.quick {
        args.push("--quick".into());
    }
    for pattern in &options.only {
        args.extend(["--only".into(), pattern.clone()]);
    }
    if !options.quick && options.only.is_empty() && options.rest.is_empty() {
        args.extend(["--write".into(), "docs/internals".into()]);
    }
    args.extend(options.rest.iter().cloned());
    args
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_full_run_writes_to_manual() {
        let full = BenchOptions {
            quick: false,
            only: Vec::new(),
            rest: Vec::new(),
        };
        let quick = BenchOptions {
            quick: true,
            ..full.clone()
        };
        let partial = BenchOptions {
            only: vec!["latency".into()],
            ..full.clone()
        };

        assert_eq!(bench_args(&full), ["--write", "docs/internals"]);
        assert_eq!(bench_args(&quick), ["--quick"]);
        assert_eq!(bench_args(&partial), ["--only", "latency"]);
    }
}
