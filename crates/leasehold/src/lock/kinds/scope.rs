//! The steps of `using` before and after the work, for all kinds of lock, async and blocking.
//!
//! The work is not spawned. That would survive a dropped handler, but needs a runtime and forbids
//! borrowing. A fence already makes the next holder wait for an abandoned commit.

use super::{GuardSet, LockSet};
use crate::error::{Error, ErrorKind};
use crate::lock::guard::Guard;
use crate::lock::waits::OpenScope;
use crate::outcome::Released;
use futures_util::future::join_all;
use leasehold_core::ResourceName;
use std::time::Duration;

/// Keeps the locks of one `using` call held, even if the work drops its own guard.
pub(crate) struct HoldScope {
    guards: GuardSet,
    /// True if its owner held a lock before, which then rightly outlasts this call.
    is_reentrant: bool,
}

impl HoldScope {
    pub(crate) async fn enter(
        locks: &LockSet,
        timeout: Option<Duration>,
    ) -> Result<HoldScope, Error> {
        let guards = match timeout {
            Some(timeout) => locks.acquire_within(timeout).await?.map_err(busy_error)?,
            None => locks.acquire().await?,
        };
        Ok(HoldScope::new(guards))
    }

    pub(super) fn new(guards: GuardSet) -> HoldScope {
        let is_reentrant = guards.guards().iter().any(Guard::has_clones);
        HoldScope {
            guards,
            is_reentrant,
        }
    }

    pub(crate) fn first_guard(&self) -> Guard {
        self.guards.guards()[0].clone()
    }

    pub(crate) fn guards(&self) -> GuardSet {
        self.guards.clone()
    }

    /// Runs the work of a blocking `using`. Any wait in it certainly blocks these holds.
    pub(crate) fn run_blocking<T>(&self, work: impl FnOnce() -> T) -> T {
        let _open = OpenScope::new(self.guards.guards().iter().map(Guard::active_hold));
        #[cfg(feature = "tracing")]
        let _span = self.span().entered();
        work()
    }

    #[cfg(feature = "tracing")]
    pub(crate) fn span(&self) -> tracing::Span {
        self.guards.guards()[0].span()
    }

    /// Releases the locks. A loss replaces the work's value, but never its error.
    pub(crate) async fn exit<T, E: From<Error>>(self, result: Result<T, E>) -> Result<T, E> {
        let guards = self.guards.into_guards();
        if !self.is_reentrant {
            guards.iter().for_each(Guard::warn_if_end_is_blocked);
        }

        let releases = join_all(guards.into_iter().map(release)).await;

        let value = result?;
        releases.into_iter().collect::<Result<(), Error>>()?;
        Ok(value)
    }
}

fn busy_error(name: &ResourceName) -> Error {
    Error::new(ErrorKind::Busy, "the lock is busy").with_resource(name)
}

/// Releases a hold, and fails if it did not last until now.
async fn release(guard: Guard) -> Result<(), Error> {
    let hold = guard.active_hold();
    let loss = guard.remaining().is_zero().then(|| guard.ended_error());

    let released = guard.release().await;
    if let Some(loss) = loss {
        return Err(loss);
    }

    // The store can lose a lock between two renewals, and then only the release notices it.
    // A retry proves nothing, since the first attempt may have released the lock.
    let was_missing = matches!(released, Ok(Released::Gone | Released::Taken { .. }));
    if was_missing && !hold.lock().has_retried_release {
        let message = "the lease was lost: the store no longer had it at the release";
        return Err(Error::lost(message).with_resource(hold.resource()));
    }

    // A release without a reply continues in the background. The work was done within the lease.
    Ok(())
}
