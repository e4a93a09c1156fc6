//! Describes other processes from `/proc`. Without it, no process is found.

use leasehold::Instant;
use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::time::Duration;

/// The unit of the times in `/proc`, on every architecture that Rust supports.
const CLOCK_TICK: Duration = Duration::from_millis(10);

/// The kernel's flag for a process that has begun to exit.
const PF_EXITING: u64 = 4;

/// The process name of an agent that has left its parent.
pub const DAEMON_AGENT_NAME: &str = "leasehold-agent";

/// A process at the time when it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessEntry {
    /// Its ID.
    pub pid: i32,
    /// 0 if the parent is outside of this PID namespace.
    pub parent: i32,
    /// The ID of its process group.
    pub group: i32,
    /// The ID of its session.
    pub session: i32,
    /// The name that `ps` shows.
    pub name: String,
    /// In clock ticks since the boot.
    pub started_at: u64,
    /// True if it has exited, and its parent has yet to reap it.
    pub is_zombie: bool,
    /// True from before it closes its files on its way out.
    pub is_exiting: bool,
}

impl ProcessEntry {
    /// `None` if there is no such process.
    pub fn read(pid: i32) -> Option<ProcessEntry> {
        // The name may contain any character, so count from the last parenthesis.
        let stat = read_file(pid, "stat");
        let (head, tail) = stat.rsplit_once(") ")?;
        let fields: Vec<&str> = tail.split(' ').collect();

        Some(ProcessEntry {
            pid,
            parent: fields.get(1)?.parse().ok()?,
            group: fields.get(2)?.parse().ok()?,
            session: fields.get(3)?.parse().ok()?,
            name: head.split_once('(')?.1.to_owned(),
            started_at: fields.get(19)?.parse().ok()?,
            is_zombie: fields[0] == "Z",
            is_exiting: fields.get(6)?.parse::<u64>().ok()? & PF_EXITING != 0,
        })
    }

    /// Reads this process.
    pub fn own() -> Option<ProcessEntry> {
        ProcessEntry::read(std::process::id().cast_signed())
    }

    /// Reads all processes.
    pub fn all() -> impl Iterator<Item = ProcessEntry> {
        pids().filter_map(ProcessEntry::read)
    }

    /// Reads it again. `None` if it has exited, even if another process now has its ID.
    pub fn refresh(&self) -> Option<ProcessEntry> {
        let current = ProcessEntry::read(self.pid)?;
        (current.started_at == self.started_at && !current.is_zombie).then_some(current)
    }

    /// Returns the end of the clock tick in which it started, on the deadline clock.
    pub fn started_before(&self) -> Instant {
        Instant::from_nanos((self.started_at + 1) * CLOCK_TICK.as_nanos() as u64)
    }

    /// Sorts processes by their start. Within one tick, the IDs give the order.
    pub fn start_order(&self) -> (u64, i32) {
        (self.started_at, self.pid)
    }

    /// Reads the file name of its program. Unlike `name`, this is the interpreter for a script.
    pub fn program(&self) -> String {
        let command_line = read_file(self.pid, "cmdline");
        let path = command_line.split('\0').next().unwrap_or_default();
        path.rsplit('/').next().unwrap_or_default().to_owned()
    }

    /// Reads its first argument.
    pub fn subcommand(&self) -> String {
        let command_line = read_file(self.pid, "cmdline");
        command_line
            .split('\0')
            .nth(1)
            .unwrap_or_default()
            .to_owned()
    }

    /// Reads the name of the pipe behind one of its file descriptors. `None` if that is no pipe.
    pub fn pipe(&self, descriptor: i32) -> Option<String> {
        let link = fs::read_link(format!("/proc/{}/fd/{descriptor}", self.pid)).ok()?;
        let name = link.to_str()?;
        name.starts_with("pipe:").then(|| name.to_owned())
    }
}

/// Lists the IDs of all processes.
pub fn pids() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// Lists the IDs of a process's children, if possible without reading all processes.
pub fn children(parent: i32) -> BTreeSet<i32> {
    let threads = fs::read_dir(format!("/proc/{parent}/task"));
    let mut children = BTreeSet::new();

    for thread in threads.into_iter().flatten().flatten() {
        match fs::read_to_string(thread.path().join("children")) {
            Ok(list) => children.extend(list.split_whitespace().flat_map(str::parse::<i32>)),
            // The kernel lacks CONFIG_PROC_CHILDREN, or the thread has just exited.
            Err(error) if error.kind() == ErrorKind::NotFound => {
                let all = ProcessEntry::all().filter(|process| process.parent == parent);
                return all.map(|child| child.pid).collect();
            }
            Err(_) => {}
        }
    }
    children
}

/// An agent sets its process name before it takes a lock, whatever its file is called.
pub fn is_agent(process_name: &str, subcommand: &str) -> bool {
    matches!(process_name, "leasehold" | DAEMON_AGENT_NAME) && subcommand == "agent"
}

/// Returns where this process's command line begins in its memory.
#[cfg(target_os = "linux")]
pub fn own_arguments_address() -> Option<u64> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    let (_, tail) = stat.rsplit_once(") ")?;
    tail.split(' ').nth(45)?.parse().ok()
}

fn read_file(pid: i32, name: &str) -> String {
    let bytes = fs::read(format!("/proc/{pid}/{name}"));
    String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
}
