//! `leasehold run`: runs a command under a lock, and terminates it before the lease expires.

use crate::args::options::LockOptions;
use crate::args::{OnLost, Run};
use crate::lease::acquire::LockRequest;
use crate::lease::run::{self, Leftovers, RunPlan};
use crate::output::exit::Code;
use leasehold::Renewal;

/// Runs the command, and returns its exit code.
pub fn run(args: Run) -> Code {
    let renew = if args.no_renew {
        Renewal::Off
    } else {
        Renewal::Auto
    };

    run::run(&RunPlan {
        names: args.names,
        claim: args.claim,
        store: args.store.to_options(),
        request: LockRequest {
            lock: LockOptions {
                renew,
                ..args.policy.to_options(args.share.into())
            },
            members: args.pool.members(),
            count: args.count.unwrap_or(1),
            waiting: args.waiting.to_options(),
            program: run::program_name(&args.command),
            skips_cooldown: args.reopen,
            is_candidate: false,
            quiet: args.store.quiet,
        },
        command: args.command,
        kill_on_loss: args.on_lost == OnLost::Kill,
        grace: args.grace,
        max_runtime: args.max_runtime,
        leftovers: match (args.wait_tree, args.leave_tree) {
            (true, _) => Leftovers::Await,
            (_, true) => Leftovers::Leave,
            _ => Leftovers::Terminate,
        },
        reopen_on_failure: args.reopen_on_failure,
        report: args.report,
        metrics_file: args.metrics_file,
    })
}
