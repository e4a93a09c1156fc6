//! Finds keepers and their processes on Windows, by the names of their jobs and markers.

use crate::os::job::{JobObject, Mark, processes};
use crate::os::{Pid, own_pid};
use std::collections::HashSet;
use std::io;

/// The named objects by which inner runs find a keeper. They exist while it or its run is alive.
#[derive(Debug)]
pub struct KeeperSigns {
    /// Contains the keeper and all its descendants.
    pub job: JobObject,
    marks: Vec<Mark>,
}

impl KeeperSigns {
    /// Creates or opens the markers of a keeper with these claims.
    ///
    /// # Errors
    /// Errors of the operating system.
    pub fn create<'a>(keeper: Pid, claims: impl Iterator<Item = &'a String>) -> io::Result<Self> {
        let marks = claims.map(|claim| Mark::create(&mark_name(keeper, claim)));
        let job = JobObject::create(Some(&job_name(keeper)))?;
        Ok(KeeperSigns { job, marks: marks.collect::<io::Result<_>>()? })
    }

    /// Signals to inner runs that this keeper's lease is lost.
    pub fn mark_as_lost(&self) {
        self.marks.iter().for_each(Mark::revoke);
    }
}

/// Returns the keepers whose jobs contain `pid`, the innermost first.
pub fn ancestors(pid: Pid) -> Vec<Pid> {
    let trees = processes().into_iter().map(|(keeper, _)| (below(keeper), keeper));
    let mut above: Vec<_> = trees.filter(|(tree, _)| tree.contains(&pid)).collect();
    above.sort_by_key(|(tree, _)| tree.len());
    above.into_iter().map(|(_, keeper)| keeper).collect()
}

/// Returns the keepers whose only process is this one.
pub fn waiting_ancestors() -> Vec<Pid> {
    ancestors(own_pid()).into_iter().filter(|keeper| names_below(*keeper).len() == 1).collect()
}

/// Returns true while `keeper` is alive and its job contains this process.
pub fn is_above(keeper: Pid) -> bool {
    let members = members(keeper);
    members.contains(&keeper) && members.contains(&own_pid())
}

/// Returns all current descendants of a keeper.
pub fn below(keeper: Pid) -> HashSet<Pid> {
    members(keeper).into_iter().filter(|pid| *pid != keeper).collect()
}

/// Returns the names of a keeper's descendants.
pub fn names_below(keeper: Pid) -> Vec<String> {
    let below = below(keeper);
    let names = processes().into_iter().filter(|(pid, _)| below.contains(pid));
    // The system starts one for each console.
    names.map(|(_, name)| name).filter(|name| name != "conhost.exe").collect()
}

/// True if `pid` is a keeper for `claim` whose lease is not lost.
pub fn keeps(pid: Pid, claim: &str) -> bool {
    Mark::stands(&mark_name(pid, claim))
}

fn members(keeper: Pid) -> Vec<Pid> {
    JobObject::open(&job_name(keeper)).and_then(|job| job.members().ok()).unwrap_or_default()
}

fn job_name(keeper: Pid) -> String {
    format!("leasehold-keeper-{keeper}")
}

fn mark_name(keeper: Pid, claim: &str) -> String {
    format!("leasehold-keeper-{keeper}-{claim}")
}
