//! The handle for every kind of lock, which claims some or all of a resource's permits.

use super::{LockSet, PoolMembers};
use crate::driver::{LockSpec, PoolRole, PreparedLock, WaitLimit};
use crate::error::Error;
use crate::lock::guard::Guard;
use crate::lock::session::{AcquireRequest, ClientSession, Owner, SetProgress};
use crate::lock::waits::Caller;
use leasehold_core::{Durability, HoldPolicy, PermitRequest, Renewal, ResourceName};
use std::sync::Arc;
use std::time::Duration;

const MAX_LABEL_BYTES: usize = 256;

/// A lock. This is a cheap handle: clone it, keep it, or create a new one for each use.
///
/// All kinds of locks have this type and these options. They differ in how many permits a resource
/// has, and how many of them one holder takes:
///
/// | created by | permits taken | holders at a time |
/// |---|---|---|
/// | [`Client::mutex`](crate::Client::mutex) | all | one |
/// | [`Client::semaphore`](crate::Client::semaphore) | one of *n*, or [more](Lock::permits) | up to *n* |
/// | [`RwLock::read`](crate::RwLock::read) | one | any number of readers |
/// | [`RwLock::write`](crate::RwLock::write) | all | one |
///
/// Options are set by chaining, as in
/// `client.mutex("order:123:pay")?.ttl(Duration::from_secs(10))`, and validated on acquire.
///
/// A task that acquires a lock that it already holds waits for itself, unless both handles have the
/// same [`Lock::owner`]. With the `tracing` feature, such a likely deadlock logs a warning. Inside a
/// blocking `using` it is certain, and fails with
/// [`ErrorKind::Deadlock`](crate::ErrorKind::Deadlock).
///
/// # Examples
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), leasehold::Error> {
/// use std::time::Duration;
///
/// let client = leasehold::Client::connect("memory:").await?; // or redis://localhost
/// let lock = client.mutex("order:123:pay")?.ttl(Duration::from_secs(10));
///
/// let guard = lock.acquire().await?; // waits for its turn
/// assert!(lock.try_acquire().await?.is_none()); // does not wait: the lock is held
/// assert!(lock.acquire_timeout(Duration::from_millis(10)).await?.is_none()); // waits for 10 ms at most
///
/// drop(guard); // releases the lock
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug)]
#[must_use = "a lock does nothing until it is acquired"]
pub struct Lock {
    session: Arc<ClientSession>,
    spec: PreparedLock,
    owner: Option<Owner>,
    caller: Option<Caller>,
    /// An out-of-range argument of [`Lock::permits`]. That setter cannot return an error, so the
    /// next acquire does.
    invalid_permits: Option<u32>,
}

/// A [`Lock`] with one holder at a time.
pub type Mutex = Lock;

impl Lock {
    pub(crate) fn new(
        session: &Arc<ClientSession>,
        name: &str,
        permits: PermitRequest,
    ) -> Result<Lock, Error> {
        Lock::from_resource(session, ResourceName::new(name)?, permits)
    }

    /// Fails if the lock has several permits and the store only supports mutexes.
    pub(crate) fn from_resource(
        session: &Arc<ClientSession>,
        resource: ResourceName,
        permits: PermitRequest,
    ) -> Result<Lock, Error> {
        let capabilities = session.driver().engine().capabilities();
        if permits != PermitRequest::MUTEX && !capabilities.permits {
            let message = "this store grants a lock to one holder at a time: it supports only mutexes and elections";
            return Err(Error::unsupported(message)
                .with_engine(capabilities.name)
                .with_resource(&resource));
        }

        let spec = PreparedLock::new(LockSpec::new(session.driver(), resource, permits));
        let session = Arc::clone(session);
        Ok(Lock {
            session,
            spec,
            owner: None,
            caller: None,
            invalid_permits: None,
        })
    }

    fn modify(self, change: impl FnOnce(&mut LockSpec)) -> Lock {
        Lock {
            spec: self.spec.modify(change),
            ..self
        }
    }

    /// Returns a member of `pool` with this lock's options. It has no owner, since a second acquire
    /// of a pool must take a second member.
    pub(super) fn to_member(
        &self,
        pool: &PoolMembers,
        member: &ResourceName,
        is_probably_busy: bool,
    ) -> Lock {
        let lock = self.clone().modify(|spec| {
            spec.resource = member.clone();
            spec.is_probably_busy = is_probably_busy;
            spec.pool_role = Some(PoolRole::Member(pool.pool.clone(), pool.checksum));
        });
        Lock {
            owner: None,
            ..lock
        }
    }

    pub(super) fn session(&self) -> &Arc<ClientSession> {
        &self.session
    }

    pub(super) fn spec(&self) -> &LockSpec {
        &self.spec
    }

    pub(super) fn caller(&self) -> Option<&Caller> {
        self.caller.as_ref()
    }

    pub(super) fn permit_request(&self) -> PermitRequest {
        self.spec.permits
    }

    /// Returns the name of the lock.
    pub fn resource(&self) -> &ResourceName {
        &self.spec.resource
    }

    /// Sets how many permits an acquire takes, up to the semaphore's total. Default: 1.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), leasehold::Error> {
    /// let client = leasehold::Client::connect("memory:").await?;
    /// let cores = client.semaphore("build:cores", 8)?;
    /// let _large = cores.clone().permits(6).acquire().await?; // or cores.acquire_many(6)
    /// let _small = cores.acquire_many(2).await?;
    /// assert!(cores.try_acquire().await?.is_none());
    /// # Ok(())
    /// # }
    /// ```
    pub fn permits(self, permits: u32) -> Lock {
        match PermitRequest::new(permits, self.spec.permits.capacity()) {
            Some(request) => Lock {
                invalid_permits: None,
                ..self.modify(|spec| spec.permits = request)
            },
            None => Lock {
                invalid_permits: Some(permits),
                ..self
            },
        }
    }

    /// Sets how long a lease lasts without a renewal: 400 ms to 24 h, default 30 s. A longer TTL
    /// survives longer pauses, but the next holder waits longer after a crash.
    pub fn ttl(self, ttl: Duration) -> Lock {
        self.modify(|spec| spec.policy.ttl = ttl)
    }

    /// Sets whether the lease is renewed in the background, after each third of the TTL. Default:
    /// [`Renewal::Auto`].
    pub fn renew(self, renew: Renewal) -> Lock {
        self.modify(|spec| spec.policy.renew = renew)
    }

    /// Stops renewing this long after the grant, so that the lease expires even if the work
    /// continues. Default: no limit.
    pub fn max_hold(self, max_hold: Duration) -> Lock {
        self.modify(|spec| spec.policy.max_hold = Some(max_hold))
    }

    /// Keeps a released lock in cooldown until this long after the grant. Use it for short jobs
    /// that must not run twice. It turns a semaphore into a rate limiter: 10 permits and 1 s allow
    /// 10 grants per second. Default: zero.
    pub fn min_hold(self, min_hold: Duration) -> Lock {
        self.modify(|spec| spec.policy.min_hold = min_hold)
    }

    /// Keeps a lost lock in cooldown for this long. A release has no such delay. Default: zero.
    pub fn lock_delay(self, lock_delay: Duration) -> Lock {
        self.modify(|spec| spec.policy.lock_delay = lock_delay)
    }

    /// Sets a free-form label of at most 256 bytes, which `list` and `inspect` show for this lock's
    /// holder or waiter instead of [the client's](crate::ClientBuilder::label).
    pub fn label(self, label: impl AsRef<str>) -> Lock {
        self.modify(|spec| spec.label = Some(label.as_ref().into()))
    }

    /// On Redis, sets where a grant must be stored before the lock counts as held: on one or more
    /// replicas, or on disk. Each grant and renewal then waits for that. Default: the server only.
    ///
    /// If the confirmation does not arrive in time, the lock is released and the acquire continues.
    pub fn durable(self, durability: Durability) -> Lock {
        self.modify(|spec| spec.policy.durability = durability)
    }

    /// Sets the whole hold policy. If [`HoldPolicy::max_heartbeat_interval`] has its default
    /// value, the store's default is used instead.
    pub fn policy(self, policy: HoldPolicy) -> Lock {
        self.modify(|spec| {
            let store_default = spec.policy.max_heartbeat_interval;
            spec.policy = policy;
            if policy.max_heartbeat_interval == HoldPolicy::DEFAULT_MAX_HEARTBEAT_INTERVAL {
                spec.policy.max_heartbeat_interval = store_default;
            }
        })
    }

    /// Sets whether a hand-off between tasks of one client also renews the lease, at the cost of a
    /// round trip. Otherwise the next task continues the current lease. A grant by the store starts
    /// with the full TTL, but without this option, a hot mutex may lack up to 250 ms of it. And
    /// after a brief wait, a permit on Redis has only about 6 s until its first renewal is answered.
    /// Default: false.
    pub fn full_ttl(self, full_ttl: bool) -> Lock {
        self.modify(|spec| spec.full_ttl = full_ttl)
    }

    /// Sets whether the lock is handed off inside the process, to tasks of the same client that
    /// wait for the same resource with the same options. Default: true.
    ///
    /// These tasks share one claim in the store and get the lock in arrival order, without a
    /// request to the store. If another process may be waiting, the lock is released to the store
    /// after at most 16 hand-offs or 50 ms. Tokens increase with each hand-off; across *different*
    /// resources they only follow the order of the store's grants. If disabled, each acquire has
    /// its own claim in the store's queue, as if it came from another process.
    ///
    /// This only affects mutexes, since several tasks can hold any other lock at once. The
    /// manual lists the other [exceptions to arrival order][order].
    ///
    /// [order]:
    /// https://github.com/OWNER/leasehold/blob/main/docs/reference/guarantees.md#arrival-order
    pub fn local_queue(self, enabled: bool) -> Lock {
        self.modify(|spec| spec.use_local_queue = enabled)
    }

    /// Makes the lock re-entrant for `owner`: while it holds the lock, another acquire returns the
    /// same hold with the same token, without a request to the store. [`Owner`] says when that is
    /// an error.
    pub fn owner(mut self, owner: Owner) -> Lock {
        self.owner = Some(owner);
        self
    }

    /// Sets on whose behalf the lock is acquired, instead of the calling task or thread.
    #[doc(hidden)]
    pub fn for_caller(mut self, caller: &Caller) -> Lock {
        self.caller = Some(caller.clone());
        self
    }

    /// Acquires the lock, runs `work`, and releases the lock. `timeout` limits the wait for the
    /// lock: pass a `Duration`, or `None` to wait indefinitely.
    ///
    /// A loss does not cancel `work`, so it never interrupts a commit. Protect a transaction with
    /// [`Guard::fence_with`], and pass steps that a loss must stop to [`Guard::run`]. If `work`
    /// moves its guard to a thread or task that outlives it, the lock stays held until that guard
    /// is dropped.
    ///
    /// # Errors
    /// - [`ErrorKind::Busy`](crate::ErrorKind::Busy) at the timeout, and the errors of
    ///   [`Lock::acquire_timeout`]. `work` has not run then.
    /// - The error of `work`, even if the lock was lost too.
    /// - [`ErrorKind::Lost`](crate::ErrorKind::Lost) if `work` succeeded, but the hold ended before
    ///   it did. What it has committed remains.
    ///
    /// If the store does not reply to the release, that continues in the background, without an error.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`, and then releases the lock, as a panic does. A commit that
    /// was already sent may still complete, and only a fence makes the next holder wait for it.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), leasehold::Error> {
    /// # async fn build_report() {}
    /// # let client = leasehold::Client::connect("memory:").await?;
    /// let timeout = std::time::Duration::from_secs(5);
    /// let lock = client.mutex("report")?;
    /// lock.using(timeout, async |guard| guard.run(build_report()).await).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn using<T, E: From<Error>, F: Future<Output = Result<T, E>>>(
        &self,
        timeout: impl Into<Option<Duration>>,
        work: impl FnOnce(Guard) -> F,
    ) -> Result<T, E> {
        let locks = LockSet::from(self.clone());
        locks
            .using(timeout, |guards| work(guards.into_guards().remove(0)))
            .await
    }

    /// Acquires the lock if it is free, with one request to the store. `None` if another claim
    /// holds it.
    ///
    /// # Errors
    /// [`ErrorKind::Config`](crate::ErrorKind::Config) for an out-of-range policy, too many permits
    /// or a name that is used for something else,
    /// [`ErrorKind::Permission`](crate::ErrorKind::Permission), and
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) without a reply in one heartbeat
    /// interval (a quarter of the TTL, at most 2 s; 10 s in object storage and Kubernetes). In a
    /// flood of acquires, it first waits until the store has answered the earlier ones.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the claim and leaves nothing behind.
    pub async fn try_acquire(&self) -> Result<Option<Guard>, Error> {
        self.acquire_with(WaitLimit::Once, None).await
    }

    /// Acquires the lock. Waits in the queue indefinitely, even while the store is down.
    ///
    /// # Errors
    /// Only errors that waiting cannot fix: [`ErrorKind::Config`](crate::ErrorKind::Config),
    /// [`ErrorKind::Permission`](crate::ErrorKind::Permission),
    /// [`ErrorKind::Unsupported`](crate::ErrorKind::Unsupported),
    /// [`ErrorKind::Deadlock`](crate::ErrorKind::Deadlock) in the blocking API; and
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) once the client was shut down.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the claim from the queue and leaves nothing behind.
    pub async fn acquire(&self) -> Result<Guard, Error> {
        let guard = self.acquire_with(WaitLimit::Forever, None).await?;
        Ok(guard.expect("a wait without a timeout cannot time out"))
    }

    /// Acquires the given number of permits: shorthand for [`Lock::permits`] and [`Lock::acquire`].
    ///
    /// # Errors
    /// Same as [`Lock::acquire`].
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the claim from the queue and leaves nothing behind.
    pub async fn acquire_many(&self, permits: u32) -> Result<Guard, Error> {
        self.clone().permits(permits).acquire().await
    }

    /// Acquires the lock. Waits in the queue for `timeout` at most, then returns `None`. A timeout
    /// of zero sends one request, as [`Lock::try_acquire`] does.
    ///
    /// # Errors
    /// The errors of [`Lock::acquire`], and
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if the store was down at the
    /// timeout, or the client was too overloaded to send the request. In the first heartbeat
    /// interval of an outage, the result can still be `None`.
    ///
    /// # Cancel safety
    /// Dropping the future withdraws the claim from the queue and leaves nothing behind.
    pub async fn acquire_timeout(&self, timeout: Duration) -> Result<Option<Guard>, Error> {
        self.acquire_with(WaitLimit::For(timeout), None).await
    }

    pub(super) async fn acquire_with(
        &self,
        limit: WaitLimit,
        set: Option<SetProgress<'_>>,
    ) -> Result<Option<Guard>, Error> {
        self.validate()?;

        let request = AcquireRequest {
            owner: self.owner,
            caller: self.caller(),
            limit,
            set,
        };
        let hold = self.session.acquire(&self.spec, request).await?;
        Ok(hold.map(Guard::from_hold))
    }

    pub(super) fn validate(&self) -> Result<(), Error> {
        if let Some(permits) = self.invalid_permits {
            let capacity = self.spec.permits.capacity();
            let message = format!("{permits} permits cannot be acquired: the lock has {capacity}");
            return Err(Error::config(message).with_resource(self.resource()));
        }

        if let Some(length) = self.spec.label.as_deref().map(str::len)
            && length > MAX_LABEL_BYTES
        {
            let message =
                format!("the label must be at most {MAX_LABEL_BYTES} bytes, got {length}");
            return Err(Error::config(message).with_resource(self.resource()));
        }

        self.spec
            .check_policy(|policy| self.session.check_policy(policy))
    }
}
