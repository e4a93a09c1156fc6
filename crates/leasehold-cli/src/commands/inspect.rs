//! `leasehold inspect`: shows the holders and the waiters of a lock.

use crate::args::Inspect;
use crate::output::exit::{self, Code};
use crate::output::fault::Fault;
use crate::output::stderr::{print_message, printable};
use crate::output::stdout::print_as;
use crate::output::view::{self, LockView};
use crate::store::client::{choose_store, request_once};
use leasehold::internal::text::quoted;
use leasehold::url::Scheme;
use serde::Serialize;

/// The stable format of `--json`.
#[derive(Serialize)]
struct LocatedLock {
    #[serde(flatten)]
    lock: LockView,
    location: Option<String>,
}

/// Prints one lock.
pub fn inspect(args: Inspect) -> Result<Code, Fault> {
    let store = choose_store(&args.store.to_options())?;
    let (lock, location) = request_once(store.connect_read_only(), async |client| {
        if !args.store.quiet {
            for warning in client.warnings() {
                store.warn_once(&warning);
            }
        }

        let lock = client.inspect(&args.name).await?;
        Ok((lock, client.location().await.ok()))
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
    };
    print_as(args.json, &json, &view::inspect_table(&lock))?;
    if lock.is_overloaded && !args.json && !args.store.quiet {
        print_message(view::overload_note(&lock));
    }

    let is_free = lock.holders.is_empty() && lock.waiters.is_empty();
    if is_free && !args.store.quiet && args.name.contains(['*', '?']) {
        print_message(format_args!(
            "`inspect` takes one exact name; for a pattern: leasehold list {}",
            quoted(&args.name)
        ));
    }

    Ok(exit::OK)
}
