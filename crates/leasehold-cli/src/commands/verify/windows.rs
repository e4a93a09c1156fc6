//! `leasehold verify` is unsupported on Windows, because it pauses and resumes processes by signals.

use crate::args::Verify;
use crate::output::exit::Code;
use crate::output::fault::Fault;

/// Fails with a usage error.
pub fn verify(_: Verify) -> Result<Code, Fault> {
    Err(Fault::usage(
        "verify is not supported on Windows: run it on Linux or macOS",
    ))
}

/// Returns `None`: `verify` has no hidden subcommand on Windows.
pub fn run_hidden(_: &[std::ffi::OsString]) -> Option<std::process::ExitCode> {
    None
}
