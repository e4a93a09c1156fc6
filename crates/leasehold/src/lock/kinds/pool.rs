//! Pools: any one of several mutexes, which are the pool's *members*.
//!
//! A waiter cannot join the queues of all members, so waiters queue at one more mutex, the pool's
//! *queue*. Only its holder tries the members, and it leaves once it has one. The queue only orders
//! the waiters: each member's own mutex excludes a second holder.

use super::pool_members::PoolMembers;
use super::pool_queue::queue;
use super::pool_search::MemberSearch;
use super::{GuardSet, HoldScope, Lock, MemberSet};
use crate::driver::PreparedLock;
use crate::error::{Error, ErrorKind};
use crate::lock::guard::Guard;
use crate::lock::session::ClientSession;
use leasehold_core::{PermitRequest, ResourceName};
use std::sync::Arc;
use std::time::Duration;

/// Several mutexes of which an acquire takes any one, from [`Client::pool`](crate::Client::pool).
///
/// A member is the plain mutex `POOL:MEMBER`, with its own token and fence. [`Guard::member`] tells
/// which one was granted. Waiters with the same list of members are served in arrival order,
/// except that in a pool of 32 or more, each first tries two members. A pool is not re-entrant,
/// not even with [`Lock::owner`]: a second acquire takes a second member.
///
/// # Examples
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), leasehold::Error> {
/// use std::time::Duration;
///
/// let client = leasehold::Client::connect("memory:").await?; // or redis://localhost
/// let gpus = client.pool("gpu", 0..2)?.with(|lock| lock.ttl(Duration::from_secs(10)));
///
/// let first = gpus.acquire().await?;
/// let second = gpus.acquire().await?;
/// assert_ne!(first.member(), second.member());
/// assert!(gpus.try_acquire().await?.is_none());
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a pool does nothing until a member is acquired"]
pub struct LockPool {
    pub(super) members: Arc<PoolMembers>,
    /// How many members an acquire takes. Only a [`MemberSet`] has more than one.
    pub(super) count: usize,
    /// Has the options of each member. It is never acquired itself.
    pub(super) template: Lock,
    pub(super) queue: PreparedLock,
}

impl LockPool {
    /// The maximum number of members.
    pub const MAX_MEMBERS: usize = PoolMembers::MAX;

    pub(crate) fn new(
        session: &Arc<ClientSession>,
        members: Arc<PoolMembers>,
    ) -> Result<LockPool, Error> {
        let template = Lock::from_resource(session, members.pool.clone(), PermitRequest::MUTEX)?;
        Ok(LockPool::from_parts(members, template, 1))
    }

    fn from_parts(members: Arc<PoolMembers>, template: Lock, count: usize) -> LockPool {
        LockPool {
            queue: queue(&members, &template, count),
            members,
            count,
            template,
        }
    }

    /// Sets options of each member: `pool.with(|lock| lock.ttl(TTL))`.
    pub fn with(self, configure: impl FnOnce(Lock) -> Lock) -> LockPool {
        LockPool::from_parts(self.members, configure(self.template), self.count)
    }

    /// Returns a handle whose acquire takes any `count` members at once, with this pool's options.
    ///
    /// # Errors
    /// [`ErrorKind::Config`] if `count` is zero, or more than the pool has.
    pub fn several(&self, count: usize) -> Result<MemberSet, Error> {
        self.members.check_count(count)?;
        let pool = LockPool::from_parts(Arc::clone(&self.members), self.template.clone(), count);
        Ok(MemberSet { pool })
    }

    /// Returns the name of the pool.
    pub fn name(&self) -> &ResourceName {
        &self.members.pool
    }

    /// Acquires a member within `timeout`, runs `work`, and releases it. See [`Lock::using`].
    ///
    /// # Errors
    /// Same as [`Lock::using`].
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, and then releases the member.
    pub async fn using<T, E: From<Error>, F: Future<Output = Result<T, E>>>(
        &self,
        timeout: impl Into<Option<Duration>>,
        work: impl FnOnce(Guard) -> F,
    ) -> Result<T, E> {
        let scope = self.enter(timeout.into()).await?;

        let work = work(scope.first_guard());
        #[cfg(feature = "tracing")]
        let work = tracing::Instrument::instrument(work, scope.span());
        let result = work.await;

        scope.exit(result).await
    }

    pub(crate) async fn enter(&self, timeout: Option<Duration>) -> Result<HoldScope, Error> {
        let guards = MemberSearch::run(self, timeout).await?;
        Ok(HoldScope::new(guards.ok_or_else(|| self.busy_error())?))
    }

    fn busy_error(&self) -> Error {
        // A short wait may end before it has tried each member of a large pool.
        let size = self.members.names.len();
        let message = match self.count {
            1 => format!("no member of the pool (size {size}) was found free"),
            count => {
                format!("fewer than {count} members of the pool (size {size}) were found free")
            }
        };
        Error::new(ErrorKind::Busy, message).with_resource(self.name())
    }

    /// Acquires a member if one is free. Tries each once, even if others wait for the pool, and
    /// returns `None` only if all of them were held.
    ///
    /// # Errors
    /// Same as [`Lock::try_acquire`].
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the claim and leaves nothing behind.
    pub async fn try_acquire(&self) -> Result<Option<Guard>, Error> {
        self.acquire_timeout(Duration::ZERO).await
    }

    /// Acquires a member. Waits indefinitely, even while the store is down.
    ///
    /// # Errors
    /// Same as [`Lock::acquire`].
    ///
    /// # Cancel safety
    /// Dropping the future leaves the queue and leaves nothing behind.
    pub async fn acquire(&self) -> Result<Guard, Error> {
        let guard = MemberSearch::run(self, None).await?.map(only_guard);
        Ok(guard.expect("a wait without a timeout cannot time out"))
    }

    /// Acquires a member, or returns `None` after `timeout`. A waiter that has had no turn by then
    /// still tries up to 16 members, for at most 500 ms. A timeout of zero is
    /// [`LockPool::try_acquire`].
    ///
    /// # Errors
    /// Same as [`Lock::acquire_timeout`].
    ///
    /// # Cancel safety
    /// Dropping the future leaves the queue and leaves nothing behind.
    pub async fn acquire_timeout(&self, timeout: Duration) -> Result<Option<Guard>, Error> {
        Ok(MemberSearch::run(self, Some(timeout))
            .await?
            .map(only_guard))
    }
}

fn only_guard(guards: GuardSet) -> Guard {
    guards.into_guards().remove(0)
}
