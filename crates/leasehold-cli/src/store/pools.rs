//! Finds the members of a pool for a command that was given only the pool's name.
//!
//! A store does not know which locks form a pool, so any lock `NAME:…` may be a member.

use leasehold::{ClaimId, Client, Error, ErrorKind, Inspection};
use std::time::Duration;
use tokio::time::timeout;

/// The listing only completes an answer, so it must not take long.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);

/// What a listing shows under the name of a pool.
#[derive(Debug, Default)]
pub struct PoolState {
    /// Its waiters, if it has any.
    pub queue: Option<Inspection>,
    /// Its members that are taken.
    pub members: Vec<Inspection>,
}

impl PoolState {
    /// Finds nothing if the listing fails or is slow.
    pub async fn read(client: &Client, name: &str) -> PoolState {
        let listed = timeout(LIST_TIMEOUT, client.list()).await;
        PoolState::from_listing(listed.into_iter().flatten().flatten(), name)
    }

    fn from_listing(locks: impl IntoIterator<Item = Inspection>, name: &str) -> PoolState {
        let mut state = PoolState::default();
        for lock in locks {
            if lock.resource.as_str() == name && lock.pool_size.is_some() {
                state.queue = Some(lock);
            } else if is_member(lock.resource.as_str(), name) && !lock.holders.is_empty() {
                state.members.push(lock);
            }
        }
        state
    }
}

/// True if `lock` has the name of a member of `pool`.
pub fn is_member(lock: &str, pool: &str) -> bool {
    lock.strip_prefix(pool)
        .is_some_and(|rest| rest.starts_with(':'))
}

/// Returns the full name of the member of `pool` that `claim` holds.
///
/// # Errors
/// The store is unavailable, so that the claim may well hold one.
pub async fn find_member(
    client: &Client,
    pool: &str,
    claim: ClaimId,
) -> Result<Option<String>, Error> {
    let locks = match client.list().await {
        Err(error) if error.kind() == ErrorKind::Unavailable => return Err(error),
        // This user may be allowed to lock, but not to list.
        listed => listed.unwrap_or_default(),
    };

    let is_held = |lock: &&Inspection| lock.holders.iter().any(|one| one.claim == Some(claim));
    let members = PoolState::from_listing(locks, pool).members;
    Ok(members
        .iter()
        .find(is_held)
        .map(|lock| lock.resource.to_string()))
}
