//! The state of the server.

use super::auth::AuthPolicy;
use super::watcher::Watcher;
use crate::store::Store;
use std::sync::Arc;
use std::time::Instant;
use tokio::sync::Mutex;

/// The state that all requests share.
pub struct ServerState {
    /// Polls the store.
    pub watcher: Arc<Watcher>,
    /// The maximum number of locks with per-lock metrics.
    pub max_locks: usize,
    /// Decides which requests are allowed.
    pub auth: AuthPolicy,
    /// The store.
    pub store: Store,
    /// The cached findings of `leasehold doctor` as JSON, and when it ran.
    pub cached_findings: Mutex<Option<(Instant, String)>>,
}
