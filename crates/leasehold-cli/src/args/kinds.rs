//! The options of `leasehold elect`, `watch` and `resize`.

use super::{PolicyArgs, StoreArgs, parse_duration};
use clap::Args;
use std::ffi::OsString;
use std::time::Duration;

/// `leasehold elect`
#[derive(Clone, Debug, Args)]
#[command(after_help = ELECT_HELP)]
pub struct Elect {
    /// The election's name. To `inspect` and `run` it is an ordinary lock
    pub name: String,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub policy: PolicyArgs,
    /// Where others reach this leader; `watch` and `inspect` show it as the label
    #[arg(long, value_name = "TEXT")]
    pub address: Option<String>,
    /// Time between SIGTERM and SIGKILL, at most a third of the TTL [default: 5s, or a third of the
    /// TTL if that is less]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub grace: Option<Duration>,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

const ELECT_HELP: &str = "\
Start the same command line on each host. One becomes the leader and runs the command; the others wait. Failover \
is immediate if the leader exits. If its host crashes, it takes one TTL, plus any --lock-delay and a few \
seconds on some stores.

If leadership is lost, the command is terminated before another host can lead, as under `run`. This host then \
waits to be elected again, and restarts the command. If the command exits, `elect` resigns and exits with the \
same code: let your service manager restart it.

The command gets the same environment variables as under `run`. LEASEHOLD_TOKEN increases with each leader.

Examples:
  leasehold elect scheduler --address http://10.0.0.7:8080 -- ./scheduler
  leasehold watch scheduler
      on any host: prints who leads, and each change

Exit codes: as for `run`, but `elect` does not exit when it loses leadership";

/// `leasehold watch`
#[derive(Clone, Debug, Args)]
#[command(after_help = WATCH_HELP)]
pub struct Watch {
    /// The lock's name
    pub name: String,
    #[command(flatten)]
    pub store: StoreArgs,
    /// Print JSON, one object a line
    #[arg(long)]
    pub json: bool,
}

const WATCH_HELP: &str = "\
Prints the holder at the start, and a line for each change until it is interrupted. Holders that follow each other \
within moments may be skipped, never the last one. For a lock with several holders, it shows the first. While the \
store is down, it waits.

Examples:
  leasehold watch scheduler
  leasehold watch scheduler --json | jq --unbuffered -r '.holder.label // \"none\"'
      the address of each new leader

JSON: {\"at\", \"name\", \"holder\": PARTY | null}, with PARTY as in `leasehold inspect --help`";

/// `leasehold resize`
#[derive(Clone, Debug, Args)]
#[command(after_help = RESIZE_HELP)]
pub struct Resize {
    /// The lock's name
    pub name: String,
    /// The new number of permits, at least 2
    pub permits: u32,
    #[command(flatten)]
    pub store: StoreArgs,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

const RESIZE_HELP: &str = "\
While a lock is in use, all commands follow the number of permits in use. So change it here, and in the \
command lines with --permits. Holders keep their permits. If more permits are held than the new number, waiters wait until enough are released. An unused semaphore has no \
number: the next command sets it. While commands wait behind a mutex \
or a read-write lock of the same name, nothing can be changed, and the exit code is 75.

JSON: {\"name\", \"permits\", \"before\"}, with null for \"before\" if nothing was changed";
