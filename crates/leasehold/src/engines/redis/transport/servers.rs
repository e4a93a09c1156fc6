//! The servers of a client: one, or the nodes of a Cluster.

use super::cluster::{Cluster, Redirect};
use super::connection::Connection;
use super::errors::{CommandError, REPLICA};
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
    pub(crate) fn of(&self, slot: Option<u16>) -> Result<Arc<Node>, Error> {
        match self {
            Servers::One(node) => Ok(Arc::clone(node)),
            Servers::Cluster(cluster) => cluster.owner(slot),
        }
    }

    /// Returns the driver's connection to the server with the shared keys, such as the registries.
    pub(crate) fn shared(&self) -> Result<Arc<Connection>, Error> {
        self.of(None)?.driver()
    }

    pub(crate) fn are_at(&self, node: &Arc<Node>, slot: Option<u16>) -> bool {
        self.of(slot).is_ok_and(|owner| Arc::ptr_eq(&owner, node))
    }

    /// Reacts to a rejection that reveals a topology change. Returns the redirect if another
    /// Cluster node can serve the request.
    pub(crate) fn refused(
        &self,
        by: &Connection,
        error: &CommandError,
    ) -> Option<(Arc<Cluster>, Redirect)> {
        if error.says("READONLY") {
            // The next connection resolves the address again, which leads to the new primary.
            by.close_because(REPLICA);
        }
        let Servers::Cluster(cluster) = self else { return None };
        if error.says("CLUSTERDOWN") {
            // Another node may know which replica has taken over.
            cluster.may_have_changed();
        }
        Some((Arc::clone(cluster), Redirect::of(error)?))
    }

    pub(crate) fn close(&self) {
        match self {
            Servers::One(node) => node.close(),
            Servers::Cluster(cluster) => cluster.close(),
        }
    }
}
