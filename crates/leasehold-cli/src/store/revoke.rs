//! Force-releases a lock, for `release --force` and the dashboard.

use super::notices;
use futures_util::future::join;
use leasehold::internal::Notice;
use leasehold::{ClaimId, ClaimInfo, ClaimState, Client, Error, Released};

/// The result of revoking a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RevokeOutcome {
    /// How many claims held it.
    pub holds: usize,
    /// True if another program's key holds it, which stays as it is.
    pub is_foreign: bool,
    /// True if the lock was only in a `--min-hold` cooldown.
    pub was_in_cooldown: bool,
}

/// The result of revoking some holders of a lock.
#[derive(Clone, Debug)]
pub struct Revocation {
    /// The summary.
    pub outcome: RevokeOutcome,
    /// The revoked holders, as they were before.
    pub revoked: Vec<ClaimInfo>,
    /// How many holders were not selected, and keep the lock.
    pub kept: usize,
}

/// Explains why another program's key is not revoked.
pub const FOREIGN_KEY_MESSAGE: &str = "another program's key holds it, and leasehold changes only its own; delete that key in the store, if nothing works under it";

/// Revokes the lock `name` from its holders. With `immediately`, others may acquire it at once.
///
/// # Errors
/// Errors of [`Client::revoke`].
pub async fn revoke(
    client: &Client,
    name: &str,
    immediately: bool,
) -> Result<RevokeOutcome, Error> {
    let holds = revoke_holds(client, name, immediately).await?;

    // A revocation skips the key of another program, so find out whether that is why it did
    // nothing.
    let is_foreign = holds == 0
        && client
            .inspect(name)
            .await?
            .holders
            .iter()
            .any(|holder| holder.foreign.is_some());
    // A `--min-hold` cooldown counts as a hold, but has no holder that could release it. So cancel
    // it. `reopen` changes nothing in any other state.
    let was_in_cooldown = !immediately && holds > 0 && client.reopen(name).await?;

    Ok(RevokeOutcome {
        holds,
        is_foreign,
        was_in_cooldown,
    })
}

/// Calls [`Client::revoke`], and posts a notice for each revoked hold. Without it, a holder that
/// releases before a monitor's next poll would look like an ordinary release.
///
/// # Errors
/// Errors of [`Client::revoke`].
pub async fn revoke_holds(client: &Client, name: &str, immediately: bool) -> Result<usize, Error> {
    let (before, holds) = join(client.inspect(name), client.revoke(name, immediately)).await;
    let holders = before.map(|lock| lock.holders).unwrap_or_default();
    let holds = holds?;

    if holds > 0 {
        post_notices(client, &holders).await;
    }
    Ok(holds)
}

/// Like [`revoke`], but only for the claims that `is_selected` accepts. Each request names its
/// claim, so it cannot affect a client that acquires the lock in the meantime.
///
/// # Errors
/// Errors of [`Client::revoke`].
pub async fn revoke_selected(
    client: &Client,
    name: &str,
    immediately: bool,
    is_selected: impl Fn(ClaimId) -> bool,
) -> Result<Revocation, Error> {
    let holders = client.inspect(name).await?.holders;
    let has_foreign = holders.iter().any(|holder| holder.foreign.is_some());

    let mut revoked = Vec::new();
    let mut kept = 0;
    let mut was_in_cooldown = false;
    for holder in holders {
        let Some(claim) = holder.claim.filter(|claim| is_selected(*claim)) else {
            kept += 1;
            continue;
        };

        let hold = client.detached_hold(name, claim)?;
        let released = if immediately {
            hold.revoke_now().await?
        } else {
            hold.revoke().await?
        };
        if released != Released::Released {
            continue;
        }

        // As in `Client::reopen`, a cooldown that outlasts a revocation is one of `--min-hold`,
        // and has no holder that could release it.
        if !immediately
            && is_cooldown(&holder)
            && hold.inspect().await?.as_ref().is_some_and(is_cooldown)
        {
            hold.revoke_now().await?;
            was_in_cooldown = true;
        }
        revoked.push(holder);
    }

    post_notices(client, &revoked).await;
    let outcome = RevokeOutcome {
        holds: revoked.len(),
        is_foreign: has_foreign && revoked.is_empty(),
        was_in_cooldown,
    };
    Ok(Revocation {
        outcome,
        revoked,
        kept,
    })
}

async fn post_notices(client: &Client, revoked: &[ClaimInfo]) {
    let active = revoked.iter().filter(|holder| !is_cooldown(holder));
    let claims = active.filter_map(|holder| holder.claim);
    notices::post(client, claims.map(Notice::Revoked).collect()).await;
}

fn is_cooldown(holder: &ClaimInfo) -> bool {
    holder.state == ClaimState::Cooldown
}

/// Describes the result, unless the key is foreign. Scripts parse these words: do not change them.
pub fn revoked_text(outcome: RevokeOutcome, immediately: bool) -> &'static str {
    match outcome {
        RevokeOutcome { holds: 0, .. } => "nobody holds it",
        RevokeOutcome {
            was_in_cooldown: true,
            ..
        } => "revoked; --min-hold had closed it, and others may hold it now",
        _ if immediately => "revoked; others may hold it now",
        _ => "revoked; free when its holder lets go, or its lease ends",
    }
}
