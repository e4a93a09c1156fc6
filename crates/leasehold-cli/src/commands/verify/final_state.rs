//! Checks that every lock is free after the load, and clears the claims of killed workers.

use super::history::FinalState;
use super::plan::Plan;
use crate::os;
use crate::output::view::holder_text;
use futures_util::{StreamExt, TryStreamExt, stream};
use leasehold::{Client, Error};
use std::time::Duration;
use tokio::time::sleep;

const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Checks the locks with numbers below `count`, and stops at the first that is not free.
pub async fn check(plan: &Plan, client: &Client, count: u64) -> FinalState {
    stream::iter(0..count)
        .map(Ok)
        .try_for_each_concurrent(plan.load.tasks as usize, |number| {
            check_lock(plan, client, number)
        })
        .await
        .err()
        .unwrap_or(FinalState::Free)
}

async fn check_lock(plan: &Plan, client: &Client, number: u64) -> Result<(), FinalState> {
    let retry_until = os::now() + plan.recovery_timeout();
    loop {
        match find_holder(plan, client, number).await {
            Ok(None) => return Ok(()),
            Ok(Some(holder)) => {
                let name = plan.name(number);
                return Err(FinalState::Taken { name, holder });
            }
            Err(error) if os::now() > retry_until => {
                return Err(FinalState::Unknown(format!("{error:?}")));
            }
            Err(_) => sleep(RETRY_DELAY).await,
        }
    }
}

/// Describes the holder of a lock that does not become free.
async fn find_holder(plan: &Plan, client: &Client, number: u64) -> Result<Option<String>, Error> {
    let name = plan.name(number);
    let inspection = client.inspect(&name).await?;
    if inspection.holders.is_empty() && inspection.waiters.is_empty() {
        return Ok(None);
    }

    // The claims may be those of a killed worker, which some stores expire only while a client
    // waits. So wait for the lock, and do so twice, since an outage may use up the first wait.
    let lock = plan.exclusive_lock(client, number)?;
    for _ in 0..2 {
        if let Some(guard) = lock.acquire_timeout(plan.recovery_timeout()).await? {
            guard.release().await?;
            return Ok(None);
        }
    }

    Ok(Some(holder_text(&client.inspect(&name).await?)))
}
