//! Under `leasehold entrypoint`, waits for the subprocesses of a client that has left locks behind.
//!
//! They may be working under those locks, and the entrypoint gives them a grace period. Only the
//! agent knows that a holder has died, and it learns of that before the entrypoint could stop it.
//!
//! A dead client's subprocesses become children of the entrypoint, which hides where they came from.
//! So each such orphan counts, unless it is older than the client.

use crate::os::procfs::{self, ProcessEntry};
use crate::os::{EXITING_ENTRYPOINT_NAME, now};
use std::time::Duration;
use tokio::time::sleep;

/// How long a client, and a shell or `npm start` above it, may take to exit. A command that keeps
/// running has only lost a worker, and then nothing terminates the subprocesses.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A client's place below an entrypoint.
pub struct Subprocesses {
    client: ProcessEntry,
    entrypoint: ProcessEntry,
}

impl Subprocesses {
    /// `None` unless the client is visible, and runs under an entrypoint.
    pub fn of(client: i32) -> Option<Subprocesses> {
        let client = ProcessEntry::read(client)?;
        let parent_of = |process: &ProcessEntry| ProcessEntry::read(process.parent);

        // Process 1 is no ancestor of a command of `docker exec`, but adopts its orphans.
        let entrypoint = std::iter::successors(parent_of(&client), parent_of)
            .chain(ProcessEntry::read(1))
            .find(|process| process.subcommand() == "entrypoint")?;
        Some(Subprocesses { client, entrypoint })
    }

    /// Returns once none is left, or it is clear that the entrypoint will not terminate them.
    pub async fn wait_for_exit(&self) {
        let deadline = now() + EXIT_TIMEOUT;

        while ProcessEntry::all().any(|process| self.contains(&process))
            && (now() < deadline || self.are_being_terminated())
        {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn contains(&self, process: &ProcessEntry) -> bool {
        // A connection closes before the kernel gives its process's children a new parent.
        let has_parent = [self.client.pid, self.entrypoint.pid].contains(&process.parent);
        // Within one tick, the IDs give the order.
        let is_younger =
            (process.started_at, process.pid) > (self.client.started_at, self.client.pid);

        has_parent && is_younger && !procfs::is_agent(&process.name, &process.subcommand())
    }

    fn are_being_terminated(&self) -> bool {
        let entrypoint = self.entrypoint.refresh();
        entrypoint.is_some_and(|process| process.name == EXITING_ENTRYPOINT_NAME)
            && self.client.refresh().is_none()
    }
}
