//! The release of a lock whose `leasehold` was killed.

use super::messages::HeldLock;
use crate::os::{now, runtime};
use crate::output::fault::Fault;
use crate::store::client::disconnect;
use crate::store::notices;
use leasehold::{Client, Error, ErrorKind, Instant, Notice};
use std::time::Duration;
use tokio::time::timeout;

/// How long the release of one lock may take. If it fails, the lease ends by itself.
const LIMIT: Duration = Duration::from_secs(2);

/// After so many timeouts in a row, the store counts as down and the other locks are left to expire.
const MOST_TIMEOUTS: u32 = 3;

/// Releases the locks by their claims, with one client, as `leasehold` would have done. Unless the
/// job `is_done`, `--min-hold` does not keep others out: another host shall run it.
pub fn release(holds: &[HeldLock], is_done: bool) {
    let Ok(runtime) = runtime() else { return };
    runtime.block_on(async {
        let (mut client, mut timeouts) = (None, 0);
        for hold in holds {
            let released = timeout(LIMIT, release_claim(&mut client, hold, is_done)).await;
            timeouts = if released.is_err() { timeouts + 1 } else { 0 };
            if timeouts == MOST_TIMEOUTS {
                break;
            }
        }
        if let Some(client) = client {
            if !is_done && timeouts == 0 {
                let claims = holds.iter().filter_map(|hold| hold.claim.parse().ok());
                notices::post(&client, claims.map(Notice::Abandoned).collect()).await;
            }
            disconnect(client).await;
        }
    });
    runtime.shutdown_background();
}

async fn release_claim(
    client: &mut Option<Client>,
    hold: &HeldLock,
    is_done: bool,
) -> Result<(), Fault> {
    let claim = hold.claim.parse().map_err(|_| Fault::usage("no claim"))?;
    let client = match client {
        Some(client) => client,
        None => client.insert(hold.store.connect(None).await?),
    };
    let closed = Instant::from_nanos(if is_done { hold.closed_until_ns } else { 0 });
    let keep = closed.since(now()).max(Duration::from_millis(hold.delay_ms));
    let is_outage = |error: &Error| error.kind() == ErrorKind::Unavailable;
    client.claimed(&hold.name, claim)?.release_abandoned_retrying(keep, is_outage).await?;
    Ok(())
}
