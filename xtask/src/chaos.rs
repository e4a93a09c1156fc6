//! `cargo xtask chaos`: builds the CLI, and runs the network test in `suites/chaos`.

use crate::processes::must_run;
use crate::test::group_table::DEBIAN_STORES;
use crate::tools::{Tool, Toolbox};
use crate::{cargo, tree};
use std::ffi::OsString;
use std::io;
use std::path::Path;
use std::process::Command;

/// The network test's own arguments.
#[derive(Clone, Debug, clap::Args)]
#[command(disable_help_flag = true)]
pub struct ChaosOptions {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    arguments: Vec<OsString>,
}

/// Returns true if no guarantee was violated.
///
/// # Errors
/// Fails if a package cannot be installed, or the CLI does not build.
pub fn run(root: &Path, options: &ChaosOptions) -> io::Result<bool> {
    let mut test = Command::new("python3");
    // Without root, the test only prints why it is skipped.
    if rustix::process::geteuid().is_root() && std::env::var_os("LEASEHOLD_PROGRAM").is_none() {
        let wanted =
            DEBIAN_STORES
                .into_iter()
                .chain([Tool::Galera, Tool::NetworkTools, Tool::Python]);
        let remedy = Toolbox::provide(root, &wanted.collect()).remedy("cargo xtask chaos");
        if !remedy.is_empty() {
            return Err(io::Error::other(format!(
                "tools are missing. {}",
                remedy.join(" ")
            )));
        }

        let mut build = Command::new(cargo());
        build.args(["build", "--package", "leasehold-cli", "--all-features"]);
        must_run(build.current_dir(root))?;
        test.env("LEASEHOLD_PROGRAM", tree::debug_cli(root));
    }
    Ok(test
        .args(["-m", "chaos"])
        .args(&options.arguments)
        .env("PYTHONPATH", root.join("suites"))
        .current_dir(root)
        .status()?
        .success())
}
