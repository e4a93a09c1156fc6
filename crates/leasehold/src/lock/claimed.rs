//! A hold that outlives its client, by its claim's id.

use crate::driver::{lease_terms, plain_answer};
use crate::engine::{ClaimState, Operation, Request};
use crate::error::Error;
use crate::lock::session::ClientSession;
use crate::outcome::Released;
use leasehold_core::{ClaimId, HoldPolicy, Instant, ReleaseMode, RenewReply, ResourceName};
use std::sync::Arc;
use std::time::Duration;

/// A hold that outlives its client ([`Guard::detach`](crate::Guard::detach)): renewed and released
/// by its claim's id.
#[derive(Clone, Debug)]
pub struct Claimed {
    session: Arc<ClientSession>,
    resource: ResourceName,
    claim: ClaimId,
}

/// How long a call waits for its reply.
const LIMIT: Duration = Duration::from_secs(2);

/// The first and the longest pause before a retry.
const FIRST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);

impl Claimed {
    pub(crate) fn new(
        session: Arc<ClientSession>,
        resource: ResourceName,
        claim: ClaimId,
    ) -> Claimed {
        Claimed { session, resource, claim }
    }

    /// Lengthens the hold to `ttl` from now; never shortens it. `None` if the claim does not hold.
    ///
    /// # Errors
    /// [`ErrorKind::Config`](crate::ErrorKind::Config) for a ttl out of its limits,
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if the store does not answer
    /// within 4 s.
    ///
    /// # Cancel safety
    /// The store may still execute the renewal.
    pub async fn renew(&self, ttl: Duration) -> Result<Option<Instant>, Error> {
        let (driver, policy) = (self.session.driver(), HoldPolicy::with_ttl(ttl));
        policy.check()?;
        // Do not mark another client's live hold as detached: it could then be released while its
        // holder still works.
        let detached = !self.is_alive().await?;
        let sent_at = driver.world().now();
        let renewal = Operation::Renew { detached, tokens: 0 };
        let request =
            Request::new(self.resource.clone(), self.claim, lease_terms(&policy), renewal);
        match driver.renew(Request { want: driver.as_held(), ..request }).await? {
            RenewReply::Renewed(_) => Ok(Some(driver.timing().deadline(sent_at, ttl))),
            RenewReply::Lost => Ok(None),
        }
    }

    /// Ends the hold. A hold that was not detached is revoked instead: its holder is notified, and
    /// the next grant waits for its release.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if the store does not answer
    /// within 4 s.
    ///
    /// # Cancel safety
    /// The store may still execute the release.
    pub async fn release(&self) -> Result<Released, Error> {
        let alive = self.is_alive().await?;
        self.end(if alive {
            ReleaseMode::Revoke
        } else {
            ReleaseMode::Own { keep: Duration::ZERO }
        })
        .await
    }

    /// Releases a hold whose client was killed, as that client would have done: the lock stays
    /// closed for `keep` more.
    ///
    /// Call it only if no work under the lock goes on: the next client gets the lock at once.
    ///
    /// # Errors
    /// [`ErrorKind::Unavailable`](crate::ErrorKind::Unavailable) if the store does not answer
    /// within 2 s.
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

    /// True if the claim holds and was not detached.
    async fn is_alive(&self) -> Result<bool, Error> {
        let inspection = self.session.driver().inspect(&self.resource).await;
        let inspection = inspection.map_err(|error| error.about(&self.resource))?;
        let record = inspection.holders.iter().find(|holder| holder.claim == Some(self.claim));
        Ok(record.is_some_and(|holder| holder.state == ClaimState::Live))
    }

    pub(crate) async fn end(&self, mode: ReleaseMode) -> Result<Released, Error> {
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
