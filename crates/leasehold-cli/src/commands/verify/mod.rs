//! `leasehold verify`: checks a store's guarantees under load, while holders are killed and paused.

mod checker;
mod choices;
mod faults;
mod final_state;
mod history;
mod messages;
mod plan;
mod report;
mod supervisor;
mod tasks;
mod text;
mod worker;

use crate::args::Verify;
use crate::os::signals::{self, Signals};
use crate::output::exit::Code;
use crate::output::fault::{Fault, os_fault};
use crate::output::stdout::print_as;
use crate::store::Store;
use crate::store::client::{block_on, disconnect};
use crate::stress::interrupted;
use leasehold::Client;
use plan::Plan;
use report::Verification;
use std::ffi::OsString;
use std::process::ExitCode;

/// The label of the clients, which `list` shows.
const LABEL: &str = "leasehold verify";

/// Runs the load, checks its history, and prints the verdict.
pub fn verify(args: Verify) -> Result<Code, Fault> {
    signals::block(&signals::FORWARDED).map_err(os_fault)?;
    let store = Store::choose(&args.store.to_options())?;

    block_on(async {
        let signals = Signals::open().map_err(os_fault)?;
        let (client, plan) = tokio::select! {
            prepared = prepare(&args, &store) => prepared?,
            signal = signals.next_terminating() => return Err(interrupted(signal)),
        };

        let is_quiet = args.store.quiet || args.json;
        let run = supervisor::run(&plan, &client, &signals, is_quiet).await;
        disconnect(client).await;

        let report = Verification::new(&plan, &run?);
        print_as(args.json, &report, &text::render(&report))?;
        Ok(report.verdict.exit_code())
    })
}

/// Runs the hidden subcommand of `verify`, if `argv` names it.
pub fn run_hidden(argv: &[OsString]) -> Option<ExitCode> {
    (argv.get(1)? == worker::SUBCOMMAND).then(|| worker::main(&argv[2..]))
}

/// Finds an unreachable store or a missing permission before any process starts.
async fn prepare(args: &Verify, store: &Store) -> Result<(Client, Plan), Fault> {
    let client = store.connect(Some(LABEL)).await?;
    let mut plan = Plan::new(args, store);
    plan.adapt_to(&client).await?;
    Ok((client, plan))
}
