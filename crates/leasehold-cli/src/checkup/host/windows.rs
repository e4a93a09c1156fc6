//! The checks of a Windows host.

use crate::os::job::JobObject;
use leasehold::diagnose::Finding;

/// Checks that `leasehold run` can contain a command.
pub fn checks() -> Vec<Finding> {
    let id = "host.processes";
    vec![
        match JobObject::create(None).and_then(|job| job.kill_on_close(true)) {
            Ok(()) => Finding::ok(
                id,
                "leasehold run can terminate the whole process tree",
                "job objects",
            ),
            Err(error) => Finding::danger(id, "job objects do not work", error.to_string())
                .means("leasehold run starts no command on this host"),
        },
    ]
}
