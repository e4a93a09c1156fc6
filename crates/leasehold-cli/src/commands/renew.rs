//! `leasehold renew`: extends the lease of a lock from `leasehold acquire`.

use crate::args::{Renew, parse_claim};
use crate::lease::detached::{latest_hold, recorded_ttl};
use crate::output::exit::{self, Code};
use crate::output::fault::Fault;
use crate::output::released::NOT_HELD_REASON;
use crate::output::stdout::print_as;
use crate::output::view::millis;
use crate::store::client::with_client;
use crate::store::pools::find_member;
use leasehold::internal::text::format_duration;
use leasehold::{ClaimId, Client, Error};
use serde::Serialize;
use std::time::Duration;

#[derive(Debug, Serialize)]
struct RenewOutput {
    name: String,
    claim: String,
    answer: &'static str,
    lease_left_ms: Option<u64>,
}

/// Renews the lease, and prints the time left on it.
pub fn renew(args: Renew) -> Result<Code, Fault> {
    let claim = parse_claim(&args.claim)?;
    let remaining = with_client(&args.store.to_options(), async |client| {
        extend(client, &args, claim).await
    })?;

    let (status, text) = match remaining {
        Some(remaining) => (
            "renewed",
            format!("renewed for {}\n", format_duration(remaining)),
        ),
        None => ("lost", format!("lost ({NOT_HELD_REASON})\n")),
    };
    let lease_left_ms = remaining.map(millis);
    let output = RenewOutput {
        name: args.name,
        claim: args.claim,
        answer: status,
        lease_left_ms,
    };
    print_as(args.json, &output, &text)?;

    Ok(if remaining.is_some() {
        exit::OK
    } else {
        exit::LOST
    })
}

/// Renews the lease. Returns the time left on it, or `None` if the claim does not hold the lock.
async fn extend(client: &Client, args: &Renew, claim: ClaimId) -> Result<Option<Duration>, Error> {
    let mut before = client.inspect(&args.name).await?;
    if latest_hold(&before, claim).is_none()
        && let Some(member) = find_member(client, &args.name, claim).await?
    {
        before = client.inspect(member).await?;
    }
    let holder = latest_hold(&before, claim);
    let ttl = args.ttl.unwrap_or_else(|| recorded_ttl(holder));

    let renewed = client
        .detached_hold(&before.resource, claim)?
        .renew(ttl)
        .await?;

    // The store never shortens a lease, so the time left is the larger of the old one and the TTL.
    let remaining = holder
        .and_then(|holder| holder.lease_left)
        .unwrap_or_default();
    Ok(renewed.map(|_| remaining.max(ttl)))
}
