//! Keeps `leasehold release --claim` from freeing a lock under a running *step*: a `run --claim`.
//!
//! Each step holds or waits for the mutex that a ticket's worker would hold. Steps may run side by
//! side, so none waits for that mutex before it starts. A release queues behind all of them.

use super::nested;
use crate::os::spawn_local;
use leasehold::{ClaimId, Client, DetachedHold, Error, Lock, Released};
use std::future::pending;
use std::time::Duration;

/// How long a step that was killed delays a release.
const STEP_TTL: Duration = Duration::from_secs(10);

fn step_mutex(client: &Client, claim: ClaimId) -> Result<Lock, Error> {
    Ok(client.ticket_mutex(claim)?.ttl(STEP_TTL))
}

/// Shows that a step runs under `claim`, until the client shuts down. The step also runs if the
/// store rejects this, as an ACL may.
pub async fn announce(client: &Client, claim: ClaimId) {
    let Ok(mutex) = step_mutex(client, claim) else {
        return;
    };
    let guard = mutex.try_acquire().await.ok().flatten();

    spawn_local(async move {
        let _guard = match guard {
            Some(guard) => Some(guard),
            None => mutex.acquire().await.ok(),
        };
        pending::<()>().await;
    });
}

/// True if a step runs under `claim`. One that releases its own lock does not count.
pub async fn is_running(client: &Client, claim: ClaimId) -> bool {
    !nested::is_below_run_of(claim) && client.has_worker(claim).await.unwrap_or(false)
}

/// Notifies the running steps of their loss, and releases the lock once they have stopped.
///
/// # Errors
/// Errors of the store.
pub async fn stop_and_release(
    client: &Client,
    hold: &DetachedHold,
    claim: ClaimId,
) -> Result<Released, Error> {
    let revoked = hold.revoke().await?;
    if revoked != Released::Released {
        return Ok(revoked);
    }

    let _guard = step_mutex(client, claim)?.acquire().await?;
    // A ticket's worker releases the lock itself, and the lease may have expired meanwhile.
    hold.release_abandoned(Duration::ZERO).await?;
    Ok(Released::Released)
}
