//! Blocking pools.

use super::{Guard, Lock};
use crate::runtime::block_on;
use crate::{Error, ResourceName};
use std::time::Duration;

/// Several mutexes of which an acquire takes any one; see [`crate::LockPool`].
#[derive(Clone, Debug)]
#[must_use = "a pool does nothing until a member is acquired"]
pub struct LockPool {
    pub(super) inner: crate::LockPool,
}

impl LockPool {
    /// See [`crate::LockPool::with`].
    pub fn with(self, configure: impl FnOnce(Lock) -> Lock) -> LockPool {
        LockPool {
            inner: self.inner.with(|inner| configure(Lock { inner }).inner),
        }
    }

    /// See [`crate::LockPool::name`].
    pub fn name(&self) -> &ResourceName {
        self.inner.name()
    }

    /// Acquires a member, runs `work`, and releases it; see [`crate::LockPool::using`].
    ///
    /// # Errors
    /// Same as [`crate::LockPool::using`].
    pub fn using<T, E: From<Error>>(
        &self,
        timeout: impl Into<Option<Duration>>,
        work: impl FnOnce(Guard) -> Result<T, E>,
    ) -> Result<T, E> {
        let scope = block_on(self.inner.enter(timeout.into()))?;

        let work = || work(Guard::from_async(scope.first_guard()));
        #[cfg(feature = "tracing")]
        let work = || scope.span().in_scope(work);
        let result = work();

        block_on(scope.exit(result))
    }

    /// See [`crate::LockPool::try_acquire`].
    ///
    /// # Errors
    /// Same as [`crate::LockPool::try_acquire`].
    pub fn try_acquire(&self) -> Result<Option<Guard>, Error> {
        Ok(block_on(self.inner.try_acquire())?.map(Guard::from_async))
    }

    /// See [`crate::LockPool::acquire`].
    ///
    /// # Errors
    /// Same as [`crate::LockPool::acquire`].
    pub fn acquire(&self) -> Result<Guard, Error> {
        block_on(self.inner.acquire()).map(Guard::from_async)
    }

    /// See [`crate::LockPool::acquire_timeout`].
    ///
    /// # Errors
    /// Same as [`crate::LockPool::acquire_timeout`].
    pub fn acquire_timeout(&self, timeout: Duration) -> Result<Option<Guard>, Error> {
        Ok(block_on(self.inner.acquire_timeout(timeout))?.map(Guard::from_async))
    }
}
