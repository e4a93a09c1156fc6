//! Releases detached locks. Their lease may last a day, so a release must not give up early.

use crate::os::now;
use futures_util::future::join_all;
use leasehold::{Client, DetachedHold, Error, ErrorKind, Guard, HoldPolicy, Instant, Released};

/// The locks of a hold that is or was detached, by their claim ids.
pub struct DetachedLocks {
    claims: Vec<DetachedHold>,
    /// A release before this instant leaves the locks in cooldown until then.
    min_hold_end: Instant,
}

impl DetachedLocks {
    /// Also forbids hand-offs of these guards. A hand-off would give a claim id to another hold of
    /// this process, and a late release by that id would then end the wrong hold.
    pub fn new(client: &Client, guards: &[Guard], min_hold_end: Instant) -> DetachedLocks {
        guards.iter().for_each(Guard::forbid_hand_off);

        let claims = guards
            .iter()
            .map(|guard| client.hold_of(guard.resource(), guard.claim()));
        DetachedLocks::from_claims(claims.collect(), min_hold_end)
    }

    /// Creates the locks from their claims, such as those that a dead agent held.
    pub fn from_claims(claims: Vec<DetachedHold>, min_hold_end: Instant) -> DetachedLocks {
        DetachedLocks {
            claims,
            min_hold_end,
        }
    }

    /// Returns the claims, in the order of the guards.
    pub fn claims(&self) -> &[DetachedHold] {
        &self.claims
    }

    /// Tries once to release the locks. Returns false if the store had lost one of them.
    ///
    /// # Errors
    /// A store error. The other locks are still released.
    pub async fn release_once(&self) -> Result<bool, Error> {
        let cooldown = self.min_hold_end.since(now());
        let results = join_all(
            self.claims
                .iter()
                .map(|claim| claim.release_abandoned(cooldown)),
        )
        .await;

        results.into_iter().try_fold(true, |all_ok, released| {
            Ok(released? == Released::Released && all_ok)
        })
    }

    /// Releases the locks. While the store is unavailable and `may_retry` returns true, retries
    /// until even the longest possible lease has expired.
    pub async fn release(&self, may_retry: impl Fn() -> bool) {
        let cooldown = self.min_hold_end.since(now());
        let deadline = now() + HoldPolicy::MAX_TTL;
        let retry_if = |error: &Error| {
            error.kind() == ErrorKind::Unavailable && now() < deadline && may_retry()
        };

        join_all(
            self.claims
                .iter()
                .map(|c| c.release_abandoned_retrying(cooldown, retry_if)),
        )
        .await;
    }
}
