//! Reads a server's eviction policy, and notices when it changes.

use super::config::Target;
use super::connection::Connection;
use super::info::Info;
use super::node::IO_TIMEOUT;
use super::script::to_replies;
use crate::runtime::Runtime;
use leasehold_wire::Reply;
use redis::Cmd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// What a server does when its memory is full.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Eviction {
    /// This user cannot see the policy.
    Unknown,
    Never,
    /// It evicts no more, but some locks may still exist only as copies.
    Formerly,
    /// The name of the policy.
    Policy(String),
}

impl Eviction {
    pub(super) fn queries() -> [Cmd; 2] {
        ["memory", "stats"].map(Info::query)
    }

    /// Reads the replies to [`Eviction::queries`].
    pub(super) fn read(memory: &Reply, stats: &Reply) -> Eviction {
        let memory = Info::read(memory);
        let Some(policy) = memory.field("maxmemory_policy") else {
            return Eviction::Unknown;
        };

        let has_limit = memory.field("maxmemory").is_some_and(|limit| limit != "0");
        if has_limit && !policy.is_empty() && policy != "noeviction" {
            Eviction::Policy(policy.to_owned())
        } else if has_evicted(stats) == Some(true) {
            Eviction::Formerly
        } else {
            Eviction::Never
        }
    }

    pub(super) fn needs_copies(&self) -> bool {
        matches!(self, Eviction::Policy(_) | Eviction::Formerly)
    }

    /// Returns a warning if an eviction can give a lock a second holder.
    pub(super) fn warning(&self, target: &Target) -> Option<String> {
        let Eviction::Policy(policy) = self else {
            return None;
        };

        (!target.survives_eviction(policy)).then(|| {
            format!(
                "the server may evict locks when memory is short (maxmemory-policy is {policy}; noeviction keeps them)"
            )
        })
    }
}

/// Reads the reply to `INFO stats`.
pub(crate) fn has_evicted(stats: &Reply) -> Option<bool> {
    let stats = Info::read(stats);
    stats.field("evicted_keys").map(|count| count != "0")
}

impl Target {
    /// True if the [copies](leasehold_wire::copies) keep locks exclusive under this policy. On a
    /// Cluster, nothing shows that they were evicted themselves.
    pub(crate) fn survives_eviction(&self, policy: &str) -> bool {
        let is_denied = self.recovery.as_ref().is_some_and(|one| one.is_denied());
        self.may_keep_copies && !is_denied && (!self.in_cluster || policy.starts_with("volatile"))
    }
}

/// Keeps `needs_copies` up to date, until the future is dropped.
pub(super) async fn poll_policy(runtime: &Runtime, conn: &Connection, needs_copies: &AtomicBool) {
    loop {
        runtime.sleep(POLL_INTERVAL).await;

        let values = conn.request(&Eviction::queries(), runtime.now() + IO_TIMEOUT);
        if let Ok([memory @ Reply::Bytes(_), stats]) = to_replies(values.await).as_deref() {
            needs_copies.store(
                Eviction::read(memory, stats).needs_copies(),
                Ordering::Relaxed,
            );
        }
    }
}
