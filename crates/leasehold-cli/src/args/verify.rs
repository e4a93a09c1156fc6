//! The options of `leasehold verify`.

use super::StoreArgs;
use clap::{Args, value_parser};

/// `leasehold verify`
#[derive(Clone, Debug, Args)]
#[command(after_help = VERIFY_HELP)]
pub struct Verify {
    #[command(flatten)]
    pub store: StoreArgs,
    /// How long the load runs
    #[arg(long, value_name = "S", default_value_t = 30, value_parser = value_parser!(u32).range(1..=86_400))]
    pub seconds: u32,
    /// How many processes run at once [default: 6, on Kubernetes and object storage 3]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(2..=64))]
    pub processes: Option<u32>,
    /// The most acquires per second, of all processes together [default: 2000, on Kubernetes 20, on
    /// object storage 10]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=1_000_000))]
    pub rate: Option<u32>,
    /// Repeat the choices of an earlier run; their timing still differs [default: random]
    #[arg(long, value_name = "N")]
    pub seed: Option<u64>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

const VERIFY_HELP: &str = "\
Several processes with many tasks each compete for a changing pool of mutexes, lock sets, elections, \
semaphores and read-write locks. Some are killed or paused while they hold a lock. Their records \
must show that no lock had too many holders, that tokens increased, that no healthy holder lost its \
lock, and that every lock is free in the end. Witness locks with leases of up to 5 minutes show \
whether the store loses data in an outage. Ctrl-C ends the load early, and prints the verdict.

It uses only names that begin with leasehold-verify: and a random number, injects no fault into the \
store, and leaves no lock behind. The load can slow down other users of the store: --rate limits it. \
To test a failover, trigger one while it runs.

Exit codes: 0 passed · 1 a guarantee was violated · 2 inconclusive · 64 bad usage · 69 store \
unreachable at the start · 77 permission refused

Examples:
  leasehold verify --url redis://localhost
  leasehold verify --url-file /etc/leasehold/url --seconds 300 --rate 200

JSON, with times in milliseconds since the load started:
  {\"verdict\": \"passed\" | \"violated\" | \"inconclusive\", \"inconclusive_because\", \"store\", \"prefix\",
   \"names\", \"seed\", \"processes\", \"tasks\", \"rate\", \"ttl_ms\", \"elapsed_ms\", \"grants\", \"min_grants\",
   \"grants_by_kind\", \"renewed\", \"attempts\": {\"busy\", \"timed_out\", \"cancelled\", \"failed\"},
   \"killed\", \"paused\", \"host_stalled_ms\", \"store_unavailable_ms\",
   \"excused_losses\": {\"paused\", \"host\", \"store\"}, \"notes\",
   \"witnesses\": {\"ttl_ms\", \"kept\", \"lost\", \"expired\"},
   \"checks\": [{\"id\", \"result\": \"ok\" | \"violated\" | \"not_promised\" | \"unknown\", \"violations\",
    \"examples\": [{\"message\", \"holds\": [{\"lock\", \"kind\", \"pid\", \"token\", \"requested_ms\",
     \"from_ms\", \"until_ms\", \"ending\"}]}]}]}";
