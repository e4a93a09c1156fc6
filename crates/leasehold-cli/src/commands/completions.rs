//! `leasehold completions`: prints the completion script for a shell.

use crate::args::{Cli, Completions};
use crate::output::exit::{self, Code};
use crate::output::fault::Fault;
use crate::output::stdout::print;
use clap::CommandFactory;

/// Prints the completion script.
pub fn completions(args: Completions) -> Result<Code, Fault> {
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut Cli::command(), "leasehold", &mut script);
    print(&String::from_utf8_lossy(&script))?;
    Ok(exit::OK)
}
