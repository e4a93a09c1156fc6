//! `leasehold watch`: prints each change of a lock's holder.

use crate::args::Watch;
use crate::output::exit::{self, Code};
use crate::output::fault::{Fault, os_fault};
use crate::output::stdout::{escape_c1, write_all};
use crate::output::view::{self, ClaimView, timestamp};
use crate::store::Store;
use crate::store::client::{block_on, choose_store, disconnect};
use crate::store::outages::OutageReporter;
use leasehold::{ClaimInfo, Client, Error, ErrorKind, LeaderChanges};
use serde::Serialize;
use std::io;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How long after a grant a store may take to learn the holder's client info and token.
const METADATA_DELAY: Duration = Duration::from_millis(500);

/// The time between checks of whether the store responds.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Serialize)]
struct HolderChange<'a> {
    at: String,
    name: &'a str,
    holder: Option<ClaimView>,
}

/// Prints the current holder and each later one, until stdout is closed.
pub fn watch(args: Watch) -> Result<Code, Fault> {
    let store = choose_store(&args.store.to_options())?;
    block_on(async {
        let client = connect(&store, args.store.quiet).await?;
        let result = tokio::select! {
            result = print_changes(&args, &client) => result,
            never = report_outages(&args, &store, &client) => never,
        };

        disconnect(client).await;
        result
    })
}

/// Connects, and retries while the store is unavailable.
async fn connect(store: &Store, is_quiet: bool) -> Result<Client, Error> {
    let outages = OutageReporter::new(store, is_quiet);
    loop {
        match store.connect_read_only().await {
            Err(error) if error.kind() == ErrorKind::Unavailable => outages.on_failure(&error),
            result => return result,
        }
        sleep(PROBE_INTERVAL).await;
    }
}

async fn print_changes(args: &Watch, client: &Client) -> Result<Code, Fault> {
    // An election's leader is the holder of the lock of that name, so this works for any lock.
    let mut changes = client.election(&args.name)?.changes();
    loop {
        let holder = next_holder(&mut changes).await?;
        match write_all(&format_change(args, holder.as_ref())) {
            Ok(()) => {}
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(exit::OK),
            Err(error) => return Err(os_fault(error)),
        }
    }
}

/// Warns the user while the store is unavailable, since the last line may then be out of date.
async fn report_outages<T>(args: &Watch, store: &Store, client: &Client) -> T {
    let outages = OutageReporter::new(store, args.store.quiet);
    loop {
        sleep(PROBE_INTERVAL).await;
        match client.inspect(&args.name).await {
            Ok(_) => outages.on_reply(),
            Err(error) => outages.on_failure(&error),
        }
    }
}

/// Returns the next holder, waiting up to [`METADATA_DELAY`] for its client info and token.
async fn next_holder(changes: &mut LeaderChanges) -> Result<Option<ClaimInfo>, Error> {
    let mut holder = changes.next().await?;

    let lacks_metadata = |holder: &ClaimInfo| {
        holder.foreign.is_none() && (holder.client_info().is_none() || holder.token.is_none())
    };
    let await_metadata = async {
        while holder.as_ref().is_some_and(lacks_metadata) {
            holder = changes.next().await?;
        }
        Ok::<(), Error>(())
    };

    // Metadata that arrives later is reported as a separate change.
    timeout(METADATA_DELAY, await_metadata)
        .await
        .unwrap_or(Ok(()))?;
    Ok(holder)
}

fn format_change(args: &Watch, holder: Option<&ClaimInfo>) -> String {
    let at = timestamp();
    if args.json {
        let change = HolderChange {
            at,
            name: &args.name,
            holder: holder.map(ClaimView::from),
        };
        let json = serde_json::to_string(&change).expect("strings and numbers serialize");
        return escape_c1(&json) + "\n";
    }

    let token = holder.and_then(|holder| holder.token);
    let token = token.map_or(String::new(), |token| format!("  token {token}"));
    format!(
        "{at}  {}{token}\n",
        holder.map_or("none".into(), view::client_text)
    )
}
