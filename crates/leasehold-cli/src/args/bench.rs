//! The options of `leasehold bench`.

use super::options::Protocol;
use super::{StoreArgs, parse_duration};
use clap::Args;
use std::time::Duration;

/// `leasehold bench`
#[derive(Clone, Debug, Args)]
#[command(after_help = BENCH_HELP)]
pub struct Bench {
    #[command(flatten)]
    pub store: StoreArgs,
    /// How long the store keeps a lock without a renewal [default: 10s, with --verify 1s]
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub ttl: Option<Duration>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    /// Sell a stock under the lock while holders are killed and paused, and count what went wrong
    #[arg(long)]
    pub verify: bool,
    #[command(flatten)]
    pub load: LoadArgs,
    #[command(flatten)]
    pub sale: SaleArgs,
}

impl Bench {
    /// True if no progress is shown.
    pub fn is_quiet(&self) -> bool {
        self.store.quiet || self.json
    }
}

/// The options of a measurement.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Measuring")]
pub struct LoadArgs {
    /// How many tasks acquire and release concurrently
    #[arg(long, value_name = "N", default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..=4096), conflicts_with = "verify")]
    pub tasks: u32,
    /// How many clients of the store they share, each with its own connections and thread
    #[arg(long, value_name = "N", default_value_t = 2, value_parser = clap::value_parser!(u32).range(2..=64), conflicts_with = "verify")]
    pub clients: u32,
    /// How long each of the three measurements lasts
    #[arg(long, value_name = "S", default_value = "5", value_parser = parse_seconds, conflicts_with = "verify")]
    pub seconds: Duration,
}

impl LoadArgs {
    /// Returns how many of the clients get a task.
    pub fn busy_clients(&self) -> u32 {
        self.clients.min(self.tasks)
    }
}

/// The options of a sale: its stock, its buyers, and the faults during the sale.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Verifying")]
pub struct SaleArgs {
    /// How many processes buy
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=64), requires = "verify")]
    pub processes: u32,
    /// How many buyers each process has
    #[arg(long, value_name = "M", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1024), requires = "verify")]
    pub buyers: u32,
    /// How many items there are to sell
    #[arg(long, value_name = "K", default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..=1_000_000), requires = "verify")]
    pub stock: u64,
    /// How many processes are killed while they hold the lock
    #[arg(long, value_name = "N", default_value_t = 2, requires = "verify")]
    pub kill: u32,
    /// How many processes are stopped for longer than the TTL while they hold the lock
    #[arg(long, value_name = "N", default_value_t = 1, requires = "verify")]
    pub pause: u32,
    /// The lock that the buyers use
    #[arg(long, value_enum, default_value_t = Protocol::Leasehold, requires = "verify")]
    pub protocol: Protocol,
}

const BENCH_HELP: &str = "\
Without --verify, three measurements, each with its own names: uncontended (cycles per second, acquire and release latency), contended (hand-offs per second, wait time, and \
Jain's fairness index: 1 if every task got the lock equally often), and the hand-off latency between two clients \
(from one's release to the other's grant).

With --verify, N processes of M buyers each sell a stock of K items under one lock: a buyer acquires the lock, \
reads the number of items left, waits 2 ms, sells the item with that number, and writes back that number minus one. Some processes are killed while one of \
their buyers holds the lock; one is paused between its last check of the lock and its sale, until the lock has expired and others have sold. With Leasehold the stock compares the lock's \
fencing token in the same step as the sale and refuses an older one (\"fenced\"); a second run without that check is shown for comparison, and does not affect the exit code. The other locks have no token; they need a \
redis:// URL, and redlock a redlock:// URL. A run ends at the first item that is sold twice. The sale is a demonstration: to test your store and its failover, use `leasehold verify`.

What it does to the store: it acquires and releases locks as fast as it can, so other users of the \
store are slowed down meanwhile. Names begin with leasehold-bench: and a random number, and no other \
name is touched. Nothing is left behind; if this program is killed, its locks expire after the TTL (except with setnx, whose key never expires).

Exit codes: 0 no fault · 1 an item was sold twice, two held at once, a token did not increase, or the sale stalled · 64 bad usage · 69 store unreachable · 77 permission refused

Examples:
  leasehold bench --url redis://localhost
  leasehold bench --verify --url redis://localhost
  leasehold bench --verify --url redis://localhost --protocol setnx-expire
  leasehold bench --verify --url redlock://h1,h2,h3 --protocol redlock

JSON, times in microseconds and each SPREAD {\"p50\", \"p90\", \"p99\", \"p99_9\", \"max\"}:
  {\"store\", \"tasks\", \"clients\", \"ttl_ms\",
   \"uncontended\": {\"cycles\", \"cycles_per_s\", \"acquire_us\": SPREAD, \"release_us\": SPREAD},
   \"contended\": {\"hand_offs\", \"hand_offs_per_s\", \"wait_us\": SPREAD, \"jain\"},
   \"hand_off\": {\"count\", \"latency_us\": SPREAD},
   \"overlaps\", \"tokens_out_of_order\", \"lost\"}
with --verify:
  {\"store\", \"processes\", \"buyers\", \"stock\", \"ttl_ms\", \"runs\": [{\"protocol\", \"token_check\",
   \"sold\", \"oversold\", \"first_oversold\", \"overlaps\", \"tokens_out_of_order\", \"fenced\", \"killed\",
   \"paused\", \"stuck\", \"elapsed_ms\", \"sales_per_s\", \"wait_us\": SPREAD, \"ok\"}], \"ok\"}";

fn parse_seconds(text: &str) -> Result<Duration, String> {
    let number: f64 = text
        .parse()
        .map_err(|_| "a number of seconds, such as 5 or 0.5".to_string())?;
    if !(0.05..=600.0).contains(&number) {
        return Err("at least 0.05 and at most 600".into());
    }

    Ok(Duration::from_secs_f64(number))
}
