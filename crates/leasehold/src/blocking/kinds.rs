//! Blocking read-write locks, lock sets and elections.

use super::{Guard, Lock};
use crate::engine::ClaimInfo;
use crate::fence::{Dialect, Fence, FenceError};
use crate::lock::kinds::HoldScope;
use crate::runtime::block_on;
use crate::{Error, Released};
use std::fmt;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// A lock with one writer or many readers; see [`crate::RwLock`].
#[derive(Clone, Debug)]
pub struct RwLock {
    pub(super) inner: crate::RwLock,
}

impl RwLock {
    /// See [`crate::RwLock::read`].
    pub fn read(&self) -> Lock {
        Lock {
            inner: self.inner.read(),
        }
    }

    /// See [`crate::RwLock::write`].
    pub fn write(&self) -> Lock {
        Lock {
            inner: self.inner.write(),
        }
    }
}

/// Several locks that are held together; see [`crate::LockSet`].
#[derive(Clone, Debug)]
#[must_use = "locks do nothing until they are acquired"]
pub struct LockSet {
    pub(super) inner: crate::LockSet,
}

/// Proof that all locks of a [`LockSet`] are held; see [`crate::GuardSet`].
#[derive(Clone, Debug)]
#[must_use = "if unused, the locks are released immediately"]
pub struct GuardSet {
    pub(super) inner: crate::GuardSet,
}

impl LockSet {
    /// See [`crate::LockSet::with`].
    pub fn with(self, mut configure: impl FnMut(Lock) -> Lock) -> LockSet {
        LockSet {
            inner: self.inner.with(|inner| configure(Lock { inner }).inner),
        }
    }

    /// Acquires, runs `work`, and releases; see [`crate::LockSet::using`].
    ///
    /// # Errors
    /// Same as [`crate::LockSet::using`].
    pub fn using<T, E: From<Error>>(
        &self,
        timeout: impl Into<Option<Duration>>,
        work: impl FnOnce(GuardSet) -> Result<T, E>,
    ) -> Result<T, E> {
        let scope = block_on(HoldScope::enter(&self.inner, timeout.into()))?;

        let work = || {
            work(GuardSet {
                inner: scope.guards(),
            })
        };
        let result = scope.run_blocking(work);

        block_on(scope.exit(result))
    }

    /// See [`crate::LockSet::try_acquire`].
    ///
    /// # Errors
    /// Same as [`crate::LockSet::try_acquire`].
    pub fn try_acquire(&self) -> Result<Option<GuardSet>, Error> {
        Ok(block_on(self.inner.try_acquire())?.map(|inner| GuardSet { inner }))
    }

    /// See [`crate::LockSet::acquire`].
    ///
    /// # Errors
    /// Same as [`crate::LockSet::acquire`].
    pub fn acquire(&self) -> Result<GuardSet, Error> {
        Ok(GuardSet {
            inner: block_on(self.inner.acquire())?,
        })
    }

    /// See [`crate::LockSet::acquire_timeout`].
    ///
    /// # Errors
    /// Same as [`crate::LockSet::acquire_timeout`].
    pub fn acquire_timeout(&self, timeout: Duration) -> Result<Option<GuardSet>, Error> {
        Ok(block_on(self.inner.acquire_timeout(timeout))?.map(|inner| GuardSet { inner }))
    }
}

impl GuardSet {
    /// See [`crate::GuardSet::members`].
    pub fn members(&self) -> Vec<&str> {
        self.inner.members()
    }

    /// Returns clones of the guards, sorted by lock name; see [`crate::GuardSet::guards`].
    pub fn guards(&self) -> Vec<Guard> {
        self.inner
            .guards()
            .iter()
            .cloned()
            .map(Guard::from_async)
            .collect()
    }

    /// See [`crate::GuardSet::fences`].
    ///
    /// # Errors
    /// Same as [`crate::GuardSet::fences`].
    pub fn fences(&self) -> Result<Vec<(&str, Fence)>, Error> {
        self.inner.fences()
    }

    /// Fences your SQL transaction; see [`crate::GuardSet::fence_with`].
    ///
    /// # Errors
    /// Same as [`crate::GuardSet::fence_with`].
    pub fn fence_with<T, E: fmt::Debug>(
        &self,
        dialect: Dialect,
        execute: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<(), FenceError<E>> {
        self.inner.blocking_fence_with(dialect, execute)
    }

    /// See [`crate::GuardSet::end_token`].
    pub fn end_token(&self) -> CancellationToken {
        self.inner.end_token()
    }

    /// See [`crate::GuardSet::check`].
    ///
    /// # Errors
    /// Same as [`crate::GuardSet::check`].
    pub fn check(&self, min_remaining: Duration) -> Result<(), Error> {
        self.inner.check(min_remaining)
    }

    /// See [`crate::GuardSet::release`].
    ///
    /// # Errors
    /// Same as [`crate::GuardSet::release`].
    pub fn release(self) -> Result<Vec<Released>, Error> {
        block_on(self.inner.release())
    }
}

/// A leader election among many clients; see [`crate::Election`].
#[derive(Clone, Debug)]
#[must_use = "an election does nothing until a candidate campaigns"]
pub struct Election {
    pub(super) inner: crate::Election,
}

impl Election {
    /// See [`crate::Election::with`].
    pub fn with(self, configure: impl FnOnce(Lock) -> Lock) -> Election {
        Election {
            inner: self.inner.with(|inner| configure(Lock { inner }).inner),
        }
    }

    /// Blocks until this client is the leader, which it remains until the guard is released; see
    /// [`crate::Election::campaign`]. There is no blocking `run`: check the guard between steps.
    ///
    /// # Errors
    /// Same as [`crate::Election::campaign`].
    pub fn campaign(&self) -> Result<Guard, Error> {
        Ok(Guard::from_async(block_on(self.inner.campaign())?))
    }

    /// See [`crate::Election::leader`].
    ///
    /// # Errors
    /// Same as [`crate::Election::leader`].
    pub fn leader(&self) -> Result<Option<ClaimInfo>, Error> {
        block_on(self.inner.leader())
    }

    /// Returns an endless iterator over the leaders; see [`crate::Election::changes`].
    pub fn changes(&self) -> LeaderChanges {
        LeaderChanges {
            inner: self.inner.changes(),
        }
    }
}

/// The changes of an election's leader; see [`crate::LeaderChanges`].
#[derive(Clone, Debug)]
pub struct LeaderChanges {
    inner: crate::LeaderChanges,
}

impl Iterator for LeaderChanges {
    type Item = Result<Option<ClaimInfo>, Error>;

    /// See [`crate::LeaderChanges::next`].
    fn next(&mut self) -> Option<Self::Item> {
        Some(block_on(self.inner.next()))
    }
}
