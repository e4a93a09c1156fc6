//! Lock sets: several locks that are held together, and waited for in the order of their names.
//!
//! An acquire has three steps. It waits for the first lock. It then *probes* the others, which
//! means that it tries many of them at once without waiting, and keeps those before the first one
//! that it does not get. Finally, it waits for each remaining lock in turn. So no lock is tried
//! more than twice.
//!
//! The first lock is taken alone, so that it decides between two sets with the same names. If they
//! probed all locks at once, each could get some, and give them back, at every attempt.

use super::{HoldScope, Lock};
use crate::driver::WaitLimit;
use crate::error::{Error, ErrorKind};
use crate::fence::{Dialect, Fence, FenceError};
use crate::lock::detached_hold::DetachedHold;
use crate::lock::guard::Guard;
use crate::lock::session::SetProgress;
use crate::outcome::Released;
use futures_util::StreamExt;
use futures_util::future::{Either, select, try_join_all};
use futures_util::stream::{FuturesOrdered, FuturesUnordered};
use leasehold_core::{Instant, ResourceName};
use std::fmt;
use std::pin::pin;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Several locks that are held together, from [`Client::lock_all`](crate::Client::lock_all).
///
/// A set waits for one lock at a time, sorted by name, and meanwhile holds no later one. So clients
/// with overlapping sets cannot deadlock, in whatever order they list the names. Once it has its
/// first lock, it tries the others at once, so a free set takes few round trips. Only
/// [`LockSet::try_acquire`] takes them one by one, so that one of two rivals always succeeds.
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
    /// Sorted by name, without duplicates.
    locks: Vec<Lock>,
}

/// The guards of a set, or the name of the lock that was busy.
type SetResult<'a> = Result<GuardSet, &'a ResourceName>;

/// Creates a set of one lock.
impl From<Lock> for LockSet {
    fn from(lock: Lock) -> LockSet {
        LockSet { locks: vec![lock] }
    }
}

/// Proof that all locks of a [`LockSet`] are held. Each is released with its last clone.
#[derive(Clone, Debug)]
#[must_use = "if unused, the locks are released immediately"]
pub struct GuardSet {
    guards: Vec<Guard>,
    end_token: Arc<OnceLock<CancellationToken>>,
}

/// Creates a set of one guard.
impl From<Guard> for GuardSet {
    fn from(guard: Guard) -> GuardSet {
        GuardSet::new(vec![guard])
    }
}

impl LockSet {
    /// Creates a set of locks of any kind, such as readers. Of duplicate names, the first is kept.
    ///
    /// # Errors
    /// [`ErrorKind::Config`] if `locks` is empty, or if a name occurs
    /// twice with different permits.
    pub fn new(locks: impl IntoIterator<Item = Lock>) -> Result<LockSet, Error> {
        let mut locks: Vec<Lock> = locks.into_iter().collect();
        locks.sort_by(|one, other| one.resource().cmp(other.resource()));

        let conflicts = |pair: &&[Lock]| {
            pair[0].resource() == pair[1].resource()
                && pair[0].permit_request() != pair[1].permit_request()
        };
        if let Some(pair) = locks.windows(2).find(conflicts) {
            let message = "a lock set contains this name twice, with different permits";
            return Err(Error::config(message).with_resource(pair[0].resource()));
        }

        locks.dedup_by(|one, other| one.resource() == other.resource());
        if locks.is_empty() {
            return Err(Error::config("a lock set needs at least one name"));
        }

        Ok(LockSet { locks })
    }

    /// Sets options of each lock: `set.with(|lock| lock.ttl(TTL))`.
    pub fn with(self, configure: impl FnMut(Lock) -> Lock) -> LockSet {
        LockSet {
            locks: self.locks.into_iter().map(configure).collect(),
        }
    }

    /// Acquires all locks within a total of `timeout`, runs `work`, and releases them. See
    /// [`Lock::using`].
    ///
    /// # Errors
    /// Same as [`Lock::using`] and [`LockSet::acquire_timeout`].
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, and then releases the locks.
    pub async fn using<T, E: From<Error>, F: Future<Output = Result<T, E>>>(
        &self,
        timeout: impl Into<Option<Duration>>,
        work: impl FnOnce(GuardSet) -> F,
    ) -> Result<T, E> {
        let scope = HoldScope::enter(self, timeout.into()).await?;

        let work = work(scope.guards());
        #[cfg(feature = "tracing")]
        let work = tracing::Instrument::instrument(work, scope.span());
        let result = work.await;

        scope.exit(result).await
    }

    /// Acquires all locks if they are free. `None` if another claim holds one of them.
    ///
    /// # Errors
    /// Same as [`Lock::try_acquire`].
    ///
    /// # Cancel safety
    /// Dropping the future releases the locks that were acquired so far.
    pub async fn try_acquire(&self) -> Result<Option<GuardSet>, Error> {
        Ok(self.acquire_with(|| WaitLimit::Once).await?.ok())
    }

    /// Acquires all locks. Waits indefinitely, even while the store is down.
    ///
    /// # Errors
    /// The errors of [`Lock::acquire`], and [`ErrorKind::Lost`] if one lock
    /// was lost while waiting for another.
    ///
    /// # Cancel safety
    /// Dropping the future releases the locks that were acquired so far.
    pub async fn acquire(&self) -> Result<GuardSet, Error> {
        let guards = self.acquire_with(|| WaitLimit::Forever).await?;
        Ok(guards.expect("a wait without a timeout cannot time out"))
    }

    /// Acquires all locks within a total of `timeout`. Otherwise returns `None` and holds none.
    ///
    /// # Errors
    /// Same as [`LockSet::acquire`] and [`Lock::acquire_timeout`]. Each lock gets the rest of the
    /// timeout. If that elapses before the store can reply, the error is
    /// [`ErrorKind::Unavailable`], since the lock may be free.
    ///
    /// # Cancel safety
    /// Dropping the future releases the locks that were acquired so far.
    pub async fn acquire_timeout(&self, timeout: Duration) -> Result<Option<GuardSet>, Error> {
        Ok(self.acquire_within(timeout).await?.ok())
    }

    pub(super) async fn acquire_within(&self, timeout: Duration) -> Result<SetResult<'_>, Error> {
        let deadline = self.now() + timeout;
        let limit = || {
            if timeout.is_zero() {
                WaitLimit::Once
            } else {
                WaitLimit::For(deadline.since(self.now()))
            }
        };
        self.acquire_with(limit).await
    }

    /// Takes over detached holds of these locks, whose claims and last tokens `fence_for` returns.
    /// Each guard gets a new token, so that a fence rejects the guards of earlier calls.
    /// The guards use the locks' options, and leave the holds in the store on drop.
    /// The set lacks the holds that are lost, and is `None` if all are.
    ///
    /// # Errors
    /// Same as [`DetachedHold::resume`]. A store that can issue no token counts as unavailable.
    ///
    /// # Cancel safety
    /// Dropping the future leaves the holds detached.
    #[doc(hidden)]
    pub async fn resume(
        &self,
        fence_for: impl Fn(&ResourceName) -> Fence,
    ) -> Result<Option<GuardSet>, Error> {
        let renew = async |lock: &Lock| {
            let Fence { token, claim } = fence_for(lock.resource());
            let detached =
                DetachedHold::new(Arc::clone(lock.session()), lock.resource().clone(), claim);
            let renewed = detached
                .renew_with_new_token(&lock.spec().policy, token)
                .await?;
            Ok::<_, Error>(renewed.map(|resumed| (detached, resumed)))
        };
        let renewed = try_join_all(self.locks.iter().map(renew)).await?;

        let mut guards = Vec::with_capacity(self.locks.len());
        for (lock, renewed) in self.locks.iter().zip(renewed) {
            if let Some((detached, resumed)) = renewed {
                guards.extend(detached.make_guard(lock.spec().clone(), resumed).await?);
            }
        }

        Ok((!guards.is_empty()).then(|| GuardSet::new(guards)))
    }

    /// `limit` is called before each wait, so that all locks share one timeout.
    async fn acquire_with(&self, limit: impl Fn() -> WaitLimit) -> Result<SetResult<'_>, Error> {
        // Releases the acquired locks on an early return, or if this future is dropped.
        let mut partial = PartialLockSet {
            guards: Vec::with_capacity(self.locks.len()),
        };

        let (first, others) = self.locks.split_first().expect("a lock set is never empty");
        let began_at = self.now();
        let Some(guard) = first.acquire_with(limit(), None).await? else {
            return Ok(Err(first.resource()));
        };
        partial.guards.push(guard);

        if !others.is_empty() && !Box::pin(partial.acquire_rest(others, limit, began_at)).await? {
            return Ok(Err(self.locks[partial.guards.len()].resource()));
        }

        // An earlier lease may have expired just as the last lock was granted.
        partial
            .guards
            .iter()
            .try_for_each(|guard| guard.check(Duration::ZERO))?;
        Ok(Ok(partial.complete()))
    }

    fn now(&self) -> Instant {
        self.locks[0].session().driver().runtime().now()
    }
}

/// The locks of a set that were acquired so far. No work has been done under them, so dropping this
/// releases them without a `min_hold` cooldown.
#[derive(Default)]
pub(super) struct PartialLockSet {
    pub(super) guards: Vec<Guard>,
}

impl PartialLockSet {
    /// Returns the guards as a set, and keeps none.
    pub(super) fn complete(&mut self) -> GuardSet {
        self.guards
            .sort_by(|one, other| one.resource().cmp(other.resource()));
        GuardSet::new(std::mem::take(&mut self.guards))
    }

    /// Acquires the remaining locks in order; false if one is busy. Stops waiting if an earlier one
    /// is lost, since the set is then incomplete and other clients may be waiting for the rest.
    async fn acquire_rest(
        &mut self,
        locks: &[Lock],
        limit: impl Fn() -> WaitLimit,
        began_at: Instant,
    ) -> Result<bool, Error> {
        let (locks, mut was_busy_near_timeout) = self.take_free(locks, &limit, began_at).await?;

        // One future per acquired guard, which completes if that hold ends during a wait.
        let mut hold_ends = FuturesUnordered::new();
        for lock in locks {
            // The length of `hold_ends` is the index of the first guard that is not watched yet,
            // since this function returns as soon as one future completes. Adding only the new
            // guards keeps the work linear in the number of locks.
            while let Some(guard) = self.guards.get(hold_ends.len()).cloned() {
                hold_ends.push(async move { guard.wait_for_end().await });
            }

            let acquired = {
                let taken = &self.guards;
                let set = SetProgress { began_at, taken };
                let acquire = pin!(lock.acquire_with(limit(), Some(set)));
                match select(acquire, hold_ends.select_next_some()).await {
                    Either::Left((acquired, _)) => acquired,
                    Either::Right((error, _)) => return Err(error),
                }
            };

            match acquired {
                Ok(Some(guard)) => self.guards.push(guard),
                Ok(None) => return Ok(false),
                // The timeout left the store no time to reply to this attempt. The probe has just
                // found the same lock held, so report it as busy and not as an outage.
                Err(error) if was_busy_near_timeout && error.kind() == ErrorKind::Unavailable => {
                    return Ok(false);
                }
                Err(error) => return Err(error),
            }
            // The probe's result applies only to the first lock of this loop.
            was_busy_near_timeout = false;
        }

        Ok(true)
    }

    /// Probes many locks at once, and keeps them up to the first that it does not get. Returns the
    /// locks that remain, and `was_busy_near_timeout`: true if the first of them was held by
    /// another claim, with less than a heartbeat interval of the timeout left.
    async fn take_free<'a>(
        &mut self,
        mut locks: &'a [Lock],
        limit: impl Fn() -> WaitLimit,
        began_at: Instant,
    ) -> Result<(&'a [Lock], bool), Error> {
        // A probe saves no round trip for a single lock, so the caller acquires that one normally.
        while locks.len() > 1 {
            let timeout = match limit() {
                WaitLimit::Forever => Duration::MAX,
                WaitLimit::For(timeout) if !timeout.is_zero() => timeout,
                // A set that does not wait does not probe. Two such sets could otherwise each take
                // a lock of the other, and both give up. Polling a busy set would also take and
                // release its other locks each time.
                _ => break,
            };

            // It is the turn of the first lock. The client's budget decides how many join it.
            let session = locks[0].session();
            let mut early_probes = session.probe_budget.reserve(locks.len() - 1);
            let batch = &locks[..=early_probes.count()];
            let mut probes: FuturesOrdered<_> = batch
                .iter()
                .map(|lock| probe(lock, timeout, began_at))
                .collect();

            let is_timeout_near = timeout < batch[0].spec().policy.heartbeat_interval();

            // Leaving this loop drops the later probes, which gives their locks back.
            while let Some(result) = probes.next().await {
                match result {
                    Ok(Some(mut held)) => self.guards.append(&mut held.guards),
                    Ok(None) => {
                        let was_busy_near_timeout = is_timeout_near;
                        return Ok((locks, was_busy_near_timeout));
                    }
                    Err(error) if matches!(limit(), WaitLimit::For(Duration::ZERO)) => {
                        return Err(error);
                    }
                    // The next attempt for this lock waits for the store, or reports the error.
                    Err(_) => return Ok((locks, false)),
                }
                early_probes.on_lock_kept();
                locks = &locks[1..];
            }
        }

        Ok((locks, false))
    }
}

/// Tries a lock once. Its guard is wrapped, so that dropping it starts no cooldown.
async fn probe(
    lock: &Lock,
    timeout: Duration,
    began_at: Instant,
) -> Result<Option<PartialLockSet>, Error> {
    let set = SetProgress {
        began_at,
        taken: &[],
    };
    let guard = lock
        .acquire_with(WaitLimit::Probe(timeout), Some(set))
        .await?;
    Ok(guard.map(|guard| PartialLockSet {
        guards: vec![guard],
    }))
}

impl Drop for PartialLockSet {
    fn drop(&mut self) {
        self.guards.drain(..).for_each(Guard::release_unused);
    }
}

impl GuardSet {
    fn new(guards: Vec<Guard>) -> GuardSet {
        GuardSet {
            guards,
            end_token: Arc::default(),
        }
    }

    /// Returns the guards, sorted by lock name.
    #[doc(hidden)]
    pub fn into_guards(self) -> Vec<Guard> {
        self.guards
    }

    /// Returns the guards, sorted by lock name.
    pub fn guards(&self) -> &[Guard] {
        &self.guards
    }

    /// Returns the members that a [`MemberSet`](crate::MemberSet) has acquired, sorted as text.
    /// Empty for other locks.
    pub fn members(&self) -> Vec<&str> {
        self.guards.iter().filter_map(Guard::member).collect()
    }

    /// Returns the name and the fence of each lock, sorted by name. Run their statements in this
    /// order, as the clients in all languages do, so that transactions cannot deadlock.
    ///
    /// # Errors
    /// [`ErrorKind::Config`] if the set has a reader, or a holder of only
    /// some permits.
    pub fn fences(&self) -> Result<Vec<(&str, Fence)>, Error> {
        self.guards.iter().try_for_each(Guard::require_exclusive)?;

        Ok(self
            .guards
            .iter()
            .map(|guard| (guard.resource().as_str(), guard.fence()))
            .collect())
    }

    /// Fences your SQL transaction for all locks, with one script. See [`Guard::fence_with`].
    ///
    /// # Errors
    /// Same as [`Guard::fence_with`].
    ///
    /// # Cancel safety
    /// Dropping the future drops that of `execute`. Roll back then.
    pub async fn fence_with<T, E: fmt::Debug, F: Future<Output = Result<T, E>>>(
        &self,
        dialect: Dialect,
        execute: impl FnOnce(String) -> F,
    ) -> Result<(), FenceError<E>> {
        let script = dialect.script(&self.fences().map_err(FenceError::Invalid)?);
        dialect.interpret(execute(script).await)
    }

    /// Like [`Self::fence_with`], for a synchronous driver, as in `spawn_blocking`.
    ///
    /// # Errors
    /// Same as [`Guard::fence_with`].
    pub fn blocking_fence_with<T, E: fmt::Debug>(
        &self,
        dialect: Dialect,
        execute: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<(), FenceError<E>> {
        let script = dialect.script(&self.fences().map_err(FenceError::Invalid)?);
        dialect.interpret(execute(&script))
    }

    /// Returns a token that is cancelled when one of the holds ends. See [`Guard::end_token`].
    pub fn end_token(&self) -> CancellationToken {
        let token = self
            .end_token
            .get_or_init(|| Guard::first_end_of(&self.guards));
        token.child_token()
    }

    /// Checks that at least `min_remaining` of each lease is left. See [`Guard::check`].
    ///
    /// # Errors
    /// [`ErrorKind::Lost`] if less is left of one, or a hold has ended.
    pub fn check(&self, min_remaining: Duration) -> Result<(), Error> {
        self.guards
            .iter()
            .try_for_each(|guard| guard.check(min_remaining))
    }

    /// Runs `work` while all holds last. Drops `work` when one of them ends. See [`Guard::run`].
    ///
    /// # Errors
    /// [`ErrorKind::Lost`] if a hold ended before `work` completed.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work` and keeps the locks held.
    pub async fn run<F: Future>(&self, work: F) -> Result<F::Output, Error> {
        #[cfg(feature = "tracing")]
        let work = tracing::Instrument::instrument(work, self.guards[0].span());
        let work = pin!(work);

        let mut hold_ends: FuturesUnordered<_> =
            self.guards.iter().map(Guard::wait_for_end).collect();

        // As in `Guard::run`, the end of a hold is polled before the work.
        match select(hold_ends.select_next_some(), work).await {
            Either::Left((error, _)) => Err(error),
            Either::Right((output, _)) => self.check(Duration::ZERO).map(|()| output),
        }
    }

    /// Releases all holds and returns the results, sorted by lock name.
    ///
    /// # Errors
    /// Same as [`Guard::release`]. The other holds are still released.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel the releases: they continue in the background.
    pub async fn release(mut self) -> Result<Vec<Released>, Error> {
        if self.guards.len() == 1 {
            return Ok(vec![self.guards.remove(0).release().await?]);
        }
        try_join_all(self.guards.into_iter().map(Guard::release)).await
    }
}
