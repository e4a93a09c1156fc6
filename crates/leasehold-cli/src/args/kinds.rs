//! The options of `leasehold elect`, `watch` and `resize`.

use super::{PolicyArgs, StoreArgs, span};
use clap::Args;
use std::ffi::OsString;
use std::time::Duration;

/// `leasehold elect`
#[derive(Clone, Debug, Args)]
#[command(after_help = ELECT)]
pub struct Elect {
    /// The election's name. It is a lock, which `inspect` and `run` see as any other
    pub name: String,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub store: StoreArgs,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub policy: PolicyArgs,
    /// Where others reach this leader; `watch` and `inspect` show it as the label
    #[arg(long, value_name = "TEXT")]
    pub address: Option<String>,
    /// Time between SIGTERM and SIGKILL, at most a third of the ttl [default: 5s, or a third of the
    /// ttl if that is less]
    #[arg(long, value_name = "TIME", value_parser = span)]
    pub grace: Option<Duration>,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

const ELECT: &str = "\
Start the same line on each host. One of them leads and runs the command; the others wait. If the leader \
dies, another host leads after one ttl at most; if it ends, at once.

If the lead is lost, the command is ended before another host can lead, as by `run`. Then this host waits \
for its next turn, and starts the command again. If the command ends by itself, `elect` gives the lead up \
and ends with the command's exit code: let your service manager start it again.

The command finds the same variables as under `run`. LEASEHOLD_TOKEN rises with each leader.

Examples:
  leasehold elect scheduler --address http://10.0.0.7:8080 -- ./scheduler
  leasehold watch scheduler
      on any host: prints who leads, and each change

Exit codes: as for `run`, but a lost lead ends nothing";

/// `leasehold watch`
#[derive(Clone, Debug, Args)]
#[command(after_help = WATCH)]
pub struct Watch {
    /// The lock's name
    pub name: String,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub store: StoreArgs,
    /// Print JSON, one object a line
    #[arg(long)]
    pub json: bool,
}

const WATCH: &str = "\
Prints the holder at the start, and a line for each change until it is ended. Holders that follow each other \
within moments may be skipped, never the last one. Of a lock that several hold, it shows the first. While the \
store is down, it waits.

Examples:
  leasehold watch scheduler
  leasehold watch scheduler --json | jq --unbuffered -r '.holder.label // \"none\"'
      the address of each new leader

JSON: {\"at\", \"name\", \"holder\": PARTY | null}, with PARTY as in `leasehold inspect --help`";

/// `leasehold resize`
#[derive(Clone, Debug, Args)]
#[command(after_help = RESIZE)]
pub struct Resize {
    /// The lock's name
    pub name: String,
    /// How many permits it shall have, at least 2
    pub permits: u32,
    #[command(flatten)]
    #[allow(missing_docs)]
    pub store: StoreArgs,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

const RESIZE: &str = "\
While a lock is in use, all commands follow the number of permits in use. So change it here, and in the \
command lines with --permits. Holders keep their permits. With fewer than are held, the next one waits until enough \
have ended. A lock that is not in use has no number: the next command brings its own. While commands wait behind a mutex \
or a read-write lock of the same name, nothing can be changed, and the exit code is 75.

JSON: {\"name\", \"permits\", \"before\"}, with null for \"before\" if nothing was changed";
