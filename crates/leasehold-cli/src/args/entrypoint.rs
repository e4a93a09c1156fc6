//! The arguments of `leasehold entrypoint`.

use clap::Args;
use std::ffi::OsString;

/// `leasehold entrypoint`
#[derive(Clone, Debug, Args)]
#[command(after_help = ENTRYPOINT_HELP)]
pub struct Entrypoint {
    /// The command and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

const ENTRYPOINT_HELP: &str = "\
An init process for Linux containers: it forwards signals to the command, reaps orphans, and gives \
the command the terminal. When the command exits, it kills the remaining processes except for the \
agents, and waits up to 5 s for those to release their locks. It takes no lock itself.

It sets LEASEHOLD_PROGRAM to its own path unless that is set, so that clients start their agent from \
this binary.

Example, in a Dockerfile:
  COPY --from=leasehold /usr/bin/leasehold /usr/local/bin/
  ENTRYPOINT [\"leasehold\", \"entrypoint\", \"--\"]
  CMD [\"java\", \"-jar\", \"app.jar\"]

Exit codes: that of the command · 128+N if signal N terminated it · 126 or 127 if it cannot be started";
