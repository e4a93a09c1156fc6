//! The options of `leasehold serve`.

use super::StoreArgs;
use clap::Args;
use std::path::PathBuf;

/// `leasehold serve`
#[derive(Clone, Debug, Args)]
#[command(after_help = SERVE_HELP)]
pub struct Serve {
    /// Only names that match: * stands for any text, ? for one character
    pub pattern: Option<String>,
    #[command(flatten)]
    pub store: StoreArgs,
    /// Where to listen. /metrics has no password: every host that can connect can read the names of
    /// all locks. Other hosts need --token-file for the dashboard, but a proxy on this host
    /// publishes it
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:9464")]
    pub listen: String,
    /// Export per-lock metrics for at most this many locks, those with the most waiters first
    #[arg(long, value_name = "N", default_value_t = 1000)]
    pub max: usize,
    /// Save the dashboard's history in this file, and load it at startup
    #[arg(long, value_name = "FILE")]
    pub history: Option<PathBuf>,
    /// Require the token in this file's first line (16 or more ASCII characters), and open the
    /// dashboard to other hosts
    #[arg(long, value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Let users with the token force-release locks on the dashboard
    #[arg(long, requires = "token_file")]
    pub allow_release: bool,
    /// Another host name for the dashboard, such as locks.example.com; may be repeated
    #[arg(long, value_name = "HOST")]
    pub page_host: Vec<String>,
    /// For `demo`: the fragment of the dashboard's printed address, which selects a view
    #[arg(long, hide = true, value_name = "FRAGMENT")]
    pub link_view: Option<String>,
}

const SERVE_HELP: &str = "\
GET / is the dashboard: all locks with their holders, waiters and timelines, lost locks, deadlocks and \
outages. GET /metrics exports the locks of all clients for Prometheus; leasehold_store_up is 0 while the store \
is down. GET /healthz returns 200 if the store answers, otherwise 503. The server is read-only without \
--allow-release, and exits on SIGTERM or SIGINT.

Examples:
  leasehold serve --url redis://localhost        # then open http://localhost:9464
  leasehold serve 'order:*' --listen 0.0.0.0:9464 --token-file page.token
  curl -s localhost:9464/metrics | grep waiters

Exit codes: 0 ended by a signal · 64 the address or a file cannot be used, or bad usage · 77 permission refused";
