//! `leasehold elect`: runs a command whenever this process leads, until the command ends.

use crate::args::{Elect, OnLost, Run, ShareArgs, Wait, WaitArgs};
use crate::lease::run;
use crate::output::exit::Code;
use crate::output::fault::Fault;

/// Runs the command under the election's lock, again after each lost one.
pub fn elect(args: Elect) -> Result<Code, Fault> {
    run::run(Run {
        names: vec![args.name],
        claim: None,
        share: ShareArgs::default(),
        store: args.store,
        policy: args.policy,
        waiting: WaitArgs { wait: Wait::Forever, busy_exit: None, label: args.address },
        reopen: false,
        reopen_on_failure: false,
        no_renew: false,
        on_lost: OnLost::Kill,
        grace: args.grace,
        report: None,
        metrics_file: None,
        wait_tree: false,
        leave_tree: false,
        command: args.command,
        is_candidate: true,
    })
}
