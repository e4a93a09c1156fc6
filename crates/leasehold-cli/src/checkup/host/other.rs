//! The checks of hosts without Linux.

use leasehold::diagnose::Finding;

/// Returns the difference that matters to locks.
pub fn checks() -> Vec<Finding> {
    let title = "leasehold run ends the process group of its command only";
    vec![
        Finding::note("host.processes", title, std::env::consts::OS)
            .means("a process that left this group may outlive the lease: P1 is not kept for it"),
    ]
}
