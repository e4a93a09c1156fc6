//! The state that a client's locks and guards share, and the hold that a guard's clones share.
//!
//! Every acquire passes through here on its way from a `Lock` to the driver. The session validates
//! the policy, handles re-entrancy, and wraps the driver's `ActiveHold` in a `SharedHold`, which
//! releases the lock when the last clone of the guard is gone.

use crate::driver::{ActiveHold, Driver, LockSpec, PreparedLock, QueuePosition, WaitLimit};
use crate::error::Error;
use crate::lock::detached_hold::DetachedHold;
use crate::lock::guard::Guard;
use crate::lock::probe_budget::ProbeBudget;
#[cfg(feature = "tracing")]
use crate::lock::spans::{AcquireSpan, record_hold_outcome};
use crate::lock::waits::{Caller, Demand, WaitStart, Waits};
use crate::outcome::{GuardState, Released};
use crate::runtime::{Runtime, TaskKey, ThreadKey, Unpoisoned};
use crate::weak_map::WeakMap;
use leasehold_core::{Durability, HoldPolicy, Instant, PermitRequest, ResourceName};
use std::fmt;
use std::pin::pin;
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How long dropping the last handle waits for releases in flight.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(200);

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

/// The state that the handles and guards of one client share.
pub(crate) struct ClientSession {
    driver: Arc<Driver>,
    read_only: bool,
    /// For re-entrant acquires.
    holds_by_owner: Mutex<WeakMap<(Owner, ResourceName), SharedHold>>,
    pub(super) probe_budget: ProbeBudget,
    /// Set for the first hold whose guard and end token have both outlived `using`.
    pub(crate) escaped_guard_warning: OnceLock<String>,
    pub(super) waits: Waits,
    #[cfg(feature = "tracing")]
    warned_about_cooldown: std::sync::Once,
}

/// An identity that may acquire a lock again while it holds it (re-entrancy).
///
/// An owner is a value that you create and pass around, so it is not tied to a thread. All acquires
/// of one resource with an equal owner, on one client, share one hold. Concurrent acquires do not:
/// the second waits for the first. So use an owner for one acquire at a time.
///
/// An owner that holds all permits gets the same hold if it requests fewer. Requesting more permits
/// than it holds, as a reader that wants to write, is an error: it would wait for itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Owner(OwnerId);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum OwnerId {
    Thread(ThreadKey),
    Value(u64),
}

impl Owner {
    /// Creates a unique owner.
    #[allow(
        clippy::new_without_default,
        reason = "two defaults would not be equal"
    )]
    pub fn new() -> Owner {
        Owner(OwnerId::Value(crate::runtime::Runtime::unique_id()))
    }

    /// Returns the calling thread as an owner. Only for blocking code, since an async task may move
    /// to another thread at any await.
    pub fn current_thread() -> Owner {
        Owner(OwnerId::Thread(Runtime::current_thread()))
    }
}

/// Who acquires a lock, and how long it waits.
#[derive(Clone, Copy)]
pub(crate) struct AcquireRequest<'a> {
    pub(crate) owner: Option<Owner>,
    pub(crate) caller: Option<&'a Caller>,
    pub(crate) limit: WaitLimit,
    pub(crate) set: Option<SetProgress<'a>>,
}

/// How far the acquire of a set or a pool has come when it takes a further lock.
#[derive(Clone, Copy)]
pub(crate) struct SetProgress<'a> {
    pub(crate) began_at: Instant,
    /// The locks that it keeps while it waits.
    pub(crate) taken: &'a [Guard],
}

impl ClientSession {
    pub(crate) fn new(driver: Arc<Driver>, read_only: bool) -> Arc<ClientSession> {
        Arc::new(ClientSession {
            waits: Waits::new(&driver),
            driver,
            read_only,
            holds_by_owner: Mutex::default(),
            probe_budget: ProbeBudget::new(),
            escaped_guard_warning: OnceLock::new(),
            #[cfg(feature = "tracing")]
            warned_about_cooldown: std::sync::Once::new(),
        })
    }

    pub(crate) fn driver(&self) -> &Arc<Driver> {
        &self.driver
    }

    pub(crate) fn check_writable(&self) -> Result<(), Error> {
        if self.read_only {
            Err(Error::config("this client is read-only"))
        } else {
            Ok(())
        }
    }

    /// Returns a warning if the client has a fallback, whose other store does not know a cooldown.
    pub(crate) fn cooldown_warning(&self, cooldown: Duration) -> Option<&'static str> {
        (!cooldown.is_zero() && self.driver.engine().can_switch_stores()).then_some(
            "a minimum hold time or lock delay is lost when the fallback switches stores, so a scheduled job can run twice: if that matters, stop all clients and remove the fallback",
        )
    }

    /// Warns, once per client, that a task may keep this lock for ever.
    pub(super) fn warn_about_escaped_guard(&self, resource: &ResourceName) {
        let warning = "`using` has returned, but a clone of its guard keeps the lock held, so its end token is not cancelled: give the task `guard.fence()` instead of the guard, or await the task inside `using`";

        if self
            .escaped_guard_warning
            .set(format!("{resource}: {warning}"))
            .is_ok()
        {
            #[cfg(feature = "tracing")]
            tracing::warn!(target: "leasehold", resource = resource.as_str(), "{warning}");
        }
    }

    /// Acquires `lock`, or returns the hold that the request's owner already has.
    pub(crate) async fn acquire(
        self: &Arc<ClientSession>,
        lock: &PreparedLock,
        request: AcquireRequest<'_>,
    ) -> Result<Option<Arc<SharedHold>>, Error> {
        let AcquireRequest { owner, caller, .. } = request;
        lock.check_policy(|policy| self.check_policy(policy))?;

        // Re-entrancy is local: the store sees one hold, however often its owner acquires it.
        if let Some(owner) = owner
            && let Some(hold) = self.held_by(owner, lock)?
        {
            return Ok(Some(hold));
        }

        #[cfg(feature = "tracing")]
        let start_span = || {
            self.driver
                .spans_enabled()
                .then(|| AcquireSpan::start(lock))
        };
        // A pool tries its members many times a second, so only a grant gets a span.
        #[cfg(feature = "tracing")]
        let span = lock.pool_role.is_none().then(start_span).flatten();

        let granted = self.wait_for_grant(lock, &request).await;
        #[cfg(feature = "tracing")]
        let span = match granted {
            Ok(Some(_)) => span.or_else(start_span),
            _ => span,
        };
        #[cfg(feature = "tracing")]
        let span = span.and_then(|span| span.finish(lock, request.limit, &granted));

        let hold = granted?.map(|active| {
            let task = match caller {
                Some(_) => None,
                None => self.waits.task_holds.add(&active),
            };
            Arc::new(SharedHold {
                task,
                #[cfg(feature = "tracing")]
                span,
                session: Arc::clone(self),
                active,
                end_token: OnceLock::new(),
                release_started: false,
            })
        });

        if let (Some(owner), Some(hold)) = (owner, &hold) {
            self.register_owner(owner, hold);
        }
        Ok(hold)
    }

    async fn wait_for_grant(
        &self,
        lock: &PreparedLock,
        request: &AcquireRequest<'_>,
    ) -> Result<Option<Arc<ActiveHold>>, Error> {
        let AcquireRequest {
            caller, limit, set, ..
        } = *request;
        let position = Waits::is_watched(caller, limit).then(Arc::<QueuePosition>::default);
        let demand = || Demand::Lock {
            name: lock.resource.clone(),
            want: lock.permits,
            position: position.clone().unwrap_or_default(),
        };

        // If a probe fails, its set or its pool goes on to wait.
        if !matches!(limit, WaitLimit::Probe(_)) {
            caller.inspect(|caller| caller.set_waits_for(&lock.resource));
            if Waits::is_under_run(caller, std::slice::from_ref(&lock.resource)) {
                Box::pin(self.waits.check_own_run(caller, demand())).await?;
            }
        }

        let describe = || {
            let taken = set.map_or(&[][..], |set| set.taken).iter();
            (demand(), taken.map(|guard| guard.hold_ref(true)).collect())
        };
        let start = WaitStart {
            caller,
            limit,
            describe,
        };
        let began_at = set.map(|set| set.began_at);
        let acquire = pin!(
            self.driver
                .acquire(lock, limit, began_at, position.as_deref())
        );
        self.waits.watch(start, acquire).await
    }

    /// Rejects an out-of-range policy, and one whose grants could expire on the local clock before
    /// they arrive: the client would release and request them again forever.
    pub(super) fn check_policy(&self, policy: &HoldPolicy) -> Result<(), Error> {
        self.check_writable()?;
        policy.check()?;

        #[cfg(feature = "tracing")]
        if let Some(warning) = self.cooldown_warning(policy.min_hold.max(policy.lock_delay)) {
            self.warned_about_cooldown
                .call_once(|| tracing::warn!(target: "leasehold", "{warning}"));
        }

        let capabilities = self.driver.engine().capabilities();
        if policy.durability != Durability::Server && !capabilities.durability {
            let message = "only a single Redis server, Sentinel and Cluster can wait for replicas or the disk; in other stores, durability depends on the server's configuration";
            return Err(Error::unsupported(message).with_engine(capabilities.name));
        }

        // A grant from the queue lasts as long as a queue entry (`entry_ttl`, three heartbeat
        // intervals), counted from the waiter's last request. The store may make it up to two
        // intervals after that request. So more than two must be left once clock drift and the
        // safety margin are subtracted. Only the length matters here, so any start will do.
        let start = Instant::from_nanos(0);
        let entry_deadline = self.driver.timing().deadline(start, policy.entry_ttl());
        if entry_deadline.since(start) > policy.heartbeat_interval() * 2 {
            return Ok(());
        }

        Err(Error::config(format!(
            "drift and margin leave too little of a TTL of {:?}",
            policy.ttl
        )))
    }

    /// Returns the hold that `owner` already has. Rejects a request for more permits, which would
    /// wait for itself.
    fn held_by(&self, owner: Owner, spec: &LockSpec) -> Result<Option<Arc<SharedHold>>, Error> {
        let holds_by_owner = self.holds_by_owner.locked();
        let hold = holds_by_owner.get(&(owner, spec.resource.clone()));
        drop(holds_by_owner);

        let Some(hold) = hold.filter(|hold| !hold.remaining().is_zero()) else {
            return Ok(None);
        };

        let held = hold.active.lock().permits;
        if covers(held, spec.permits) {
            return Ok(Some(hold));
        }

        let message = "this owner holds fewer permits of the lock already, and would wait for itself: \
                   release them first";
        Err(Error::config(message).with_resource(&spec.resource))
    }

    fn register_owner(&self, owner: Owner, hold: &Arc<SharedHold>) {
        let mut holds_by_owner = self.holds_by_owner.locked();
        holds_by_owner.insert((owner, hold.active.resource().clone()), hold);
    }

    /// Releases all holds, cancels all waits, awaits the replies with a timeout, and closes the
    /// engine.
    pub(crate) async fn shut_down(&self) {
        let release_all = async |timeout| {
            let driver = Arc::clone(&self.driver);
            let call = |_| async move {
                driver.release_all().await;
                Ok(())
            };
            self.driver.call(timeout, call).await.is_ok()
        };

        // If the store does not reply in time, the leases simply expire. But only a release starts
        // a `min_hold` cooldown, so the second call keeps waiting while one can still be started.
        if release_all(SHUTDOWN_TIMEOUT).await
            || release_all(self.driver.cooldown_time_left()).await
        {
            self.finish_restores().await;
            let _ = self
                .driver
                .call(FLUSH_TIMEOUT, |_| self.driver.engine().close())
                .await;
        }
    }

    /// See [`Engine::finish_restores`](crate::engine::Engine::finish_restores).
    pub(crate) async fn finish_restores(&self) {
        if let Some(restores) = self.driver.engine().finish_restores() {
            // It cannot fail.
            let _ = restores.await;
        }
    }
}

impl Drop for ClientSession {
    fn drop(&mut self) {
        let driver = Arc::clone(&self.driver);
        let runtime = driver.runtime().clone();
        let (done, flushed) = mpsc::channel();
        let to_stop = runtime.clone();

        runtime.spawn(async move {
            driver.wait_idle().await;
            // Ignore an error, as `shut_down` does.
            let _ = driver.engine().close().await;
            let _ = done.send(());
            to_stop.stop();
        });

        // The process may exit right after this drop, so give the releases time to complete. The
        // driver thread cannot wait, since it runs the task above.
        if !runtime.on_driver() {
            let _ = flushed.recv_timeout(FLUSH_TIMEOUT);
        }
    }
}

impl fmt::Debug for ClientSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ClientSession")
            .field("driver", &self.driver)
            .finish_non_exhaustive()
    }
}

/// True if a hold of `held` already satisfies a request for `wanted`.
fn covers(held: PermitRequest, wanted: PermitRequest) -> bool {
    held.is_exclusive() || (!wanted.is_exclusive() && wanted.permits() <= held.permits())
}

/// The hold that the clones of a guard share. Dropping it releases the lock.
pub(crate) struct SharedHold {
    pub(super) session: Arc<ClientSession>,
    pub(crate) active: Arc<ActiveHold>,
    pub(super) end_token: OnceLock<CancellationToken>,
    /// Prevents a second release on drop.
    release_started: bool,
    /// The task that acquired it, if that is recorded.
    task: Option<TaskKey>,
    #[cfg(feature = "tracing")]
    span: Option<tracing::Span>,
}

impl SharedHold {
    /// Returns the span `leasehold.hold`, which is disabled unless an observer wants it.
    #[cfg(feature = "tracing")]
    pub(crate) fn span(&self) -> tracing::Span {
        self.span.clone().unwrap_or_else(tracing::Span::none)
    }

    pub(crate) fn driver(&self) -> &Arc<Driver> {
        self.session.driver()
    }

    pub(crate) fn remaining(&self) -> Duration {
        let Some(deadline) = self.active.deadline() else {
            return Duration::ZERO;
        };

        let remaining = deadline.since(self.driver().runtime().now());
        if remaining.is_zero() {
            // Make the expiry final now: no renewal may revive a hold that was reported as expired.
            self.active.tick(self.driver());
            // Read again, because a renewal may have moved the deadline just before the tick.
            let renewed = self.active.deadline().unwrap_or(Instant::from_nanos(0));
            return renewed.since(self.driver().runtime().now());
        }
        remaining
    }

    pub(crate) fn state(&self) -> GuardState {
        // Apply the current time now: the driver's timers may be late.
        self.active.tick(self.driver());
        let held = !self.remaining().is_zero();

        let state = self.active.lock();
        match (held, state.lost, state.in_doubt) {
            (_, Some(_), _) => GuardState::Lost,
            (true, None, true) => GuardState::InDoubt,
            (true, None, false) => GuardState::Held,
            (false, None, _) => GuardState::Released,
        }
    }

    /// Waits until the hold is lost or released.
    pub(crate) async fn wait_for_end(&self) {
        self.active.wait_for(|state| state.ended_at).await;
    }

    /// Returns the error for work that outlasted the hold.
    pub(crate) fn ended_error(&self) -> Error {
        let message = match self.active.lock().lost {
            Some(reason) => format!("the lease was lost: {reason}"),
            None => "the lease was released".into(),
        };
        Error::lost(message).with_resource(self.active.resource())
    }

    /// Releases a hold that was never used, without a `min_hold` cooldown.
    pub(crate) fn release_unused(mut self) {
        self.release_started = true;
        self.driver().start_release(&self.active, false);
    }

    pub(crate) async fn release(mut self) -> Result<Released, Error> {
        self.release_started = true;
        let released = self.driver().release(&self.active).await;
        if !self.active.is_borrowed() {
            return released;
        }

        // A borrowed hold is a detached one that this client has resumed. The driver has only
        // stopped renewing it, so the store still needs a release.
        let session = Arc::clone(&self.session);
        let resource = self.active.resource().clone();
        DetachedHold::new(session, resource, self.active.claim)
            .release()
            .await
    }
}

impl Drop for SharedHold {
    fn drop(&mut self) {
        if let Some(task) = self.task {
            self.session.waits.task_holds.remove(task, &self.active);
        }

        if !self.release_started {
            self.driver().start_release(&self.active, true);
        }

        #[cfg(feature = "tracing")]
        self.span
            .iter()
            .for_each(|span| record_hold_outcome(span, &self.active));
    }
}
