//! The host checks on Unix systems other than Linux.

use leasehold::diagnose::Finding;

/// Reports the one difference from Linux that affects locks.
pub fn checks() -> Vec<Finding> {
    let title = "leasehold run terminates only the process group of its command";
    vec![
        Finding::note("host.processes", title, std::env::consts::OS)
            .means("a process that leaves this group may outlive the lease"),
    ]
}
