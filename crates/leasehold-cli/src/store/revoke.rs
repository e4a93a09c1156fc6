//! Force-releases a lock, for `release --force` and the dashboard.

use super::notices;
use futures_util::future::join;
use leasehold::{ClaimState, Client, Error, Notice};

/// The result of revoking a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Revoked {
    /// How many claims held it.
    pub holds: usize,
    /// True if another program's key holds it, which stays as it is.
    pub is_foreign: bool,
    /// True if the lock was only in a `--min-hold` cooldown.
    pub was_closed: bool,
}

/// Explains why another program's key is not revoked.
pub const FOREIGN: &str = "another program's key holds it, and leasehold changes only its own; delete that key in the store, if nothing works under it";

/// Revokes the lock `name` from its holders. With `immediately`, others may acquire it at once.
///
/// # Errors
/// Errors of [`Client::revoke`].
pub async fn revoke(client: &Client, name: &str, now: bool) -> Result<Revoked, Error> {
    let holds = revoke_holds(client, name, now).await?;
    let is_foreign = holds == 0
        && client.inspect(name).await?.holders.iter().any(|holder| holder.foreign.is_some());
    let was_closed = !now && holds > 0 && client.reopen(name).await?;
    Ok(Revoked { holds, is_foreign, was_closed })
}

/// Calls [`Client::revoke`], and posts a notice: the holder may release before any monitor has seen
/// the revocation.
///
/// # Errors
/// Errors of [`Client::revoke`].
pub async fn revoke_holds(client: &Client, name: &str, now: bool) -> Result<usize, Error> {
    let (before, holds) = join(client.inspect(name), client.revoke(name, now)).await;
    let (holders, holds) = (before.map(|lock| lock.holders).unwrap_or_default(), holds?);
    let at_work = holders.iter().filter(|holder| holds > 0 && holder.state != ClaimState::Cooldown);
    let claims = at_work.filter_map(|holder| holder.claim);
    notices::post(client, claims.map(Notice::Revoked).collect()).await;
    Ok(holds)
}

/// Describes the result in a sentence, unless the key is foreign.
pub fn revoked_text(revoked: Revoked, now: bool) -> &'static str {
    match revoked {
        Revoked { holds: 0, .. } => "nobody holds it",
        Revoked { was_closed: true, .. } => {
            "revoked; the --min-hold cooldown is cancelled, and others may hold it now"
        }
        _ if now => "revoked; others may hold it now",
        _ => "revoked; free when its holder releases it, or its lease expires",
    }
}
