//! `leasehold inspect`: shows the holders and the waiters of a lock or a pool.

use crate::args::Inspect;
use crate::output::exit::{self, Code};
use crate::output::fault::Fault;
use crate::output::stderr::{print_message, printable};
use crate::output::stdout::print_as;
use crate::output::view::{self, LockView};
use crate::store::client::{choose_store, request_once};
use crate::store::pools::PoolState;
use leasehold::Inspection;
use leasehold::internal::text::quoted;
use leasehold::url::Scheme;
use serde::Serialize;

/// The stable format of `--json`.
#[derive(Serialize)]
struct LocatedLock {
    #[serde(flatten)]
    lock: LockView,
    location: Option<String>,
    /// The held locks `NAME:…`. Present only if the lock itself is free.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    members: Vec<LockView>,
}

/// Prints one lock.
pub fn inspect(args: Inspect) -> Result<Code, Fault> {
    let store = choose_store(&args.store.to_options())?;
    let (lock, members, location) = request_once(store.connect_read_only(), async |client| {
        for warning in client.warnings() {
            store.warn_once(&warning);
        }

        let lock = client.inspect(&args.name).await?;
        // A listing of object storage costs a request for each lock that was ever used.
        let pool = if is_free(&lock) && store.scheme() != Scheme::Objects {
            PoolState::read(client, &args.name).await
        } else {
            PoolState::default()
        };
        let location = client.location().await.ok();
        Ok((pool.queue.unwrap_or(lock), pool.members, location))
    })?;

    // Scripts parse stdout. A lock file was already named, by its URL or by `choose_store`.
    let is_file = store.scheme() == Scheme::Sqlite;
    let shows_location = !args.json && !args.store.quiet && !is_file;
    if shows_location && let Some(location) = &location {
        print_message(format_args!("locks are in {}", printable(location)));
    }

    let json = LocatedLock {
        lock: LockView::from(&lock),
        location,
        members: members.iter().map(LockView::from).collect(),
    };
    let text = match lock.pool_size {
        Some(_) => view::pool_tables(&lock, &members),
        None => view::inspect_table(&lock),
    };
    print_as(args.json, &json, &text)?;

    // Without a waiter, nothing shows that the name is a pool's, and scripts may test for "free".
    if is_free(&lock) && !members.is_empty() && !args.json && !args.store.quiet {
        print_message(view::members_note(&lock, &members));
    }
    if lock.is_overloaded && !args.json && !args.store.quiet {
        print_message(view::overload_note(&lock));
    }

    if is_free(&lock) && !args.store.quiet && args.name.contains(['*', '?']) {
        print_message(format_args!(
            "`inspect` takes one exact name; for a pattern: leasehold list {}",
            quoted(&args.name)
        ));
    }

    Ok(exit::OK)
}

fn is_free(lock: &Inspection) -> bool {
    lock.holders.is_empty() && lock.waiters.is_empty()
}
