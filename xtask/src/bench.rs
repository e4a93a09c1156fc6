//! `cargo xtask bench`: builds the benchmarks and the CLI, and runs the benchmarks.

use crate::processes::must_run;
use crate::{cargo, python, tree};
use std::io;
use std::path::Path;
use std::process::Command;

/// The build to measure, and the measurements to run.
#[derive(Clone, Debug, clap::Args)]
pub struct BenchOptions {
    /// Cargo's profile. `release` is that of an installation; `dist` takes much longer to build.
    #[arg(long, default_value = "release", value_parser = ["measure", "release", "dist"])]
    profile: String,
    /// Options of the benchmarks, such as `--quick`, `--list`, `--only PATTERN` and `--all`;
    /// `-- --help` lists them. Without any, the run writes docs/reference/benchmarks.md.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    rest: Vec<String>,
}

/// Runs the benchmarks. Returns true if they pass their checks.
///
/// # Errors
/// Fails if the build fails.
pub fn run(root: &Path, options: &BenchOptions) -> io::Result<bool> {
    // One invocation compiles the library once, for the benchmarks and for the clients' agent.
    let mut build = Command::new(cargo());
    build
        .args(["build", "--profile", &options.profile])
        .args(["--package", "leasehold-bench", "--package", "leasehold-cli"])
        .args(["--features", "leasehold-bench/rivals"]);
    must_run(build.current_dir(root))?;

    if let Err(error) = python::dev_tools(root) {
        eprintln!("the Python client cannot be measured: {error}");
    }

    let folder = tree::target(root).join(&options.profile);
    let mut bench = Command::new(folder.join("leasehold-bench"));
    bench.args(options.rest.iter().filter(|word| *word != "--"));
    Ok(bench.current_dir(root).status()?.success())
}
