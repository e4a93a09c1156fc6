//! Ends the processes that the command has left, and waits for those that release its locks.
//!
//! When a container's init process exits, the kernel kills all others, and their locks stay until
//! the TTL expires. So `leasehold entrypoint` first ends the ordinary processes, and gives agents
//! and keepers time to notice that and to release.
//!
//! An agent releases the locks of its clients once they have exited. A keeper releases those of its
//! `leasehold run`, if that was killed.
//!
//! Both are recognized through `/proc`. A registration would need a writable file, or an inherited
//! descriptor, which clients close.

use super::forwarding::{Forwarding, send_or_warn};
use crate::keeper::{self, standby, tree};
use crate::os::procfs::{self, ProcessEntry};
use crate::os::{self, init};
use crate::output::stderr::print_message;
use nix::unistd::{self, getpgid};
use rustix::io::Errno;
use rustix::process::{
    Pid, Signal, WaitOptions, kill_process, kill_process_group, test_kill_process,
    test_kill_process_group, wait,
};
use std::collections::{HashSet, VecDeque};
use std::time::Duration;

/// What the default grace period leaves of the 10 s after which `docker stop` sends SIGKILL.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// How often the tree is searched again while no child exits, since a process may have forked.
const SEARCH_INTERVAL: Duration = Duration::from_millis(20);

/// Sends SIGTERM to the ordinary processes, and waits up to `grace` for them to exit. Below a shell
/// or `npm start`, the actual program is one of them.
///
/// Agents keep serving meanwhile. This process's name tells them that a dead client's subprocesses
/// are about to be terminated, so they keep its locks until then.
pub fn terminate(forwarding: &Forwarding, grace: Duration) {
    os::set_process_name(os::EXITING_ENTRYPOINT_NAME);
    let deadline = os::now() + grace;
    let mut signalled = Vec::new();

    if !tree::is_visible() {
        terminate_group(forwarding);
    }

    while reap_exited() && os::now() < deadline {
        if tree::is_visible() {
            terminate_orphans(forwarding, &mut signalled);
        }
        if !has_ordinary_processes(forwarding.command) {
            return;
        }
        init::wait_for_signal(Some(SEARCH_INTERVAL));
    }
}

/// A stopped process needs SIGCONT to handle the signal.
fn terminate_group(forwarding: &Forwarding) {
    if !forwarding.has_terminated_group {
        let _ = kill_process_group(forwarding.command, Signal::TERM);
    }
    let _ = kill_process_group(forwarding.command, Signal::CONT);
}

/// Signals each orphan once, since many programs abort their shutdown at a second SIGTERM. A process
/// with a parent is left to that parent, which may forward the signal or still need its result.
fn terminate_orphans(forwarding: &Forwarding, signalled: &mut Vec<Pid>) {
    let group = forwarding.command;

    for pid in find_roots() {
        if signalled.contains(&pid) || DescendantKind::of(pid) != DescendantKind::Other {
            continue;
        }
        signalled.push(pid);

        let has_signal = forwarding.has_terminated_group && is_in_group(pid, group);
        if !has_signal {
            send_or_warn(pid, libc::SIGTERM);
        }
        let _ = kill_process(pid, Signal::CONT);
    }
}

/// Uses nix, because rustix cannot return the ID 0 of a group outside this PID namespace.
fn is_in_group(pid: Pid, group: Pid) -> bool {
    let convert = |pid: Pid| unistd::Pid::from_raw(pid.as_raw_nonzero().get());
    getpgid(Some(convert(pid))) == Ok(convert(group))
}

/// Ignores the processes of other users, which no signal has reached.
fn has_ordinary_processes(group: Pid) -> bool {
    if !tree::is_visible() {
        return test_kill_process_group(group).is_ok();
    }
    ordinary_processes().any(|pid| test_kill_process(pid).is_ok())
}

fn ordinary_processes() -> impl Iterator<Item = Pid> {
    find_descendants()
        .into_iter()
        .filter(|found| found.kind == DescendantKind::Other)
        .map(|found| found.pid)
}

/// Kills the ordinary processes. Returns once no descendant is left, or after [`RELEASE_TIMEOUT`].
pub fn clean_up(command: Pid) {
    let deadline = os::now() + RELEASE_TIMEOUT;

    // Without /proc, only the command's process group can be found. Killing it spares the agents
    // that clients have started, since those leave the group.
    if !tree::is_visible() {
        let _ = kill_process_group(command, Signal::KILL);
    }

    while reap_exited() {
        let descendants = find_descendants();
        let pending = descendants.iter().filter(|found| found.signal()).count();

        // If all that are left belong to another user, they cannot be killed, so do not wait.
        if pending == 0 && !descendants.is_empty() {
            return;
        }
        if os::now() >= deadline {
            return print_message(format_args!(
                "warning: processes are still running {} s after the grace period; locks that they have not released stay until their TTL expires",
                RELEASE_TIMEOUT.as_secs()
            ));
        }

        init::wait_for_signal(Some(SEARCH_INTERVAL));
    }
}

/// Reaps the children that have exited. Returns true if others are left.
fn reap_exited() -> bool {
    loop {
        match wait(WaitOptions::NOHANG) {
            Ok(Some(_)) => {}
            Ok(None) => return true,
            Err(_) => return false,
        }
    }
}

fn find_roots() -> HashSet<Pid> {
    let mut roots = tree::children_of(os::own_pid());
    // Processes from `docker exec` are not our descendants. The kernel kills them too when we exit,
    // so kill them now, while their agents can still release their locks.
    if os::own_pid().is_init() {
        roots.extend(tree::started_from_outside());
    }

    roots
}

/// Lists parents first, so that no script survives its child and starts its next command. Omits the
/// children of agents, such as a credential plugin, which a release may need.
fn find_descendants() -> Vec<Descendant> {
    let roots = find_roots();
    let mut found = Vec::new();
    // The flag matters only for a keeper. It is true for an orphan whose `leasehold run` has
    // exited, and which this process or another keeper has adopted.
    let mut queue: VecDeque<_> = roots.into_iter().map(|pid| (pid, true)).collect();
    while let Some((pid, is_orphan)) = queue.pop_front() {
        let kind = DescendantKind::of(pid);
        let spares_children = match kind {
            DescendantKind::Agent => true,
            // A keeper releases only if its `run` dies before its command. So the command is spared
            // until the `run` is gone, which makes the keeper an orphan.
            DescendantKind::Keeper => !is_orphan,
            DescendantKind::Other => false,
        };

        if !spares_children {
            let has_no_run = kind == DescendantKind::Keeper;
            let children = tree::children_of(pid);
            queue.extend(children.into_iter().map(|child| (child, has_no_run)));
        }
        found.push(Descendant { pid, kind });
    }

    found
}

#[derive(Debug)]
struct Descendant {
    pid: Pid,
    kind: DescendantKind,
}

impl Descendant {
    /// Makes the process exit. Returns false if it will not, because it belongs to another user.
    fn signal(&self) -> bool {
        match self.kind {
            // A shared agent needs SIGTERM to exit after its last release. Others ignore it.
            DescendantKind::Agent => {
                let _ = kill_process(self.pid, Signal::TERM);
                true
            }
            DescendantKind::Keeper => true,
            DescendantKind::Other => kill_process(self.pid, Signal::KILL) != Err(Errno::PERM),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DescendantKind {
    /// Releases the locks of its clients once they have exited.
    Agent,
    /// Releases the locks of a `leasehold run` that was killed.
    Keeper,
    Other,
}

impl DescendantKind {
    fn of(pid: Pid) -> DescendantKind {
        match ProcessEntry::read(pid.as_raw_nonzero().get()) {
            Some(process) => DescendantKind::identify(&process.name, &process.subcommand()),
            None => DescendantKind::Other,
        }
    }

    fn identify(process_name: &str, subcommand: &str) -> DescendantKind {
        match subcommand {
            keeper::SUBCOMMAND | standby::SUBCOMMAND => DescendantKind::Keeper,
            _ if procfs::is_agent(process_name, subcommand) => DescendantKind::Agent,
            _ => DescendantKind::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::DescendantKind::{self, Agent, Keeper, Other};

    #[test]
    fn only_our_own_agents_and_keepers_are_spared() {
        for (name, subcommand, kind) in [
            ("leasehold", "agent", Agent),
            ("leasehold-agent", "agent", Agent),
            ("exe", "__keeper", Keeper),
            ("exe", "__standby", Keeper),
            ("consul", "agent", Other),
            ("leasehold", "run", Other),
            ("leasehold", "", Other),
        ] {
            let found = DescendantKind::identify(name, subcommand);

            assert_eq!(found, kind, "{subcommand:?}");
        }
    }
}
