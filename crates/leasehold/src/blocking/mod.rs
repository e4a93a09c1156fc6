//! The blocking API, for code without an async runtime.
//!
//! Use it in command-line tools, thread pools and `spawn_blocking`. In async code use
//! [`crate::Client`], because these calls block their thread until the store replies. The
//! guarantees are the same: a background thread renews the lock while your thread works.
//!
//! ```
//! use leasehold::blocking::Client;
//! use std::time::Duration;
//!
//! # fn main() -> Result<(), leasehold::Error> {
//! let client = Client::connect("memory:")?; // or redis://localhost
//! let lock = client.mutex("report:daily:build")?;
//! match lock.acquire_timeout(Duration::from_secs(5))? {
//!     Some(guard) => {
//!         guard.check(Duration::from_secs(1))?; // before each step that two processes must not do at once
//!         guard.release()?;
//!     }
//!     None => println!("another process builds the report"),
//! }
//! # Ok(())
//! # }
//! ```

mod kinds;
mod pool;

pub use kinds::{Election, GuardSet, LeaderChanges, LockSet, RwLock};
pub use pool::{LockPool, MemberSet};

use crate::engine::Inspection;
use crate::fence::{Dialect, Fence, FenceError};
use crate::runtime::{StdInstant, block_on};
use crate::{
    ClaimId, ClientBuilder, Detached, Durability, Error, GuardState, HoldPolicy, Instant,
    LossReason, Owner, Released, Renewal, TransactionCheck,
};
use crate::{ResourceName, Token};
use std::fmt;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// A connection to a store; see [`crate::Client`].
#[derive(Clone, Debug)]
pub struct Client {
    inner: crate::Client,
}

/// A lock of any kind; see [`crate::Lock`].
#[derive(Clone, Debug)]
#[must_use = "a lock does nothing until it is acquired"]
pub struct Lock {
    inner: crate::Lock,
}

/// A [`Lock`] with one holder at a time.
pub type Mutex = Lock;

/// Proof that a lock is held; see [`crate::Guard`].
#[derive(Clone, Debug)]
#[must_use = "if unused, the lock is released immediately"]
pub struct Guard {
    inner: crate::Guard,
}

/// A hold that outlives its client; see [`crate::DetachedHold`].
#[derive(Clone, Debug)]
pub struct DetachedHold {
    inner: crate::DetachedHold,
}

impl Client {
    /// Connects to the store at `url`; see [`crate::Client::connect`].
    ///
    /// # Errors
    /// Same as [`crate::Client::connect`].
    ///
    /// # Examples
    /// ```
    /// # fn main() -> Result<(), leasehold::Error> {
    /// use leasehold::blocking::Client;
    ///
    /// let client = Client::connect("memory:")?;
    /// let guard = client.mutex("stock:shoes:sell")?.acquire()?;
    /// guard.release()?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn connect(url: &str) -> Result<Client, Error> {
        Client::from_builder(ClientBuilder::default(), url)
    }

    /// Connects with the options of `builder`.
    ///
    /// # Errors
    /// Same as [`crate::Client::connect`].
    pub fn from_builder(builder: ClientBuilder, url: &str) -> Result<Client, Error> {
        Ok(Client {
            inner: block_on(builder.connect(url))?,
        })
    }

    /// Returns a lock on `name` with one holder at a time; see [`crate::Client::mutex`].
    ///
    /// # Errors
    /// Same as [`crate::Client::mutex`].
    pub fn mutex(&self, name: impl AsRef<str>) -> Result<Lock, Error> {
        Ok(Lock {
            inner: self.inner.mutex(name)?,
        })
    }

    /// Returns a lock on `name` with up to `permits` holders; see [`crate::Client::semaphore`].
    ///
    /// # Errors
    /// Same as [`crate::Client::semaphore`].
    pub fn semaphore(&self, name: impl AsRef<str>, permits: u32) -> Result<Lock, Error> {
        Ok(Lock {
            inner: self.inner.semaphore(name, permits)?,
        })
    }

    /// Returns a lock on `name` with one writer or many readers; see [`crate::Client::rw_lock`].
    ///
    /// # Errors
    /// Same as [`crate::Client::rw_lock`].
    pub fn rw_lock(&self, name: impl AsRef<str>) -> Result<RwLock, Error> {
        Ok(RwLock {
            inner: self.inner.rw_lock(name)?,
        })
    }

    /// Returns a set of mutexes that are held together; see [`crate::Client::lock_all`].
    ///
    /// # Errors
    /// Same as [`crate::Client::lock_all`].
    pub fn lock_all<N: AsRef<str>>(
        &self,
        names: impl IntoIterator<Item = N>,
    ) -> Result<LockSet, Error> {
        Ok(LockSet {
            inner: self.inner.lock_all(names)?,
        })
    }

    /// Returns a pool, whose acquire takes any one of its members; see [`crate::Client::pool`].
    ///
    /// # Errors
    /// Same as [`crate::Client::pool`].
    pub fn pool(
        &self,
        name: impl AsRef<str>,
        members: impl IntoIterator<Item = impl fmt::Display>,
    ) -> Result<LockPool, Error> {
        Ok(LockPool {
            inner: self.inner.pool(name, members)?,
        })
    }

    /// Returns a leader election; see [`crate::Client::election`].
    ///
    /// # Errors
    /// Same as [`crate::Client::election`].
    pub fn election(&self, name: impl AsRef<str>) -> Result<Election, Error> {
        Ok(Election {
            inner: self.inner.election(name)?,
        })
    }

    /// Changes how many permits `name` has; see [`crate::Client::resize`].
    ///
    /// # Errors
    /// Same as [`crate::Client::resize`].
    pub fn resize(&self, name: impl AsRef<str>, permits: u32) -> Result<Option<u32>, Error> {
        block_on(self.inner.resize(name, permits))
    }

    /// Returns a handle to a detached hold; see [`crate::Client::detached_hold`].
    ///
    /// # Errors
    /// Same as [`crate::Client::detached_hold`].
    pub fn detached_hold(
        &self,
        name: impl AsRef<str>,
        claim: ClaimId,
    ) -> Result<DetachedHold, Error> {
        Ok(DetachedHold {
            inner: self.inner.detached_hold(name, claim)?,
        })
    }

    /// Returns the holders and waiters of `name`; see [`crate::Client::inspect`].
    ///
    /// # Errors
    /// Same as [`crate::Client::inspect`].
    pub fn inspect(&self, name: impl AsRef<str>) -> Result<Inspection, Error> {
        block_on(self.inner.inspect(name))
    }

    /// Blocks until the holders differ from those in `previous`; see [`crate::Client::changed`].
    ///
    /// # Errors
    /// Same as [`crate::Client::changed`].
    pub fn changed(
        &self,
        name: impl AsRef<str>,
        previous: &Inspection,
    ) -> Result<Inspection, Error> {
        block_on(self.inner.changed(name, previous))
    }

    /// Returns every lock that has a holder or a waiter; see [`crate::Client::list`].
    ///
    /// # Errors
    /// Same as [`crate::Client::list`].
    pub fn list(&self) -> Result<Vec<Inspection>, Error> {
        block_on(self.inner.list())
    }

    /// Returns warnings about this store's configuration; see [`crate::Client::warnings`].
    pub fn warnings(&self) -> Vec<String> {
        self.inner.warnings()
    }

    /// Returns a warning about the lock `name`, if any; see [`crate::Client::lock_warning`].
    pub fn lock_warning(&self, name: impl AsRef<str>) -> Option<String> {
        self.inner.lock_warning(name)
    }

    /// Force-releases all holds of `name`; see [`crate::Client::revoke`].
    ///
    /// # Errors
    /// Same as [`crate::Client::revoke`].
    pub fn revoke(&self, name: impl AsRef<str>, now: bool) -> Result<usize, Error> {
        block_on(self.inner.revoke(name, now))
    }

    /// Force-releases without waiting for the holders; see [`crate::Client::revoke_now`].
    ///
    /// # Errors
    /// Same as [`crate::Client::revoke_now`].
    pub fn revoke_now(&self, name: impl AsRef<str>) -> Result<usize, Error> {
        block_on(self.inner.revoke_now(name))
    }

    /// Cancels the `min_hold` cooldown of `name`; see [`crate::Client::reopen`].
    ///
    /// # Errors
    /// Same as [`crate::Client::reopen`].
    pub fn reopen(&self, name: impl AsRef<str>) -> Result<bool, Error> {
        block_on(self.inner.reopen(name))
    }

    /// Releases all holds, cancels all waits and disconnects; see [`crate::Client::shutdown`].
    pub fn shutdown(self) {
        block_on(self.inner.shutdown());
    }
}

impl Lock {
    /// See [`crate::Lock::resource`].
    pub fn resource(&self) -> &ResourceName {
        self.inner.resource()
    }

    /// See [`crate::Lock::permits`].
    pub fn permits(self, permits: u32) -> Lock {
        Lock {
            inner: self.inner.permits(permits),
        }
    }

    /// See [`crate::Lock::ttl`].
    pub fn ttl(self, ttl: Duration) -> Lock {
        Lock {
            inner: self.inner.ttl(ttl),
        }
    }

    /// See [`crate::Lock::renew`].
    pub fn renew(self, renew: Renewal) -> Lock {
        Lock {
            inner: self.inner.renew(renew),
        }
    }

    /// See [`crate::Lock::max_hold`].
    pub fn max_hold(self, max_hold: Duration) -> Lock {
        Lock {
            inner: self.inner.max_hold(max_hold),
        }
    }

    /// See [`crate::Lock::min_hold`].
    pub fn min_hold(self, min_hold: Duration) -> Lock {
        Lock {
            inner: self.inner.min_hold(min_hold),
        }
    }

    /// See [`crate::Lock::durable`].
    pub fn durable(self, durability: Durability) -> Lock {
        Lock {
            inner: self.inner.durable(durability),
        }
    }

    /// See [`crate::Lock::lock_delay`].
    pub fn lock_delay(self, lock_delay: Duration) -> Lock {
        Lock {
            inner: self.inner.lock_delay(lock_delay),
        }
    }

    /// See [`crate::Lock::label`].
    pub fn label(self, label: impl AsRef<str>) -> Lock {
        Lock {
            inner: self.inner.label(label),
        }
    }

    /// See [`crate::Lock::policy`].
    pub fn policy(self, policy: HoldPolicy) -> Lock {
        Lock {
            inner: self.inner.policy(policy),
        }
    }

    /// See [`crate::Lock::full_ttl`].
    pub fn full_ttl(self, full_ttl: bool) -> Lock {
        Lock {
            inner: self.inner.full_ttl(full_ttl),
        }
    }

    /// See [`crate::Lock::local_queue`].
    pub fn local_queue(self, shared: bool) -> Lock {
        Lock {
            inner: self.inner.local_queue(shared),
        }
    }

    /// See [`crate::Lock::owner`]; [`Owner::current_thread`] makes the lock re-entrant by thread.
    pub fn owner(self, owner: Owner) -> Lock {
        Lock {
            inner: self.inner.owner(owner),
        }
    }

    /// Acquires, runs `work`, and releases; see [`crate::Lock::using`].
    ///
    /// # Errors
    /// Same as [`crate::Lock::using`].
    pub fn using<T, E: From<Error>>(
        &self,
        timeout: impl Into<Option<Duration>>,
        work: impl FnOnce(Guard) -> Result<T, E>,
    ) -> Result<T, E> {
        let locks = LockSet {
            inner: self.inner.clone().into(),
        };
        locks.using(timeout, |guards| work(guards.guards().remove(0)))
    }

    /// Acquires the lock if it is free; see [`crate::Lock::try_acquire`].
    ///
    /// # Errors
    /// Same as [`crate::Lock::try_acquire`].
    pub fn try_acquire(&self) -> Result<Option<Guard>, Error> {
        Ok(block_on(self.inner.try_acquire())?.map(Guard::from_async))
    }

    /// Acquires the lock, waiting indefinitely; see [`crate::Lock::acquire`].
    ///
    /// # Errors
    /// Same as [`crate::Lock::acquire`].
    pub fn acquire(&self) -> Result<Guard, Error> {
        Ok(Guard::from_async(block_on(self.inner.acquire())?))
    }

    /// Acquires the lock, waiting at most `timeout`; see [`crate::Lock::acquire_timeout`].
    ///
    /// # Errors
    /// Same as [`crate::Lock::acquire_timeout`].
    pub fn acquire_timeout(&self, timeout: Duration) -> Result<Option<Guard>, Error> {
        Ok(block_on(self.inner.acquire_timeout(timeout))?.map(Guard::from_async))
    }

    /// Acquires the given number of permits; see [`crate::Lock::acquire_many`].
    ///
    /// # Errors
    /// Same as [`crate::Lock::acquire_many`].
    pub fn acquire_many(&self, permits: u32) -> Result<Guard, Error> {
        Ok(Guard::from_async(block_on(
            self.inner.acquire_many(permits),
        )?))
    }
}

impl Guard {
    fn from_async(inner: crate::Guard) -> Guard {
        Guard { inner }
    }

    /// See [`crate::Guard::resource`].
    pub fn resource(&self) -> &ResourceName {
        self.inner.resource()
    }

    /// See [`crate::Guard::member`].
    pub fn member(&self) -> Option<&str> {
        self.inner.member()
    }

    /// See [`crate::Guard::span`].
    #[cfg(feature = "tracing")]
    pub fn span(&self) -> tracing::Span {
        self.inner.span()
    }

    /// See [`crate::Guard::token`].
    pub fn token(&self) -> Token {
        self.inner.token()
    }

    /// See [`crate::Guard::claim`].
    pub fn claim(&self) -> ClaimId {
        self.inner.claim()
    }

    /// See [`crate::Guard::fence`].
    pub fn fence(&self) -> Fence {
        self.inner.fence()
    }

    /// Fences your SQL transaction; see [`crate::Guard::fence_with`].
    ///
    /// # Errors
    /// Same as [`crate::Guard::fence_with`].
    pub fn fence_with<T, E: fmt::Debug>(
        &self,
        dialect: Dialect,
        execute: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<(), FenceError<E>> {
        self.inner.blocking_fence_with(dialect, execute)
    }

    /// See [`crate::Guard::end_token`].
    pub fn end_token(&self) -> CancellationToken {
        self.inner.end_token()
    }

    /// See [`crate::Guard::state`].
    pub fn state(&self) -> GuardState {
        self.inner.state()
    }

    /// See [`crate::Guard::remaining`].
    pub fn remaining(&self) -> Duration {
        self.inner.remaining()
    }

    /// See [`crate::Guard::deadline`].
    pub fn deadline(&self) -> Instant {
        self.inner.deadline()
    }

    /// See [`crate::Guard::std_deadline`].
    pub fn std_deadline(&self) -> StdInstant {
        self.inner.std_deadline()
    }

    /// See [`crate::Guard::check`].
    ///
    /// # Errors
    /// Same as [`crate::Guard::check`].
    pub fn check(&self, min_remaining: Duration) -> Result<(), Error> {
        self.inner.check(min_remaining)
    }

    /// See [`crate::Guard::transaction_check`].
    ///
    /// # Errors
    /// Same as [`crate::Guard::transaction_check`].
    pub fn transaction_check(&self) -> Result<TransactionCheck, Error> {
        self.inner.transaction_check()
    }

    /// Blocks until the hold is lost; see [`crate::Guard::lost`].
    pub fn lost(&self) -> LossReason {
        block_on(self.inner.lost())
    }

    /// See [`crate::Guard::on_lost`].
    pub fn on_lost(&self, callback: impl FnOnce(LossReason) + Send + 'static) {
        self.inner.on_lost(callback);
    }

    /// Keeps one permit, so that a writer becomes a reader; see [`crate::Guard::downgrade`].
    ///
    /// # Errors
    /// Same as [`crate::Guard::downgrade`].
    pub fn downgrade(&self) -> Result<(), Error> {
        block_on(self.inner.downgrade())
    }

    /// See [`crate::Guard::set_min_hold`].
    ///
    /// # Errors
    /// Same as [`crate::Guard::set_min_hold`].
    pub fn set_min_hold(&self, min_hold: Duration) -> Result<(), Error> {
        self.inner.set_min_hold(min_hold)
    }

    /// Releases the hold; see [`crate::Guard::release`].
    ///
    /// # Errors
    /// Same as [`crate::Guard::release`].
    pub fn release(self) -> Result<Released, Error> {
        block_on(self.inner.release())
    }

    /// Leaves the hold in the store; see [`crate::Guard::detach`].
    ///
    /// # Errors
    /// Same as [`crate::Guard::detach`].
    pub fn detach(self) -> Result<Detached, Error> {
        block_on(self.inner.detach())
    }
}

impl DetachedHold {
    /// See [`crate::DetachedHold::renew`].
    ///
    /// # Errors
    /// Same as [`crate::DetachedHold::renew`].
    pub fn renew(&self, ttl: Duration) -> Result<Option<Instant>, Error> {
        block_on(self.inner.renew(ttl))
    }

    /// See [`crate::DetachedHold::release`].
    ///
    /// # Errors
    /// Same as [`crate::DetachedHold::release`].
    pub fn release(&self) -> Result<Released, Error> {
        block_on(self.inner.release())
    }
}
