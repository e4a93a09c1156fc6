//! `leasehold bench`: measures a store, or verifies its guarantees while holders fail.

mod contended;
mod hand_off;
mod measure;
mod report;
mod uncontended;
mod verify;
mod workers;

use crate::args::Bench;
use crate::os::signals::{self, Signals};
use crate::output::exit::{self, Code};
use crate::output::fault::{Fault, os_fault};
use crate::output::stdout::print_as;
use crate::store::Store;
use crate::store::client::block_on;
use crate::stress::{interrupted, random_hex, sale};
use leasehold::HoldPolicy;
use std::time::Duration;

/// Measures or verifies, and prints the results.
pub fn bench(args: Bench) -> Result<Code, Fault> {
    signals::block(&signals::FORWARDED).map_err(os_fault)?;

    let store = Store::choose_any(&args.store.to_options())?;
    if store.fallback().is_some() {
        return Err(Fault::usage(
            "bench measures a single store: remove the fallback",
        ));
    }

    let ttl = args.ttl.unwrap_or(if args.verify {
        sale::DEFAULT_TTL
    } else {
        measure::DEFAULT_TTL
    });
    HoldPolicy::with_ttl(ttl)
        .check()
        .map_err(|error| Fault::usage(format!("--ttl: {error}")))?;

    block_on(async {
        let signals = Signals::open().map_err(os_fault)?;
        let context = BenchContext {
            args: &args,
            store: &store,
            signals: &signals,
            ttl,
        };

        let is_ok = if args.verify {
            let report = verify::verify(context).await?;
            print_as(args.json, &report, &report.to_text())?;
            report.ok
        } else {
            let report = measure::measure(context).await?;
            print_as(args.json, &report, &report.to_text())?;
            report.is_ok()
        };

        Ok(if is_ok { exit::OK } else { exit::VIOLATED })
    })
}

/// The settings of a measurement or a sale.
#[derive(Clone, Copy, Debug)]
struct BenchContext<'a> {
    args: &'a Bench,
    store: &'a Store,
    /// The signals that abort it.
    signals: &'a Signals,
    ttl: Duration,
}

/// Returns a lock name that no other run uses.
fn unique_name(suffix: &str) -> String {
    format!("leasehold-bench:{}{suffix}", random_hex())
}
