//! Finds the processes that a dead client has left behind, which may still work under its locks.
//!
//! Such an *orphan* has a new parent, which hides where it came from. But it is still in the client's
//! session, unless it is a daemon. A process that its parent has started itself shares that parent's
//! session, whereas init and most other reapers have their own.
//!
//! A reaper in the client's session, such as process 1 of a container or `tini -s`, may also start
//! other workers. So while the client runs, a *survey* notes the children of the processes above it.

use super::subprocesses::{Subprocesses, leave_pipes};
use crate::os::now;
use crate::os::procfs::{self, DAEMON_AGENT_NAME, ProcessEntry};
use leasehold::Instant;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::{Rc, Weak};
use std::time::Duration;

/// The agent notices a client's exit within this time. What starts later may be its replacement.
const EXIT_MARGIN: Duration = Duration::from_millis(100);

/// A client may have many connections, each of which asks for surveys.
const MIN_SURVEY_INTERVAL: Duration = Duration::from_millis(250);

thread_local! {
    /// The origins of the connected clients.
    static ORIGINS: RefCell<Vec<Weak<Origin>>> = const { RefCell::new(Vec::new()) };
}

/// What tells a client's orphans from other processes, once that client has exited.
pub struct Origin {
    client: ProcessEntry,
    is_agents_parent: bool,
    survey: RefCell<Survey>,
}

/// The processes beside a client that was still running.
struct Survey {
    began_at: Instant,
    /// The IDs of the children, by that of their parent.
    children: BTreeMap<i32, BTreeSet<i32>>,
}

impl Origin {
    /// Returns the origin that all connections of a client share. `None` unless it is visible.
    pub fn of(client: i32) -> Option<Rc<Origin>> {
        let client = ProcessEntry::read(client)?;

        ORIGINS.with_borrow_mut(|origins| {
            origins.retain(|origin| origin.strong_count() > 0);
            let is_same = |origin: &Rc<Origin>| origin.describes(&client);
            if let Some(origin) = origins.iter().filter_map(Weak::upgrade).find(is_same) {
                origin.observe();
                return Some(origin);
            }

            let origin = Rc::new(Origin::new(client));
            origins.push(Rc::downgrade(&origin));
            Some(origin)
        })
    }

    fn new(client: ProcessEntry) -> Origin {
        Origin {
            is_agents_parent: ProcessEntry::own().is_some_and(|agent| agent.parent == client.pid),
            survey: RefCell::new(Survey::take(&client)),
            client,
        }
    }

    /// A client that has left its session or its group since then has other orphans.
    fn describes(&self, client: &ProcessEntry) -> bool {
        self.client.start_order() == client.start_order()
            && self.client.session == client.session
            && self.client.group == client.group
    }

    /// Repeats the survey, unless the last one is recent.
    pub fn observe(&self) {
        if now().since(self.survey.borrow().began_at) < MIN_SURVEY_INTERVAL {
            return;
        }
        let Some(client) = self.client.refresh() else {
            return;
        };
        let survey = Survey::take(&client);

        // If the client has exited meanwhile, the new survey may include its orphans.
        if !self.has_exited() {
            self.survey.replace(survey);
        }
    }

    /// `None` if the client has only closed its connection, and is still running.
    pub fn orphans<'a>(&'a self, subprocesses: Option<&'a Subprocesses>) -> Option<Orphans<'a>> {
        if !self.has_exited() {
            return None;
        }

        let exited_at = now();
        let newest = ProcessEntry::all()
            .map(|process| process.start_order())
            .max();
        let is_unreaped = ProcessEntry::read(self.client.pid)
            .is_some_and(|process| process.started_at == self.client.started_at);

        Some(Orphans {
            origin: self,
            subprocesses,
            exited_at,
            newest_before_reaping: newest.filter(|_| is_unreaped),
            last_found: None,
        })
    }

    fn has_exited(&self) -> bool {
        self.client.refresh().is_none_or(|client| client.is_exiting)
    }

    /// `/proc` does not show a subreaper. But a client's own agent is an orphan too.
    fn is_known_reaper(&self, process: &ProcessEntry) -> bool {
        let has_adopted = |agent: ProcessEntry| {
            agent.parent == process.pid
                && (self.is_agents_parent || agent.name == DAEMON_AGENT_NAME)
        };
        process.pid == 1 || ProcessEntry::own().is_some_and(has_adopted)
    }
}

impl Survey {
    fn take(client: &ProcessEntry) -> Survey {
        let began_at = now();

        // Process 1 is no ancestor of a command of `docker exec`, but adopts its orphans.
        let init = ProcessEntry::read(1).filter(|init| init.session == client.session);
        let mut parents = BTreeSet::from_iter(init.map(|init| init.pid));

        // A parent outside the session is included only if the client's side is orphaned itself, as
        // after a script that has started several programs in the background.
        let mut child = client.clone();
        while child.session == client.session
            && child.pid != child.session
            && let Some(parent) = ProcessEntry::read(child.parent)
        {
            parents.insert(parent.pid);
            child = parent;
        }

        let with_children = |parent| (parent, procfs::children(parent));
        Survey {
            began_at,
            children: parents.into_iter().map(with_children).collect(),
        }
    }

    /// Returns whether the process already had its present parent. `None` if that was not surveyed.
    fn had_same_parent(&self, process: &ProcessEntry) -> Option<bool> {
        Some(self.children.get(&process.parent)?.contains(&process.pid))
    }
}

/// The orphans of one client.
pub struct Orphans<'a> {
    origin: &'a Origin,
    /// Under an entrypoint, this knows where each process came from.
    subprocesses: Option<&'a Subprocesses>,
    exited_at: Instant,
    /// The start order of the newest process, at a time when the client's parent had yet to reap it.
    newest_before_reaping: Option<(u64, i32)>,
    /// Saves the search for as long as it is an orphan.
    last_found: Option<ProcessEntry>,
}

impl Orphans<'_> {
    /// Returns the time before which a lock must have been granted to wait for the orphans that are
    /// alive. `None` if there are none.
    pub fn horizon(&mut self) -> Option<Instant> {
        let last_found = self.last_found.as_ref().and_then(ProcessEntry::refresh);
        if let Some(horizon) = last_found.and_then(|process| self.horizon_of(&process)) {
            return Some(horizon);
        }

        let orphans: Vec<_> = ProcessEntry::all()
            .filter_map(|process| Some((self.horizon_of(&process)?, process)))
            .collect();
        if self.origin.is_agents_parent {
            leave_pipes(orphans.iter().map(|(_, orphan)| orphan), "/dev/null");
        }

        let (horizon, orphan) = orphans.into_iter().max_by_key(|(horizon, _)| *horizon)?;
        self.last_found = Some(orphan);
        Some(horizon)
    }

    fn horizon_of(&self, process: &ProcessEntry) -> Option<Instant> {
        let client = &self.origin.client;
        let may_be_orphan = process.session == client.session
            && process.start_order() > client.start_order()
            && !process.is_zombie
            && !procfs::is_agent(&process.name, &process.subcommand());
        if !may_be_orphan {
            return None;
        }

        if let Some(subprocesses) = self.subprocesses {
            return subprocesses.contains(process).then_some(Instant::FAR);
        }
        // A connection closes before the kernel gives its process's children a new parent.
        if process.parent == client.pid {
            return Some(Instant::FAR);
        }
        let Some(parent) = ProcessEntry::read(process.parent) else {
            // The parent has just exited, unless it is outside of this PID namespace.
            return (process.parent != 0).then_some(Instant::FAR);
        };

        let is_in_session = parent.session == process.session;
        match self.origin.survey.borrow().had_same_parent(process) {
            // It was orphaned beside the client, so only its start during a hold suggests a tie.
            Some(true) if !is_in_session => Some(process.started_before()),
            _ if !is_in_session => Some(Instant::FAR),
            Some(false) => self.was_adopted(process, &parent).then_some(Instant::FAR),
            // tini gives its child a process group, so it has adopted any other member.
            Some(true) if process.group == client.group && parent.group != client.group => {
                let is_adopted = self.origin.is_known_reaper(&parent);
                is_adopted.then(|| process.started_before())
            }
            Some(true) | None => None,
        }
    }

    /// Judges a process that `parent` has got since the survey.
    fn was_adopted(&self, process: &ProcessEntry, parent: &ProcessEntry) -> bool {
        if process.started_before() <= self.origin.survey.borrow().began_at {
            return true;
        }

        // A supervisor reaps a worker before it starts the replacement.
        let is_no_replacement = process.started_before() + EXIT_MARGIN < self.exited_at
            || Some(process.start_order()) <= self.newest_before_reaping;
        is_no_replacement && self.origin.is_known_reaper(parent)
    }
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    /// Returns when the newest survey began, after a request for one.
    fn observe_after_survey_at(began_at: Instant) -> Instant {
        let origin = Origin::new(ProcessEntry::own().unwrap());
        origin.survey.borrow_mut().began_at = began_at;

        origin.observe();
        origin.survey.borrow().began_at
    }

    #[test]
    fn recent_survey_is_not_repeated() {
        // This one stays recent however long the machine stalls.
        let recent = now() + Duration::from_hours(1);

        assert_eq!(observe_after_survey_at(recent), recent);
    }

    #[test]
    fn old_survey_is_repeated() {
        let old = now().before(MIN_SURVEY_INTERVAL);

        assert!(observe_after_survey_at(old) > old);
    }
}
