//! Measures Leasehold against other locks in alternating runs, and checks every run.

mod archive;
mod check;
mod clock;
mod comparisons;
mod contenders;
mod delay;
mod groups;
mod options;
mod page;
mod placement;
mod record;
mod run;
mod sections;
mod server;
mod stats;
mod step_worker;
mod suite;
mod system;
mod table;
mod thresholds;
mod worker;

use clap::Parser;
use options::{Error, Options};
use std::process::ExitCode;

fn main() -> ExitCode {
    let role = std::env::args().nth(1).unwrap_or_default();
    let result = match role.as_str() {
        "worker" => read_spec()
            .and_then(|spec| worker::run(&spec))
            .map(|()| true),
        "step-worker" => read_spec()
            .and_then(|spec| step_worker::run(&spec))
            .map(|()| true),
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

fn read_spec() -> Result<worker::Spec, Error> {
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}
