//! `cargo xtask chaos`: processes count under a lock while its servers fail.

use crate::cargo;
use std::io;
use std::path::Path;
use std::process::Command;

/// The store, and the duration.
#[derive(Clone, Debug, clap::Args)]
pub struct ChaosOptions {
    /// The store whose servers fail.
    #[arg(long, value_enum, default_value_t = Store::Redlock)]
    store: Store,
    /// How long the processes count.
    #[arg(long, value_name = "N", default_value_t = 300)]
    seconds: u64,
}

/// A store of several servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Store {
    Redlock,
    Fallback,
    Sentinel,
    Cluster,
}

impl Store {
    /// Returns how the names of its tests begin.
    fn tests(self) -> &'static [&'static str] {
        match self {
            Store::Redlock => &["chaos::a_counter_under_a_quorum", "chaos::without_a_quarantine"],
            Store::Fallback => &["chaos::a_counter_stays_exact_while_locks_fall_back"],
            Store::Sentinel => &["chaos::fenced::a_fenced_counter_stays_exact_while_sentinels"],
            Store::Cluster => &["chaos::fenced::a_fenced_counter_stays_exact_while_a_cluster"],
        }
    }
}

/// Runs the tests of the store. Returns true if the counter stayed exact, and an unsafe store was
/// detected.
///
/// # Errors
/// Errors of starting it.
pub fn run(root: &Path, options: &ChaosOptions) -> io::Result<bool> {
    let mut command = Command::new(cargo());
    command.args([
        "test",
        "--workspace",
        "--all-features",
        "--test",
        "integration",
        "--",
        "--nocapture",
        "--test-threads=1",
    ]);
    command.args(options.store.tests());
    command.env("LEASEHOLD_CHAOS_SECONDS", options.seconds.to_string()).current_dir(root);
    Ok(command.status()?.success())
}
