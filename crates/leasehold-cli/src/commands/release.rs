//! `leasehold release`: releases a lock by its claim id, or revokes it.

use crate::args::{Release, parse_claim};
use crate::lease::steps;
use crate::output::exit::{self, Code};
use crate::output::fault::Fault;
use crate::output::released::{NOT_HELD_REASON, release_label, release_text};
use crate::output::stderr::{print_message, printable};
use crate::output::stdout::{print, print_as, print_json};
use crate::store::client::with_client;
use crate::store::revoke::{FOREIGN_KEY_MESSAGE, revoke, revoked_text};
use leasehold::internal::text::format_duration;
use leasehold::{ClaimState, Client, Released};
use serde::Serialize;
use std::time::Duration;
use tokio::time::timeout;
use wildmatch::WildMatch;

/// The listing only adds a hint, so it must not take long.
const PATTERN_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Serialize)]
struct ReleaseOutput<'a> {
    name: &'a str,
    answer: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    holds: Option<usize>,
}

/// Releases the given claim, or without one revokes the lock.
pub fn release(args: Release) -> Result<Code, Fault> {
    match &args.claim {
        Some(claim_id) => release_claim(&args, claim_id),
        None => force_release(&args),
    }
}

fn release_claim(args: &Release, claim_id: &str) -> Result<Code, Fault> {
    let name = &args.name;
    let claim = parse_claim(claim_id)?;
    let (released, was_live) = with_client(&args.store.to_options(), async |client| {
        let hold = client.detached_hold(name, claim)?;
        if !steps::is_running(client, claim).await {
            return hold.release_or_revoke().await;
        }

        if !args.store.quiet {
            print_message("a command still runs under this claim; waiting for it to stop");
        }
        Ok((steps::stop_and_release(client, &hold, claim).await?, false))
    })?;

    let taken_by = match released {
        Released::Taken { by: id } => id.map(|id| id.to_string()),
        _ => None,
    };
    let output = ReleaseOutput {
        name,
        answer: release_label(&released),
        by: taken_by,
        holds: None,
    };
    print_as(args.json, &output, &(describe(&released) + "\n"))?;

    if was_live && released == Released::Released && !args.store.quiet {
        print_message(format_args!(
            "this claim is not from `leasehold acquire`, so it was only revoked: {} stays taken until its holder releases it, or its lease expires",
            printable(name)
        ));
    }

    Ok(if released == Released::Released {
        exit::OK
    } else {
        exit::LOST
    })
}

fn force_release(args: &Release) -> Result<Code, Fault> {
    let name = &args.name;
    let now = args.now;
    let (revoked, detached_for, matches) = with_client(&args.store.to_options(), async |client| {
        // After the revocation, the store no longer shows that a hold was detached.
        let detached_for = if now || args.store.quiet {
            None
        } else {
            detached_lease(client, name).await
        };
        let revoked = revoke(client, name, now).await?;

        let matches = if revoked.holds == 0 && !args.store.quiet {
            count_held_matches(client, name).await
        } else {
            0
        };
        Ok((revoked, detached_for, matches))
    })?;

    if args.json {
        let status = if revoked.is_foreign {
            "foreign"
        } else {
            "revoked"
        };
        print_json(&ReleaseOutput {
            name,
            answer: status,
            by: None,
            holds: Some(revoked.holds),
        })?;
    } else if !revoked.is_foreign {
        print(&format!("{}\n", revoked_text(revoked, now)))?;
    }

    if revoked.is_foreign {
        return Err(Fault::usage(format!(
            "{} was not revoked: {FOREIGN_KEY_MESSAGE}",
            printable(name)
        )));
    }

    if revoked.holds > 0
        && let Some(left) = detached_for
    {
        print_message(format_args!(
            "{} has a detached hold, so it stays taken for up to {}; if nothing is running under it, add --now to free it at once",
            printable(name),
            format_duration(left)
        ));
    }

    if matches > 0 {
        print_message(format_args!(
            "{} is taken as one name, so nothing was released; as a pattern of `leasehold list`, it matches held locks ({matches}): release each by its name",
            printable(name)
        ));
    }
    Ok(exit::OK)
}

/// Counts the held locks that `name` would match as a pattern. An error counts as none.
async fn count_held_matches(client: &Client, name: &str) -> usize {
    if !name.contains(['*', '?']) {
        return 0;
    }
    let Ok(Ok(locks)) = timeout(PATTERN_TIMEOUT, client.list()).await else {
        return 0;
    };

    let pattern = WildMatch::new(name);
    let held = locks.iter().filter(|lock| !lock.holders.is_empty());
    held.filter(|lock| pattern.matches(lock.resource.as_str()))
        .count()
}

/// Returns the longest remaining lease of the lock's detached holds. Such a hold may have no
/// process that releases it after a revocation. This only adds a hint, so an error is ignored.
async fn detached_lease(client: &Client, name: &str) -> Option<Duration> {
    let lock = client.inspect(name).await.ok()?;
    lock.holders
        .iter()
        .filter(|holder| holder.state == ClaimState::Detached)
        .filter_map(|holder| holder.lease_left)
        .max()
}

/// Describes the result of a release: a keyword for scripts, then a human-readable explanation.
fn describe(released: &Released) -> String {
    match released {
        Released::Released => "released".into(),
        Released::Taken { by: Some(id) } => format!("taken by {id} (the lease had already ended)"),
        Released::Gone => format!("gone ({NOT_HELD_REASON})"),
        _ => format!("{} ({})", release_label(released), release_text(released)),
    }
}
