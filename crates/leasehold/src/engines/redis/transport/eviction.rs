//! Reads a server's eviction policy, and notices when it changes.

use super::config::Target;
use super::connection::Connection;
use super::handshake::info_field;
use super::node::IO_TIMEOUT;
use super::script::single_reply;
use crate::runtime::Runtime;
use leasehold_wire::Reply;
use redis::cmd;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// What a server does when its memory is full.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Eviction {
    /// This user cannot see the policy.
    Unknown,
    Never,
    /// The name of the policy.
    Policy(String),
}

impl Eviction {
    /// Reads the reply to `INFO memory`.
    pub(super) fn read(memory: &Reply) -> Eviction {
        let Some(policy) = info_field(memory, "maxmemory_policy") else {
            return Eviction::Unknown;
        };

        let has_limit = info_field(memory, "maxmemory").is_some_and(|limit| limit != "0");
        if !has_limit || policy.is_empty() || policy == "noeviction" {
            return Eviction::Never;
        }
        Eviction::Policy(policy)
    }

    pub(super) fn is_possible(&self) -> bool {
        matches!(self, Eviction::Policy(_))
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

impl Target {
    /// True if the [copies](leasehold_wire::copies) keep locks exclusive under this policy. On a
    /// Cluster, nothing shows that they were evicted themselves.
    pub(crate) fn survives_eviction(&self, policy: &str) -> bool {
        let is_denied = self.recovery.as_ref().is_some_and(|one| one.is_denied());
        self.may_keep_copies && !is_denied && (!self.in_cluster || policy.starts_with("volatile"))
    }
}

/// Keeps `may_evict` up to date, until the future is dropped.
pub(super) async fn poll_policy(runtime: &Runtime, conn: &Connection, may_evict: &AtomicBool) {
    loop {
        runtime.sleep(POLL_INTERVAL).await;

        let info = cmd("INFO").arg("memory").clone();
        let values = conn.request(&[info], runtime.now() + IO_TIMEOUT).await;
        if let Ok(memory) = single_reply(values, "INFO") {
            may_evict.store(Eviction::read(&memory).is_possible(), Ordering::Relaxed);
        }
    }
}
