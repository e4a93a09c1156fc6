//! Reads other processes from `/proc`. On a system without it, no process has any relatives.

use std::collections::BTreeMap;
use std::fs;
use std::iter::successors;

const SHELLS: [&str; 6] = ["sh", "ash", "bash", "dash", "ksh", "zsh"];

/// The kernel's functions in which a shell sleeps until a child exits.
const CHILD_WAITS: [&str; 2] = ["do_wait", "sigsuspend"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Process(u32);

impl Process {
    pub(crate) fn new(pid: u32) -> Process {
        Process(pid)
    }

    /// Its parent comes first.
    pub(crate) fn ancestors(self) -> impl Iterator<Item = Process> {
        successors(self.parent(), |process| process.parent())
    }

    fn parent(self) -> Option<Process> {
        let pid = self.status("PPid")?.parse().ok()?;
        (pid != 0).then_some(Process(pid))
    }

    /// Returns the children of its main thread, in the order in which it got them.
    pub(crate) fn children(self) -> Vec<Process> {
        let children = self.read(&format!("task/{}/children", self.0));
        let pids = children.split_whitespace();
        pids.filter_map(|pid| pid.parse().ok().map(Process))
            .collect()
    }

    pub(crate) fn arguments(self) -> Vec<String> {
        self.read("cmdline").split('\0').map(String::from).collect()
    }

    pub(crate) fn environment(self) -> BTreeMap<String, String> {
        let environment = self.read("environ");
        let pairs = environment
            .split('\0')
            .filter_map(|pair| pair.split_once('='));
        pairs
            .map(|(name, value)| (name.into(), value.into()))
            .collect()
    }

    pub(crate) fn is_shell(self) -> bool {
        let arguments = self.arguments();
        let program = arguments[0].rsplit('/').next().unwrap_or_default();
        SHELLS.contains(&program)
    }

    /// True for a shell that sleeps until `child`, its only one, exits.
    pub(crate) fn is_shell_waiting_for(self, child: Process) -> bool {
        if !self.is_shell() {
            return false;
        }

        // A script that runs short commands has one child between two of them, and sleeps during
        // each. So both must be seen during one sleep.
        let sleeps = || self.status("voluntary_ctxt_switches");
        let is_waiting = || {
            let function = self.read("wchan");
            CHILD_WAITS.iter().any(|wait| function.contains(wait))
        };
        let sleeps_before = sleeps();
        is_waiting() && self.children() == [child] && is_waiting() && sleeps() == sleeps_before
    }

    /// True if it runs or waits for a core, or for a child that it is just starting.
    pub(crate) fn is_active(self) -> bool {
        self.status("State")
            .is_some_and(|state| state.starts_with(['R', 'D']))
    }

    fn status(self, field: &str) -> Option<String> {
        let status = self.read("status");
        let mut pairs = status.lines().filter_map(|line| line.split_once(':'));
        let (_, value) = pairs.find(|(name, _)| *name == field)?;
        Some(value.trim().to_owned())
    }

    fn read(self, file: &str) -> String {
        let bytes = fs::read(format!("/proc/{}/{file}", self.0));
        String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
    }
}
