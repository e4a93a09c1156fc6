//! Releases detached locks. Their lease may last a day, so a release must not give up early.

use crate::os::now;
use futures_util::future::join_all;
use leasehold::{Client, DetachedHold, Error, ErrorKind, Guard, HoldPolicy, Instant};

/// The locks of a hold that is or was detached, by their claim ids.
pub struct DetachedLocks {
    claims: Vec<DetachedHold>,
    min_hold_end: Instant,
}

impl DetachedLocks {
    /// Also forbids handing the claim ids off to another hold, which a late release would harm.
    ///
    /// # Errors
    /// See [`Client::detached_hold`].
    pub fn new(client: &Client, guards: &[Guard], min_hold_end: Instant) -> Result<Self, Error> {
        guards.iter().for_each(Guard::forbid_hand_off);
        let claims =
            guards.iter().map(|guard| client.detached_hold(guard.resource(), guard.claim()));
        Ok(DetachedLocks { claims: claims.collect::<Result<_, _>>()?, min_hold_end })
    }

    /// Returns the claims, in the order of the guards.
    pub fn claims(&self) -> &[DetachedHold] {
        &self.claims
    }

    /// Releases the locks. While the store is unavailable and `may_retry` returns true, retries
    /// until even the longest possible lease has expired.
    pub async fn release(&self, may_retry: impl Fn() -> bool) {
        let (cooldown, deadline) = (self.min_hold_end.since(now()), now() + HoldPolicy::MAX_TTL);
        let retry_if = |error: &Error| {
            error.kind() == ErrorKind::Unavailable && now() < deadline && may_retry()
        };
        join_all(self.claims.iter().map(|c| c.release_abandoned_retrying(cooldown, retry_if)))
            .await;
    }
}
