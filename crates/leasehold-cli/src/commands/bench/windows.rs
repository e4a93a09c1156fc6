//! `leasehold bench` is unsupported on Windows, because it pauses and resumes processes by signals.

use crate::args::Bench;
use crate::output::exit::Code;
use crate::output::fault::Fault;

/// Fails with a usage error.
pub fn bench(_: Bench) -> Result<Code, Fault> {
    Err(Fault::usage(
        "bench is not supported on Windows: run it on Linux or macOS",
    ))
}
