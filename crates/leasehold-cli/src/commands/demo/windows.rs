//! `leasehold demo` is unsupported on Windows, because it pauses and resumes processes by signals.

use crate::args::Demo;
use crate::output::exit::Code;
use crate::output::fault::Fault;

/// Fails with a usage error.
pub fn demo(_: Demo) -> Result<Code, Fault> {
    Err(Fault::usage(
        "demo is not supported on Windows: run it on Linux or macOS",
    ))
}
