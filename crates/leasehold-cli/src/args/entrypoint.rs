//! The arguments of `leasehold entrypoint`.

use super::parse_up_to_a_day;
use clap::{ArgAction, Args};
use std::ffi::OsString;
use std::time::Duration;

/// `leasehold entrypoint`
#[derive(Clone, Debug, Args)]
#[command(after_help = ENTRYPOINT_HELP)]
pub struct Entrypoint {
    /// Time between SIGTERM and SIGKILL for the processes that outlive the command
    #[arg(long, value_name = "TIME", default_value = "5s", value_parser = parse_up_to_a_day)]
    pub grace: Duration,
    /// Forward signals to the command's whole process group; also if TINI_KILL_PROCESS_GROUP is set
    #[arg(short = 'g', long)]
    pub signal_group: bool,
    /// Exit with 0 instead of this code; may be repeated
    #[arg(short = 'e', long, value_name = "CODE")]
    pub success_exit: Vec<u8>,
    /// Receive this signal, such as SIGTERM, when the parent process exits
    #[arg(short = 'p', long, value_name = "SIGNAL")]
    pub parent_death_signal: Option<String>,
    /// Print a warning for each orphan that is reaped while the command runs
    #[arg(short = 'w', long)]
    pub warn_on_reap: bool,
    /// Has no effect, since orphans are always adopted
    #[arg(short = 's', long)]
    pub subreaper: bool,
    /// Has no effect; may be repeated
    #[arg(short = 'v', long, action = ArgAction::Count)]
    pub verbose: u8,
    /// The command and its arguments
    #[arg(required = true, trailing_var_arg = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

const ENTRYPOINT_HELP: &str = "\
An init process for Linux containers: it forwards signals to the command, reaps orphans, and gives \
the command the terminal. When the command exits, the remaining processes get SIGTERM, and SIGKILL \
after --grace. A dead program's locks pass on once its subprocesses are gone, and agents then have \
up to 5 s to release them. It takes no lock itself. The short \
options are those of tini.

It sets LEASEHOLD_PROGRAM to its own path unless that is set, so that clients start their agent from \
this binary.

Example, in a Dockerfile:
  COPY --from=leasehold /usr/bin/leasehold /usr/local/bin/
  ENTRYPOINT [\"leasehold\", \"entrypoint\", \"--\"]
  CMD [\"java\", \"-jar\", \"app.jar\"]

Exit codes: that of the command · 128+N if signal N terminated it · 126 or 127 if it cannot be started";
