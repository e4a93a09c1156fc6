//! The methods of the client that only the CLI uses.
//!
//! They serve its agent and its *monitors* (`top` and the dashboard). A
//! *notice* tells monitors a fact that no store records, such as that a hold was force-released. It
//! is an ordinary lock whose *reserved* name has a prefix that users' names cannot have.

use super::{CALL_TIMEOUT, Client};
use crate::engine::generation::Generation;
use crate::error::Error;
use crate::lock::detached_hold::DetachedHold;
use crate::lock::guard::Guard;
use crate::lock::kinds::{Lock, LockPool, PoolMembers};
use crate::lock::notice::{Notice, StoreSnapshot};
use crate::runtime::Unpoisoned;
use leasehold_core::{ClaimId, PermitRequest, ResourceName};
use std::sync::Arc;
use std::time::Duration;

/// How long a notice stays visible at least. This is longer than the interval between two snapshots
/// of a monitor, so that the monitor does not miss it.
const MIN_NOTICE_DURATION: Duration = Duration::from_secs(30);

/// The mutex of a ticket is named like a notice of an unknown kind. So listings leave it out, and a
/// sweep deletes its record once it is unused.
fn mutex_name(ticket: ClaimId) -> Result<ResourceName, Error> {
    Ok(ResourceName::stored(&format!(
        "{}ticket:{ticket}",
        ResourceName::NOTICE
    ))?)
}

impl Client {
    /// Returns [`Client::list`], plus the data from which a monitor infers how holds ended.
    ///
    /// # Errors
    /// Same as [`Client::list`].
    ///
    /// # Cancel safety
    /// This method is cancel safe: it only reads.
    #[doc(hidden)]
    pub async fn snapshot(&self) -> Result<StoreSnapshot, Error> {
        let first_generation = self.generation().await?;
        let mut snapshot = self.read_all().await?;
        let generation = self.generation().await?;
        if generation.may_have_lost_since(&first_generation) {
            // The locks may be those of the earlier generation.
            snapshot = self.read_all().await?;
        }

        Ok(StoreSnapshot {
            generation,
            ..snapshot
        })
    }

    /// Reads what shows, beside an earlier result, whether the store has lost data.
    ///
    /// # Errors
    /// Same as [`Client::inspect`].
    ///
    /// # Cancel safety
    /// This method is cancel safe: it only reads.
    #[doc(hidden)]
    pub async fn generation(&self) -> Result<Generation, Error> {
        let driver = self.session.driver();
        driver.wake(None).await?;
        driver
            .call(CALL_TIMEOUT, |deadline| {
                driver.engine().generation(deadline)
            })
            .await
    }

    /// Describes where the locks are: the server, and the database, schema, prefix or namespace.
    ///
    /// # Errors
    /// Same as [`Client::list`].
    ///
    /// # Cancel safety
    /// This method is cancel safe: it only reads.
    #[doc(hidden)]
    pub async fn location(&self) -> Result<String, Error> {
        let driver = self.session.driver();
        driver.wake(None).await?;
        driver
            .call(CALL_TIMEOUT, |deadline| driver.engine().location(deadline))
            .await
    }

    /// Returns how many locks the latest list or snapshot has read so far, and the total. Both are
    /// zero on stores that list in one step, and with Redlock.
    #[doc(hidden)]
    pub fn list_progress(&self) -> (usize, usize) {
        *self.session.driver().monitoring.list_progress.locked()
    }

    /// Publishes a notice, which each [`Client::snapshot`] includes until the guard is released, and
    /// for at least 30 s. Returns `None` on object storage, where it would leave an object behind.
    ///
    /// # Errors
    /// Same as [`Lock::try_acquire`].
    ///
    /// # Cancel safety
    /// The notice may still be published.
    #[doc(hidden)]
    pub async fn publish_notice(&self, notice: Notice) -> Result<Option<Guard>, Error> {
        let driver = self.session.driver();

        // Object storage never deletes the record of a free lock, and each notice has a new name.
        if driver.engine().capabilities().keeps_free_locks {
            return Ok(None);
        }

        let name = ResourceName::stored(&notice.lock_name(driver.runtime().random()))?;
        Lock::from_resource(&self.session, name, PermitRequest::MUTEX)?
            .min_hold(MIN_NOTICE_DURATION)
            .try_acquire()
            .await
    }

    /// Like [`Client::pool`], for members that are already validated.
    ///
    /// # Errors
    /// Same as [`Client::mutex`].
    #[doc(hidden)]
    pub fn pool_of(&self, members: Arc<PoolMembers>) -> Result<LockPool, Error> {
        LockPool::new(&self.session, members)
    }

    /// Returns the mutex that lets only one process at a time resume a ticket, which is the agent's
    /// name for a set of detached holds. `ticket` is the claim id of the first of them.
    ///
    /// # Errors
    /// Same as [`Client::mutex`].
    #[doc(hidden)]
    pub fn ticket_mutex(&self, ticket: ClaimId) -> Result<Lock, Error> {
        let name = mutex_name(ticket)?;
        Lock::from_resource(&self.session, name, PermitRequest::MUTEX)
    }

    /// True if a process holds or waits for the [`Client::ticket_mutex`] of this claim.
    ///
    /// # Errors
    /// Same as [`Client::inspect`].
    ///
    /// # Cancel safety
    /// This method is cancel safe: it only reads.
    #[doc(hidden)]
    pub async fn has_worker(&self, ticket: ClaimId) -> Result<bool, Error> {
        let state = self.session.driver().inspect(&mutex_name(ticket)?).await?;
        Ok(!state.holders.is_empty() || !state.waiters.is_empty())
    }

    /// Takes the step of [`Client::shutdown`] that a caller's timeout must not cut short. It waits
    /// for up to 5 s if a reservation or a cooldown may have been lost with its Redis primary.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    #[doc(hidden)]
    pub async fn finish_restores(&self) {
        self.session.finish_restores().await;
    }

    /// Like [`Client::detached_hold`], but takes a name that is already validated. So it also works
    /// for a reserved name, such as that of a ticket's mutex, which `detached_hold` would reject.
    #[doc(hidden)]
    pub fn hold_of(&self, resource: &ResourceName, claim: ClaimId) -> DetachedHold {
        DetachedHold::new(Arc::clone(&self.session), resource.clone(), claim)
    }

    /// Returns a warning if a `min_hold` or `lock_delay` cooldown of this length may end early.
    /// That happens with a fallback: after a switch, the other store does not know the cooldown.
    #[doc(hidden)]
    pub fn cooldown_warning(&self, cooldown: Duration) -> Option<&'static str> {
        self.session.cooldown_warning(cooldown)
    }
}
