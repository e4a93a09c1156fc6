//! Under `leasehold entrypoint`, waits for the subprocesses of a client that has left locks behind.
//!
//! They may be working under those locks, and the entrypoint gives them a grace period. Only the
//! agent knows that a holder has died, and it learns of that before the entrypoint could stop it.
//!
//! A dead client's subprocesses become children of the entrypoint, which hides where they came from.
//! So each such orphan counts, unless it is older than the client, or was seen below a parent that
//! has nothing to do with the client. A later stage of the client's pipeline also counts.

use crate::os::procfs::{self, ProcessEntry};
use crate::os::{EXITING_ENTRYPOINT_NAME, now, service};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::sleep;

/// How long a client, and a shell or `npm start` above it, may take to exit. A command that keeps
/// running has only lost a worker, and then nothing terminates the subprocesses.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Programs that never ask to adopt orphans. Any other may, and `/proc` does not show that.
const SHELLS: [&str; 6] = ["sh", "ash", "bash", "dash", "ksh", "zsh"];

const STDIN: i32 = 0;
const STDOUT: i32 = 1;
const STDERR: i32 = 2;

/// A client's place below an entrypoint.
pub struct Subprocesses {
    client: ProcessEntry,
    entrypoint: ProcessEntry,
    /// The IDs of the processes above the client. Only they can adopt its orphans.
    ancestors: Vec<i32>,
    /// The live processes by their IDs.
    sightings: RefCell<BTreeMap<i32, Sighting>>,
    /// The pipes into which the client and the later stages of its pipeline write.
    pipes: RefCell<BTreeSet<String>>,
}

/// The verdict from when a process was first seen. A later parent can only have adopted it.
struct Sighting {
    started_at: u64,
    is_unrelated: bool,
}

impl Subprocesses {
    /// `None` unless the client is visible, and runs under an entrypoint.
    pub fn of(client: i32) -> Option<Subprocesses> {
        let client = ProcessEntry::read(client)?;
        let parent_of = |process: &ProcessEntry| ProcessEntry::read(process.parent);

        // Process 1 is no ancestor of a command of `docker exec`, but adopts its orphans.
        let ancestors: Vec<ProcessEntry> = std::iter::successors(parent_of(&client), parent_of)
            .chain(ProcessEntry::read(1))
            .collect();
        let entrypoint = ancestors
            .iter()
            .find(|process| process.subcommand() == "entrypoint")?;

        let subprocesses = Subprocesses {
            pipes: RefCell::new(BTreeSet::from_iter(client.pipe(STDOUT))),
            client,
            entrypoint: entrypoint.clone(),
            ancestors: ancestors.iter().map(|process| process.pid).collect(),
            sightings: RefCell::default(),
        };
        subprocesses.observe();
        Some(subprocesses)
    }

    /// Notes where each new process comes from, while its parent still shows that.
    pub fn observe(&self) {
        let pids: BTreeSet<i32> = procfs::pids().collect();
        self.sightings
            .borrow_mut()
            .retain(|pid, _| pids.contains(pid));

        let mut new_processes: Vec<ProcessEntry> = pids
            .into_iter()
            .filter(|pid| !self.sightings.borrow().contains_key(pid))
            .filter_map(ProcessEntry::read)
            .collect();
        // A process inherits its parent's verdict, so parents come first.
        new_processes.sort_by_key(ProcessEntry::start_order);

        for process in new_processes {
            let is_later_stage = self.reads_pipeline(&process);
            if is_later_stage {
                self.pipes.borrow_mut().extend(process.pipe(STDOUT));
            }

            let sighting = Sighting {
                started_at: process.started_at,
                is_unrelated: !is_later_stage && self.has_unrelated_parent(&process),
            };
            self.sightings.borrow_mut().insert(process.pid, sighting);
        }
    }

    fn reads_pipeline(&self, process: &ProcessEntry) -> bool {
        let input = process.pipe(STDIN);
        input.is_some_and(|pipe| self.pipes.borrow().contains(&pipe))
    }

    fn has_unrelated_parent(&self, process: &ProcessEntry) -> bool {
        let Some(parent) = ProcessEntry::read(process.parent) else {
            return false;
        };
        if parent.pid == self.client.pid {
            return false;
        }
        if self.is_younger(&parent) {
            return self.is_unrelated(&parent);
        }
        !self.ancestors.contains(&parent.pid) || !may_have_adopted(&parent, process)
    }

    /// Returns once none is left, or it is clear that the entrypoint will not terminate them.
    pub async fn wait_for_exit(&self) {
        let deadline = now() + EXIT_TIMEOUT;
        let must_wait = || {
            ProcessEntry::all().any(|process| self.contains(&process))
                && (now() < deadline || self.are_being_terminated())
        };

        if must_wait() {
            self.leave_pipeline();
        }
        while must_wait() {
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Moves the agent's output to the entrypoint's log, if a later stage of the pipeline reads it.
    fn leave_pipeline(&self) {
        let related: Vec<_> = ProcessEntry::all()
            .filter(|process| self.is_younger(process) && !self.is_unrelated(process))
            .collect();
        let log = format!("/proc/{}/fd/{STDERR}", self.entrypoint.pid);
        leave_pipes(related.iter(), &log);
    }

    /// True if the process may have come from the client, and has no other of those above it.
    pub fn contains(&self, process: &ProcessEntry) -> bool {
        // A connection closes before the kernel gives its process's children a new parent.
        let has_parent = [self.client.pid, self.entrypoint.pid].contains(&process.parent);

        has_parent
            && self.is_younger(process)
            && !self.is_unrelated(process)
            && !procfs::is_agent(&process.name, &process.subcommand())
    }

    fn is_younger(&self, process: &ProcessEntry) -> bool {
        process.start_order() > self.client.start_order()
    }

    fn is_unrelated(&self, process: &ProcessEntry) -> bool {
        match self.sightings.borrow().get(&process.pid) {
            Some(sighting) => sighting.is_unrelated && sighting.started_at == process.started_at,
            None => false,
        }
    }

    fn are_being_terminated(&self) -> bool {
        let entrypoint = self.entrypoint.refresh();
        entrypoint.is_some_and(|process| process.name == EXITING_ENTRYPOINT_NAME)
            && self.client.refresh().is_none()
    }
}

/// The `filter` of `app 2>&1 | filter` runs until its input ends, and this agent may have inherited
/// that pipe. Each would wait for the other, so the agent moves such output to the file `log`.
pub fn leave_pipes<'a>(readers: impl Iterator<Item = &'a ProcessEntry>, log: &str) {
    let Some(agent) = ProcessEntry::own() else {
        return;
    };
    let inputs: BTreeSet<String> = readers.filter_map(|reader| reader.pipe(STDIN)).collect();

    for descriptor in [STDOUT, STDERR] {
        if agent
            .pipe(descriptor)
            .is_some_and(|pipe| inputs.contains(&pipe))
        {
            service::redirect_output(descriptor, log);
        }
    }
}

/// True if `child` may be a helper that the client has daemonized, and that `parent` never started.
fn may_have_adopted(parent: &ProcessEntry, child: &ProcessEntry) -> bool {
    // A shell can inherit the role through `exec`. A daemon then still stands out by its session.
    !SHELLS.contains(&parent.program().as_str()) || child.session != parent.session
}
