//! Finds, signals and kills all descendants of a process, double-forked and `setsid` ones included.
//!
//! This is complete for a subreaper: a descendant whose parents died is re-parented to it, so the
//! children files of `/proc` lead to every descendant. Not reached: processes that another process
//! manager started on request, and other users' processes. Without `/proc`, no process is found;
//! then `signal_target` reaches some.

use super::SUBCOMMAND;
use crate::os;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, geteuid, getpid, kill_process};
use std::collections::{HashMap, HashSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::LazyLock;

/// False without `/proc`, or if it belongs to another pid namespace and so has other pids.
static IS_VISIBLE: LazyLock<bool> = LazyLock::new(|| {
    let own_pid = fs::read_link("/proc/self").unwrap_or_default();
    os::uses_linux_calls() && own_pid == Path::new(&getpid().to_string())
});

/// Returns true if `/proc` shows the process tree.
pub fn is_visible() -> bool {
    *IS_VISIBLE
}

/// The result of a round of signals.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SignalCount {
    /// How many processes got the signal.
    pub signalled: usize,
    /// How many belong to another user and cannot be signalled.
    pub unkillable: usize,
}

/// Sends a signal that a process may handle once to each descendant of `root`, parents first.
///
/// It finds all of them before it signals the first, or it would also terminate the commands that a
/// handler starts to clean up. So it misses a process that is forked meanwhile.
pub fn signal_all(root: Pid, signal: Signal) {
    let mut found = Vec::new();
    walk_until_stable(root, &HashSet::new(), &mut |pid| found.push(pid));

    for pid in found {
        // The process may have exited, or belong to another user.
        let _ = kill_process(pid, signal);
    }
}

/// Kills every descendant of `root` in three passes. The first kills all that it finds. The second
/// stops those that were forked meanwhile, so that they can neither fork nor vanish from the walk,
/// and the third kills them.
///
/// The caller reaps its children and repeats this until none is left.
pub fn kill_all(root: Pid, spared: &HashSet<Pid>) -> SignalCount {
    // Most trees do not fork meanwhile, and stopping first would cost each process a time slice.
    signal_when_found(root, Signal::KILL, spared);
    signal_when_found(root, Signal::STOP, spared);
    signal_when_found(root, Signal::KILL, spared)
}

/// Signals each descendant before it searches that one's children, which outruns most forks.
fn signal_when_found(root: Pid, signal: Signal, spared: &HashSet<Pid>) -> SignalCount {
    let mut count = SignalCount::default();

    walk_until_stable(root, spared, &mut |pid| match kill_process(pid, signal) {
        Ok(()) => {
            count.signalled += 1;
            if signal == Signal::KILL {
                // A killed process must be scheduled once more to exit, even on a busy machine.
                os::raise_priority(Some(pid));
            }
        }
        Err(Errno::PERM) => count.unkillable += 1,
        Err(_) => {}
    });

    count
}

/// Returns the names of the descendants of `root`, except for zombies.
pub fn descendant_names(root: Pid) -> Vec<String> {
    let mut names = Vec::new();
    walk(root, &mut HashSet::new(), &HashSet::new(), &mut |pid| {
        let stat =
            fs::read_to_string(format!("/proc/{}/stat", pid.as_raw_nonzero())).unwrap_or_default();
        if let Some((head, tail)) = stat.rsplit_once(')')
            && let Some((_, name)) = head.split_once('(')
            && !tail.trim_start().starts_with(['Z', 'X'])
        {
            names.push(name.to_owned());
        }
    });

    names
}

/// Returns the ancestors of `pid`, its parent first.
pub fn ancestors(pid: Pid) -> Vec<Pid> {
    loop {
        let mut found = Vec::new();
        let mut child = pid;
        let mut last = pid;
        while let Some(parent) = parent_of(last) {
            found.push(parent);
            child = last;
            last = parent;
        }

        // If an ancestor exited meanwhile, its child has a new parent, so start again.
        if found.is_empty() || parent_of(child) == Some(last) {
            return found;
        }
    }
}

/// Returns true while `keeper` is an ancestor of this process.
pub fn is_ancestor(keeper: Pid) -> bool {
    ancestors(getpid()).contains(&keeper)
}

/// Returns all current descendants of `root`.
pub fn descendants(root: Pid) -> HashSet<Pid> {
    let mut found = HashSet::new();
    walk(root, &mut found, &HashSet::new(), &mut |_| {});
    found
}

const LOST_PROCESS_NAME: &str = "leasehold-lost";

/// Renames this keeper, so that inner runs see that its lease is lost.
pub fn signal_loss_to_nested() {
    // `is_keeper_of` rejects a keeper with this name. Otherwise an inner run could still join the
    // lock during the grace period.
    os::set_process_name(LOST_PROCESS_NAME);
}

/// True if `pid` is a keeper for `claim` whose lease is not lost, and that shares our user and
/// network namespace. In another network namespace, the same URL can name another store.
pub fn is_keeper_of(pid: Pid, claim: &str) -> bool {
    let file = |name: &str| format!("/proc/{}/{name}", pid.as_raw_nonzero());
    let read = |name: &str| fs::read(file(name)).unwrap_or_default();

    let is_ours = fs::metadata(file("")).is_ok_and(|found| found.uid() == geteuid().as_raw());
    let variable = format!("LEASEHOLD_CLAIM={claim}");
    let network = |process: &str| fs::read_link(format!("/proc/{process}/ns/net")).ok();
    let keeper_network = network(&pid.as_raw_nonzero().to_string());

    // A keeper's command line is `leasehold __keeper FD CLAIM… -- COMMAND`, with the claims of all
    // its locks but the first. That one is in its environment.
    let command_line = read("cmdline");
    let mut args = command_line
        .split(|byte| *byte == 0)
        .skip(1)
        .take_while(|field| *field != b"--");

    is_ours
        && keeper_network.is_some()
        && keeper_network == network("self")
        && read("comm") != format!("{LOST_PROCESS_NAME}\n").as_bytes()
        && args.next() == Some(SUBCOMMAND.as_bytes())
        && (args.any(|field| field == claim.as_bytes())
            || read("environ")
                .split(|byte| *byte == 0)
                .any(|field| field == variable.as_bytes()))
}

/// Returns the current children of `root`.
pub fn children_of(root: Pid) -> HashSet<Pid> {
    children(root).into_iter().collect()
}

/// Returns the other processes whose parent is outside of this PID namespace.
#[cfg(target_os = "linux")]
pub fn started_from_outside() -> Vec<Pid> {
    if !is_visible() {
        return Vec::new();
    }

    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter_map(|entry| parse_pid(entry.file_name().to_str()?))
        .filter(|pid| !pid.is_init() && parent_of(*pid).is_none())
        .collect()
}

/// A tree may fork faster than it can be walked. Without this limit, the keeper would keep searching
/// past the deadline, and never get to the kill.
const MAX_WALKS: usize = 3;

/// Visits each descendant of `root` once, parents first. Skips `spared` children of `root`, and their
/// descendants. May miss the newest processes of a tree that keeps forking.
fn walk_until_stable(root: Pid, spared: &HashSet<Pid>, visit: &mut impl FnMut(Pid)) {
    let mut seen = spared.clone();

    for _ in 0..MAX_WALKS {
        let seen_before = seen.len();
        walk(root, &mut seen, spared, visit);
        if seen.len() == seen_before {
            break;
        }
    }
}

fn walk(root: Pid, seen: &mut HashSet<Pid>, spared: &HashSet<Pid>, visit: &mut impl FnMut(Pid)) {
    let mut stack = vec![root];
    while let Some(parent) = stack.pop() {
        // The newest child is listed last, and is the most likely to fork and exit next.
        for child in children(parent).into_iter().rev() {
            if spared.contains(&child) {
                continue;
            }

            // A process that an earlier walk has seen may have new children, so it is still
            // searched.
            if seen.insert(child) {
                visit(child);
            }
            stack.push(child);
        }
    }
}

fn children(parent: Pid) -> Vec<Pid> {
    if !is_visible() {
        return Vec::new();
    }
    let Ok(tasks) = fs::read_dir(format!("/proc/{}/task", parent.as_raw_nonzero())) else {
        return Vec::new();
    };

    let mut found = Vec::new();
    for task in tasks.flatten() {
        match fs::read_to_string(task.path().join("children")) {
            Ok(text) => found.extend(text.split_whitespace().filter_map(parse_pid)),
            // A kernel without CONFIG_PROC_CHILDREN has the task's folder, but no `children` in it.
            // If the task is just exiting instead, the scan is only slower.
            Err(error) if error.kind() == std::io::ErrorKind::NotFound && task.path().exists() => {
                return scan_children(parent);
            }
            Err(_) => {}
        }
    }

    found
}

/// The slow fallback: reads the parent of every process on the host.
fn scan_children(parent: Pid) -> Vec<Pid> {
    let parents: HashMap<Pid, Pid> = fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .flatten()
        .filter_map(|entry| parse_pid(entry.file_name().to_str()?))
        .filter_map(|child| Some((child, parent_of(child)?)))
        .collect();

    parents
        .into_iter()
        .filter(|(_, ppid)| *ppid == parent)
        .map(|(child, _)| child)
        .collect()
}

/// `None` also if the parent is outside of this process's namespace.
fn parent_of(child: Pid) -> Option<Pid> {
    if !is_visible() {
        return None;
    }

    let stat = fs::read_to_string(format!("/proc/{}/stat", child.as_raw_nonzero())).ok()?;
    // The name may contain any character, so count from the last parenthesis: state, then parent.
    parse_pid(stat.rsplit_once(')')?.1.split_whitespace().nth(1)?)
}

fn parse_pid(text: &str) -> Option<Pid> {
    Pid::from_raw(text.parse().ok()?)
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;
    use std::process::{Child, Command};

    struct Sleeper(Child);

    impl Drop for Sleeper {
        fn drop(&mut self) {
            let _ = self.0.kill();
            let _ = self.0.wait();
        }
    }

    #[test]
    fn children_file_and_proc_scan_agree() {
        let sleeper = Sleeper(Command::new("sleep").arg("60").spawn().unwrap());
        let own_pid = rustix::process::getpid();
        let child = Pid::from_child(&sleeper.0);
        assert!(children(own_pid).contains(&child));
        assert!(scan_children(own_pid).contains(&child));
        assert_eq!(parent_of(child), Some(own_pid));
        assert_eq!(ancestors(child).first(), Some(&own_pid));
        assert!(descendants(own_pid).contains(&child) && !descendants(child).contains(&own_pid));
    }
}
