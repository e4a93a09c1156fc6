//! Protects a client whose peers have a fallback, and so keep their locks under other keys.

use super::locks::Locks;
use crate::engine::EngineFuture;
use crate::engine::location::MISSING_FALLBACK_WARNING;
use crate::engines::redis::transport::fallback_clients::FallbackClients;
use crate::engines::redis::transport::node::IO_TIMEOUT;
use crate::engines::redis::transport::script::single_reply;
use crate::error::Error;
use leasehold_core::ResourceName;
use std::sync::atomic::Ordering;

const SPLIT_MESSAGE: &str = "a client with a fallback database holds this lock under another key, so the two would not exclude each other: configure the same fallback in all clients (LEASEHOLD_FALLBACK or --fallback for the CLI), or give each application its own prefix";

impl Locks {
    pub(crate) fn fallback_warning(&self) -> Option<String> {
        self.has_fallback_clients
            .load(Ordering::Relaxed)
            .then(|| MISSING_FALLBACK_WARNING.to_owned())
    }

    /// See [`Engine::find_split`](crate::engine::Engine::find_split).
    pub(crate) fn find_split(
        &self,
        resource: &ResourceName,
    ) -> Option<EngineFuture<Option<Error>>> {
        if !self.has_fallback_clients.load(Ordering::Relaxed) {
            return None;
        }

        let (query, slot) = FallbackClients::new(self.servers.target()).lock_query(resource);
        let conn = self.servers.node_for(slot).ok()?.driver_conn().ok()?;
        let deadline = self.runtime.now() + IO_TIMEOUT;
        Some(Box::pin(async move {
            let reply = single_reply(conn.request(&[query], deadline).await, "EXISTS");
            Ok(FallbackClients::are_found(reply.ok()).then(|| Error::config(SPLIT_MESSAGE)))
        }))
    }
}
