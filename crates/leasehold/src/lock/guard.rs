//! The guard: proof of a hold. The hold ends when the last clone is released or dropped.

use crate::driver::HoldState;
use crate::error::Error;
use crate::fence::Fence;
use crate::lock::session::Hold;
use crate::outcome::{GuardState, LostWhy, Released};
use futures_util::future::{Either, select};
use leasehold_core::{ClaimId, HoldPolicy, Instant, ResourceName, Token};
use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Proof of a hold. Clones share it; the hold ends with the last of them.
///
/// # Guarantees
/// Under the bound on clock drift ([`Timing`](crate::Timing), 1 % by default), no two guards of one
/// resource report themselves held at the same time: a guard reports the end of its lease before
/// the store can grant the lock to another claim, even if the store is frozen, the network is down
/// or the runtime is blocked. A loss by the store's state (a flush, an eviction, a failover) is
/// reported at the next renewal.
///
/// # Examples
/// ```
/// # #[tokio::main]
/// # async fn main() -> Result<(), leasehold::Error> {
/// # async fn charge(fence: i64) -> Result<(), leasehold::Error> { let _ = fence; Ok(()) }
/// use std::time::Duration;
///
/// let client = leasehold::Client::connect("memory:").await?; // or redis://localhost
/// let guard = client.mutex("order:123:pay")?.acquire().await?;
///
/// // Stops the work if the lock is lost. The first `?` is for the loss, the second for the work's own error.
/// guard.run(charge(guard.token().as_i64())).await??;
///
/// // Or ask before each step that two processes must not do at once.
/// guard.check(Duration::from_secs(1))?;
///
/// guard.release().await?; // or drop it
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "a guard that is dropped at once releases the lock at once"]
pub struct Guard {
    hold: Arc<Hold>,
}

/// A hold that outlives its client: any process that has the claim's id can renew or release it.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Detached {
    /// The resource.
    pub resource: ResourceName,
    /// The claim that holds it.
    pub claim: ClaimId,
    /// Its fencing token.
    pub token: Token,
    /// Until when it holds, by this host's clock.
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
    pub(crate) fn of(hold: Arc<Hold>) -> Guard {
        Guard { hold }
    }

    /// The resource that is held.
    pub fn resource(&self) -> &ResourceName {
        self.hold.active.resource()
    }

    /// The fencing token: larger than that of every grant that the store made before.
    ///
    /// Write it with each change, and let the resource refuse a smaller token. Then a holder that
    /// was paused past its lease cannot overwrite its successor's work.
    pub fn token(&self) -> Token {
        self.hold.active.token
    }

    /// The claim's id. Write it beside the token: a store that lost its counter may issue an equal
    /// token, and the id tells the two apart.
    pub fn claim(&self) -> ClaimId {
        self.hold.active.claim
    }

    /// The token and the claim in one value. What you write to compares it, and refuses a holder
    /// whose successor has written: see [`fence`](crate::fence).
    pub fn fence(&self) -> Fence {
        Fence { token: self.token(), claim: self.claim() }
    }

    /// Returns the state of the hold at the present time.
    pub fn state(&self) -> GuardState {
        self.hold.state()
    }

    /// How long the hold lasts still without a renewal; zero once it is lost or released.
    pub fn remaining(&self) -> Duration {
        self.hold.remaining()
    }

    /// Until when the hold lasts without a further renewal, on this host's suspend-counting clock.
    /// Once it is over, when it was.
    pub fn deadline(&self) -> Instant {
        self.hold.active.deadline().unwrap_or_else(|| self.hold.active.lock().last_deadline)
    }

    /// Succeeds if the hold lasts for at least `min_left` more. Call it before each step that two
    /// processes must not do at once.
    ///
    /// # Errors
    /// [`ErrorKind::Lost`](crate::ErrorKind::Lost) if it does not.
    pub fn check(&self, min_left: Duration) -> Result<(), Error> {
        let left = self.remaining();
        if !left.is_zero() && left >= min_left {
            return Ok(());
        }
        let message = match self.state() {
            GuardState::Lost => "the lease was lost",
            GuardState::Released => "the lease was released",
            GuardState::Held | GuardState::InDoubt => "too little of the lease is left",
        };
        Err(Error::lost(message).about(self.resource()))
    }

    /// A statement for a transaction of yours in the database that keeps the locks. It fails if
    /// this lock was lost, and your transaction with it. Until the transaction ends, no other
    /// client can get the lock. So your commit is safe however long your process was paused.
    ///
    /// Run it last, right before the commit: until then, the lock can't be renewed.
    ///
    /// # Errors
    /// [`ErrorKind::Unsupported`](crate::ErrorKind::Unsupported) if the store is no SQL database.
    ///
    /// `docs/guides/transactions.md` has examples for PostgreSQL, MySQL and SQLite.
    pub fn transaction_check(&self) -> Result<TransactionCheck, Error> {
        let engine = self.hold.driver().engine();
        let Some(sql) = engine.transaction_check() else {
            let message =
                "this store keeps no locks in an SQL database: use the fencing token instead";
            return Err(Error::unsupported(message)
                .on(engine.capabilities().name)
                .about(self.resource()));
        };
        Ok(TransactionCheck {
            sql,
            resource: self.resource().to_string(),
            claim: self.claim().to_string(),
        })
    }

    /// Waits until the hold is lost. Does not end after a release.
    ///
    /// # Cancel safety
    /// Nothing is lost by dropping the future.
    pub async fn lost(&self) -> LostWhy {
        self.hold.active.until(|state| state.lost).await
    }

    /// Waits for the next renewal, doubt, recovery, loss or release after this call, and returns
    /// the state then.
    ///
    /// Changes count from the call, not from the first poll: call it, then look at
    /// [`Guard::deadline`], then await it, and no change is missed.
    ///
    /// # Cancel safety
    /// Dropping the future loses only the changes that it waited for.
    pub fn changed(&self) -> impl Future<Output = GuardState> + Send + '_ {
        let seen = self.hold.active.lock().changes;
        async move {
            self.hold.active.until(|state| (state.changes != seen).then_some(())).await;
            self.state()
        }
    }

    /// Runs `then` once, on the callbacks' own thread, if the hold is lost; at once if it is lost
    /// already.
    ///
    /// A clone of the guard inside `then` counts as a clone: the hold then ends only when it is
    /// lost.
    pub fn on_lost(&self, then: impl FnOnce(LostWhy) + Send + 'static) {
        self.hold.active.on_lost(Box::new(then));
    }

    /// A token that is cancelled when the hold is lost.
    pub fn cancellation_token(&self) -> CancellationToken {
        let mut state = self.hold.active.lock();
        let lost = state.lost.is_some();
        let token = state.cancellation.get_or_insert_with(CancellationToken::new).clone();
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
    /// [`ErrorKind::Lost`](crate::ErrorKind::Lost) if the hold was over before `work` ended.
    ///
    /// # Cancel safety
    /// Dropping the future drops `work`; the hold stays.
    pub async fn run<F: Future>(&self, work: F) -> Result<F::Output, Error> {
        #[cfg(feature = "tracing")]
        let work = tracing::Instrument::instrument(work, self.span());
        let work = pin!(work);
        let ended = pin!(self.hold.ended());
        // Check the end of the hold first: work that finishes at the same moment does not count as
        // done under the lock.
        match select(ended, work).await {
            Either::Right((output, _)) if !self.remaining().is_zero() => Ok(output),
            _ => Err(self.hold.why_over()),
        }
    }

    /// Returns the span `leasehold.hold`, to enter it or to instrument a future. It is disabled
    /// without the observer [`Tracing`](crate::observers::Tracing).
    #[cfg(feature = "tracing")]
    pub fn span(&self) -> tracing::Span {
        self.hold.span()
    }

    /// Waits until the hold is lost or released, and returns the error of work that goes on.
    pub(crate) async fn ended(&self) -> Error {
        self.hold.ended().await;
        self.hold.why_over()
    }

    /// Keeps one permit and gives the others back: a writer becomes a reader, and no other writer
    /// comes in between. All clones of the guard share the smaller hold.
    ///
    /// # Errors
    /// [`ErrorKind::Config`](crate::ErrorKind::Config) for a mutex, which has one permit,
    /// [`ErrorKind::Lost`](crate::ErrorKind::Lost) if the hold was lost,
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if the store did not answer within
    /// 2 s. Then it may have done so; call this again.
    ///
    /// # Cancel safety
    /// The store may still execute it.
    pub async fn downgrade(&self) -> Result<(), Error> {
        self.hold.driver().downgrade(&self.hold.active).await
    }

    /// Replaces this hold's [`min_hold`](crate::Lock::min_hold): after a release, the lock stays in
    /// cooldown until `min_hold` from now. Zero cancels the cooldown. Sends no request.
    ///
    /// # Errors
    /// [`ErrorKind::Config`](crate::ErrorKind::Config) for more than 24 h.
    pub fn set_min_hold(&self, min_hold: Duration) -> Result<(), Error> {
        let mut policy = HoldPolicy::default();
        policy.min_hold = min_hold;
        policy.check().map_err(|error| Error::from(error).about(self.resource()))?;
        self.hold.driver().set_min_hold(&self.hold.active, min_hold);
        Ok(())
    }

    /// Releases the hold and returns the result. While other clones of the guard exist, the hold
    /// goes on.
    ///
    /// Only a release starts the cooldown of [`min_hold`](crate::Lock::min_hold). So during an outage,
    /// such a release waits for the store until the lease would expire.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if the store did not answer; the
    /// release is then repeated in the background until it does, or until the lease has expired.
    ///
    /// # Cancel safety
    /// Dropping the future does not stop the release: it goes on in the background.
    pub async fn release(self) -> Result<Released, Error> {
        let clones = Arc::strong_count(&self.hold) - 1;
        match Arc::into_inner(self.hold) {
            Some(hold) => hold.release().await,
            None => Ok(Released::StillHeld(clones.max(1))),
        }
    }

    /// Makes the release of this hold go to the store, even if other tasks of this client wait. Its
    /// claim id then never names a later hold.
    #[doc(hidden)]
    pub fn forbid_hand_off(&self) {
        self.hold.active.lock().may_hand_off = false;
    }

    /// Ends the hold as one that was never used, unless other clones exist.
    pub(crate) fn give_back_unused(self) {
        if let Some(hold) = Arc::into_inner(self.hold) {
            hold.give_back_unused();
        }
    }

    /// Leaves the hold in the store, to be renewed or released by its claim id, from any process
    /// ([`Client::claimed`](crate::Client::claimed)). The full TTL is in force when this returns.
    ///
    /// # Errors
    /// [`ErrorKind::Config`](crate::ErrorKind::Config) if clones of the guard are left,
    /// [`ErrorKind::Lost`](crate::ErrorKind::Lost) if the hold was lost,
    /// [`ErrorKind::Unsupported`](crate::ErrorKind::Unsupported) with a fallback: then the hold is
    /// released.
    ///
    /// # Cancel safety
    /// Dropping the future releases the hold in the background, or leaves it detached if that had
    /// come through.
    pub async fn detach(self) -> Result<Detached, Error> {
        let Some(hold) = Arc::into_inner(self.hold) else {
            return Err(Error::config("a guard with clones cannot be detached"));
        };
        if !hold.driver().engine().capabilities().detached_holds {
            let why = "with a fallback, a lock cannot outlive its process: no other process would renew its access lease";
            return Err(Error::unsupported(why).about(hold.active.resource()));
        }
        hold.driver().detach(&hold.active);
        let deadline = hold.active.until(detached).await.map_err(|why| {
            Error::lost(format!("the lease was lost: {why}")).about(hold.active.resource())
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

fn detached(state: &mut HoldState) -> Option<Result<Instant, LostWhy>> {
    if state.detached {
        return Some(Ok(state.last_deadline));
    }
    let ended = state.lost.or(state.done.then_some(LostWhy::Store));
    ended.map(Err)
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
