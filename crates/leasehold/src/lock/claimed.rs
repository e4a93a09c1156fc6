//! A handle to a detached hold, which outlives its client.

use crate::driver::{LockSpec, PreparedLock, Resumed, WaitLimit, lease_terms, plain_answer};
use crate::engine::{ClaimInfo, ClaimState, Operation, Request};
use crate::error::Error;
use crate::lock::guard::Guard;
use crate::lock::session::ClientSession;
use crate::outcome::Released;
use leasehold_core::{
    ClaimId, HoldPolicy, Instant, ReleaseMode, RenewReply, ResourceName, Token, Want,
};
use std::sync::Arc;
use std::time::Duration;

/// A handle to a hold that outlives its client (see [`Guard::detach`](crate::Guard::detach)). It
/// renews and releases the hold by its claim id.
#[derive(Clone, Debug)]
pub struct Claimed {
    session: Arc<ClientSession>,
    resource: ResourceName,
    claim: ClaimId,
}

const LIMIT: Duration = Duration::from_secs(2);

const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

/// A resumed hold only detects a revocation when it renews.
const LONGEST_RENEWAL_INTERVAL: Duration = Duration::from_secs(5);

impl Claimed {
    pub(crate) fn new(
        session: Arc<ClientSession>,
        resource: ResourceName,
        claim: ClaimId,
    ) -> Claimed {
        Claimed { session, resource, claim }
    }

    /// Extends the lease to `ttl` from now, and never shortens it. Returns the deadline, or `None`
    /// if the claim does not hold the lock.
    ///
    /// # Errors
    /// [`ErrorKind::Config`](crate::ErrorKind::Config) if the TTL is out of range,
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) after 4 s without a reply.
    ///
    /// # Cancel safety
    /// The store may still execute the renewal.
    pub async fn renew(&self, ttl: Duration) -> Result<Option<Instant>, Error> {
        Ok(self.renewed(&HoldPolicy::with_ttl(ttl)).await?.map(|resumed| resumed.deadline))
    }

    /// Renews the hold, and returns a guard that keeps renewing it with `ttl`, at least every 5 s.
    /// Returns `None` if the claim does not hold the lock.
    ///
    /// Dropping this guard leaves the hold in the store, and [`Guard::detach`] leaves it with a
    /// full TTL. Only [`Guard::release`] releases it, like [`Claimed::release`]. If the store has
    /// lost the hold's token, the guard gets the lowest token, which a fenced resource rejects.
    ///
    /// # Errors
    /// The errors of [`Claimed::renew`], and [`ErrorKind::Config`](crate::ErrorKind::Config) if
    /// this client already has a guard for the hold.
    ///
    /// # Cancel safety
    /// The store may still execute the renewal.
    pub async fn resume(&self, ttl: Duration) -> Result<Option<Guard>, Error> {
        let Some(resumed) = self.renewed(&HoldPolicy::with_ttl(ttl)).await? else {
            return Ok(None);
        };
        let mut spec = self.session.spec(self.resource.clone(), Want::ALL_OF_ONE);
        spec.policy.ttl = ttl;
        self.guard(spec, resumed).await
    }

    /// Returns a guard that continues the hold with the options of `spec`. Sends no request.
    pub(crate) async fn guard(
        &self,
        mut spec: LockSpec,
        resumed: Resumed,
    ) -> Result<Option<Guard>, Error> {
        if self.session.driver().drives(self.claim) {
            let why = "this client has resumed that hold already";
            return Err(Error::config(why).about(&self.resource));
        }
        spec.resumed = Some(resumed);
        spec.policy.longest_renewal_interval = LONGEST_RENEWAL_INTERVAL;
        let hold = self.session.acquire(&PreparedLock::new(spec), None, WaitLimit::Once).await?;
        Ok(hold.map(Guard::of))
    }

    /// Returns `None` if the claim does not hold the lock.
    pub(crate) async fn renewed(&self, policy: &HoldPolicy) -> Result<Option<Resumed>, Error> {
        let driver = self.session.driver();
        self.session.check_writable()?;
        policy.check()?;
        let holder = self.holder().await?;
        // Do not mark another client's live hold as detached: it could then be released while its
        // holder still works.
        let detached = holder.state != ClaimState::Live;
        let sent_at = driver.world().now();
        let renewal = Operation::Renew { detached, tokens: 0 };
        let request = Request::new(self.resource.clone(), self.claim, lease_terms(policy), renewal);
        let (want, durability) = (driver.as_held(), policy.durability);
        let reply = driver.renew(Request { want, durability, ..request }).await?;
        Ok(matches!(reply, RenewReply::Renewed(_)).then(|| Resumed {
            claim: self.claim,
            token: holder.token.or(Token::new(0, 1)).expect("1 is a valid token"),
            deadline: driver.timing().deadline(sent_at, policy.ttl),
            is_detached: detached,
            is_owned: false,
        }))
    }

    /// Releases the hold. A hold that was not detached is revoked instead: its holder is notified,
    /// and the next grant waits for its release.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) after 4 s without a reply.
    ///
    /// # Cancel safety
    /// The store may still execute the release.
    pub async fn release(&self) -> Result<Released, Error> {
        let alive = self.holder().await?.state == ClaimState::Live;
        self.end(if alive {
            ReleaseMode::Revoke
        } else {
            ReleaseMode::Own { keep: Duration::ZERO }
        })
        .await
    }

    /// Releases a hold on behalf of a client that was killed. The lock then stays in cooldown for
    /// `cooldown`.
    ///
    /// Call it only if all work under the lock has stopped: the next grant does not wait for it.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) after 2 s without a reply.
    ///
    /// # Cancel safety
    /// The store may still execute the release.
    pub async fn release_abandoned(&self, keep: Duration) -> Result<Released, Error> {
        self.end(ReleaseMode::Own { keep }).await
    }

    /// Like [`Claimed::release_abandoned`], but retries after each error for which `retry_if`
    /// returns true. If a retry finds the hold gone, an earlier attempt counts as its release.
    ///
    /// # Errors
    /// The first error for which `retry_if` returns false.
    ///
    /// # Cancel safety
    /// Dropping the future stops the retries. The store may still execute the release.
    pub async fn release_abandoned_retrying(
        &self,
        keep: Duration,
        mut retry_if: impl FnMut(&Error) -> bool,
    ) -> Result<Released, Error> {
        let (driver, mut pause) = (self.session.driver(), Duration::ZERO);
        loop {
            match self.release_abandoned(keep).await {
                Err(error) if retry_if(&error) => {}
                Ok(Released::Gone) if !pause.is_zero() => return Ok(Released::Released),
                result => return result,
            }
            pause = (pause * 2).clamp(FIRST_PAUSE, LONGEST_PAUSE);
            // The caller's runtime may have no timers, so the driver's thread sleeps.
            let world = driver.world().clone();
            let sleep = |_| async move {
                world.sleep(pause).await;
                Ok(())
            };
            let _ = driver.call(pause + LIMIT, sleep).await;
        }
    }

    /// Reads the claim from the store. A claim that is missing there counts as detached.
    async fn holder(&self) -> Result<ClaimInfo, Error> {
        let inspection = self.session.driver().inspect(&self.resource).await;
        let inspection = inspection.map_err(|error| error.about(&self.resource))?;
        let record = inspection.holders.into_iter().find(|holder| holder.claim == Some(self.claim));
        Ok(record.unwrap_or(ClaimInfo { state: ClaimState::Detached, ..ClaimInfo::default() }))
    }

    pub(crate) async fn end(&self, mode: ReleaseMode) -> Result<Released, Error> {
        self.session.check_writable()?;
        let driver = self.session.driver();
        // An operator's release needs no terms.
        let terms = lease_terms(&HoldPolicy::default());
        let request =
            Request::new(self.resource.clone(), self.claim, terms, Operation::Release(mode));
        let reply = driver.call(LIMIT, |deadline| {
            driver.replies().release(&**driver.engine(), Request { deadline, ..request })
        });
        reply.await.map(plain_answer).map_err(|error| error.about(&self.resource))
    }
}
