//! Finds keepers and their processes on Windows, by the names of their jobs and markers.
//!
//! Windows does not track a process's ancestors. So each keeper is in a job object that is named
//! after its process ID, and its descendants are the other members. For each claim it also has a
//! named *marker*, which is revoked when the lease is lost.

use crate::os::job::{JobObject, NamedMarker, processes};
use crate::os::{Pid, own_pid};
use std::collections::HashSet;
use std::io;

/// The named objects by which inner runs find a keeper. They exist while it or its run is alive.
#[derive(Debug)]
pub struct KeeperMarkers {
    /// Contains the keeper and all its descendants.
    pub job: JobObject,
    claims: Vec<NamedMarker>,
}

impl KeeperMarkers {
    /// Creates or opens the markers of a keeper with these claims.
    ///
    /// # Errors
    /// Errors of the operating system.
    pub fn create<'a>(keeper: Pid, claims: impl Iterator<Item = &'a String>) -> io::Result<Self> {
        let markers = claims.map(|claim| NamedMarker::create(&marker_name(keeper, claim)));
        let job = JobObject::create(Some(&job_name(keeper)))?;
        Ok(KeeperMarkers {
            job,
            claims: markers.collect::<io::Result<_>>()?,
        })
    }

    /// Signals to inner runs that this keeper's lease is lost.
    pub fn signal_loss_to_nested(&self) {
        self.claims.iter().for_each(NamedMarker::revoke);
    }
}

/// Returns the keepers whose jobs contain `pid`, the innermost first.
pub fn ancestors(pid: Pid) -> Vec<Pid> {
    // Any process may be a keeper. One that is not has no such job, and so no descendants.
    let trees = processes()
        .into_iter()
        .map(|(keeper, _)| (descendants(keeper), keeper));
    let mut enclosing: Vec<_> = trees.filter(|(tree, _)| tree.contains(&pid)).collect();

    // An outer job contains the processes of its inner jobs, so the smallest is the innermost.
    enclosing.sort_by_key(|(tree, _)| tree.len());
    enclosing.into_iter().map(|(_, keeper)| keeper).collect()
}

/// Returns true while `keeper` is alive and its job contains this process.
pub fn is_ancestor(keeper: Pid) -> bool {
    let members = job_members(keeper);
    members.contains(&keeper) && members.contains(&own_pid())
}

/// Returns all current descendants of a keeper.
pub fn descendants(keeper: Pid) -> HashSet<Pid> {
    job_members(keeper)
        .into_iter()
        .filter(|pid| *pid != keeper)
        .collect()
}

/// Returns the names of a keeper's descendants.
pub fn descendant_names(keeper: Pid) -> Vec<String> {
    let pids = descendants(keeper);
    let names = processes()
        .into_iter()
        .filter(|(pid, _)| pids.contains(pid));

    // The system starts one for each console.
    names
        .map(|(_, name)| name)
        .filter(|name| name != "conhost.exe")
        .collect()
}

/// True if `pid` is a keeper for `claim` whose lease is not lost.
pub fn is_keeper_of(pid: Pid, claim: &str) -> bool {
    NamedMarker::is_valid(&marker_name(pid, claim))
}

fn job_members(keeper: Pid) -> Vec<Pid> {
    JobObject::open(&job_name(keeper))
        .and_then(|job| job.members().ok())
        .unwrap_or_default()
}

fn job_name(keeper: Pid) -> String {
    format!("leasehold-keeper-{keeper}")
}

fn marker_name(keeper: Pid, claim: &str) -> String {
    format!("leasehold-keeper-{keeper}-{claim}")
}
