//! Follows the holders of a lock, in stores that can notify a client of any change to a record.

use super::locks::Locks;
use crate::engine::Inspection;
use crate::engine::changes::wait_for_change;
use crate::error::Error;
use leasehold_core::ResourceName;

/// See [`Engine::watch`](crate::engine::Engine::watch).
pub(super) async fn watch_holders(
    locks: &Locks,
    name: ResourceName,
    previous: Inspection,
) -> Result<Inspection, Error> {
    let subscribe_and_read = || async {
        // Subscribe before the read, so that no change between the two is missed.
        let change = locks.store.subscribe(&name).await?;
        let stored = locks.store.inspect(&name).await?;
        Ok((change, locks.inspect(name.clone(), &stored)?))
    };

    let changed = wait_for_change(&locks.runtime, &previous, subscribe_and_read).await;
    changed.map_err(|error| error.with_engine(locks.properties.name))
}
