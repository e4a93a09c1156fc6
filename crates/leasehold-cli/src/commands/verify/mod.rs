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
mod witnesses;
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
        let client = tokio::select! {
            connected = store.connect(Some(LABEL)) => connected?,
            signal = signals.next_terminating() => return Err(interrupted(signal)),
        };
        print_warnings(&args, &store, &client);

        let result = run(&args, &store, &client, &signals).await;
        // A failover may have led to a server with other settings.
        print_warnings(&args, &store, &client);
        disconnect(client).await;

        let report = result?;
        print_as(args.json, &report, &text::render(&report))?;
        Ok(report.verdict.exit_code())
    })
}

/// Runs the hidden subcommand of `verify`, if `argv` names it.
pub fn run_hidden(argv: &[OsString]) -> Option<ExitCode> {
    (argv.get(1)? == worker::SUBCOMMAND).then(|| worker::main(&argv[2..]))
}

async fn run(
    args: &Verify,
    store: &Store,
    client: &Client,
    signals: &Signals,
) -> Result<Verification, Fault> {
    // This also finds a missing permission before any process starts.
    let mut plan = Plan::new(args, store);
    tokio::select! {
        adapted = plan.adapt_to(client) => adapted?,
        signal = signals.next_terminating() => return Err(interrupted(signal)),
    }

    let is_quiet = args.store.quiet || args.json;
    let record = supervisor::run(&plan, client, signals, is_quiet).await?;
    Ok(Verification::new(&plan, &record))
}

fn print_warnings(args: &Verify, store: &Store, client: &Client) {
    if !args.store.quiet {
        for warning in client.warnings() {
            store.warn_once(&warning);
        }
    }
}
