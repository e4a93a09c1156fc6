//! `leasehold inspect`: shows the holders and the waiters of a lock.

use crate::args::Inspect;
use crate::output::exit::{self, Code};
use crate::output::fault::Fault;
use crate::output::stderr::print_message;
use crate::output::stdout::{print, print_json};
use crate::output::view::{self, LockView};
use crate::store::client::{choose_store, with_reader};
use leasehold::diagnose::text::quoted;

/// Prints one lock.
pub fn inspect(args: Inspect) -> Result<Code, Fault> {
    let name = args.name.clone();
    let seen = with_reader(&choose_store(&args.store.options())?, |client| async move {
        client.inspect(&name).await
    })?;
    if args.json {
        print_json(&LockView::from(&seen))?;
    } else {
        print(&view::inspect(&seen))?;
    }
    let is_free = seen.holders.is_empty() && seen.waiters.is_empty();
    if is_free && !args.store.quiet && args.name.contains(['*', '?']) {
        print_message(format_args!(
            "`inspect` takes one exact name; for a pattern: leasehold list {}",
            quoted(&args.name)
        ));
    }
    Ok(exit::OK)
}
