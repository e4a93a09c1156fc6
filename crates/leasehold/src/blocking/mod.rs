//! The same lock for code without async.
//!
//! Use it in programs and threads that have no async runtime: command-line tools, thread pools,
//! `spawn_blocking`. In async code use [`crate::Client`], since a call of this module blocks its
//! thread until the store answers. The promises are the same: a background thread renews the lock
//! while yours works.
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

pub use kinds::{Election, GuardSet, LeaderChanges, LockSet, RwLock};

use crate::engine::Inspection;
use crate::fence::Fence;
use crate::world::block_on;
use crate::{
    ClaimId, ClientBuilder, Detached, Durability, Error, GuardState, HoldPolicy, Instant, LostWhy,
    Owner, Released, Renewal, TransactionCheck,
};
use crate::{ResourceName, Token};
use std::time::Duration;

/// One connection to a store; see [`crate::Client`].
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

/// Proof of a hold; see [`crate::Guard`].
#[derive(Clone, Debug)]
#[must_use = "a guard that is dropped at once releases the lock at once"]
pub struct Guard {
    inner: crate::Guard,
}

/// A hold that outlives its client; see [`crate::Claimed`].
#[derive(Clone, Debug)]
pub struct Claimed {
    inner: crate::Claimed,
}

impl Client {
    /// Connects to the store that `url` names; see [`crate::Client::connect`].
    ///
    /// # Errors
    /// Those of [`crate::Client::connect`].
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
        Client::connect_by(ClientBuilder::default(), url)
    }

    /// Connects with the options of `builder`.
    ///
    /// # Errors
    /// Those of [`crate::Client::connect`].
    pub fn connect_by(builder: ClientBuilder, url: &str) -> Result<Client, Error> {
        Ok(Client { inner: block_on(builder.connect(url))? })
    }

    /// A lock on `name`; see [`crate::Client::mutex`].
    ///
    /// # Errors
    /// Those of [`crate::Client::mutex`].
    pub fn mutex(&self, name: impl AsRef<str>) -> Result<Lock, Error> {
        Ok(Lock { inner: self.inner.mutex(name)? })
    }

    /// A lock on `name` with up to `permits` holders; see [`crate::Client::semaphore`].
    ///
    /// # Errors
    /// Those of [`crate::Client::semaphore`].
    pub fn semaphore(&self, name: impl AsRef<str>, permits: u32) -> Result<Lock, Error> {
        Ok(Lock { inner: self.inner.semaphore(name, permits)? })
    }

    /// A lock on `name` with one writer or many readers; see [`crate::Client::rw_lock`].
    ///
    /// # Errors
    /// Those of [`crate::Client::rw_lock`].
    pub fn rw_lock(&self, name: impl AsRef<str>) -> Result<RwLock, Error> {
        Ok(RwLock { inner: self.inner.rw_lock(name)? })
    }

    /// Locks that are held together; see [`crate::Client::lock_all`].
    ///
    /// # Errors
    /// Those of [`crate::Client::lock_all`].
    pub fn lock_all<N: AsRef<str>>(
        &self,
        names: impl IntoIterator<Item = N>,
    ) -> Result<LockSet, Error> {
        Ok(LockSet { inner: self.inner.lock_all(names)? })
    }

    /// An election; see [`crate::Client::election`].
    ///
    /// # Errors
    /// Those of [`crate::Client::election`].
    pub fn election(&self, name: impl AsRef<str>) -> Result<Election, Error> {
        Ok(Election { inner: self.inner.election(name)? })
    }

    /// Changes how many permits `name` has; see [`crate::Client::resize`].
    ///
    /// # Errors
    /// Those of [`crate::Client::resize`].
    pub fn resize(&self, name: impl AsRef<str>, permits: u32) -> Result<Option<u32>, Error> {
        block_on(self.inner.resize(name, permits))
    }

    /// A hold that outlives its client; see [`crate::Client::claimed`].
    ///
    /// # Errors
    /// Those of [`crate::Client::claimed`].
    pub fn claimed(&self, name: impl AsRef<str>, claim: ClaimId) -> Result<Claimed, Error> {
        Ok(Claimed { inner: self.inner.claimed(name, claim)? })
    }

    /// Returns the holders and waiters of `name`; see [`crate::Client::inspect`].
    ///
    /// # Errors
    /// Those of [`crate::Client::inspect`].
    pub fn inspect(&self, name: impl AsRef<str>) -> Result<Inspection, Error> {
        block_on(self.inner.inspect(name))
    }

    /// Waits until the holders are others than in `seen`; see [`crate::Client::changed`].
    ///
    /// # Errors
    /// Those of [`crate::Client::changed`].
    pub fn changed(&self, name: impl AsRef<str>, seen: &Inspection) -> Result<Inspection, Error> {
        block_on(self.inner.changed(name, seen))
    }

    /// Every resource held or waited for; see [`crate::Client::list`].
    ///
    /// # Errors
    /// Those of [`crate::Client::list`].
    pub fn list(&self) -> Result<Vec<Inspection>, Error> {
        block_on(self.inner.list())
    }

    /// What endangers locks in this store; see [`crate::Client::warnings`].
    pub fn warnings(&self) -> Vec<String> {
        self.inner.warnings()
    }

    /// A warning about the lock `name`; see [`crate::Client::lock_warning`].
    pub fn lock_warning(&self, name: impl AsRef<str>) -> Option<String> {
        self.inner.lock_warning(name)
    }

    /// Takes `name` away from its holders; see [`crate::Client::revoke`].
    ///
    /// # Errors
    /// Those of [`crate::Client::revoke`].
    pub fn revoke(&self, name: impl AsRef<str>, now: bool) -> Result<usize, Error> {
        block_on(self.inner.revoke(name, now))
    }

    /// Opens `name` if `min_hold` keeps it closed; see [`crate::Client::reopen`].
    ///
    /// # Errors
    /// Those of [`crate::Client::reopen`].
    pub fn reopen(&self, name: impl AsRef<str>) -> Result<bool, Error> {
        block_on(self.inner.reopen(name))
    }

    /// Ends every hold and wait, and closes; see [`crate::Client::shutdown`].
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
        Lock { inner: self.inner.permits(permits) }
    }

    /// See [`crate::Lock::ttl`].
    pub fn ttl(self, ttl: Duration) -> Lock {
        Lock { inner: self.inner.ttl(ttl) }
    }

    /// See [`crate::Lock::renew`].
    pub fn renew(self, renew: Renewal) -> Lock {
        Lock { inner: self.inner.renew(renew) }
    }

    /// See [`crate::Lock::max_hold`].
    pub fn max_hold(self, max_hold: Duration) -> Lock {
        Lock { inner: self.inner.max_hold(max_hold) }
    }

    /// See [`crate::Lock::min_hold`].
    pub fn min_hold(self, min_hold: Duration) -> Lock {
        Lock { inner: self.inner.min_hold(min_hold) }
    }

    /// See [`crate::Lock::durable`].
    pub fn durable(self, durability: Durability) -> Lock {
        Lock { inner: self.inner.durable(durability) }
    }

    /// See [`crate::Lock::lock_delay`].
    pub fn lock_delay(self, lock_delay: Duration) -> Lock {
        Lock { inner: self.inner.lock_delay(lock_delay) }
    }

    /// See [`crate::Lock::label`].
    pub fn label(self, label: impl AsRef<str>) -> Lock {
        Lock { inner: self.inner.label(label) }
    }

    /// See [`crate::Lock::policy`].
    pub fn policy(self, policy: HoldPolicy) -> Lock {
        Lock { inner: self.inner.policy(policy) }
    }

    /// See [`crate::Lock::full_ttl`].
    pub fn full_ttl(self, full_ttl: bool) -> Lock {
        Lock { inner: self.inner.full_ttl(full_ttl) }
    }

    /// See [`crate::Lock::local_queue`].
    pub fn local_queue(self, shared: bool) -> Lock {
        Lock { inner: self.inner.local_queue(shared) }
    }

    /// See [`crate::Lock::owner`]; [`Owner::current_thread`] makes the lock re-entrant by thread.
    pub fn owner(self, owner: Owner) -> Lock {
        Lock { inner: self.inner.owner(owner) }
    }

    /// Acquires the lock if it is free; see [`crate::Lock::try_acquire`].
    ///
    /// # Errors
    /// Those of [`crate::Lock::try_acquire`].
    pub fn try_acquire(&self) -> Result<Option<Guard>, Error> {
        Ok(block_on(self.inner.try_acquire())?.map(Guard::of))
    }

    /// Acquires, waiting as long as it takes; see [`crate::Lock::acquire`].
    ///
    /// # Errors
    /// Those of [`crate::Lock::acquire`].
    pub fn acquire(&self) -> Result<Guard, Error> {
        Ok(Guard::of(block_on(self.inner.acquire())?))
    }

    /// Acquires, waiting for `timeout` at most; see [`crate::Lock::acquire_timeout`].
    ///
    /// # Errors
    /// Those of [`crate::Lock::acquire_timeout`].
    pub fn acquire_timeout(&self, timeout: Duration) -> Result<Option<Guard>, Error> {
        Ok(block_on(self.inner.acquire_timeout(timeout))?.map(Guard::of))
    }

    /// Acquires so many permits; see [`crate::Lock::acquire_many`].
    ///
    /// # Errors
    /// Those of [`crate::Lock::acquire_many`].
    pub fn acquire_many(&self, permits: u32) -> Result<Guard, Error> {
        Ok(Guard::of(block_on(self.inner.acquire_many(permits))?))
    }
}

impl Guard {
    fn of(inner: crate::Guard) -> Guard {
        Guard { inner }
    }

    /// See [`crate::Guard::resource`].
    pub fn resource(&self) -> &ResourceName {
        self.inner.resource()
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

    /// See [`crate::Guard::check`].
    ///
    /// # Errors
    /// Those of [`crate::Guard::check`].
    pub fn check(&self, min_left: Duration) -> Result<(), Error> {
        self.inner.check(min_left)
    }

    /// See [`crate::Guard::transaction_check`].
    ///
    /// # Errors
    /// Those of [`crate::Guard::transaction_check`].
    pub fn transaction_check(&self) -> Result<TransactionCheck, Error> {
        self.inner.transaction_check()
    }

    /// Blocks until the hold is lost; see [`crate::Guard::lost`].
    pub fn lost(&self) -> LostWhy {
        block_on(self.inner.lost())
    }

    /// See [`crate::Guard::on_lost`].
    pub fn on_lost(&self, then: impl FnOnce(LostWhy) + Send + 'static) {
        self.inner.on_lost(then);
    }

    /// Keeps one permit, so that a writer becomes a reader; see [`crate::Guard::downgrade`].
    ///
    /// # Errors
    /// Those of [`crate::Guard::downgrade`].
    pub fn downgrade(&self) -> Result<(), Error> {
        block_on(self.inner.downgrade())
    }

    /// See [`crate::Guard::set_min_hold`].
    ///
    /// # Errors
    /// Those of [`crate::Guard::set_min_hold`].
    pub fn set_min_hold(&self, min_hold: Duration) -> Result<(), Error> {
        self.inner.set_min_hold(min_hold)
    }

    /// Gives the hold back; see [`crate::Guard::release`].
    ///
    /// # Errors
    /// Those of [`crate::Guard::release`].
    pub fn release(self) -> Result<Released, Error> {
        block_on(self.inner.release())
    }

    /// Leaves the hold in the store; see [`crate::Guard::detach`].
    ///
    /// # Errors
    /// Those of [`crate::Guard::detach`].
    pub fn detach(self) -> Result<Detached, Error> {
        block_on(self.inner.detach())
    }
}

impl Claimed {
    /// See [`crate::Claimed::renew`].
    ///
    /// # Errors
    /// Those of [`crate::Claimed::renew`].
    pub fn renew(&self, ttl: Duration) -> Result<Option<Instant>, Error> {
        block_on(self.inner.renew(ttl))
    }

    /// See [`crate::Claimed::release`].
    ///
    /// # Errors
    /// Those of [`crate::Claimed::release`].
    pub fn release(&self) -> Result<Released, Error> {
        block_on(self.inner.release())
    }
}
