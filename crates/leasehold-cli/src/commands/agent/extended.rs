//! Renews and releases locks whose client has extended their expiry beyond the agent's lease.
//!
//! The lock for redis-py waits with a short TTL, and extends its key once the application has it.
//! That key survives an outage in which the agent's lease expires. The guard then neither renews it
//! nor retries its release for long enough, so this module does both.

use crate::os::{now, spawn_local};
use futures_util::future::join_all;
use leasehold::{Client, DetachedHold, Guard};
use std::rc::Rc;
use std::time::Duration;
use tokio::task::AbortHandle;
use tokio::time::sleep;

const RENEWAL_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The extended locks of one hold. They are renewed until this is dropped.
pub struct ExtendedLocks {
    claims: Rc<[DetachedHold]>,
    ttl: Duration,
    renewals: AbortHandle,
}

impl ExtendedLocks {
    /// Starts to renew the locks of `guards` at each third of `ttl`.
    pub fn new(client: &Client, guards: &[Guard], ttl: Duration) -> ExtendedLocks {
        // A late release names these claim ids, so no later hold may get them by a hand-off.
        guards.iter().for_each(Guard::forbid_hand_off);
        let claims: Rc<[DetachedHold]> = guards
            .iter()
            .map(|guard| client.hold_of(guard.resource(), guard.claim()))
            .collect();

        let renewed = Rc::clone(&claims);
        let task = spawn_local(async move {
            join_all(renewed.iter().map(|claim| keep_renewing(claim, ttl))).await;
        });

        ExtendedLocks {
            claims,
            ttl,
            renewals: task.abort_handle(),
        }
    }

    /// Returns how long the store keeps the locks without a renewal.
    pub fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Releases the locks, and retries for as long as the store may have them.
    pub async fn release(self, cooldown: Duration) {
        self.renewals.abort();
        let deadline = now() + self.ttl;

        let releases = self
            .claims
            .iter()
            .map(|claim| claim.release_abandoned_retrying(cooldown, |_| now() < deadline));
        join_all(releases).await;
    }
}

impl Drop for ExtendedLocks {
    fn drop(&mut self) {
        self.renewals.abort();
    }
}

/// Returns once the claim no longer holds its lock.
async fn keep_renewing(claim: &DetachedHold, ttl: Duration) {
    let interval = ttl / 3;
    sleep(interval).await;

    loop {
        // Boxed, because every extended hold has this task, and few last until a renewal.
        match Box::pin(claim.renew(ttl)).await {
            Ok(Some(_)) => sleep(interval).await,
            Ok(None) => return,
            Err(_) => sleep(RENEWAL_RETRY_DELAY).await,
        }
    }
}
