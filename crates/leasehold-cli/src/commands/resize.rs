//! `leasehold resize`: changes how many permits a lock has while it is in use.

use crate::args::Resize;
use crate::output::exit::{self, Code};
use crate::output::fault::Fault;
use crate::output::stdout::{print, print_json};
use crate::store::client::with_client_after;
use leasehold::internal::FirstPause;
use serde::Serialize;

#[derive(Debug, Serialize)]
struct ResizeOutput {
    name: String,
    permits: u32,
    before: Option<u32>,
}

/// Changes the number of permits, and prints the previous number.
pub fn resize(args: Resize) -> Result<Code, Fault> {
    let name = &args.name;
    let permits = args.permits;
    let options = args.store.to_options();

    // During a recovery, the lock's holders may be missing, and more permits would be grants.
    let (before, waiters) = with_client_after(FirstPause::default(), &options, async |client| {
        Ok(match client.resize(name, permits).await? {
            None => (None, client.inspect(name).await?.waiters.len()),
            before => (before, 0),
        })
    })?;

    if args.json {
        print_json(&ResizeOutput {
            name: args.name.clone(),
            permits,
            before,
        })?;
    }

    // The waiters may want permits, with their own capacity. Not every store reports that.
    if waiters > 0 {
        let message = format!(
            "{name} was not resized: it is in use as a mutex or a read-write lock, with {waiters} waiting; try again once a command with --permits holds it"
        );
        return Err(Fault {
            code: exit::BUSY,
            message,
        });
    }

    if !args.json {
        print(&match before {
            Some(before) => format!("{permits} permits, {before} before\n"),
            None => "nothing to change: no command with --permits uses it at present\n".into(),
        })?;
    }
    Ok(exit::OK)
}
