//! Warns once if `replicas=auto` grants a lock without a replica, although there was one before.

use crate::engines::redis::transport::node::Node;
use crate::runtime::Unpoisoned;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

/// This belongs to the client, since a Cluster's failover replaces one node with another.
#[derive(Default)]
pub(crate) struct ReplicaLoss {
    has_seen_replica: AtomicBool,
    warning: OnceLock<String>,
}

impl ReplicaLoss {
    /// Called after each successful confirmation of `replicas=auto`.
    pub(super) fn check(&self, node: &Node) {
        let replicas = &node.confirmations.online_replicas;
        if !replicas.locked().addresses().is_empty() {
            return self.has_seen_replica.store(true, Ordering::Relaxed);
        }
        if !self.has_seen_replica.load(Ordering::Relaxed) {
            return;
        }

        self.warning.get_or_init(|| {
            let warning = format!(
                "{:?} was left without an online replica: until it has one, replicas=auto grants locks that a crash of this server can lose",
                node.target.address
            );
            #[cfg(feature = "tracing")]
            tracing::warn!(target: "leasehold", "{warning}");
            warning
        });
    }

    pub(crate) fn warning(&self) -> Option<String> {
        self.warning.get().cloned()
    }
}
