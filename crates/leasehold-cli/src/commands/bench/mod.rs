//! `leasehold bench`: measures a store, or verifies its promises while holders fail.

mod buyer;
mod children;
mod contended;
mod faults;
mod figures;
mod hand_off;
mod measure;
mod messages;
mod overlap;
mod progress;
mod protocols;
mod report;
mod sale;
mod shop;
mod uncontended;
mod verify;
mod workers;

use crate::args::Bench;
use crate::os::signals::{self, ReceivedSignal, Signals};
use crate::output::exit::{self, Code};
use crate::output::fault::{Fault, refused};
use crate::output::stdout::print_as;
use crate::store::Store;
use crate::store::client::on_runtime;
use leasehold::HoldPolicy;
use std::hash::{BuildHasher, Hasher, RandomState};
use std::time::Duration;

/// Measures or verifies, and prints the results.
pub fn bench(args: Bench) -> Result<Code, Fault> {
    signals::block(&signals::FORWARDED).map_err(refused)?;
    let store = Store::choose_any(&args.store.options())?;
    if store.fallback().is_some() {
        return Err(Fault::usage("bench measures one store: leave the fallback out"));
    }
    let ttl = args.ttl.unwrap_or(if args.verify { verify::TTL } else { measure::TTL });
    HoldPolicy::with_ttl(ttl).check().map_err(|error| Fault::usage(format!("--ttl: {error}")))?;
    on_runtime(async {
        let signals = Signals::open().map_err(refused)?;
        let context = BenchContext { args: &args, store: &store, signals: &signals, ttl };
        let is_ok = if args.verify {
            let found = verify::verify(context).await?;
            print_as(args.json, &found, &found.text())?;
            found.ok
        } else {
            let found = measure::measure(context).await?;
            print_as(args.json, &found, &found.text())?;
            found.is_ok()
        };
        Ok(if is_ok { exit::OK } else { exit::VIOLATED })
    })
}

/// The terms of a measurement or a sale.
#[derive(Clone, Copy, Debug)]
struct BenchContext<'a> {
    args: &'a Bench,
    store: &'a Store,
    /// The signals that end it early.
    signals: &'a Signals,
    /// The locks' TTL.
    ttl: Duration,
}

/// Runs the hidden command of `bench`, if the words name it.
pub fn hidden(words: &[std::ffi::OsString]) -> Option<std::process::ExitCode> {
    (words.get(1)? == buyer::HIDDEN).then(|| buyer::main(&words[2..]))
}

/// A name that no other run uses.
fn fresh_name(purpose: &str) -> String {
    format!("leasehold-bench:{}{purpose}", random())
}

/// Returns 64 random bits as text. The standard library's hashers are seeded by the operating
/// system.
fn random() -> String {
    format!("{:016x}", RandomState::new().build_hasher().finish())
}

fn interrupted(signal: ReceivedSignal) -> Fault {
    let message = format!("ended by {}", signals::name(signal.signal));
    Fault { code: Code::of_received(signal), message }
}
