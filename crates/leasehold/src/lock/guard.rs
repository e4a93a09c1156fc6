//! The guard, which holds a lock until its last clone is released or dropped.

use crate::driver::{ActiveHold, HoldState};
use crate::error::Error;
use crate::fence::{Dialect, Fence, FenceError};
use crate::lock::session::SharedHold;
use crate::lock::waits::HoldRef;
use crate::outcome::{GuardState, LossReason, Released};
use crate::runtime::StdInstant;
use futures_util::future::{Either, select};
use leasehold_core::{ClaimId, HoldPolicy, Instant, ResourceName, Token};
use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Proof that a lock is held. Clones share the hold, and the last of them releases it.
///
/// # Guarantees
/// Within the clock drift bound ([`Timing`](crate::Timing), 1 % by default), two guards of one
/// resource never report themselves as held at the same time. A guard reports that its lease has
/// expired before the store can grant the lock to another claim, even if the store is frozen, the
/// network is down or the runtime is blocked. If the store loses the lock (in a flush, an eviction
/// or a failover), the guard reports it at the next renewal.
///
/// # Examples
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), leasehold::Error> {
/// # async fn fetch_price() -> Result<u32, leasehold::Error> { Ok(1) }
/// # async fn charge(_price: u32, _token: i64) -> Result<(), leasehold::Error> { Ok(()) }
/// use std::time::Duration;
///
/// let client = leasehold::Client::connect("memory:").await?; // or redis://localhost
/// let guard = client.mutex("order:123:pay")?.acquire().await?;
///
/// // Cancels the read if the lock is lost. The first `?` is the loss, the second the read's error.
/// let price = guard.run(fetch_price()).await??;
///
/// // Never cancel a payment or a commit. Check before it, and pass the fencing token on.
/// guard.check(Duration::from_secs(1))?;
/// charge(price, guard.token().as_i64()).await?;
///
/// guard.release().await?; // or drop it
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "if unused, the lock is released immediately"]
pub struct Guard {
    hold: Arc<SharedHold>,
}

/// The result of [`Guard::detach`]. Any process can renew or release the hold by its claim id.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Detached {
    /// The resource.
    pub resource: ResourceName,
    /// The claim that holds it.
    pub claim: ClaimId,
    /// Its fencing token.
    pub token: Token,
    /// When the lease expires, on this host's clock.
    pub deadline: Instant,
}

/// A statement for your own transaction, from [`Guard::transaction_check`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TransactionCheck {
    /// The statement. Its first parameter is `resource`, its second `claim`, both as text.
    pub sql: String,
    /// The name of the lock.
    pub resource: String,
    /// The claim that must hold it.
    pub claim: String,
}

impl Guard {
    pub(crate) fn from_hold(hold: Arc<SharedHold>) -> Guard {
        Guard { hold }
    }

    /// Returns the name of the lock.
    pub fn resource(&self) -> &ResourceName {
        self.hold.active.resource()
    }

    /// Returns the member that a [pool](crate::LockPool) granted: `2` for the lock `gpu:2` of the
    /// pool `gpu`. `None` if the lock was not acquired through a pool.
    pub fn member(&self) -> Option<&str> {
        self.hold.active.member()
    }

    /// Returns the fencing token, which is larger than that of every earlier grant of this lock.
    ///
    /// Send it with each write, and make the resource reject smaller tokens. Then a holder that was
    /// paused past its lease cannot overwrite its successor's work.
    pub fn token(&self) -> Token {
        self.hold.active.token
    }

    /// Returns the claim id. Store it with the token: a store that lost its counter may issue a
    /// token twice, and the id distinguishes the two.
    pub fn claim(&self) -> ClaimId {
        self.hold.active.claim
    }

    /// Returns the token and the claim id as one value, with which a resource can reject a holder
    /// whose successor has written. See [`fence`](crate::fence).
    ///
    /// A reader, or a holder of only some permits, cannot fence: concurrent holders would reject
    /// each other. With the `tracing` feature, such a call logs a warning.
    pub fn fence(&self) -> Fence {
        #[cfg(feature = "tracing")]
        if let Err(error) = self.require_exclusive() {
            tracing::warn!(target: "leasehold", resource = self.resource().as_str(), "{error}");
        }

        Fence {
            token: self.token(),
            claim: self.claim(),
        }
    }

    /// Makes your SQL transaction safe from stale holders. Call it before the transaction's first
    /// read. Newer holders then wait until the transaction ends. [`Dialect::create_table`] creates
    /// its table.
    ///
    /// `execute` gets one script of several statements, without parameters. It must execute them in
    /// your transaction, and return the driver's result. The lock's name is encoded in digits.
    ///
    /// | driver | `execute` |
    /// |---|---|
    /// | sqlx | `\|sql\| tx.execute(AssertSqlSafe(sql))` |
    /// | tokio-postgres | `async \|sql\| tx.batch_execute(&sql).await` |
    /// | SeaORM | `async \|sql\| tx.execute_unprepared(&sql).await` |
    ///
    /// On MySQL and SQLite, the script ends with a harmless error, which proves that it ran. That
    /// would abort the transaction on PostgreSQL, so an `Ok` from `execute` is trusted there.
    ///
    /// # Errors
    /// [`FenceError::Stale`] if a newer holder has written, and [`FenceError::NoTransaction`]
    /// outside a transaction. Roll back after any error.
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

    fn fences(&self) -> Result<[(&str, Fence); 1], Error> {
        self.require_exclusive()?;
        Ok([(self.resource().as_str(), self.fence())])
    }

    pub(crate) fn require_exclusive(&self) -> Result<(), Error> {
        if self.hold.active.lock().permits.is_exclusive() {
            return Ok(());
        }

        let message = "a reader, or a holder of only some permits, cannot fence";
        Err(Error::config(message).with_resource(self.resource()))
    }

    /// Returns the current state of the hold.
    pub fn state(&self) -> GuardState {
        self.hold.state()
    }

    /// Returns the time until the lease expires unless renewed; zero once it is lost or released.
    pub fn remaining(&self) -> Duration {
        self.hold.remaining()
    }

    /// Returns when the lease expires unless renewed, on a clock of this host that counts suspend.
    /// After the hold has ended, returns its last deadline.
    pub fn deadline(&self) -> Instant {
        self.hold
            .active
            .deadline()
            .unwrap_or_else(|| self.hold.active.lock().last_deadline)
    }

    /// Returns the deadline on the clock of `std`, for a timeout of your own. It is never later
    /// than [`Guard::deadline`], and has passed once the hold has ended. That clock may stop during
    /// a suspend, and the result does not follow a later revocation, so call this for each step.
    ///
    /// Call [`Guard::check`] first: Tokio's timeouts poll their future once even after the deadline.
    /// [`Guard::run`] does both, and also stops the work when the lock is lost.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let client = leasehold::Client::connect("memory:").await?;
    /// let guard = client.mutex("order:123")?.acquire().await?;
    /// guard.check(std::time::Duration::ZERO)?;
    /// tokio::time::timeout_at(guard.std_deadline().into(), async { /* one request */ }).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn std_deadline(&self) -> StdInstant {
        // The clock is read first, so that a pause between the two reads makes the result earlier.
        StdInstant::now() + self.remaining()
    }

    /// Checks that at least `min_remaining` of the lease is left. Call it before each step that two
    /// processes must not do at once.
    ///
    /// # Errors
    /// [`ErrorKind::Lost`](crate::ErrorKind::Lost) if less is left, or the hold has ended.
    pub fn check(&self, min_remaining: Duration) -> Result<(), Error> {
        let remaining = self.remaining();
        if !remaining.is_zero() && remaining >= min_remaining {
            return Ok(());
        }

        let message = match self.state() {
            GuardState::Lost => "the lease was lost",
            GuardState::Released => "the lease was released",
            GuardState::Held | GuardState::InDoubt => "too little of the lease is left",
        };
        Err(Error::lost(message).with_resource(self.resource()))
    }

    /// Returns a statement for your own transaction in the database that stores the locks. It fails
    /// the transaction if this lock was lost. Otherwise no other client can acquire the lock until
    /// the transaction ends, so the commit is safe however long your process is paused.
    ///
    /// Run it right before the commit: the lock cannot be renewed between the two.
    ///
    /// # Errors
    /// [`ErrorKind::Unsupported`](crate::ErrorKind::Unsupported) unless the store is an SQL
    /// database.
    ///
    /// The [manual](https://github.com/OWNER/leasehold/blob/main/docs/clients/rust.md)
    /// has examples for PostgreSQL, MySQL and SQLite.
    pub fn transaction_check(&self) -> Result<TransactionCheck, Error> {
        let engine = self.hold.driver().engine();
        let Some(sql) = engine.transaction_check() else {
            let message = "this store is not an SQL database: use the fencing token instead";
            return Err(Error::unsupported(message)
                .with_engine(engine.capabilities().name)
                .with_resource(self.resource()));
        };

        // The statement identifies this hold by its claim id. A hand-off to another task of this
        // client keeps that id, so the check would still pass after this hold has ended.
        self.forbid_hand_off();

        Ok(TransactionCheck {
            sql,
            resource: self.resource().to_string(),
            claim: self.claim().to_string(),
        })
    }

    /// Waits until the hold is lost. Never completes after a release.
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    pub async fn lost(&self) -> LossReason {
        self.hold.active.wait_for(|state| state.lost).await
    }

    /// Waits until the hold is next renewed, in doubt, recovered, lost or released, and returns the
    /// new state.
    ///
    /// Changes are tracked from the call, not from the first poll. To miss none, call this method,
    /// read [`Guard::deadline`], and then await the future.
    ///
    /// # Cancel safety
    /// Dropping the future loses only the changes that it waited for.
    pub fn changed(&self) -> impl Future<Output = GuardState> + Send + '_ {
        let version = self.hold.active.lock().version;
        async move {
            self.hold
                .active
                .wait_for(|state| (state.version != version).then_some(()))
                .await;
            self.state()
        }
    }

    /// Runs `callback` once on the callback thread when the hold is lost, or if it already is.
    ///
    /// If `callback` owns a clone of the guard, that clone keeps the lock held until it is lost.
    pub fn on_lost(&self, callback: impl FnOnce(LossReason) + Send + 'static) {
        self.hold.active.on_lost(Box::new(callback));
    }

    /// Returns a token that is cancelled when the hold ends: by a loss, a release, a drop, a detach
    /// or a shutdown. Give it to tasks that must stop with the hold. Do not also give them a clone
    /// of the guard, which would keep the lock held. [`Lock::using`](crate::Lock::using) then
    /// [warns](crate::Client::warnings) once.
    ///
    /// # Guarantees
    /// A release cancels the token before any other task or client can acquire the lock. It does
    /// not wait for your tasks, which stop at their next await.
    ///
    /// # Examples
    /// ```
    /// # #[tokio::main]
    /// # async fn main() -> Result<(), leasehold::Error> {
    /// # async fn import() {}
    /// # let client = leasehold::Client::connect("memory:").await?;
    /// let guard = client.mutex("import")?.acquire().await?;
    /// tokio::spawn(guard.end_token().run_until_cancelled_owned(import()));
    /// # Ok(())
    /// # }
    /// ```
    pub fn end_token(&self) -> CancellationToken {
        let token = self
            .hold
            .end_token
            .get_or_init(|| Guard::first_end_of(std::slice::from_ref(self)));

        // A caller that cancels its own token must not stop the others.
        token.child_token()
    }

    /// Returns a new token that is cancelled when one of these holds ends.
    pub(crate) fn first_end_of(guards: &[Guard]) -> CancellationToken {
        let token = CancellationToken::new();
        for guard in guards {
            guard.hold.active.cancel_at_end(&token);
        }
        token
    }

    /// Returns a token that is cancelled when the hold is lost, but not when it is released. To stop
    /// a spawned task, use [`Guard::end_token`].
    pub fn cancellation_token(&self) -> CancellationToken {
        let mut state = self.hold.active.lock();
        let lost = state.lost.is_some();
        let token = state
            .cancellation
            .get_or_insert_with(CancellationToken::new)
            .clone();
        drop(state);

        if lost {
            token.cancel();
        }
        token
    }

    /// Runs `work` while the hold lasts. Drops `work` when the hold is lost, or when
    /// [`Client::shutdown`](crate::Client::shutdown) releases it.
    ///
    /// # Errors
    /// [`ErrorKind::Lost`](crate::ErrorKind::Lost) if the hold ended before `work` completed.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work` and keeps the lock held.
    pub async fn run<F: Future>(&self, work: F) -> Result<F::Output, Error> {
        #[cfg(feature = "tracing")]
        let work = tracing::Instrument::instrument(work, self.span());
        let work = pin!(work);
        let ended = pin!(self.hold.wait_for_end());

        // Check the end of the hold first: work that finishes at the same moment does not count as
        // done under the lock.
        match select(ended, work).await {
            Either::Right((output, _)) if !self.remaining().is_zero() => Ok(output),
            _ => Err(self.hold.ended_error()),
        }
    }

    /// Returns the span `leasehold.hold`, to enter it or to instrument a future. It is disabled
    /// without the observer [`Tracing`](crate::observers::Tracing).
    #[cfg(feature = "tracing")]
    pub fn span(&self) -> tracing::Span {
        self.hold.span()
    }

    /// Waits until the hold is lost or released, and returns the error for unfinished work.
    pub(crate) async fn wait_for_end(&self) -> Error {
        self.hold.wait_for_end().await;
        self.ended_error()
    }

    /// Returns this hold for a waiting [`Caller`](crate::internal::Caller). `is_certain` is true if
    /// it cannot be released before that wait ends.
    #[doc(hidden)]
    pub fn hold_ref(&self, is_certain: bool) -> HoldRef {
        HoldRef::new(self.active_hold(), is_certain)
    }

    /// Returns the state of the hold, which does not keep the lock held.
    pub(crate) fn active_hold(&self) -> Arc<ActiveHold> {
        Arc::clone(&self.hold.active)
    }

    pub(crate) fn has_clones(&self) -> bool {
        Arc::strong_count(&self.hold) > 1
    }

    /// Warns if a task may wait for the end of the hold while its own clone prevents that.
    pub(crate) fn warn_if_end_is_blocked(&self) {
        if self.has_clones() && self.hold.active.has_end_token() {
            self.hold.session.warn_about_escaped_guard(self.resource());
        }
    }

    pub(crate) fn ended_error(&self) -> Error {
        self.hold.ended_error()
    }

    /// Keeps one permit and releases the others: a writer becomes a reader, and no other writer can
    /// acquire the lock in between. This affects all clones of the guard.
    ///
    /// # Errors
    /// [`ErrorKind::Config`](crate::ErrorKind::Config) for a mutex, which has one permit,
    /// [`ErrorKind::Lost`](crate::ErrorKind::Lost) if the hold was lost,
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) after 2 s without a reply. The
    /// outcome is then unknown; call this again.
    ///
    /// # Cancel safety
    /// The store may still execute the downgrade.
    pub async fn downgrade(&self) -> Result<(), Error> {
        self.hold.driver().downgrade(&self.hold.active).await
    }

    /// Replaces this hold's [`min_hold`](crate::Lock::min_hold): after a release, the lock stays in
    /// cooldown until `min_hold` from now. Zero cancels the cooldown. Sends no request.
    ///
    /// # Errors
    /// [`ErrorKind::Config`](crate::ErrorKind::Config) for more than 24 h.
    pub fn set_min_hold(&self, min_hold: Duration) -> Result<(), Error> {
        // This policy only serves to validate the duration.
        let mut policy = HoldPolicy::default();
        policy.min_hold = min_hold;
        policy
            .check()
            .map_err(|error| Error::from(error).with_resource(self.resource()))?;

        self.hold.driver().set_min_hold(&self.hold.active, min_hold);
        Ok(())
    }

    /// Releases the hold and returns the result. If other clones of the guard exist, it stays held.
    /// A lost hold is no error here, unlike in [`Lock::using`](crate::Lock::using).
    ///
    /// Only a release starts the cooldown of [`min_hold`](crate::Lock::min_hold). So during an outage,
    /// such a release waits for the store until the lease would expire.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if the store did not reply. The
    /// release is then retried in the background until it does, or until the lease has expired.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel the release: it continues in the background.
    pub async fn release(self) -> Result<Released, Error> {
        let clones = Arc::strong_count(&self.hold) - 1;
        match Arc::into_inner(self.hold) {
            Some(hold) => hold.release().await,
            // The count may be outdated, but `into_inner` has just found another clone.
            None => Ok(Released::StillHeld(clones.max(1))),
        }
    }

    /// Sends this hold's release to the store even if other tasks of this client are waiting, so
    /// that its claim id never identifies a later hold.
    #[doc(hidden)]
    pub fn forbid_hand_off(&self) {
        self.hold.active.lock().may_hand_off = false;
    }

    /// Releases the hold without a `min_hold` cooldown, unless other clones exist.
    pub(crate) fn release_unused(self) {
        if let Some(hold) = Arc::into_inner(self.hold) {
            hold.release_unused();
        }
    }

    /// Leaves the hold in the store, to be renewed or released by its claim id, from any process
    /// ([`Client::detached_hold`](crate::Client::detached_hold)). The full TTL is in force when this returns.
    /// On Redis, it waits for up to 1 s until an online replica has the hold.
    ///
    /// # Errors
    /// [`ErrorKind::Config`](crate::ErrorKind::Config) if other clones of the guard exist,
    /// [`ErrorKind::Lost`](crate::ErrorKind::Lost) if the hold was lost,
    /// [`ErrorKind::Unsupported`](crate::ErrorKind::Unsupported) with a fallback, in which case the
    /// hold is released. With a fallback, a hold lasts only while its own process renews its
    /// *access lease*, the permission to use the current store.
    ///
    /// # Cancel safety
    /// Dropping the future releases the hold in the background, unless it was already detached.
    pub async fn detach(self) -> Result<Detached, Error> {
        let Some(hold) = Arc::into_inner(self.hold) else {
            return Err(Error::config("a guard with clones cannot be detached"));
        };
        if !hold.driver().engine().capabilities().detached_holds {
            let message = "with a fallback, a lock cannot outlive its process: no other process would renew its access lease";
            return Err(Error::unsupported(message).with_resource(hold.active.resource()));
        }

        hold.driver().detach(&hold.active);
        let deadline = hold
            .active
            .wait_for(detach_result)
            .await
            .map_err(|reason| {
                let resource = hold.active.resource();
                let stall = hold.driver().engine().stall_reason(resource);
                let message = match &stall {
                    Some(stall) => format!("the lease was lost: {reason}; {stall}"),
                    None => format!("the lease was lost: {reason}"),
                };
                Error::lost(message)
                    .with_causes_of(&stall)
                    .with_resource(resource)
            })?;

        let active = &hold.active;
        Ok(Detached {
            resource: active.resource().clone(),
            claim: active.claim,
            token: active.token,
            deadline,
        })
    }
}

/// Returns the final deadline once the hold is detached, or the reason why it ended before that.
/// `None` while the detach is pending.
fn detach_result(state: &mut HoldState) -> Option<Result<Instant, LossReason>> {
    if state.detached {
        return Some(Ok(state.last_deadline));
    }
    let loss = state.lost.or(state.done.then_some(LossReason::Store));
    loss.map(Err)
}

impl fmt::Debug for Guard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Guard")
            .field("resource", self.resource())
            .field("claim", &self.claim())
            .field("token", &self.token())
            .field("state", &self.state())
            .finish()
    }
}
