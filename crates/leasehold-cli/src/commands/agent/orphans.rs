//! Finds the processes that a dead client has left behind, which may still work under its locks.
//!
//! Such an *orphan* has a new parent, which hides where it came from. But it is still in the client's
//! session, unless it is a daemon. A process that its parent has started itself shares that parent's
//! session, whereas init and most other reapers have their own.

use super::subprocesses::Subprocesses;
use crate::os::now;
use crate::os::procfs::{self, ProcessEntry};
use leasehold::Instant;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

/// The agent notices a client's exit within this time. What starts later may be its replacement.
const EXIT_MARGIN: Duration = Duration::from_millis(100);

/// What tells a client's orphans from other processes, once that client has exited.
pub struct Origin {
    client: ProcessEntry,
    /// The IDs and start times of the children that process 1 had while the client was running. Set
    /// if both share a session, as in a container.
    children_of_init: Option<RefCell<BTreeSet<(i32, u64)>>>,
}

impl Origin {
    /// `None` unless the client is visible.
    pub fn of(client: i32) -> Option<Origin> {
        let client = ProcessEntry::read(client)?;
        let init = ProcessEntry::read(1).filter(|init| init.session == client.session);

        Some(Origin {
            client,
            children_of_init: init.map(|_| RefCell::default()),
        })
    }

    /// Notes the processes that process 1 has started itself.
    pub fn observe(&self) {
        let Some(known) = &self.children_of_init else {
            return;
        };
        let children = ProcessEntry::all().filter(|process| process.parent == 1);
        let children = children
            .map(|child| (child.pid, child.started_at))
            .collect();

        // Otherwise the client's orphans may be among them.
        if !self.has_exited() {
            known.replace(children);
        }
    }

    /// `None` if the client has only closed its connection, and is still running.
    pub fn orphans<'a>(&'a self, subprocesses: Option<&'a Subprocesses>) -> Option<Orphans<'a>> {
        self.has_exited().then(|| Orphans {
            origin: self,
            subprocesses,
            exited_at: now(),
            newest: None,
        })
    }

    fn has_exited(&self) -> bool {
        self.client.refresh().is_none_or(|client| client.is_exiting)
    }
}

/// The orphans of one client.
pub struct Orphans<'a> {
    origin: &'a Origin,
    /// Under an entrypoint, this knows where each process came from.
    subprocesses: Option<&'a Subprocesses>,
    exited_at: Instant,
    newest: Option<ProcessEntry>,
}

impl Orphans<'_> {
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
        let client = &self.origin.client;
        let may_be_orphan = process.session == client.session
            && process.started_at >= client.started_at
            && process.pid != client.pid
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
        if process.parent == self.origin.client.pid {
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
        let known = self.origin.children_of_init.as_ref();
        parent.pid == 1
            && known
                .is_some_and(|known| !known.borrow().contains(&(process.pid, process.started_at)))
            && process.started_before() + EXIT_MARGIN < self.exited_at
    }
}
