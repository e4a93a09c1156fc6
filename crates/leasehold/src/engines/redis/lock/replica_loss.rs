//! Warns once per primary if `replicas=auto` grants a lock without the replica that its shard had.

use super::locks::Locks;
use crate::engine::{Confirmation, Operation, Request};
use crate::engines::redis::transport::cluster::Cluster;
use crate::engines::redis::transport::node::Node;
use crate::engines::redis::transport::servers::Servers;
use crate::runtime::Unpoisoned;
use std::sync::{Arc, Mutex, Weak};

/// This belongs to the client, since a Cluster's failover replaces one node with another.
#[derive(Default)]
pub(crate) struct ReplicaLoss {
    /// The shards that had a replica at their last claim.
    replicated: Mutex<Vec<Shard>>,
    warnings: Mutex<Vec<String>>,
}

/// A primary and its replicas.
struct Shard {
    primary: Weak<Node>,
    /// One of its slots on a Cluster, by which the primary's successor is found.
    slot: Option<u16>,
}

impl Locks {
    /// Notes for each new claim whether its primary has a replica.
    pub(super) fn check_replica_loss(&self, request: &Request) {
        let is_new = matches!(request.operation, Operation::Claim(options) if options.first);
        if !is_new || self.servers.target().replicas != Confirmation::OnlineReplica {
            return;
        }

        let slot = self.slot(&request.resource);
        let cluster = match &self.servers {
            Servers::Cluster(cluster) => Some(&**cluster),
            Servers::One(_) => None,
        };
        if let Ok(node) = self.servers.node_for(slot) {
            self.replica_loss.check(&node, slot, cluster);
        }
    }
}

impl ReplicaLoss {
    fn check(&self, node: &Arc<Node>, slot: Option<u16>, cluster: Option<&Cluster>) {
        let Some(has_replica) = node.replicas.has_candidate() else {
            return;
        };

        let mut replicated = self.replicated.locked();
        let count = replicated.len();
        replicated.retain(|shard| !shard.is_served_by(node, cluster));
        let had_replica = replicated.len() < count;
        if has_replica {
            let primary = Arc::downgrade(node);
            replicated.push(Shard { primary, slot });
        }
        drop(replicated);

        if had_replica && !has_replica {
            self.warn_once(node);
        }
    }

    fn warn_once(&self, node: &Node) {
        let warning = format!(
            "{:?} was left without an online replica: until it has one, a crash of this server can lose its locks",
            node.target.address
        );

        let mut warnings = self.warnings.locked();
        if warnings.contains(&warning) {
            return;
        }
        warnings.push(warning.clone());
        drop(warnings);

        #[cfg(feature = "tracing")]
        tracing::warn!(target: "leasehold", "{warning}");
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        self.warnings.locked().clone()
    }
}

impl Shard {
    fn is_served_by(&self, node: &Arc<Node>, cluster: Option<&Cluster>) -> bool {
        // A Cluster's node is closed once it has no slots. Until then, the slot has only migrated.
        if let Some(primary) = self.primary.upgrade()
            && !primary.is_closed()
        {
            return Arc::ptr_eq(&primary, node);
        }

        let successor = cluster.and_then(|cluster| cluster.owner(self.slot).ok());
        successor.is_some_and(|successor| Arc::ptr_eq(&successor, node))
    }
}
