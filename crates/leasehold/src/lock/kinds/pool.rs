//! Pools: any one of several mutexes, which are the pool's *members*.
//!
//! A waiter cannot join the queues of all members, so waiters queue at one more mutex, the pool's
//! *queue*. Only its holder tries the members, and it leaves once it has one. The queue only orders
//! the waiters: each member's own mutex excludes a second holder.

use super::pool_search::MemberSearch;
use super::{HoldScope, Lock};
use crate::driver::{PoolRole, PreparedLock};
use crate::error::{Error, ErrorKind};
use crate::lock::guard::Guard;
use crate::lock::session::ClientSession;
use leasehold_core::{HoldPolicy, PermitRequest, ResourceName};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

/// Short, because a first waiter that crashes delays the others for this long.
const QUEUE_TTL: Duration = Duration::from_secs(10);

/// Several mutexes of which an acquire takes any one, from [`Client::pool`](crate::Client::pool).
///
/// A member is the plain mutex `POOL:MEMBER`, with its own token and fence. [`Guard::member`] tells
/// which one was granted. Waiters with the same list of members are served in arrival order. A pool
/// is not re-entrant, not even with [`Lock::owner`]: a second acquire takes a second member.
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
    name: ResourceName,
    /// The members' full names, sorted and without duplicates.
    pub(super) members: Arc<[ResourceName]>,
    /// Has the options of each member. It is never acquired itself.
    pub(super) template: Lock,
    pub(super) queue: PreparedLock,
}

impl LockPool {
    /// The maximum number of members.
    pub const MAX_MEMBERS: usize = 4096;

    pub(crate) fn new(
        session: &Arc<ClientSession>,
        name: &str,
        members: impl IntoIterator<Item = impl Display>,
    ) -> Result<LockPool, Error> {
        let members = LockPool::member_names(name, members)?;
        let name = ResourceName::new(name)?;

        let mut queue = session.default_spec(queue_name(&name, &members)?, PermitRequest::MUTEX);
        queue.pool_role = Some(PoolRole::Queue(name.clone()));
        if !has_costly_requests(session) {
            queue.policy.ttl = QUEUE_TTL.min(session.driver().engine().max_lease());
        }

        Ok(LockPool {
            template: Lock::from_resource(session, name.clone(), PermitRequest::MUTEX)?,
            name,
            members: members.into(),
            queue: PreparedLock::new(queue),
        })
    }

    /// Returns the members' full names, sorted. The CLI validates a pool with it before it connects.
    ///
    /// # Errors
    /// Same as [`Client::pool`](crate::Client::pool).
    #[doc(hidden)]
    pub fn member_names(
        name: &str,
        members: impl IntoIterator<Item = impl Display>,
    ) -> Result<Vec<ResourceName>, Error> {
        let name = ResourceName::new(name)?;
        let invalid = |message: &str| Error::config(message).with_resource(&name);

        let mut names = BTreeSet::new();
        for member in members {
            let member = member.to_string();
            if member.is_empty() {
                return Err(invalid("a member of a pool cannot be empty"));
            }

            names.insert(ResourceName::new(&format!("{name}:{member}"))?);
            // Checked for each member, since the iterator may be endless.
            if names.len() > LockPool::MAX_MEMBERS {
                let max = LockPool::MAX_MEMBERS;
                return Err(invalid(&format!("a pool can have at most {max} members")));
            }
        }

        if names.is_empty() {
            return Err(invalid("a pool needs at least one member"));
        }
        Ok(names.into_iter().collect())
    }

    /// Sets options of each member: `pool.with(|lock| lock.ttl(TTL))`.
    pub fn with(self, configure: impl FnOnce(Lock) -> Lock) -> LockPool {
        LockPool {
            template: configure(self.template),
            ..self
        }
    }

    /// Returns the name of the pool.
    pub fn name(&self) -> &ResourceName {
        &self.name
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
        let guard = match timeout {
            Some(timeout) => self.acquire_timeout(timeout).await?,
            None => Some(self.acquire().await?),
        };
        let guard = guard.ok_or_else(|| self.busy_error())?;
        Ok(HoldScope::new(guard.into()))
    }

    fn busy_error(&self) -> Error {
        // A short wait may end before it has tried each member of a large pool.
        let size = self.members.len();
        let message = format!("no member of the pool (size {size}) was found free");
        Error::new(ErrorKind::Busy, message).with_resource(&self.name)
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
        MemberSearch::new(self)?.try_each().await
    }

    /// Acquires a member. Waits indefinitely, even while the store is down.
    ///
    /// # Errors
    /// Same as [`Lock::acquire`].
    ///
    /// # Cancel safety
    /// Dropping the future leaves the queue and leaves nothing behind.
    pub async fn acquire(&self) -> Result<Guard, Error> {
        let guard = MemberSearch::new(self)?.wait(None).await?;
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
        if timeout.is_zero() {
            return self.try_acquire().await;
        }
        MemberSearch::new(self)?.wait(Some(timeout)).await
    }
}

/// True on Kubernetes and object storage, whose waiters have longer heartbeat intervals for the
/// same reason.
pub(super) fn has_costly_requests(session: &ClientSession) -> bool {
    let capabilities = session.driver().engine().capabilities();
    capabilities.max_heartbeat_interval > HoldPolicy::DEFAULT_MAX_HEARTBEAT_INTERVAL
}

/// Each list has its own queue, or a first waiter would block those that can use other members.
///
/// The name is that of a notice of an unknown kind, which all versions leave out of their listings.
fn queue_name(pool: &ResourceName, members: &[ResourceName]) -> Result<ResourceName, Error> {
    // FNV-1a gives the same result in every version. No name contains the zero byte that ends it.
    let names = std::iter::once(pool).chain(members);
    let bytes = names.flat_map(|name| name.as_str().bytes().chain([0]));
    let hash = bytes.fold(0xcbf2_9ce4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    });

    let name = format!("{}pool:{hash:016x}", ResourceName::NOTICE);
    Ok(ResourceName::stored(&name)?)
}
