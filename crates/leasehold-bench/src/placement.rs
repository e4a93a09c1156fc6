//! Pins processes to CPUs: a wake-up across CPUs costs seven times as much as one on the same CPU.

use rustix::process::Pid;
use rustix::thread::{CpuSet, sched_setaffinity};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::fs;
use std::io;

/// Which CPUs the clients and the server run on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Placement {
    /// Clients and server on the first CPU: measures the cost of the code path.
    Same,
    /// Clients on the first CPU, the server on the second: a message costs a wake-up, as on a LAN.
    Cross,
}

impl Placement {
    pub fn server_cpu(self) -> usize {
        match self {
            Placement::Same => 0,
            Placement::Cross => 1,
        }
    }
}

impl fmt::Display for Placement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Placement::Same => "same",
            Placement::Cross => "cross",
        })
    }
}

/// Pins every thread of process `pid` to one CPU. New threads and child processes inherit this.
pub fn pin(pid: u32, cpu: usize) -> io::Result<()> {
    for thread in thread_ids(pid)? {
        let mut set = CpuSet::new();
        set.set(cpu);
        sched_setaffinity(Pid::from_raw(thread), &set)?;
    }
    Ok(())
}

/// Returns the CPU time of all threads of process `pid`, in nanoseconds.
pub fn cpu_time(pid: u32) -> io::Result<u64> {
    let mut total = 0;
    for thread in thread_ids(pid)? {
        let schedstat = fs::read_to_string(format!("/proc/{pid}/task/{thread}/schedstat"))?;
        let nanos = schedstat
            .split_whitespace()
            .next()
            .and_then(|text| text.parse::<u64>().ok());
        total += nanos.ok_or_else(|| io::Error::other("unexpected format of schedstat"))?;
    }
    Ok(total)
}

fn thread_ids(pid: u32) -> io::Result<Vec<i32>> {
    let entries = fs::read_dir(format!("/proc/{pid}/task"))?;
    Ok(entries
        .filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok())
        .collect())
}
