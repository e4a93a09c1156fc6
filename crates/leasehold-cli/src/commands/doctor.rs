//! `leasehold doctor`: finds risks to locks in a store and on this host, and suggests fixes.

use crate::args::Doctor;
use crate::checkup::report::{Detail, Report};
use crate::checkup::run_checks;
use crate::output::exit::Code;
use crate::output::fault::Fault;
use crate::output::stdout::{print_as, print_json};
use crate::store::{Store, reject_ignored_agent};

/// Runs the checks, and prints the findings.
pub fn doctor(args: Doctor) -> Result<Code, Fault> {
    let options = args.store.to_options();
    reject_ignored_agent(&options)?;
    let store = Store::choose_any(&options)?;
    store.warn_of_dropped_parts();

    let report = match run_checks(&store, false) {
        Ok(checks) => Report::new(&store, checks),
        // With `--json`, print a report even on failure. The error still goes to stderr.
        Err(fault) if args.json => {
            print_json(&Report::from_fault(&store, &fault))?;
            return Err(fault);
        }
        Err(fault) => return Err(fault),
    };

    let detail = match (args.store.quiet, args.verbose) {
        (true, _) => Detail::Quiet,
        (_, true) => Detail::Verbose,
        _ => Detail::Plain,
    };
    print_as(args.json, &report, &report.to_text(detail))?;
    Ok(report.exit_code())
}
