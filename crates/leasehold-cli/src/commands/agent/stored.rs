//! Releases detached locks. Their lease may last a day, so a release must not give up early.

use crate::os::now;
use futures_util::future::join_all;
use leasehold::{Claimed, Client, Error, ErrorKind, Guard, HoldPolicy, Instant};

/// The locks of a hold that is or was detached, by their claim ids.
pub struct StoredLocks {
    claims: Vec<Claimed>,
    cools_until: Instant,
}

impl StoredLocks {
    /// Also forbids handing the claim ids off to another hold, which a late release would harm.
    ///
    /// # Errors
    /// See [`Client::claimed`].
    pub fn new(client: &Client, guards: &[Guard], cools_until: Instant) -> Result<Self, Error> {
        guards.iter().for_each(Guard::forbid_hand_off);
        let claims = guards.iter().map(|guard| client.claimed(guard.resource(), guard.claim()));
        Ok(StoredLocks { claims: claims.collect::<Result<_, _>>()?, cools_until })
    }

    /// Returns the claims, in the order of the guards.
    pub fn claims(&self) -> &[Claimed] {
        &self.claims
    }

    /// Releases the locks. While the store is unavailable and `may_retry` returns true, retries
    /// until even the longest possible lease has expired.
    pub async fn release(&self, is_wanted: impl Fn() -> bool) {
        let (keep, end) = (self.cools_until.since(now()), now() + HoldPolicy::MAX_TTL);
        let retry_if =
            |error: &Error| error.kind() == ErrorKind::Unavailable && now() < end && is_wanted();
        join_all(self.claims.iter().map(|it| it.release_abandoned_retrying(keep, retry_if))).await;
    }
}
