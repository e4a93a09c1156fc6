//! The command-line arguments, as clap types.

mod agent;
mod bench;
mod demo;
mod doctor;
mod entrypoint;
pub mod hints;
mod kinds;
mod members;
pub mod names;
pub mod options;
mod run;
mod serve;
mod share;
mod times;
mod top;
mod verify;

pub use agent::Agent;
pub use bench::{Bench, SaleArgs};
pub use demo::Demo;
pub use doctor::Doctor;
pub use entrypoint::Entrypoint;
pub use kinds::{Elect, Resize, Watch};
pub use members::PoolArgs;
pub use run::{OnLost, Run};
pub use serve::Serve;
pub use share::ShareArgs;
pub use top::{COLUMNS_HELP, Top};
pub use verify::Verify;

use crate::output::fault::Fault;
use clap::{Args, Parser, Subcommand};
use clap_complete::Shell;
use leasehold::{ClaimId, Renewal};
use options::{LockOptions, Share, StoreOptions, Wait, WaitOptions};
use std::path::PathBuf;
use std::time::Duration;
use times::{parse_duration, parse_ttl, parse_up_to_a_day, parse_wait};

/// Puts any command under a distributed lock.
#[derive(Debug, Parser)]
#[command(name = "leasehold", version, after_help = MAIN_HELP, max_term_width = 100)]
pub struct Cli {
    /// The command.
    #[command(subcommand)]
    pub command: Command,
}

const MAIN_HELP: &str = "\
The store is named by --url, by the first line of --url-file, or by LEASEHOLD_URL; without any, it \
is a file of this user on this host. In a Kubernetes pod, with LEASEHOLD_AGENT, or with both --min-hold \
and --quiet, name that file with --url sqlite: instead. A URL with a password belongs in LEASEHOLD_URL or in a file: \
every user on the host can read command lines.

Exit codes: 0 done · 1 `doctor` warns, `verify`, `demo` or `bench --verify` found a fault · 2 `doctor` found a \
danger, `verify` is inconclusive · 64 bad usage · 69 store unreachable · 70 lease lost · 75 not granted in time · \
76 deadlock · 77 permission refused; `run` otherwise exits as its command does (128+N if signal N terminated it, 126 or \
127 if it cannot be started).";

/// The commands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a command while holding a lock
    ///
    /// When the command exits, its background processes are terminated after a second, and then
    /// the lock is released.
    /// With `--leave-tree` they keep running without the lock, and with `--wait-tree` the lock is
    /// held until they exit.
    Run(Run),
    /// Run a command on the elected leader of several hosts
    Elect(Elect),
    /// Acquire a lock that outlives this process, and print its claim and token
    Acquire(Acquire),
    /// Renew a lock that was taken with `acquire`
    Renew(Renew),
    /// Release a lock that was taken with `acquire`, or force-release any lock
    Release(Release),
    /// List the locks that are held or waited for
    List(List),
    /// Show who holds a lock and who waits for it
    Inspect(Inspect),
    /// Print each change of a lock's holder
    Watch(Watch),
    /// Change the number of permits of a semaphore that is in use
    Resize(Resize),
    /// Watch all locks of a store live, on a terminal
    Top(Top),
    /// Serve a web dashboard and Prometheus metrics for a store
    Serve(Serve),
    /// Hold locks for programs in other languages, such as Python
    Agent(Agent),
    /// Run a container's command, and free its locks as soon as it exits
    Entrypoint(Entrypoint),
    /// See what a lock and a fence prevent, in a flash sale that needs no server
    Demo(Demo),
    /// Measure a store, or verify that nothing is sold twice under its locks
    Bench(Bench),
    /// Check a store's guarantees under load, while holders are killed and paused
    Verify(Verify),
    /// Find settings of a store and of this host that endanger locks
    Doctor(Doctor),
    /// Print completions for a shell
    Completions(Completions),
    /// Print the manual page, or write all of them into a directory
    Man(Man),
}

/// The choice of a store.
#[derive(Clone, Debug, Default, Args)]
pub struct StoreArgs {
    /// The store: sqlite:PATH, redis://HOST, postgres://HOST/DB, … [default: $LEASEHOLD_URL]
    #[arg(long, value_name = "URL", conflicts_with = "url_file")]
    pub url: Option<String>,
    /// Read the store's URL from the first line of a file (a libpq string: from all lines), so that
    /// its password stays off the command line; a rotated password is read again for each new
    /// connection
    #[arg(long, value_name = "FILE")]
    pub url_file: Option<PathBuf>,
    /// A fallback database that serves locks while Redis is down; it must always be up [default:
    /// $LEASEHOLD_FALLBACK]
    ///
    /// All clients must name the same two stores. `local-unsafe` continues without a database, and
    /// then gives no mutual exclusion between processes.
    #[arg(long, value_name = "URL")]
    pub fallback: Option<String>,
    /// Print only errors and warnings
    #[arg(short, long)]
    pub quiet: bool,
}

impl StoreArgs {
    /// Converts the arguments.
    pub fn to_options(&self) -> StoreOptions {
        let StoreArgs {
            url,
            url_file,
            fallback,
            quiet,
        } = self.clone();
        StoreOptions {
            url,
            url_file,
            fallback,
            quiet,
        }
    }
}

/// The hold's policy.
#[derive(Clone, Debug, Args)]
pub struct PolicyArgs {
    /// How long the store keeps the lock without a renewal: 400ms to 24h [default: 30s]
    #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
    pub ttl: Option<Duration>,
    /// Stop renewing this long after the grant; the lease then expires
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub max_hold: Option<Duration>,
    /// After the command, keep the lock in cooldown until this long after the grant. There is no
    /// cooldown if the command was killed or never ran, or after `release --claim`
    #[arg(long, value_name = "TIME", value_parser = parse_up_to_a_day)]
    pub min_hold: Option<Duration>,
    /// Cooldown after a lost lock, before another client can acquire it
    #[arg(long, value_name = "TIME", value_parser = parse_up_to_a_day)]
    pub lock_delay: Option<Duration>,
    /// Count the lock as held only once this many replicas have it (Redis with replicas only)
    #[arg(long, value_name = "N", value_parser = parse_replicas)]
    pub replicas: Option<u8>,
    /// Count the lock as held only once it is on the server's disk (Redis 7.2 or Valkey only)
    #[arg(long, conflicts_with = "replicas")]
    pub fsync: bool,
}

fn parse_replicas(text: &str) -> Result<u8, &'static str> {
    let count = text.parse().ok().filter(|count| *count > 0);
    count.ok_or("expected a number from 1 to 255; write replicas=auto or replicas=0 in the URL")
}

impl PolicyArgs {
    /// Converts the arguments.
    pub fn to_options(&self, share: Share) -> LockOptions {
        LockOptions {
            share,
            ttl: self.ttl,
            renew: Renewal::Auto,
            max_hold: self.max_hold,
            min_hold: self.min_hold,
            lock_delay: self.lock_delay.unwrap_or_default(),
            replicas: self.replicas.unwrap_or(0),
            fsync: self.fsync,
        }
    }
}

/// How to wait for the lock.
#[derive(Clone, Debug, Args)]
pub struct WaitArgs {
    /// Timeout for acquiring the lock: `forever`, `0s` for a non-blocking attempt, or a time such
    /// as 10s
    #[arg(long, value_name = "TIME", default_value = "forever", value_parser = parse_wait)]
    pub wait: Wait,
    /// Exit with this code instead of 75 if the lock is not granted in time; with --quiet, print
    /// nothing then
    #[arg(long, value_name = "CODE")]
    pub busy_exit: Option<u8>,
    /// Free-form label, shown by `list` and `inspect`
    #[arg(long, value_name = "TEXT")]
    pub label: Option<String>,
}

impl WaitArgs {
    /// Converts the arguments.
    pub fn to_options(&self) -> WaitOptions {
        WaitOptions {
            wait: self.wait,
            busy_exit: self.busy_exit,
            label: self.label.clone(),
        }
    }
}

/// `leasehold acquire`
#[derive(Clone, Debug, Args)]
#[command(after_help = ACQUIRE_HELP)]
pub struct Acquire {
    /// The lock's name
    pub name: String,
    #[command(flatten)]
    pub share: ShareArgs,
    #[command(flatten)]
    pub pool: PoolArgs,
    #[command(flatten)]
    pub store: StoreArgs,
    #[command(flatten)]
    pub policy: PolicyArgs,
    #[command(flatten)]
    pub waiting: WaitArgs,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

const ACQUIRE_HELP: &str = "\
The lock is not renewed automatically: it expires one TTL after the grant, unless you renew or release it, or run a command under it.

Examples, for a script that exits at the first error (`set -e`):
  lock=$(leasehold acquire build --ttl 10m)
  eval \"$lock\"                                # sets $claim and $token
  leasehold run build --claim $claim -- make test
  leasehold renew build --claim $claim
  leasehold release build --claim $claim

Keep the first two lines apart: the script then exits if the lock is not granted. If `acquire` fails, it \
prints `(exit CODE)` into a pipe, so that `eval` fails too. So look at its exit code, never at whether it \
printed something.

With --any, it also sets $member, and the lock's name is NAME:MEMBER:
  lock=$(leasehold acquire staging --any red,green,blue --ttl 30m)
  eval \"$lock\"
  leasehold release staging:$member --claim $claim

JSON: {\"name\", \"claim\", \"token\", \"lease_left_ms\"}, with --any also \"member\"";

/// `leasehold renew`
#[derive(Clone, Debug, Args)]
#[command(
    after_help = "Exit codes: 0 renewed · 70 the lock is lost\n\nJSON: {\"name\", \"claim\", \"answer\": \"renewed\" | \"lost\", \"lease_left_ms\"}"
)]
pub struct Renew {
    /// The lock's name
    pub name: String,
    #[command(flatten)]
    pub store: StoreArgs,
    /// The claim that `acquire` printed
    #[arg(long, value_name = "CLAIM")]
    pub claim: String,
    /// The new TTL, from now; never shortens the lease [default: the TTL of the `acquire`]
    #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
    pub ttl: Option<Duration>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

/// `leasehold release`
#[derive(Clone, Debug, Args)]
#[command(after_help = RELEASE_HELP)]
pub struct Release {
    /// The lock's name
    pub name: String,
    #[command(flatten)]
    pub store: StoreArgs,
    /// The claim that `acquire` printed
    #[arg(long, value_name = "CLAIM", conflicts_with_all = ["force", "now"], required_unless_present = "force")]
    pub claim: Option<String>,
    /// Revoke the lock and notify its holder; others wait until it releases or its lease expires
    #[arg(long)]
    pub force: bool,
    /// With --force: free the lock at once. This breaks mutual exclusion if the holder is still
    /// running
    #[arg(long, requires = "force")]
    pub now: bool,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

const RELEASE_HELP: &str = "\
If a `run --claim` step is still running, --claim notifies it of the loss, and waits until it has \
stopped. So release after all steps have finished.

Examples:
  leasehold release build --claim $claim
  leasehold release build --force
      the holder is notified, and `leasehold run` terminates its command
  leasehold release build --force --now
      only if you know that the holder is dead

Exit codes: 0 released, or with --force revoked · 64 with --force: another program's key, which is \
left as it is · 70 the lock had been lost before

JSON: {\"name\", \"answer\": \"released\" | \"gone\" | \"expired\" | \"taken\", \"by\"},
with --force {\"name\", \"answer\": \"revoked\" | \"foreign\", \"holds\"}";

/// `leasehold list`
#[derive(Clone, Debug, Args)]
#[command(after_help = LIST_HELP)]
pub struct List {
    /// Only names that match: * stands for any text, ? for one character
    pub pattern: Option<String>,
    #[command(flatten)]
    pub store: StoreArgs,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

const LIST_HELP: &str = "\
On Redis, a lock may be missing for its first second; `inspect` shows it at once.

Examples:
  leasehold list 'order:*'
  leasehold list --json | jq -r '.[] | select(.waiters | length > 3) | .name'

JSON: an array of what `inspect --json` prints, without \"location\"";

/// `leasehold inspect`
#[derive(Clone, Debug, Args)]
#[command(after_help = INSPECT_HELP)]
pub struct Inspect {
    /// The lock's name
    pub name: String,
    #[command(flatten)]
    pub store: StoreArgs,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

const INSPECT_HELP: &str = "\
JSON: {\"name\", \"holders\": [PARTY], \"waiters\": [PARTY], \"permits\", \"location\"}, waiters in queue order, where PARTY is
  {\"claim\", \"foreign\", \"token\", \"since_ms\", \"lease_left_ms\", \"state\",
   \"host\", \"pid\", \"program\", \"label\", \"permits\"}
with null for what the store does not know; \"lease_left_ms\" is null for a lease that never expires. \
\"state\" is \"live\", \"detached\" (`acquire`), \"cooldown\" (kept by --min-hold or --lock-delay), \
\"revoked\" (`release --force`) or \"unreachable\" (its node of a Redis Cluster does not respond).

These fields are present only if they apply: \"more_waiters\" (the queue is longer than shown), \
\"overloaded\" (more requests wait than the lock can serve), \"pool_size\" (the waiters wait for a pool) \
and \"members\" (the held locks NAME:…).";

/// `leasehold completions`
#[derive(Clone, Debug, Args)]
pub struct Completions {
    /// The shell
    pub shell: Shell,
}

/// `leasehold man`
#[derive(Clone, Debug, Args)]
pub struct Man {
    /// Write leasehold.1 and a page for each command into this directory
    pub dir: Option<PathBuf>,
}

/// Parses a claim from the command line.
pub fn parse_claim(text: &str) -> Result<ClaimId, Fault> {
    text.parse()
        .map_err(|error| Fault::usage(format!("--claim: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    fn parse_run(argv: &[&str]) -> Result<Run, String> {
        let argv = ["leasehold", "run"].iter().chain(argv);
        match Cli::try_parse_from(argv)
            .map_err(|error| error.to_string())?
            .command
        {
            Command::Run(run) => Ok(run),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn clap_definition_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn wait_is_forever_or_duration_with_unit() {
        assert_eq!(
            parse_run(&["a", "--", "true"]).unwrap().waiting.wait,
            Wait::Forever
        );

        for (text, millis) in [
            ("0s", 0),
            ("10s", 10_000),
            ("1m 30s", 90_000),
            ("250ms", 250),
        ] {
            assert_eq!(
                parse_wait(text),
                Ok(Wait::For(Duration::from_millis(millis)))
            );
        }

        for keyword in ["forever", "inf", "Infinity"] {
            assert_eq!(parse_wait(keyword), Ok(Wait::Forever));
        }

        let error = parse_run(&["a", "--wait", "10", "--", "true"]).unwrap_err();
        assert!(error.contains("a time needs a unit: 10s"), "{error}");
    }

    #[test]
    fn options_after_dashes_belong_to_command() {
        let run = parse_run(&["a", "--", "ls", "--url", "x"]).unwrap();
        assert_eq!(run.command, ["ls", "--url", "x"]);
        assert_eq!(run.store.url, None);
    }

    #[test]
    fn arguments_before_dashes_are_lock_names() {
        let run =
            parse_run(&["b", "--wait", "5s", "a", "--permits", "5", "--", "ls", "c"]).unwrap();
        assert_eq!(run.names, ["b", "a"]);
        assert_eq!(run.command, ["ls", "c"]);
        assert_eq!(Share::from(run.share).partial_permits(), Some(1));
    }

    #[test]
    fn release_needs_claim_or_force_and_now_needs_force() {
        let parse = |argv: &[&str]| {
            Cli::try_parse_from(["leasehold", "release", "a"].iter().chain(argv)).is_ok()
        };
        assert!(parse(&["--claim", "x"]));
        assert!(parse(&["--force", "--now"]));
        assert!(!parse(&["--now"]));
        assert!(!parse(&[]));
        assert!(!parse(&["--claim", "x", "--force"]));
    }
}
