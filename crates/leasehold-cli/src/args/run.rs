//! The options of `leasehold run`.

use super::times::parse_positive;
use super::{PolicyArgs, PoolArgs, ShareArgs, StoreArgs, WaitArgs, parse_duration};
use clap::{Arg, Args, ValueEnum};
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

/// `leasehold run`
#[derive(Clone, Debug, Args)]
#[command(after_help = RUN_SUMMARY, after_long_help = RUN_HELP)]
#[command(mut_args = hide_from_summary)]
pub struct Run {
    /// The lock's name, such as order:123:pay. Several are held together
    #[arg(required = true, value_name = "NAME")]
    pub names: Vec<String>,
    /// Use the lock that `leasehold acquire` took with this claim: renew it with the same TTL while
    /// the command runs, and leave it held afterwards
    #[arg(long, value_name = "CLAIM", conflicts_with_all = ["max_hold", "min_hold", "lock_delay", "replicas", "fsync", "no_renew", "busy_exit", "shared", "permits", "any"])]
    pub claim: Option<String>,
    #[command(flatten)]
    pub share: ShareArgs,
    #[command(flatten)]
    pub pool: PoolArgs,
    /// With --any: take this many members at once, or none while too few are free; LEASEHOLD_MEMBER
    /// separates them with commas
    #[arg(long, value_name = "N", requires = "any")]
    pub count: Option<usize>,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub policy: PolicyArgs,
    #[command(flatten)]
    pub waiting: WaitArgs,
    /// Run even during the cooldown of --min-hold; a lock that is in use is waited for as usual
    #[arg(long, conflicts_with = "claim")]
    pub reopen: bool,
    /// With --min-hold: skip the cooldown if the command fails, so that another host runs it
    #[arg(long, requires = "min_hold")]
    pub reopen_on_failure: bool,
    /// Do not renew: the command has one TTL to finish
    #[arg(long)]
    pub no_renew: bool,
    /// Terminate the command once it has run for this long, and exit with 124. The wait for the lock
    /// does not count
    #[arg(long, value_name = "TIME", value_parser = parse_positive)]
    pub max_runtime: Option<Duration>,
    /// What to do when the lease is lost, or cannot be renewed in time
    #[arg(long, value_enum, default_value_t = OnLost::Kill)]
    pub on_lost: OnLost,
    /// Time between SIGTERM and SIGKILL, at most a third of the TTL [default: 5s, or a third of the
    /// TTL if that is less]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub grace: Option<Duration>,
    /// Write what happened to this file, as JSON
    #[arg(long, value_name = "FILE")]
    pub report: Option<PathBuf>,
    /// Write metrics of this run to this file, for the textfile collector of node_exporter; one
    /// file for each lock, ending in .prom
    #[arg(long, value_name = "FILE")]
    pub metrics_file: Option<PathBuf>,
    /// Hold the lock until the command's background processes have exited, instead of terminating
    /// them
    #[arg(long)]
    pub wait_tree: bool,
    /// Release the lock when the command exits, and leave its background processes running, such as
    /// a service that it has started
    #[arg(long, conflicts_with = "wait_tree")]
    pub leave_tree: bool,
    /// The command and its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub command: Vec<OsString>,
}

/// Leaves only the most common options in the output of `-h`.
fn hide_from_summary(argument: Arg) -> Arg {
    let common = [
        "url",
        "wait",
        "busy_exit",
        "ttl",
        "min_hold",
        "max_runtime",
        "quiet",
    ];
    let is_shown = argument.is_positional() || common.contains(&argument.get_id().as_str());
    argument.hide_short_help(!is_shown)
}

const RUN_SUMMARY: &str = "\
If the lock is lost, the command is terminated before another process can get it.

Examples:
  leasehold run nightly-backup -- ./backup.sh
  leasehold run import --wait 0s --busy-exit 0 -- ./import.sh

Exit codes: the command's · 69 store unreachable · 70 lock lost · 75 lock busy";

const RUN_HELP: &str = "\
The command runs only while the lock is held: if the lock cannot be renewed, the command and all \
that it started get SIGTERM, then SIGKILL, before another process can get the lock, even if \
leasehold itself was killed or stopped. Signals are forwarded to it. Not covered: processes of other \
users, and those that another service starts for the command.

The command gets the environment variables LEASEHOLD_NAME, LEASEHOLD_CLAIM, LEASEHOLD_TOKEN (the fencing token) \
and LEASEHOLD_HELD (with it, a `leasehold run` of the same lock inside the command \
joins it instead of waiting for it).

Several locks are acquired in the order of their names, so runs cannot deadlock, and --wait covers all of them \
together. The command starts once all are held, and is terminated if one is lost. The variables describe the \
first name on the command line; LEASEHOLD_HELD lists all.

With --any, the command also gets LEASEHOLD_MEMBER, and LEASEHOLD_NAME is NAME:MEMBER. So is `name` in the report, \
which also has `member`. A run of the same pool inside the command takes a second member.

With --permits, all command lines should name the same number. If they differ, the number in use applies, and the run prints a warning; `leasehold resize` changes it.

Examples:
  leasehold run nightly-backup -- ./backup.sh
  leasehold run nightly-backup -- sh -c 'dump && upload'
      several commands under one lock
  leasehold run deploy:prod --wait 0s --busy-exit 0 -- make deploy
      skips the deployment if another one is running
  leasehold run deploy:prod --leave-tree -- ./start-service.sh
      the service outlives the deployment
  leasehold run job:42 --max-runtime 1h -- python job.py
      terminates the job after an hour
  leasehold run cron:hourly --url redis://locks.internal \
      --wait 0s --min-hold 5m --busy-exit 0 --quiet -- ./hourly
      runs on one of many hosts, even if their clocks differ; the others print nothing
  leasehold run account:3 account:7 -- ./transfer.sh
      both locks, or neither
  leasehold run prices --shared -- ./report.sh
      beside other readers, never beside `leasehold run prices -- ./update.sh`
  leasehold run thumbnails --permits 1/5 -- ./resize.sh
      at most five at a time
  leasehold run gpu --any 0..3 -- sh -c 'CUDA_VISIBLE_DEVICES=$LEASEHOLD_MEMBER ./train'
      on whichever of four GPUs is free; add --count 2 for two of them
  lock=$(leasehold acquire build --ttl 10m); eval \"$lock\"
  leasehold run build --claim $claim -- make test
  leasehold release build --claim $claim
      one lock over several steps; with --url also over several jobs of a pipeline

Report, with null for what did not happen:
  {\"name\", \"names\", \"asked_at\", \"granted_at\", \"waited_ms\", \"joined\", \"claim\", \"token\",
   \"command\": {\"exited\": CODE} | {\"killed\": SIGNAL} | {\"not_started\": ERRNO},
   \"ended_at\", \"lost\", \"release\", \"error\", \"exit_code\"}

Metrics file, each with the label `name`: leasehold_run_{granted,refused,lost,success} (0 or 1), \
leasehold_run_{wait,hold,timestamp}_seconds, leasehold_run_exit_code.

Exit codes:
  as the command does; 128+N if signal N terminated it, or cancelled the wait
  64 bad usage · 69 store unreachable until --wait was over · 70 lease lost, command killed
  75 not granted within --wait · 76 deadlock · 77 permission refused · 124 --max-runtime reached
  126 command cannot be executed · 127 command not found";

/// The action on the command when the lease is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum OnLost {
    /// Terminate it before the lease expires.
    Kill,
    /// Print a warning, and let it continue without the lock.
    Warn,
}
