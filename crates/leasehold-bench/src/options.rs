//! The options of a benchmark run, and its error type.

use clap::Parser;
use std::num::NonZeroUsize;

/// The error of a failed measurement.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// Measures Leasehold against other locks on private servers. Run it in the repository's root.
///
/// By default, it measures what the benchmark page shows, and writes that page and the READMEs'
/// figures.
#[derive(Debug, Parser)]
#[command(name = "leasehold-bench")]
pub struct Options {
    /// Fewer and shorter runs, whose results go to target/bench/draft instead of the manual.
    #[arg(long)]
    pub quick: bool,
    /// Runs only the benchmarks with this text in their name, such as `sale/redis` or
    /// `held-locks`; may be given more than once. The page keeps the saved results of the others.
    #[arg(long, value_name = "PATTERN")]
    pub only: Vec<String>,
    /// Also runs the benchmarks that the page does not show.
    #[arg(long)]
    pub all: bool,
    /// Builds the clients, and measures nothing.
    #[arg(long)]
    pub build_only: bool,
    /// Writes the page from the saved results, and measures nothing.
    #[arg(long)]
    pub page_only: bool,
    /// Lists the names of all benchmarks, and runs none.
    #[arg(long)]
    pub list: bool,
    /// Threads of each client process's tokio runtime.
    #[arg(long, value_name = "N", default_value_t = 2)]
    pub workers: usize,
    /// How often each contender runs; by default 3.
    #[arg(long, value_name = "N")]
    pub repeat: Option<NonZeroUsize>,
}

impl Options {
    /// How often each contender of a comparison runs.
    pub fn rounds(&self) -> usize {
        self.repeat
            .map_or(if self.quick { 1 } else { 3 }, NonZeroUsize::get)
    }

    /// Returns true if the options select the benchmark `name`. The default selects none by name.
    pub fn is_selected(&self, name: &str) -> bool {
        if self.only.is_empty() {
            return self.all || self.list;
        }
        self.only.iter().any(|pattern| name.contains(pattern))
    }
}
