//! The release of a lock whose `leasehold` was killed.

use super::messages::HeldLock;
use crate::os::{now, runtime};
use crate::output::fault::Fault;
use leasehold::Instant;
use std::time::Duration;
use tokio::time::timeout;

/// How long the release may take. If it fails, the lease ends by itself.
const LIMIT: Duration = Duration::from_secs(2);

/// Releases the lock by its claim, as `leasehold` would have done. Unless the job `is_done`,
/// `--min-hold` does not keep others out: another host shall run it.
pub fn release(hold: &HeldLock, is_done: bool) {
    let closed = Instant::from_nanos(if is_done { hold.closed_until_ns } else { 0 });
    if let Ok(runtime) = runtime() {
        let _ = runtime.block_on(async { timeout(LIMIT, release_claim(hold, closed)).await });
        runtime.shutdown_background();
    }
}

async fn release_claim(hold: &HeldLock, closed: Instant) -> Result<(), Fault> {
    let claim = hold.claim.parse().map_err(|_| Fault::usage("no claim"))?;
    let client = hold.store.connect(None).await?;
    let keep = closed.since(now()).max(Duration::from_millis(hold.delay_ms));
    client.claimed(&hold.name, claim)?.release_abandoned(keep).await?;
    client.shutdown().await;
    Ok(())
}
