//! Follows the holders of a lock, in stores that can notify a client of any change to a record.

use super::Shared;
use super::store::RecordStore;
use crate::engine::changes::wait_for_change;
use crate::engine::{EngineFuture, Inspection};
use leasehold_core::ResourceName;
use std::sync::Arc;

/// See [`Engine::watch`](crate::engine::Engine::watch).
pub(super) fn watch_holders<S: RecordStore>(
    shared: Arc<Shared<S>>,
    name: ResourceName,
    previous: Inspection,
) -> EngineFuture<Inspection> {
    Box::pin(async move {
        let locks = &shared.locks;
        let subscribe_and_read = || async {
            // Subscribe before the read, so that no change between the two is missed.
            let change = locks.store.subscribe(&name).await?;
            let stored = locks.store.load(&name).await?;
            Ok((change, locks.inspect(name.clone(), &stored)?))
        };

        let changed = wait_for_change(&locks.runtime, &previous, subscribe_and_read).await;
        changed.map_err(|error| error.with_engine(S::NAME))
    })
}
