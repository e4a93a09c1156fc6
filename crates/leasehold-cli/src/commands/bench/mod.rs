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
use crate::output::stdout::{print, print_json};
use crate::store::Store;
use crate::store::client::on_runtime;
use std::hash::{BuildHasher, Hasher, RandomState};

/// Measures or verifies, and prints the results.
pub fn bench(args: Bench) -> Result<Code, Fault> {
    signals::block(&signals::FORWARDED).map_err(refused)?;
    let store = Store::choose_any(&args.store.options())?;
    if store.fallback().is_some() {
        return Err(Fault::usage("bench measures one store: leave the fallback out"));
    }
    let is_ok = if args.verify {
        let found = on_runtime(async { verify::verify(&args, &store, &signals()?).await })?;
        print_result(&args, &found, found.text())?;
        found.ok
    } else {
        let found = on_runtime(async { measure::measure(&args, &store, &signals()?).await })?;
        print_result(&args, &found, found.text())?;
        found.is_ok()
    };
    Ok(if is_ok { exit::OK } else { exit::VIOLATED })
}

/// Runs the hidden command of `bench`, if the words name it.
pub fn hidden(words: &[std::ffi::OsString]) -> Option<std::process::ExitCode> {
    (words.get(1)? == buyer::HIDDEN).then(|| buyer::main(&words[2..]))
}

fn signals() -> Result<Signals, Fault> {
    Signals::open().map_err(refused)
}

fn print_result(args: &Bench, found: &impl serde::Serialize, text: String) -> Result<(), Fault> {
    if args.json { print_json(found) } else { print(&text) }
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
