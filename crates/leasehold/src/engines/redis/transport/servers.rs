//! The servers of a client: one, or the nodes of a Cluster.

use super::cluster::{Cluster, Redirect};
use super::config::{Address, Target};
use super::connection::Connection;
use super::errors::{CommandError, read_only_error};
use super::failover::FailoverTracker;
use super::node::Node;
use crate::error::Error;
use std::sync::Arc;

#[derive(Debug)]
pub(crate) enum Servers {
    One(Arc<Node>),
    Cluster(Arc<Cluster>),
}

impl Servers {
    /// Connects, and keeps the connections up from then on. Fails if the first attempt fails.
    pub(crate) async fn connect(&self) -> Result<(), Error> {
        match self {
            Servers::One(node) => node.connect().await,
            Servers::Cluster(cluster) => cluster.connect().await,
        }
    }

    /// Returns the server that owns a slot, or with `None` the keys that all locks share.
    pub(crate) fn node_for(&self, slot: Option<u16>) -> Result<Arc<Node>, Error> {
        match self {
            Servers::One(node) => Ok(Arc::clone(node)),
            Servers::Cluster(cluster) => cluster.owner(slot),
        }
    }

    pub(crate) fn primaries(&self) -> Vec<Arc<Node>> {
        match self {
            Servers::One(node) => vec![Arc::clone(node)],
            Servers::Cluster(cluster) => cluster.primaries(),
        }
    }

    /// Returns the driver's connection to the server with the shared keys, such as the registries.
    pub(crate) fn main_conn(&self) -> Result<Arc<Connection>, Error> {
        self.node_for(None)?.driver_conn()
    }

    /// Returns `None` unless sentinels announce the server's failovers.
    pub(crate) fn failovers(&self) -> Option<&FailoverTracker> {
        if let Servers::One(node) = self
            && let Address::Sentinel(sentinels) = &node.target.address
        {
            return Some(&sentinels.failovers);
        }
        None
    }

    /// Returns the settings that all servers share.
    pub(crate) fn target(&self) -> &Target {
        match self {
            Servers::One(node) => &node.target,
            Servers::Cluster(cluster) => &cluster.seeds[0],
        }
    }

    pub(crate) fn is_owner(&self, node: &Arc<Node>, slot: Option<u16>) -> bool {
        self.node_for(slot)
            .is_ok_and(|owner| Arc::ptr_eq(&owner, node))
    }

    /// Reacts to a rejection that reveals a topology change. Returns the redirect if another
    /// Cluster node can serve the request.
    pub(crate) fn on_rejection(
        &self,
        conn: &Connection,
        error: &CommandError,
    ) -> Option<(Arc<Cluster>, Redirect)> {
        if error.has_code("READONLY") {
            // The next connection resolves the address again, which leads to the new primary.
            conn.close_with_reason(read_only_error());
        }

        let Servers::Cluster(cluster) = self else {
            return None;
        };
        if error.has_code("CLUSTERDOWN") {
            // Another node may know which replica has taken over.
            cluster.request_refresh();
        }

        Some((Arc::clone(cluster), Redirect::from_error(error)?))
    }

    pub(crate) fn close(&self) {
        match self {
            Servers::One(node) => node.close(),
            Servers::Cluster(cluster) => cluster.close(),
        }
    }
}
