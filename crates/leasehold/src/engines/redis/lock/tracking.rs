//! Watches the holders of a lock with Redis client tracking.
//!
//! The server reports each change to a key that a connection has read. Writers therefore publish
//! nothing, and may be of any version or library.

use super::inspect;
use super::locks::Locks;
use crate::engine::changes::{NextChange, wait_for_change};
use crate::engine::{ClaimInfo, Inspection};
use crate::engines::redis::transport::node::CONNECT;
use crate::engines::redis::transport::script::replies;
use crate::error::Error;
use leasehold_core::ResourceName;
use leasehold_wire::Reply;
use redis::cmd;
use std::sync::atomic::Ordering;

/// See [`Engine::watch`](crate::engine::Engine::watch).
pub(crate) async fn watch(
    locks: &Locks,
    resource: &ResourceName,
    seen: &Inspection,
) -> Result<Inspection, Error> {
    let is_incomplete = |holder: &ClaimInfo| {
        holder.foreign.is_none() && (holder.about.is_none() || holder.token.is_none())
    };
    if seen.holders.iter().any(is_incomplete) {
        // These arrive in the client's registry, which does not change the lock's key.
        return Err(Error::unsupported(
            "a holder's client and token arrive without a notification",
        ));
    }
    wait_for_change(&locks.world, seen, || async {
        let change = subscribe(locks, resource).await?;
        let deadline = locks.world.now() + CONNECT;
        Ok((change, inspect::one(locks, resource.clone(), deadline).await?))
    })
    .await
}

async fn subscribe(locks: &Locks, resource: &ResourceName) -> Result<NextChange, Error> {
    let refused = || Error::unsupported("the server does not track keys for this client");
    let node = locks.servers.of(locks.slot(resource))?;
    // A subscription proves that the server speaks RESP3, without which tracking reports nothing.
    if !node.driver()?.is_subscribed() || locks.refuses_tracking.load(Ordering::Relaxed) {
        return Err(refused());
    }
    // Avoid the connection for renewals: some Redis versions put invalidations inside a reply.
    let (connection, key) = (node.for_looks().await?, locks.space.keys(resource).lock);
    let change = connection.next_invalidation(&key);
    let words: [&[&str]; 3] =
        [&["CLIENT", "TRACKING", "ON", "OPTIN"], &["CLIENT", "CACHING", "YES"], &["EXISTS", &key]];
    let commands = words.map(|words| cmd(words[0]).arg(&words[1..]).clone());
    let answers = replies(connection.request(&commands, locks.world.now() + CONNECT).await);
    let answers = answers.map_err(|error| error.into_error(&locks.space))?;
    match answers.iter().find(|answer| matches!(answer, Reply::Error(..))) {
        None => Ok(change),
        Some(Reply::Error(code, _)) if code == "NOPERM" || code == "ERR" => {
            locks.refuses_tracking.store(true, Ordering::Relaxed);
            Err(refused())
        }
        // The server is loading, or a Cluster has moved the slot.
        Some(_) => Err(Error::unavailable("the server cannot currently track the key")),
    }
}
