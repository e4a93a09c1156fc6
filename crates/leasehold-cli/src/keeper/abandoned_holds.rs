//! Releases the locks of a `leasehold` process that was killed.
//!
//! Two helper processes of `leasehold run` call this: the keeper, once the command's processes are
//! gone, and the *standby*, if the run died before its command started. Neither has the guards, so
//! they connect anew and release by claim ID.

use super::messages::HeldLock;
use crate::os::{new_runtime, now};
use crate::output::released::cooldown_warning;
use crate::output::stderr::print_message;
use crate::store::client::disconnect;
use crate::store::{Store, notices};
use leasehold::internal::Notice;
use leasehold::{Client, Error, ErrorKind, Instant, Released};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Applies to each lock. If the release fails, the lease expires.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// After this many, the store counts as down and the remaining locks are left to expire.
const MAX_TIMEOUTS_IN_A_ROW: u32 = 3;

/// Releases the locks by their claims. The `--min-hold` cooldown applies only if the job `is_done`,
/// so that another host can run an unfinished job. A release that starts a cooldown is retried
/// until `deadline`, when the leases expire.
pub fn release(holds: &[HeldLock], is_done: bool, deadline: Instant) {
    let (Some(first), Ok(runtime)) = (holds.first(), new_runtime()) else {
        return;
    };

    let cooldown_end = Instant::from_nanos(if is_done { first.cooldown_end_ns } else { 0 });
    let starts_cooldown = now() < cooldown_end;
    // After a failed release the lease just expires, which loses nothing but a cooldown. So only a
    // release with a `--min-hold` cooldown is worth waiting through an outage.
    let retry_until = if starts_cooldown { deadline } else { now() };

    let are_released = runtime.block_on(async {
        let Some(client) = connect(&first.store, retry_until).await else {
            return false;
        };

        let are_released = release_all(&client, holds, cooldown_end, retry_until).await;
        // Tell monitors that the holder of an unfinished job crashed, unless the store is down.
        // They would otherwise see an ordinary release.
        if let (false, Some(_)) = (is_done, are_released) {
            let claims = holds.iter().filter_map(|hold| hold.claim.parse().ok());
            notices::post(&client, claims.map(Notice::Abandoned).collect()).await;
        }

        disconnect(client).await;
        are_released == Some(true)
    });

    if starts_cooldown && !are_released {
        print_message(format_args!("warning: {}", cooldown_warning(&first.name)));
    }
    runtime.shutdown_background();
}

async fn connect(store: &Store, retry_until: Instant) -> Option<Client> {
    loop {
        match store.connect(None).await {
            Err(error) if is_outage(&error) && now() < retry_until => sleep(RETRY_INTERVAL).await,
            connected => return connected.ok(),
        }
    }
}

/// Returns whether all claims still held their locks; `None` if the store stopped responding.
async fn release_all(
    client: &Client,
    holds: &[HeldLock],
    cooldown_end: Instant,
    retry_until: Instant,
) -> Option<bool> {
    let mut are_released = true;
    let mut timeouts = 0;

    for hold in holds {
        // The holder did not release the lock itself, so `--lock-delay` applies too.
        let cooldown = cooldown_end
            .since(now())
            .max(Duration::from_millis(hold.delay_ms));
        let limit = RELEASE_TIMEOUT.max(retry_until.since(now()));
        let released = timeout(limit, release_claim(client, hold, cooldown)).await;

        are_released &= released == Ok(Some(Released::Released));
        timeouts = if released.is_err() { timeouts + 1 } else { 0 };
        if timeouts == MAX_TIMEOUTS_IN_A_ROW {
            break;
        }
    }

    (timeouts == 0).then_some(are_released)
}

async fn release_claim(client: &Client, hold: &HeldLock, cooldown: Duration) -> Option<Released> {
    let claimed = client
        .detached_hold(&hold.name, hold.claim.parse().ok()?)
        .ok()?;
    claimed
        .release_abandoned_retrying(cooldown, is_outage)
        .await
        .ok()
}

fn is_outage(error: &Error) -> bool {
    error.kind() == ErrorKind::Unavailable
}
