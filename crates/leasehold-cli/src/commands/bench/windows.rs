//! `leasehold bench` is left out on Windows: it stops and continues processes by signals.

use crate::args::Bench;
use crate::output::exit::Code;
use crate::output::fault::Fault;

/// Refuses.
pub fn bench(_: Bench) -> Result<Code, Fault> {
    Err(Fault::usage("bench is not supported on Windows: run it on Linux or macOS"))
}

/// Runs the hidden command of `bench`, if the words name it.
pub fn hidden(_: &[std::ffi::OsString]) -> Option<std::process::ExitCode> {
    None
}
