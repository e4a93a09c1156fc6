//! Finds the processes that a dead client has left behind, which may still work under its locks.
//!
//! Such an *orphan* has a new parent, which hides where it came from. But it is still in the client's
//! session, unless it is a daemon. A process that its parent has started itself shares that parent's
//! session, whereas init and most other reapers have their own.

use super::subprocesses::Subprocesses;
use crate::os::now;
use crate::os::procfs::{self, ProcessEntry};
use leasehold::Instant;
use std::time::Duration;

/// The agent notices a client's exit within this time. What starts later may be its replacement.
const EXIT_MARGIN: Duration = Duration::from_millis(100);

/// The orphans of one client.
pub struct Orphans<'a> {
    client: &'a ProcessEntry,
    /// Under an entrypoint, this knows where each process came from.
    subprocesses: Option<&'a Subprocesses>,
    exited_at: Instant,
    newest: Option<ProcessEntry>,
}

impl<'a> Orphans<'a> {
    /// `None` if the client has only closed its connection, and is still running.
    pub fn of(client: &'a ProcessEntry, subprocesses: Option<&'a Subprocesses>) -> Option<Self> {
        let has_exited = client.refresh().is_none_or(|client| client.is_exiting);
        has_exited.then(|| Orphans {
            client,
            subprocesses,
            exited_at: now(),
            newest: None,
        })
    }

    /// Returns a time just after the start of the newest orphan that is alive.
    pub fn newest_start(&mut self) -> Option<Instant> {
        let is_alive = |process: &ProcessEntry| process.refresh().is_some();
        if !self.newest.as_ref().is_some_and(is_alive) {
            let orphans = ProcessEntry::all().filter(|process| self.contains(process));
            self.newest = orphans.max_by_key(|process| process.started_at);
        }
        self.newest.as_ref().map(ProcessEntry::started_before)
    }

    fn contains(&self, process: &ProcessEntry) -> bool {
        let may_be_orphan = process.session == self.client.session
            && process.started_at >= self.client.started_at
            && process.pid != self.client.pid
            && !process.is_zombie
            && !procfs::is_agent(&process.name, &process.subcommand());
        if !may_be_orphan {
            return false;
        }

        let is_below_entrypoint = |subprocesses: &Subprocesses| subprocesses.contains(process);
        self.subprocesses
            .map_or_else(|| self.was_left_behind(process), is_below_entrypoint)
    }

    fn was_left_behind(&self, process: &ProcessEntry) -> bool {
        // A connection closes before the kernel gives its process's children a new parent.
        if process.parent == self.client.pid {
            return true;
        }
        let Some(parent) = ProcessEntry::read(process.parent) else {
            // The parent has just exited, unless it is outside of this PID namespace.
            return process.parent != 0;
        };
        if parent.session != process.session {
            return true;
        }

        // In a container, process 1 adopts orphans, but also starts workers and further commands.
        parent.pid == 1
            && process.program() != parent.program()
            && process.started_before() + EXIT_MARGIN < self.exited_at
    }
}
