//! The options of a benchmark run, and its error type.

use clap::Parser;

/// The error of a failed measurement.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// Measures Leasehold against other locks on one private redis-server.
#[derive(Debug, Parser)]
#[command(name = "leasehold-bench")]
pub struct Options {
    /// Fewer and shorter runs, in less than a minute; for a quick result, not for the documents.
    #[arg(long)]
    pub quick: bool,
    /// Runs only the benchmarks with this text in their name, such as `one-key/cross` or
    /// `1-task/ours`; may be given more than once.
    #[arg(long, value_name = "PATTERN")]
    pub only: Vec<String>,
    /// Writes `library-benchmarks.md` and its pictures into this folder.
    #[arg(long, value_name = "FOLDER")]
    pub write: Option<std::path::PathBuf>,
    /// Lists the names of all benchmarks, and runs none.
    #[arg(long)]
    pub list: bool,
    /// Threads of each client process's tokio runtime.
    #[arg(long, value_name = "N", default_value_t = 2)]
    pub workers: usize,
    /// How often each contender runs; 5 unless quick.
    #[arg(long, value_name = "N")]
    pub repeat: Option<usize>,
}

impl Options {
    /// How often each contender of a comparison runs.
    pub fn repeats(&self) -> usize {
        self.repeat.unwrap_or(if self.quick { 1 } else { 5 })
    }

    /// Returns true if `--only` selects the benchmark `name`.
    pub fn is_selected(&self, name: &str) -> bool {
        self.only.is_empty()
            || self
                .only
                .iter()
                .any(|pattern| name.contains(pattern.as_str()))
    }
}
