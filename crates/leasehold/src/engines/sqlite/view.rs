//! Reads a lock database for `inspect` and `list`.

use super::origin::LocalClient;
use super::rows::{HolderRow, Rows, WaiterRow, to_duration};
use crate::engine::labels::StoredClient;
use crate::engine::{ClaimInfo, ClaimState, Inspection};
use crate::runtime::system::{files, host_name};
use leasehold_core::ResourceName;
use leasehold_core::table::HoldState;
use rusqlite::Result;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

const CHUNK_SIZE: usize = 256;

/// Names the file with its host, since the same path on another host has other locks.
pub(super) fn location(path: &Path) -> String {
    let path = files::canonical(path).unwrap_or_else(|_| path.to_owned());
    format!("the file {} on {}", path.display(), host_name())
}

/// Returns the holders and the waiters of one resource.
pub(super) fn inspect(
    rows: Rows<'_>,
    local: LocalClient<'_>,
    resource: ResourceName,
) -> Result<Inspection> {
    let mut result = Inspection::free(resource);
    let holders = rows.holders(result.resource.as_str())?;
    result.holders = holders
        .iter()
        .filter_map(|row| holder_info(row, local))
        .collect();

    let permits = holders.iter().filter_map(total_permits).max();
    result.permits = if result.holders.is_empty() {
        None
    } else {
        permits
    };

    let waiters = rows.first_waiters(result.resource.as_str(), u32::MAX)?;
    result.waiters = waiters
        .iter()
        .filter_map(|row| waiter_info(row, local))
        .collect();

    Ok(result)
}

/// Returns the holders and the waiters of every resource, sorted by name.
pub(super) fn list(rows: Rows<'_>, local: LocalClient<'_>) -> Result<Vec<Inspection>> {
    let mut locks: BTreeMap<String, Inspection> = BTreeMap::new();
    let mut unreadable = BTreeSet::new();
    let mut after = (String::new(), 0);
    loop {
        let chunk = rows.holders_after((&after.0, after.1), CHUNK_SIZE)?;
        unreadable.extend(chunk.unreadable);
        let Some(last) = chunk.rows.last() else { break };
        after = (last.resource.clone(), last.rank.as_i64());

        for (row, info) in chunk
            .rows
            .iter()
            .filter_map(|row| holder_info(row, local).map(|info| (row, info)))
        {
            if let Some(entry) = lock_entry(&mut locks, &row.resource) {
                entry.holders.push(info);
                entry.permits = entry.permits.max(total_permits(row));
            }
        }
    }

    after = (String::new(), 0);
    loop {
        let chunk = rows.waiters_after((&after.0, after.1), CHUNK_SIZE)?;
        unreadable.extend(chunk.unreadable);
        let Some(last) = chunk.rows.last() else { break };
        after = (last.resource.clone(), last.arrival);

        for (row, info) in chunk
            .rows
            .iter()
            .filter_map(|row| waiter_info(row, local).map(|info| (row, info)))
        {
            if let Some(entry) = lock_entry(&mut locks, &row.resource) {
                entry.waiters.push(info);
            }
        }
    }

    for resource in &unreadable {
        if let Some(entry) = lock_entry(&mut locks, resource) {
            entry.holders.push(ClaimInfo {
                foreign: Some("an unreadable row".to_owned()),
                ..ClaimInfo::default()
            });
        }
    }

    Ok(locks.into_values().collect())
}

/// Returns the entry of a resource; `None` if the name in the database is not valid.
fn lock_entry<'m>(
    locks: &'m mut BTreeMap<String, Inspection>,
    resource: &str,
) -> Option<&'m mut Inspection> {
    if !locks.contains_key(resource) {
        let name = ResourceName::stored(resource).ok()?;
        locks.insert(resource.into(), Inspection::free(name));
    }
    locks.get_mut(resource)
}

/// Returns `None` for a mutex.
fn total_permits(row: &HolderRow) -> Option<u32> {
    Some(row.capacity).filter(|capacity| *capacity > 1)
}

fn holder_info(row: &HolderRow, local: LocalClient<'_>) -> Option<ClaimInfo> {
    let remaining = row.row_remaining(local);
    if remaining.is_expired() {
        return None;
    }

    let state = match row.state {
        HoldState::Cooldown => ClaimState::Cooldown,
        HoldState::Revoked => ClaimState::Revoked,
        // The row outlives its lease by the lock delay.
        _ if row.lease_remaining(local).is_expired() => ClaimState::Cooldown,
        HoldState::Live => ClaimState::Live,
        HoldState::Detached => ClaimState::Detached,
    };

    let info = ClaimInfo {
        claim: Some(row.claim),
        permits: Some(row.permits),
        token: Some(row.token),
        // The age of a row from before a reboot is unknown, since its times are of another clock.
        since: row.origin.elapsed_since(row.since, local).map(to_duration),
        lease_left: Some(to_duration(remaining.nanos())),
        state,
        ..ClaimInfo::default()
    };
    Some(info.with_client(StoredClient::from_json(row.client_info.as_bytes()).as_ref()))
}

fn waiter_info(row: &WaiterRow, local: LocalClient<'_>) -> Option<ClaimInfo> {
    let remaining = row.remaining(local);
    if remaining.is_expired() {
        return None;
    }

    let info = ClaimInfo {
        claim: Some(row.claim),
        permits: Some(row.permits),
        since: row.origin.elapsed_since(row.since, local).map(to_duration),
        lease_left: Some(to_duration(remaining.nanos())),
        ..ClaimInfo::default()
    };
    Some(info.with_client(StoredClient::from_json(row.client_info.as_bytes()).as_ref()))
}
