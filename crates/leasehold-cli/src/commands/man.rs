//! `leasehold man`: generates the man pages.

use crate::args::{self, Cli};
use crate::output::exit::{self, Code};
use crate::output::fault::{Fault, os_fault};
use crate::output::stdout::print;
use clap::CommandFactory;
use clap_mangen::Man;

/// Prints the main man page, or writes it and one per subcommand into a directory.
pub fn man(args: args::Man) -> Result<Code, Fault> {
    if let Some(dir) = args.dir {
        let to_fault = |error| Fault::usage(format!("{}: {error}", dir.display()));
        clap_mangen::generate_to(Cli::command(), &dir).map_err(to_fault)?;
        return Ok(exit::OK);
    }

    let mut text = Vec::new();
    Man::new(Cli::command())
        .render(&mut text)
        .map_err(os_fault)?;
    print(&String::from_utf8_lossy(&text))?;
    Ok(exit::OK)
}
