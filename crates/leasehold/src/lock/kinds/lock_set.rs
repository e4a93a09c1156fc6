//! Several locks at once: taken one by one in the order of their names.

use super::Lock;
use crate::driver::{Resumed, WaitLimit};
use crate::error::Error;
use crate::fence::Fence;
use crate::lock::claimed::Claimed;
use crate::lock::guard::Guard;
use crate::outcome::Released;
use futures_util::StreamExt;
use futures_util::future::{Either, select, try_join_all};
use futures_util::stream::FuturesUnordered;
use leasehold_core::{Instant, ResourceName};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// Several locks that are held together, from [`Client::lock_all`](crate::Client::lock_all).
///
/// They are acquired one by one in the order of their names. So clients that want some of the same
/// locks cannot deadlock, in whatever order they name them.
///
/// # Examples
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), leasehold::Error> {
/// use std::time::Duration;
///
/// let client = leasehold::Client::connect("memory:").await?; // or redis://localhost
/// let accounts = client.lock_all(["account:7", "account:3"])?;
/// let accounts = accounts.with(|lock| lock.ttl(Duration::from_secs(10)));
///
/// if let Some(guards) = accounts.acquire_timeout(Duration::from_secs(5)).await? {
///     guards.run(async { /* dropped when one of the locks is lost */ }).await?;
///     guards.release().await?; // or drop them
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "locks do nothing until they are acquired"]
pub struct LockSet {
    /// In the order of their names, none of them twice.
    locks: Vec<Lock>,
}

/// A set of one.
impl From<Lock> for LockSet {
    fn from(lock: Lock) -> LockSet {
        LockSet { locks: vec![lock] }
    }
}

/// Proof that all locks of a [`LockSet`] are held. Each is released with its last clone.
#[derive(Clone, Debug)]
#[must_use = "guards that are dropped at once release their locks at once"]
pub struct GuardSet {
    guards: Vec<Guard>,
}

impl LockSet {
    /// Returns a set of any locks, such as several readers. Of two locks with the same name, the
    /// first counts.
    ///
    /// # Errors
    /// [`ErrorKind::Config`](crate::ErrorKind::Config) if there is no lock, or if one name occurs
    /// with different permits.
    pub fn new(locks: impl IntoIterator<Item = Lock>) -> Result<LockSet, Error> {
        let mut locks: Vec<Lock> = locks.into_iter().collect();
        locks.sort_by(|one, other| one.resource().cmp(other.resource()));
        let differ = |pair: &&[Lock]| {
            pair[0].resource() == pair[1].resource() && pair[0].want() != pair[1].want()
        };
        if let Some(pair) = locks.windows(2).find(differ) {
            let why = "a set of locks names this one twice, with different permits";
            return Err(Error::config(why).about(pair[0].resource()));
        }
        locks.dedup_by(|one, other| one.resource() == other.resource());
        if locks.is_empty() {
            return Err(Error::config("a set of locks has at least one name"));
        }
        Ok(LockSet { locks })
    }

    /// Sets options of each lock: `set.with(|lock| lock.ttl(TTL))`.
    pub fn with(self, change: impl FnMut(Lock) -> Lock) -> LockSet {
        LockSet { locks: self.locks.into_iter().map(change).collect() }
    }

    /// Acquires all locks if they are free. `None` if another claim holds one of them.
    ///
    /// # Errors
    /// Those of [`Lock::try_acquire`].
    ///
    /// # Cancel safety
    /// Dropping the future gives back the locks that were acquired so far.
    pub async fn try_acquire(&self) -> Result<Option<GuardSet>, Error> {
        self.take(|| WaitLimit::Once).await
    }

    /// Acquires all locks. Waits for each without a limit, also while the store is down.
    ///
    /// # Errors
    /// Those of [`Lock::acquire`], and [`ErrorKind::Lost`](crate::ErrorKind::Lost) if a lock was
    /// lost during the wait for another.
    ///
    /// # Cancel safety
    /// Dropping the future gives back the locks that were acquired so far.
    pub async fn acquire(&self) -> Result<GuardSet, Error> {
        let guards = self.take(|| WaitLimit::Forever).await?;
        Ok(guards.expect("a wait without end ends with a grant or an error"))
    }

    /// Acquires all locks. Waits for `timeout` at most, for all of them together, then returns
    /// `None` and holds none.
    ///
    /// # Errors
    /// Those of [`LockSet::acquire`] and [`Lock::acquire_timeout`]. Each lock gets the rest of the
    /// timeout. If that ends before the store can answer, the error is
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable), since the lock may be free.
    ///
    /// # Cancel safety
    /// Dropping the future gives back the locks that were acquired so far.
    pub async fn acquire_timeout(&self, timeout: Duration) -> Result<Option<GuardSet>, Error> {
        let give_up = self.now() + timeout;
        self.take(|| WaitLimit::For(give_up.since(self.now()))).await
    }

    /// Takes over detached holds of these locks, whose claims and tokens `hold_of` returns. Unlike
    /// those of [`Claimed::resume`], the guards have the options of the locks, and a drop releases
    /// them. `None` if one of the holds is lost; the others are then released.
    ///
    /// # Errors
    /// Those of [`Claimed::resume`]. If the store does not answer, the holds stay detached.
    ///
    /// # Cancel safety
    /// Dropping the future leaves the holds detached, or releases them if all were renewed.
    #[doc(hidden)]
    pub async fn resume(
        &self,
        hold_of: impl Fn(&ResourceName) -> Fence,
    ) -> Result<Option<GuardSet>, Error> {
        let renew = async |lock: &Lock| {
            let Fence { token, claim } = hold_of(lock.resource());
            let claimed = Claimed::new(Arc::clone(lock.session()), lock.resource().clone(), claim);
            let renewed = claimed.renewed(&lock.spec().policy).await?;
            Ok::<_, Error>(renewed.map(|it| (claimed, Resumed { token, is_owned: true, ..it })))
        };
        let renewed = try_join_all(self.locks.iter().map(renew)).await?;
        let mut part = PartOfSet { guards: Vec::with_capacity(self.locks.len()) };
        for (lock, renewed) in self.locks.iter().zip(renewed) {
            if let Some((claimed, resumed)) = renewed {
                part.guards.extend(claimed.guard(lock.spec().clone(), resumed).await?);
            }
        }
        let is_whole = part.guards.len() == self.locks.len();
        Ok(is_whole.then(|| GuardSet { guards: std::mem::take(&mut part.guards) }))
    }

    async fn take(&self, limit: impl Fn() -> WaitLimit) -> Result<Option<GuardSet>, Error> {
        // A return drops it, and so does the caller that drops this future.
        let mut part = PartOfSet { guards: Vec::with_capacity(self.locks.len()) };
        let (first, others) = self.locks.split_first().expect("a set has a lock");
        let Some(guard) = first.take(limit()).await? else { return Ok(None) };
        part.guards.push(guard);
        if !others.is_empty() && !Box::pin(part.take(others, limit)).await? {
            return Ok(None);
        }
        part.guards.iter().try_for_each(|guard| guard.check(Duration::ZERO))?;
        Ok(Some(GuardSet { guards: std::mem::take(&mut part.guards) }))
    }

    fn now(&self) -> Instant {
        self.locks[0].session().driver().world().now()
    }
}

/// The locks that were acquired before the others of their set. No work was done under them.
struct PartOfSet {
    guards: Vec<Guard>,
}

impl PartOfSet {
    /// Acquires the other locks in turn; false if one is busy. Stops waiting once an earlier one is
    /// lost: the set is not held as a whole any more, and others may wait for the rest.
    async fn take(&mut self, locks: &[Lock], limit: impl Fn() -> WaitLimit) -> Result<bool, Error> {
        // Each guard is watched once, so that the work is linear in the number of locks.
        let mut ends = FuturesUnordered::new();
        for lock in locks {
            let last = self.guards.last().expect("the first lock is held").clone();
            ends.push(async move { last.ended().await });
            match select(pin!(lock.take(limit())), ends.select_next_some()).await {
                Either::Left((taken, _)) => match taken? {
                    Some(guard) => self.guards.push(guard),
                    None => return Ok(false),
                },
                Either::Right((why, _)) => return Err(why),
            }
        }
        Ok(true)
    }
}

impl Drop for PartOfSet {
    fn drop(&mut self) {
        self.guards.drain(..).for_each(Guard::give_back_unused);
    }
}

impl GuardSet {
    /// The guards, in the order of their names.
    pub fn guards(&self) -> &[Guard] {
        &self.guards
    }

    /// Succeeds if each hold lasts for at least `min_left` more. See [`Guard::check`].
    ///
    /// # Errors
    /// [`ErrorKind::Lost`](crate::ErrorKind::Lost) if one does not.
    pub fn check(&self, min_left: Duration) -> Result<(), Error> {
        self.guards.iter().try_for_each(|guard| guard.check(min_left))
    }

    /// Runs `work` while all holds last. Drops `work` when one of them ends. See [`Guard::run`].
    ///
    /// # Errors
    /// [`ErrorKind::Lost`](crate::ErrorKind::Lost) if a hold was over before `work` ended.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`; the holds stay.
    pub async fn run<F: Future>(&self, work: F) -> Result<F::Output, Error> {
        #[cfg(feature = "tracing")]
        let work = tracing::Instrument::instrument(work, self.guards[0].span());
        let work = pin!(work);
        let mut ends: FuturesUnordered<_> = self.guards.iter().map(Guard::ended).collect();
        match select(ends.select_next_some(), work).await {
            Either::Left((why, _)) => Err(why),
            Either::Right((output, _)) => self.check(Duration::ZERO).map(|()| output),
        }
    }

    /// Releases all holds and returns the results, in the order of the names.
    ///
    /// # Errors
    /// Those of [`Guard::release`]. The other holds are released all the same.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the releases: they go on in the background.
    pub async fn release(mut self) -> Result<Vec<Released>, Error> {
        if self.guards.len() == 1 {
            return Ok(vec![self.guards.remove(0).release().await?]);
        }
        try_join_all(self.guards.into_iter().map(Guard::release)).await
    }
}
