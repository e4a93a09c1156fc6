//! `leasehold release`: releases a lock by its claim id, or revokes it.

use crate::args::{Release, parse_claim};
use crate::lease::steps;
use crate::output::exit::{self, Code};
use crate::output::fault::Fault;
use crate::output::released::{NOT_HELD_REASON, release_label, release_text};
use crate::output::stderr::{print_message, printable};
use crate::output::stdout::{print, print_as, print_json};
use crate::store::client::with_client;
use crate::store::pools::{PoolState, find_member};
use crate::store::revoke::{FOREIGN_KEY_MESSAGE, revoke, revoked_text};
use leasehold::internal::text::format_duration;
use leasehold::{ClaimState, Client, Released};
use serde::Serialize;
use std::time::Duration;
use tokio::time::timeout;
use wildmatch::WildMatch;

/// The listing only adds a hint, so it must not take long.
const PATTERN_TIMEOUT: Duration = Duration::from_secs(5);

const MAX_NAMED_MEMBERS: usize = 20;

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
        let member = async || {
            let member = find_member(client, name, claim).await?;
            member
                .map(|name| client.detached_hold(name, claim))
                .transpose()
        };

        if !steps::is_running(client, claim).await {
            let result = hold.release_or_revoke().await?;
            if result.0 != Released::Released
                && let Some(hold) = member().await?
            {
                return hold.release_or_revoke().await;
            }
            return Ok(result);
        }

        if !args.store.quiet {
            print_message("a command still runs under this claim; waiting for it to stop");
        }
        let hold = match hold.inspect().await {
            Ok(None) => member().await?.unwrap_or(hold),
            _ => hold,
        };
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
    let (revoked, detached_for, hint) = with_client(&args.store.to_options(), async |client| {
        // After the revocation, the store no longer shows that a hold was detached.
        let detached_for = if now || args.store.quiet {
            None
        } else {
            detached_lease(client, name).await
        };
        let revoked = revoke(client, name, now).await?;

        let hint = if revoked.holds == 0 && !args.store.quiet {
            describe_other_locks(client, name).await
        } else {
            None
        };
        Ok((revoked, detached_for, hint))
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

    if let Some(hint) = hint {
        print_message(hint);
    }
    Ok(exit::OK)
}

/// Says which held locks the user may have meant by the name of a free one.
async fn describe_other_locks(client: &Client, name: &str) -> Option<String> {
    let shown = printable(name);
    let matches = count_held_matches(client, name).await;
    if matches > 0 {
        return Some(format!(
            "{shown} is taken as one name, so nothing was released; as a pattern of `leasehold list`, it matches held locks ({matches}): release each by its name"
        ));
    }

    let members = PoolState::read(client, name).await.members;
    let mut names: Vec<&str> = members.iter().map(|lock| lock.resource.as_str()).collect();
    if names.len() > MAX_NAMED_MEMBERS {
        names.splice(MAX_NAMED_MEMBERS.., ["…"]);
    }
    (!names.is_empty()).then(|| {
        let names = printable(&names.join(", "));
        format!(
            "nothing was released; if {shown} is a pool, release each member by its name: {names}"
        )
    })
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
