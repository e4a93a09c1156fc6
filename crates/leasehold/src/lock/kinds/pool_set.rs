//! Several members of a pool, which are acquired together.

use super::pool_search::MemberSearch;
use super::{GuardSet, HoldScope, LockPool};
use crate::error::Error;
use std::time::Duration;

/// Any `count` members of a pool, from [`LockPool::several`].
///
/// An acquire gets all of them or none. It holds no member while it waits, so it cannot deadlock
/// with another one. [`GuardSet::members`] tells which were granted.
///
/// # Examples
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), leasehold::Error> {
/// let client = leasehold::Client::connect("memory:").await?; // or redis://localhost
/// let pair = client.pool("gpu", 0..3)?.several(2)?;
///
/// let guards = pair.acquire().await?;
/// assert_eq!(guards.members().len(), 2);
/// assert!(pair.try_acquire().await?.is_none());
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "members are not held until they are acquired"]
pub struct MemberSet {
    pub(super) pool: LockPool,
}

impl MemberSet {
    /// Acquires the members within `timeout`, runs `work`, and releases them. See
    /// [`Lock::using`](crate::Lock::using).
    ///
    /// # Errors
    /// Same as [`LockPool::using`].
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, and then releases the members.
    pub async fn using<T, E: From<Error>, F: Future<Output = Result<T, E>>>(
        &self,
        timeout: impl Into<Option<Duration>>,
        work: impl FnOnce(GuardSet) -> F,
    ) -> Result<T, E> {
        let scope = self.enter(timeout.into()).await?;

        let work = work(scope.guards());
        #[cfg(feature = "tracing")]
        let work = tracing::Instrument::instrument(work, scope.span());
        let result = work.await;

        scope.exit(result).await
    }

    pub(crate) async fn enter(&self, timeout: Option<Duration>) -> Result<HoldScope, Error> {
        self.pool.enter(timeout).await
    }

    /// Acquires the members if enough are free. See [`LockPool::try_acquire`].
    ///
    /// # Errors
    /// Same as [`LockPool::try_acquire`].
    ///
    /// # Cancel safety
    /// Dropping the future releases the members that were acquired so far.
    pub async fn try_acquire(&self) -> Result<Option<GuardSet>, Error> {
        self.acquire_timeout(Duration::ZERO).await
    }

    /// Acquires the members. Waits indefinitely, even while the store is down.
    ///
    /// # Errors
    /// Same as [`LockPool::acquire`].
    ///
    /// # Cancel safety
    /// Dropping the future leaves the queue, and releases the members that were acquired so far.
    pub async fn acquire(&self) -> Result<GuardSet, Error> {
        let guards = MemberSearch::run(&self.pool, None).await?;
        Ok(guards.expect("a wait without a timeout cannot time out"))
    }

    /// Acquires the members, or returns `None` after `timeout`. See [`LockPool::acquire_timeout`].
    ///
    /// # Errors
    /// Same as [`LockPool::acquire_timeout`].
    ///
    /// # Cancel safety
    /// Dropping the future leaves the queue, and releases the members that were acquired so far.
    pub async fn acquire_timeout(&self, timeout: Duration) -> Result<Option<GuardSet>, Error> {
        MemberSearch::run(&self.pool, Some(timeout)).await
    }
}
