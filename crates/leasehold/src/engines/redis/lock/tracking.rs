//! Watches the holders of a lock with Redis client tracking.
//!
//! The server reports each change to a key that a connection has read. Writers therefore publish
//! nothing, and may be of any version or library.

use super::inspect;
use super::locks::Locks;
use crate::engine::changes::{NextChange, wait_for_change};
use crate::engine::{ClaimInfo, Inspection};
use crate::engines::redis::transport::node::IO_TIMEOUT;
use crate::engines::redis::transport::script::to_replies;
use crate::error::Error;
use leasehold_core::ResourceName;
use leasehold_wire::Reply;
use redis::cmd;
use std::sync::atomic::Ordering;

/// See [`Engine::watch`](crate::engine::Engine::watch).
pub(crate) async fn watch(
    locks: &Locks,
    resource: &ResourceName,
    previous: &Inspection,
) -> Result<Inspection, Error> {
    let is_incomplete = |holder: &ClaimInfo| {
        holder.foreign.is_none() && (holder.client_info().is_none() || holder.token.is_none())
    };
    if previous.holders.iter().any(is_incomplete) {
        // A holder writes its client info and token to its registry, a separate key, so tracking
        // the lock's key would not report them. This error makes the caller poll instead.
        return Err(Error::unsupported(
            "a holder's client and token arrive without a notification",
        ));
    }

    wait_for_change(&locks.runtime, previous, || async {
        // Subscribe before reading, so that no change between the two is missed.
        let change = subscribe(locks, resource).await?;
        let deadline = locks.runtime.now() + IO_TIMEOUT;
        Ok((
            change,
            inspect::inspect_lock(locks, resource.clone(), deadline).await?,
        ))
    })
    .await
}

async fn subscribe(locks: &Locks, resource: &ResourceName) -> Result<NextChange, Error> {
    let unsupported = || Error::unsupported("the server does not track keys for this client");
    let node = locks.servers.node_for(locks.slot(resource))?;

    // A subscription proves that the server speaks RESP3, without which tracking reports nothing.
    if !node.driver_conn()?.features().is_subscribed
        || locks.rejects_tracking.load(Ordering::Relaxed)
    {
        return Err(unsupported());
    }

    // Avoid the connection for renewals: some Redis versions put invalidations inside a reply.
    let connection = node.read_connection().await?;
    let key = locks.space.keys(resource).lock;
    let change = connection.next_invalidation(&key);

    // With `OPTIN`, the server tracks only the keys of the command that follows `CACHING YES`.
    let args: [&[&str]; 3] = [
        &["CLIENT", "TRACKING", "ON", "OPTIN"],
        &["CLIENT", "CACHING", "YES"],
        &["EXISTS", &key],
    ];
    let commands = args.map(|args| cmd(args[0]).arg(&args[1..]).clone());

    let results = to_replies(
        connection
            .request(&commands, locks.runtime.now() + IO_TIMEOUT)
            .await,
    );
    let results = results.map_err(|error| error.into_error(&locks.space))?;

    match results
        .iter()
        .find(|reply| matches!(reply, Reply::Error(..)))
    {
        None => Ok(change),
        Some(Reply::Error(code, _)) if code == "NOPERM" || code == "ERR" => {
            locks.rejects_tracking.store(true, Ordering::Relaxed);
            Err(unsupported())
        }
        // The server is loading, or a Cluster has moved the slot.
        Some(_) => Err(Error::unavailable(
            "the server cannot currently track the key",
        )),
    }
}
