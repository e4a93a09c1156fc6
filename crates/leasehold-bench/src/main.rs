//! Measures Leasehold against other locks in alternating runs, and checks every run.

mod check;
mod clock;
mod contenders;
mod groups;
mod keeper;
mod options;
mod placement;
mod plots;
mod record;
mod report;
mod run;
mod sections;
mod server;
mod stats;
mod suite;
mod summary;
mod table;
mod thresholds;
mod worker;

use clap::Parser;
use options::{Fault, Options};
use std::process::ExitCode;

fn main() -> ExitCode {
    let role = std::env::args().nth(1).unwrap_or_default();
    let done = match role.as_str() {
        "worker" => told().and_then(|spec| worker::run(&spec)).map(|()| true),
        "step-worker" => told().and_then(|spec| keeper::run(&spec)).map(|()| true),
        _ => suite::run(&Options::parse()),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(fault) => {
            eprintln!("leasehold-bench {role}: {fault}");
            ExitCode::FAILURE
        }
    }
}

fn told() -> Result<worker::Spec, Fault> {
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    Ok(serde_json::from_str(&line)?)
}
