//! The options of `leasehold demo`.

use clap::{Args, value_parser};
use std::path::PathBuf;

/// `leasehold demo`
#[derive(Clone, Debug, Args)]
#[command(after_help = DEMO_HELP)]
pub struct Demo {
    /// Afterwards, keep selling slowly and serve the dashboard until Ctrl-C
    #[arg(long)]
    pub dashboard: bool,
    /// Where the dashboard listens
    #[arg(
        long,
        value_name = "ADDR",
        default_value = "127.0.0.1:9464",
        requires = "dashboard"
    )]
    pub listen: String,
    /// Lock in this store, where the deliberate losses trigger any alerts on lost locks; LEASEHOLD_URL
    /// is ignored [default: a temporary file]
    #[arg(long, value_name = "URL", conflicts_with = "url_file")]
    pub url: Option<String>,
    /// Read the store's URL from a file, so that its password stays off the command line
    #[arg(long, value_name = "FILE")]
    pub url_file: Option<PathBuf>,
    /// How many processes buy; one is killed, and one is paused
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = value_parser!(u32).range(3..=8))]
    pub processes: u32,
    /// How many buyers each process has
    #[arg(long, value_name = "M", default_value_t = 4, value_parser = value_parser!(u32).range(1..=8))]
    pub buyers: u32,
    /// How many items there are to sell
    #[arg(long, value_name = "K", default_value_t = 200, value_parser = value_parser!(u64).range(1..=1000))]
    pub stock: u64,
}

const DEMO_HELP: &str = "\
Sells one stock three times: without a lock, with a lock, and with a lock and a fence. Each buyer reads \
how many items are left, sells one, and writes the new count. In each sale, one process is killed just \
before its write, and another is paused there for longer than the TTL of 1 s. The fence is a check \
at the stock that rejects a write with an old fencing token.

It needs no server, and leaves no process or file behind. With --url, it uses one lock, whose name \
is leasehold-demo: and a random number. Like any client, it creates the store's lock table or token \
counter if that is missing.

Exit codes: 0 the lock and the fence sold exactly the stock · 1 they did not · 64 bad usage · 69 store \
unreachable · 77 permission refused

Examples:
  leasehold demo
  leasehold demo --dashboard        # then open the printed link
  leasehold demo --url redis://localhost";
