//! Measures Leasehold against other locks in alternating runs, and checks every run.

mod archive;
mod check;
mod clock;
mod comparisons;
mod contenders;
mod delay;
mod held_locks;
mod options;
mod page;
mod server;
mod stats;
mod suite;
mod system;
mod table;
mod targets;
mod traffic;

use clap::Parser;
use options::{Error, Options};
use std::process::ExitCode;

fn main() -> ExitCode {
    let role = std::env::args().nth(1).unwrap_or_default();
    let result = match role.as_str() {
        "comparison-worker" => comparisons::rust_worker::run().map(|()| true),
        _ => suite::run(&Options::parse()),
    };
    match result {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("leasehold-bench {role}: {error}");
            ExitCode::FAILURE
        }
    }
}
