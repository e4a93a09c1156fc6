//! `leasehold elect`: runs a command whenever this process is the leader, until the command exits.

use crate::args::Elect;
use crate::args::options::{Share, Wait, WaitOptions};
use crate::lease::acquire::LockRequest;
use crate::lease::run::{self, Leftovers, RunPlan};
use crate::output::exit::Code;

/// Runs the command under the election's lock, and campaigns again after each loss.
pub fn elect(args: Elect) -> Code {
    run::run(&RunPlan {
        names: vec![args.name],
        claim: None,
        store: args.store.to_options(),
        request: LockRequest {
            lock: args.policy.to_options(Share::Mutex),
            members: None,
            count: 1,
            waiting: WaitOptions {
                wait: Wait::Forever,
                busy_exit: None,
                label: args.address,
            },
            program: run::program_name(&args.command),
            skips_cooldown: false,
            is_candidate: true,
            quiet: args.store.quiet,
        },
        command: args.command,
        kill_on_loss: true,
        grace: args.grace,
        max_runtime: None,
        leftovers: Leftovers::Terminate,
        reopen_on_failure: false,
        report: None,
        metrics_file: None,
    })
}
