//! `leasehold run`: runs a command under a lock, and ends it before the lock ends.

use crate::args::Run;
use crate::output::exit::Code;
use crate::output::fault::Fault;

/// Runs the command, and exits with its code.
pub fn run(args: Run) -> Result<Code, Fault> {
    crate::lease::run::run(args)
}
