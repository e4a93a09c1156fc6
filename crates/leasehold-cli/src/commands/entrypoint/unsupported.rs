//! `leasehold entrypoint` is an init process for Linux containers, so other systems reject it.

use crate::args::Entrypoint;
use crate::output::exit::Code;
use crate::output::fault::Fault;

/// Fails with a usage error.
pub fn entrypoint(_: Entrypoint) -> Result<Code, Fault> {
    Err(Fault::usage(
        "entrypoint is only supported on Linux: start the command directly",
    ))
}
