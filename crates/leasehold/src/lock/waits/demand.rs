//! What a wait needs: some permits of a lock, or some members of a pool.

use super::notice::lock_key;
use crate::driver::QueuePosition;
use leasehold_core::deadlock::LockKey;
use leasehold_core::{ClaimId, PermitRequest, ResourceName};
use std::sync::{Arc, OnceLock};

pub(crate) enum Demand {
    Lock {
        name: ResourceName,
        want: PermitRequest,
        position: Arc<QueuePosition>,
    },
    Pool(PoolDemand),
}

pub(crate) struct PoolDemand {
    pub(crate) name: ResourceName,
    /// The full names of its members, sorted.
    pub(crate) members: Arc<[ResourceName]>,
    /// Identifies the list of members.
    pub(crate) checksum: u64,
    pub(crate) count: usize,
    /// The mutex at which its waiters queue.
    pub(crate) queue: ResourceName,
    /// The claim with which the wait holds that mutex, once it has its turn.
    pub(crate) turn: Arc<OnceLock<ClaimId>>,
}

impl Demand {
    pub(super) fn name(&self) -> &ResourceName {
        match self {
            Demand::Lock { name, .. } | Demand::Pool(PoolDemand { name, .. }) => name,
        }
    }

    pub(super) fn key(&self) -> LockKey {
        match self {
            Demand::Lock { name, .. } => lock_key(name),
            Demand::Pool(pool) => pool.checksum,
        }
    }

    /// Returns the locks whose holders can prevent its grant.
    pub(super) fn locks(&self) -> &[ResourceName] {
        match self {
            Demand::Lock { name, .. } => std::slice::from_ref(name),
            Demand::Pool(pool) => &pool.members,
        }
    }

    pub(super) fn includes(&self, name: &ResourceName) -> bool {
        self.locks().binary_search(name).is_ok()
    }

    /// Returns how many permits others can keep while it is granted. `capacity` is the number in
    /// use, if that is known.
    pub(super) fn room(&self, capacity: Option<u32>) -> u32 {
        match self {
            Demand::Lock { want, .. } => {
                let capacity = capacity.unwrap_or(want.capacity());
                capacity - want.permits_of(capacity)
            }
            Demand::Pool(pool) => u32::try_from(pool.members.len() - pool.count).unwrap_or(0),
        }
    }

    /// True if its lock can have several holders.
    pub(super) fn has_permits(&self) -> bool {
        match self {
            Demand::Lock { want, position, .. } => {
                want.capacity() > 1 || position.lock_has_permits()
            }
            Demand::Pool(_) => true,
        }
    }

    /// Returns its claim if a later waiter can queue behind that, although there are enough free
    /// permits for the later one.
    pub(super) fn obstructing_claim(&self) -> Option<ClaimId> {
        match self {
            Demand::Lock { want, position, .. } => {
                let is_large = want.is_exclusive() || want.permits() > 1;
                if !is_large || !self.has_permits() {
                    return None;
                }
                position.claim()
            }
            Demand::Pool(pool) if pool.count > 1 => pool.turn.get().copied(),
            Demand::Pool(_) => None,
        }
    }

    /// Returns the lock whose state shows the capacity in use and the waiters ahead, if they matter.
    /// They do not for an exclusive claim, which any holder blocks.
    pub(super) fn queue_to_read(&self) -> Option<&ResourceName> {
        match self {
            Demand::Lock { name, want, .. } => (!want.is_exclusive()).then_some(name),
            Demand::Pool(pool) => pool.turn.get().is_none().then_some(&pool.queue),
        }
    }
}
