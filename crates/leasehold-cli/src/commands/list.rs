//! `leasehold list`: shows the locks that have a holder or a waiter.

use crate::args::List;
use crate::output::exit::{self, Code};
use crate::output::fault::Fault;
use crate::output::stderr::print_message;
use crate::output::stdout::{print, print_json};
use crate::output::view::{self, LockView};
use crate::store::client::{choose_store, request_once};
use leasehold::{Client, Error, Inspection};
use std::pin::pin;
use std::time::Duration;
use tokio::time::timeout;
use wildmatch::WildMatch;

/// A listing on an unresponsive store fails sooner than this.
const SLOW_NOTE_DELAY: Duration = Duration::from_secs(3);

/// Prints all locks whose name matches.
pub fn list(args: List) -> Result<Code, Fault> {
    let store = choose_store(&args.store.to_options())?;
    let slow_note = store.slow_listing_cause().filter(|_| !args.store.quiet);
    let mut locks = request_once(store.connect_read_only(), async |client| {
        read_locks(client, slow_note).await
    })?;
    let total = locks.len();
    if let Some(pattern) = &args.pattern {
        let pattern = WildMatch::new(pattern);
        locks.retain(|lock| pattern.matches(lock.resource.as_str()));
    }

    if args.json {
        print_json(&locks.iter().map(LockView::from).collect::<Vec<_>>())?;
    } else if locks.is_empty() {
        print("no lock is held or waited for\n")?;
        if !args.store.quiet && total > 0 {
            print_message(format_args!(
                "the pattern hides all locks in use ({total}); it must match a whole name, as 'deploy*' matches deploy:prod"
            ));
        }
        if !args.store.quiet && store.is_redis() && store.url().option("prefix").is_none() {
            print_message(
                "locks of other programs, such as redis-py, are not listed; to see one, add ?prefix= to the URL: leasehold inspect KEY",
            );
        }
    } else {
        print(&view::list_table(&locks))?;
        for lock in &locks {
            if lock.is_overloaded && !args.store.quiet {
                print_message(view::overload_note(lock));
            }
        }
    }

    Ok(exit::OK)
}

/// Lists the locks, and prints `slow_note` if that takes long.
async fn read_locks(client: &Client, slow_note: Option<&str>) -> Result<Vec<Inspection>, Error> {
    let mut listing = pin!(client.list());
    if let Ok(listed) = timeout(SLOW_NOTE_DELAY, &mut listing).await {
        return listed;
    }

    if let Some(note) = slow_note {
        print_message(format_args!("still listing: {note}"));
    }
    listing.await
}
