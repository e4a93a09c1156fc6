//! A handle to a detached hold, which outlives its client.
//!
//! The handle has only the lock's name and the claim id, and no state machine. So `renew` and
//! `release` first read the claim from the store, to find out whether the hold really is detached
//! or is *live*, which means that the client that acquired it has not detached it.

use crate::driver::{
    LockSpec, PreparedLock, ResumedHold, WaitLimit, lease_terms, reply_to_released,
};
use crate::engine::{ClaimInfo, ClaimState, Inspection, Operation, Request};
use crate::error::Error;
use crate::lock::guard::Guard;
use crate::lock::session::{AcquireRequest, ClientSession};
use crate::outcome::Released;
use leasehold_core::{
    ClaimId, HoldPolicy, Instant, PermitRequest, ReleaseMode, RenewReply, ResourceName, Token,
};
use std::sync::Arc;
use std::time::Duration;

/// A handle to a hold that outlives its client (see [`Guard::detach`](crate::Guard::detach)). It
/// renews and releases the hold by its claim id.
#[derive(Clone, Debug)]
pub struct DetachedHold {
    session: Arc<ClientSession>,
    resource: ResourceName,
    claim: ClaimId,
}

/// What follows a renewal.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Renewal {
    /// No guard goes on renewing the hold.
    Unattended,
    /// A guard with the token of the grant.
    SameToken,
    /// A guard with a token that the renewal reserves.
    NewToken,
}

/// A renewal on Redis gets no token from a counter that its client has yet to raise, as with the
/// first use of a Cluster's slot. It raises the counter for the next one.
const MAX_TOKEN_ATTEMPTS: usize = 3;

const MIN_RETRY_DELAY: Duration = Duration::from_millis(100);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(500);

/// A resumed hold learns of a revocation only when it renews, so it renews at least this often,
/// however long its TTL is.
const MAX_RENEWAL_INTERVAL: Duration = Duration::from_secs(5);

impl DetachedHold {
    pub(crate) fn new(
        session: Arc<ClientSession>,
        resource: ResourceName,
        claim: ClaimId,
    ) -> DetachedHold {
        DetachedHold {
            session,
            resource,
            claim,
        }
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
        let policy = HoldPolicy::with_ttl(ttl);
        let renewed = self.send_renewal(&policy, Renewal::Unattended).await?;
        Ok(renewed.map(|resumed| resumed.deadline))
    }

    /// Renews the hold, and returns a guard that keeps renewing it with `ttl`, at least every 5 s.
    /// Returns `None` if the claim does not hold the lock.
    ///
    /// Dropping this guard leaves the hold in the store, and [`Guard::detach`] leaves it with a
    /// full TTL. Only [`Guard::release`] releases it, like [`DetachedHold::release`]. If the store has
    /// lost the hold's token, the guard gets the lowest token, which a fenced resource rejects.
    ///
    /// # Errors
    /// The errors of [`DetachedHold::renew`], and [`ErrorKind::Config`](crate::ErrorKind::Config) if
    /// this client already has a guard for the hold.
    ///
    /// # Cancel safety
    /// The store may still execute the renewal.
    pub async fn resume(&self, ttl: Duration) -> Result<Option<Guard>, Error> {
        let policy = HoldPolicy::with_ttl(ttl);
        let Some(resumed) = self.send_renewal(&policy, Renewal::SameToken).await? else {
            return Ok(None);
        };

        let mut spec = LockSpec::new(
            self.session.driver(),
            self.resource.clone(),
            PermitRequest::MUTEX,
        );
        spec.policy.ttl = ttl;
        self.make_guard(spec, resumed).await
    }

    /// Returns a guard that continues the hold with the options of `spec`. Sends no request.
    pub(crate) async fn make_guard(
        &self,
        mut spec: LockSpec,
        resumed: ResumedHold,
    ) -> Result<Option<Guard>, Error> {
        if self.session.driver().has_claim(self.claim) {
            let message = "this client has already resumed that hold";
            return Err(Error::config(message).with_resource(&self.resource));
        }

        // With `resumed` set, the driver grants the acquire below by itself, from the lease that
        // was just renewed.
        spec.resumed = Some(resumed);
        spec.policy.longest_renewal_interval = MAX_RENEWAL_INTERVAL;
        let request = AcquireRequest {
            owner: None,
            caller: None,
            limit: WaitLimit::Once,
            set: None,
        };
        let hold = self
            .session
            .acquire(&PreparedLock::new(spec), request)
            .await?;
        Ok(hold.map(Guard::from_hold))
    }

    /// Renews the hold, and gives it a new token, which is larger than `previous` and than all that
    /// the lock has had. Returns `None` if the claim does not hold the lock.
    pub(crate) async fn renew_with_new_token(
        &self,
        policy: &HoldPolicy,
        previous: Token,
    ) -> Result<Option<ResumedHold>, Error> {
        for _ in 0..MAX_TOKEN_ATTEMPTS {
            // During a recovery, a store reserves no token, or one from a counter that is kept low.
            match self.send_renewal(policy, Renewal::NewToken).await? {
                Some(resumed) if resumed.token <= previous => {}
                renewed => return Ok(renewed),
            }
        }

        let message = "the store has no new fencing token for the ticket, as after a loss of data";
        Err(Error::unavailable(message).with_resource(&self.resource))
    }

    /// Reads the claim and renews it, which takes up to 2 s each. Returns `None` if the claim does
    /// not hold the lock.
    async fn send_renewal(
        &self,
        policy: &HoldPolicy,
        purpose: Renewal,
    ) -> Result<Option<ResumedHold>, Error> {
        let driver = self.session.driver();
        self.session.check_writable()?;
        policy.check()?;

        let (holder, capacity) = self.read_holder().await?;
        // Do not mark another client's live hold as detached: it could then be released while its
        // holder still works.
        let detached = holder.state != ClaimState::Live;

        // The lease counts from before the request is sent, so it expires here before it does in
        // the store.
        let sent_at = driver.runtime().now();
        let renewal = Operation::Renew {
            detached,
            tokens: u32::from(purpose == Renewal::NewToken),
        };
        let request = Request::new(
            self.resource.clone(),
            self.claim,
            lease_terms(policy),
            renewal,
        );
        let permits = driver.all_held_permits();
        let reply = driver
            .renew(Request {
                want: permits,
                confirmation: driver.confirmation(&self.resource, policy),
                // A caller that renews in a loop needs most of the TTL for the next round.
                detach_by: (detached && purpose == Renewal::Unattended)
                    .then(|| sent_at + policy.heartbeat_interval()),
                ..request
            })
            .await?;
        let RenewReply::Renewed(renewed) = reply else {
            return Ok(None);
        };

        let token = match purpose {
            Renewal::NewToken => renewed.block.map(|block| block.first),
            Renewal::Unattended | Renewal::SameToken => holder.token,
        };
        Ok(Some(ResumedHold {
            claim: self.claim,
            // If the store has no token, use the lowest one: see `resume`.
            token: token.or(Token::new(0, 1)).expect("1 is a valid token"),
            deadline: driver.timing().deadline(sent_at, policy.ttl),
            is_detached: detached,
            permits: capacity.and_then(|capacity| {
                PermitRequest::new(holder.permits.unwrap_or(capacity), capacity)
            }),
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
        let (released, _) = self.release_or_revoke().await?;
        Ok(released)
    }

    /// Like [`DetachedHold::release`], but also returns true if the hold was live, and so revoked.
    ///
    /// # Errors
    /// Same as [`DetachedHold::release`].
    ///
    /// # Cancel safety
    /// The store may still execute the release.
    #[doc(hidden)]
    pub async fn release_or_revoke(&self) -> Result<(Released, bool), Error> {
        let (holder, _) = self.read_holder().await?;
        let is_live = holder.state == ClaimState::Live;
        let mode = if is_live {
            ReleaseMode::Revoke
        } else {
            ReleaseMode::Own {
                keep: Duration::ZERO,
            }
        };
        Ok((self.send_release(mode).await?, is_live))
    }

    /// Revokes the hold: its holder is notified, and the next grant waits for a release.
    ///
    /// # Errors
    /// Same as [`DetachedHold::release`].
    ///
    /// # Cancel safety
    /// The store may still execute the revocation.
    #[doc(hidden)]
    pub async fn revoke(&self) -> Result<Released, Error> {
        self.send_release(ReleaseMode::Revoke).await
    }

    /// Like [`DetachedHold::revoke`], but the next grant does not wait for the holder.
    ///
    /// # Errors
    /// Same as [`DetachedHold::release`].
    ///
    /// # Cancel safety
    /// The store may still execute the revocation.
    #[doc(hidden)]
    pub async fn revoke_now(&self) -> Result<Released, Error> {
        self.send_release(ReleaseMode::RevokeNow).await
    }

    /// Returns why requests for this lock are timing out, if the cause is known.
    #[doc(hidden)]
    pub fn stall_reason(&self) -> Option<Error> {
        let cause = self
            .session
            .driver()
            .engine()
            .stall_reason(&self.resource)?;
        Some(cause.with_resource(&self.resource))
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
    pub async fn release_abandoned(&self, cooldown: Duration) -> Result<Released, Error> {
        self.send_release(ReleaseMode::Own { keep: cooldown }).await
    }

    /// Like [`DetachedHold::release_abandoned`], but retries after each error for which `retry_if`
    /// returns true. If a retry finds the hold gone, an earlier attempt counts as its release.
    ///
    /// # Errors
    /// The first error for which `retry_if` returns false.
    ///
    /// # Cancel safety
    /// Dropping the future stops the retries. The store may still execute the release.
    #[doc(hidden)]
    pub async fn release_abandoned_retrying(
        &self,
        cooldown: Duration,
        mut retry_if: impl FnMut(&Error) -> bool,
    ) -> Result<Released, Error> {
        let driver = self.session.driver();
        let _pending = driver.count_pending_release();
        let mut delay = Duration::ZERO;
        loop {
            match self.release_abandoned(cooldown).await {
                Err(error) if retry_if(&error) => {}
                // The delay is zero only in the first attempt, so this is a retry.
                Ok(Released::Gone) if !delay.is_zero() => return Ok(Released::Released),
                result => return result,
            }

            let max_delay = MAX_RETRY_DELAY.max(driver.release_retry_interval());
            delay = (delay * 2).clamp(MIN_RETRY_DELAY, max_delay);

            // The caller's runtime may have no timers, so the driver's thread sleeps.
            let runtime = driver.runtime().clone();
            let sleep = |_| async move {
                runtime.sleep(delay).await;
                Ok(())
            };
            // The timeout of this call only has to exceed the sleep.
            let _ = driver
                .call(delay + driver.engine().by_claim_timeout(), sleep)
                .await;
        }
    }

    /// Reads the claim, and the lock's number of permits. A claim that is missing counts as detached,
    /// so the caller sends a plain renewal or release, whose reply says whether the claim holds.
    async fn read_holder(&self) -> Result<(ClaimInfo, Option<u32>), Error> {
        let missing = ClaimInfo {
            state: ClaimState::Detached,
            ..ClaimInfo::default()
        };
        let lock = self.read_lock().await?;
        let capacity = lock.permits;
        Ok((self.holder_in(lock).unwrap_or(missing), capacity))
    }

    /// Reads the claim from the store. Returns `None` if it is not among the lock's holders.
    ///
    /// # Errors
    /// Same as [`Client::inspect`](crate::Client::inspect).
    ///
    /// # Cancel safety
    /// This method is cancel safe.
    #[doc(hidden)]
    pub async fn inspect(&self) -> Result<Option<ClaimInfo>, Error> {
        Ok(self.holder_in(self.read_lock().await?))
    }

    async fn read_lock(&self) -> Result<Inspection, Error> {
        let inspection = self.session.driver().inspect(&self.resource).await;
        inspection.map_err(|error| error.with_resource(&self.resource))
    }

    fn holder_in(&self, lock: Inspection) -> Option<ClaimInfo> {
        let mut holders = lock.holders.into_iter();
        holders.rfind(|holder| holder.claim == Some(self.claim))
    }

    pub(crate) async fn send_release(&self, mode: ReleaseMode) -> Result<Released, Error> {
        self.session.check_writable()?;
        let driver = self.session.driver();

        // Every request carries lease terms, but a release does not use them.
        let terms = lease_terms(&HoldPolicy::default());
        let request = Request::new(
            self.resource.clone(),
            self.claim,
            terms,
            Operation::Release(mode),
        );

        driver.wake(Some(&self.resource)).await?;
        let reply = driver.call(driver.engine().by_claim_timeout(), |deadline| {
            driver.replies().release(
                &**driver.engine(),
                Request {
                    deadline,
                    ..request
                },
            )
        });
        reply
            .await
            .map(reply_to_released)
            .map_err(|error| error.with_resource(&self.resource))
    }
}
