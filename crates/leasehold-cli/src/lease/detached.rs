//! Resumes a detached hold from `leasehold acquire` while a command runs, then leaves it held.
//!
//! A store does not record a hold's TTL. So `acquire` writes its options into the program name of
//! its client, and the `recorded_` functions read them back.

use super::nested::{self, OuterRun};
use super::set::{Lease, LeaseSource};
use super::steps;
use crate::args::options::DEFAULT_TTL;
use crate::output::exit;
use crate::output::fault::Fault;
use crate::output::released::NOT_HELD_REASON;
use leasehold::{ClaimId, ClaimInfo, ClaimState, Client, Inspection};
use std::time::Duration;

/// The prefix of the program name that the store records for a detached hold. `--shared` or
/// `--permits` follow, then `--ttl`: `renew` and `run --claim` read them back.
pub const PROGRAM_PREFIX: &str = "leasehold acquire ";

/// A lock that another process acquired, and that this run renews.
#[derive(Debug)]
pub struct Resumption<'a> {
    /// The lock's name.
    pub name: &'a str,
    /// The claim that must hold it.
    pub claim: ClaimId,
    /// The TTL of each renewal; `None` for the TTL of the `acquire`.
    pub ttl: Option<Duration>,
    /// Set if the lock is not detached, but held by an outer run with `--on-lost warn`. That run
    /// terminates nothing, so this one must watch the lease itself.
    pub outer: Option<OuterRun>,
}

impl Resumption<'_> {
    /// Renews the lock, and keeps renewing it.
    ///
    /// # Errors
    /// [`exit::LOST`] if the claim does not hold the lock, bad usage if it is not from `acquire`,
    /// and errors of the store.
    pub async fn resume(self, client: &Client) -> Result<Lease, Fault> {
        let Resumption {
            name,
            claim,
            ttl,
            outer,
        } = self;

        if outer.is_none() {
            steps::announce(client, claim).await;
        }

        let inspection = client.inspect(name).await?;
        let holder = latest_hold(&inspection, claim);

        // A live hold with a known client belongs to another `leasehold run`. That run could
        // release the lock while our command still runs, unless it is an outer run, which waits for
        // us.
        let is_running = |holder: &ClaimInfo| {
            holder.state == ClaimState::Live
                && holder.client_info().is_some()
                && !nested::is_outer_claim(claim)
        };
        if holder.is_some_and(is_running) {
            let reason = "is held by an active `leasehold run`; --claim takes a lock from `leasehold acquire`";
            return Err(Fault::usage(format!("{name} {reason}")));
        }

        let ttl = ttl.unwrap_or_else(|| recorded_ttl(holder));
        let Some(guard) = client.detached_hold(name, claim)?.resume(ttl).await? else {
            let message =
                format!("this claim does not hold {name}: the name is wrong, {NOT_HELD_REASON}");
            return Err(Fault {
                code: exit::LOST,
                message,
            });
        };

        Ok(Lease {
            name: name.into(),
            claim: claim.to_string(),
            token: holder
                .and_then(|holder| holder.token)
                .map_or(0, |token| token.as_u64()),
            ttl,
            partial_permits: outer.as_ref().map_or_else(
                || recorded_permits(holder),
                |outer| outer.held.partial_permits(),
            ),
            deadline: guard.deadline(),
            source: LeaseSource::Resumed(guard, outer),
        })
    }
}

/// Returns the latest hold of a claim. An earlier one may still be in its `lock_delay`.
pub fn latest_hold(lock: &Inspection, claim: ClaimId) -> Option<&ClaimInfo> {
    lock.holders
        .iter()
        .rfind(|holder| holder.claim == Some(claim))
}

/// Returns the TTL that `acquire` was given for this hold, or the default if it is unknown.
pub fn recorded_ttl(holder: Option<&ClaimInfo>) -> Duration {
    let ttl = recorded_options(holder).and_then(|(_, ttl)| humantime::parse_duration(ttl).ok());
    ttl.unwrap_or(DEFAULT_TTL)
}

/// Returns the number of permits held; `None` for an exclusive hold.
fn recorded_permits(holder: Option<&ClaimInfo>) -> Option<u32> {
    let (share, _) = recorded_options(holder)?;
    (!share.is_empty()).then(|| holder.and_then(|holder| holder.permits).unwrap_or(1))
}

/// Returns the text before `--ttl`, and the TTL.
fn recorded_options(holder: Option<&ClaimInfo>) -> Option<(&str, &str)> {
    holder?
        .client_info()?
        .program
        .strip_prefix(PROGRAM_PREFIX)?
        .split_once("--ttl ")
}
