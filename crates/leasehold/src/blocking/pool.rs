//! Blocking pools.

use super::{Guard, GuardSet, Lock};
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

    /// See [`crate::LockPool::several`].
    ///
    /// # Errors
    /// Same as [`crate::LockPool::several`].
    pub fn several(&self, count: usize) -> Result<MemberSet, Error> {
        self.inner.several(count).map(|inner| MemberSet { inner })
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
        let result = scope.run_blocking(work);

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

/// Several members of a pool, which are acquired together; see [`crate::MemberSet`].
#[derive(Clone, Debug)]
#[must_use = "members are not held until they are acquired"]
pub struct MemberSet {
    inner: crate::MemberSet,
}

impl MemberSet {
    /// Acquires the members, runs `work`, and releases them; see [`crate::MemberSet::using`].
    ///
    /// # Errors
    /// Same as [`crate::MemberSet::using`].
    pub fn using<T, E: From<Error>>(
        &self,
        timeout: impl Into<Option<Duration>>,
        work: impl FnOnce(GuardSet) -> Result<T, E>,
    ) -> Result<T, E> {
        let scope = block_on(self.inner.enter(timeout.into()))?;

        let work = || {
            work(GuardSet {
                inner: scope.guards(),
            })
        };
        let result = scope.run_blocking(work);

        block_on(scope.exit(result))
    }

    /// See [`crate::MemberSet::try_acquire`].
    ///
    /// # Errors
    /// Same as [`crate::MemberSet::try_acquire`].
    pub fn try_acquire(&self) -> Result<Option<GuardSet>, Error> {
        self.acquire_timeout(Duration::ZERO)
    }

    /// See [`crate::MemberSet::acquire`].
    ///
    /// # Errors
    /// Same as [`crate::MemberSet::acquire`].
    pub fn acquire(&self) -> Result<GuardSet, Error> {
        block_on(self.inner.acquire()).map(|inner| GuardSet { inner })
    }

    /// See [`crate::MemberSet::acquire_timeout`].
    ///
    /// # Errors
    /// Same as [`crate::MemberSet::acquire_timeout`].
    pub fn acquire_timeout(&self, timeout: Duration) -> Result<Option<GuardSet>, Error> {
        Ok(block_on(self.inner.acquire_timeout(timeout))?.map(|inner| GuardSet { inner }))
    }
}
