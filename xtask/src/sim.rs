//! `cargo xtask sim`: builds the simulator with optimizations, and runs it.

use crate::cargo;
use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::process::Command;

/// The simulator's own arguments.
#[derive(Clone, Debug, clap::Args)]
#[command(disable_help_flag = true)]
pub struct SimOptions {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

/// Returns true if no scenario violated a guarantee.
///
/// # Errors
/// Fails if Cargo cannot be started.
pub fn run(root: &Path, options: &SimOptions) -> io::Result<bool> {
    let mut command = Command::new(cargo());
    command.args([
        "run",
        "--profile",
        "sim",
        "--package",
        "leasehold-sim",
        "--",
    ]);
    Ok(command
        .args(&options.arguments)
        .current_dir(root)
        .status()?
        .success())
}
