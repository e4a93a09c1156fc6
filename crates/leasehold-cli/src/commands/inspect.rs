//! `leasehold inspect`: shows the holders and the waiters of a lock.

use crate::args::Inspect;
use crate::output::exit::{self, Code};
use crate::output::fault::Fault;
use crate::output::stderr::print_message;
use crate::output::stdout::print_as;
use crate::output::view::{self, LockView};
use crate::store::client::{choose_store, request_once};
use leasehold::diagnose::text::quoted;

/// Prints one lock.
pub fn inspect(args: Inspect) -> Result<Code, Fault> {
    let store = choose_store(&args.store.to_options())?;
    let lock = request_once(store.connect_read_only(), async |client| {
        client.inspect(&args.name).await
    })?;

    print_as(
        args.json,
        &LockView::from(&lock),
        &view::inspect_table(&lock),
    )?;

    let is_free = lock.holders.is_empty() && lock.waiters.is_empty();
    if is_free && !args.store.quiet && args.name.contains(['*', '?']) {
        print_message(format_args!(
            "`inspect` takes one exact name; for a pattern: leasehold list {}",
            quoted(&args.name)
        ));
    }

    Ok(exit::OK)
}
