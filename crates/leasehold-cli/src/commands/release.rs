//! `leasehold release`: releases a lock by its claim, or revokes it.

use crate::args::{Release, claim};
use crate::output::exit::{self, Code};
use crate::output::fault::Fault;
use crate::output::released::{NOT_HELD, sentence, word};
use crate::output::stderr::printable;
use crate::output::stdout::{print, print_json};
use crate::store::client::with_client;
use crate::store::revoke::{FOREIGN, Revoked, revoke, revoked_text};
use leasehold::Released;
use serde::Serialize;

#[derive(Debug, Serialize)]
struct ReleaseOutput {
    name: String,
    answer: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    by: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    holds: Option<usize>,
}

/// Releases or revokes.
pub fn release(args: Release) -> Result<Code, Fault> {
    match &args.claim {
        Some(text) => own(&args, text),
        None => force(&args),
    }
}

fn own(args: &Release, text: &str) -> Result<Code, Fault> {
    let claim = claim(text)?;
    let name = args.name.clone();
    let released = with_client(&args.store.options(), |client| async move {
        client.claimed(&name, claim)?.release().await
    })?;
    let by = match released {
        Released::Taken { by } => by.map(|by| by.to_string()),
        _ => None,
    };
    if args.json {
        print_json(&ReleaseOutput {
            name: args.name.clone(),
            answer: word(&released),
            by,
            holds: None,
        })?;
    } else {
        print(&(answer(&released) + "\n"))?;
    }
    Ok(if released == Released::Released { exit::OK } else { exit::LOST })
}

fn force(args: &Release) -> Result<Code, Fault> {
    let (name, now) = (args.name.clone(), args.now);
    let revoked =
        with_client(
            &args.store.options(),
            |client| async move { revoke(&client, &name, now).await },
        )?;
    let Revoked { holds, is_foreign, .. } = revoked;
    if args.json {
        let answer = if is_foreign { "foreign" } else { "revoked" };
        print_json(&ReleaseOutput {
            name: args.name.clone(),
            answer,
            by: None,
            holds: Some(holds),
        })?;
    }
    if is_foreign {
        return Err(Fault::usage(format!("{} was not revoked: {FOREIGN}", printable(&args.name))));
    }
    if args.json {
        return Ok(exit::OK);
    }
    print(&format!("{}\n", revoked_text(revoked, now)))?;
    Ok(exit::OK)
}

/// Describes the result of a release: a word for scripts, then a sentence for people.
fn answer(released: &Released) -> String {
    match released {
        Released::Released => "released".into(),
        Released::Taken { by: Some(by) } => format!("taken by {by} (the lease had already ended)"),
        Released::Gone => format!("gone ({NOT_HELD})"),
        _ => format!("{} ({})", word(released), sentence(released)),
    }
}
