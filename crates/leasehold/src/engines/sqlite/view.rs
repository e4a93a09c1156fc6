//! Reads a lock database for `inspect` and `list`.

use super::rows::{Here, Holder, Rows, Waiter, span};
use crate::engine::labels::StoredClient;
use crate::engine::{ClaimInfo, ClaimState, Inspection};
use leasehold_core::ResourceName;
use leasehold_core::table::HoldState;
use rusqlite::Result;
use std::collections::BTreeMap;

const CHUNK: u32 = 256;

/// Returns the holders and the waiters of one resource.
pub(super) fn inspect(
    rows: Rows<'_>,
    here: Here<'_>,
    resource: ResourceName,
) -> Result<Inspection> {
    let mut seen = Inspection::free(resource);
    let holders = rows.holders(seen.resource.as_str())?;
    seen.holders = holders.iter().filter_map(|row| holder(row, here)).collect();
    let permits = holders.iter().filter_map(permits).max();
    seen.permits = permits.filter(|_| !seen.holders.is_empty());
    let waiters = rows.first_waiters(seen.resource.as_str(), u32::MAX)?;
    seen.waiters = waiters.iter().filter_map(|row| waiter(row, here)).collect();
    Ok(seen)
}

/// Returns the holders and the waiters of every resource, sorted by name.
pub(super) fn list(rows: Rows<'_>, here: Here<'_>) -> Result<Vec<Inspection>> {
    let mut seen: BTreeMap<String, Inspection> = BTreeMap::new();
    let mut after = (String::new(), 0);
    loop {
        let chunk = rows.holders_after((&after.0, after.1), CHUNK)?;
        let Some(last) = chunk.last() else { break };
        after = (last.resource.clone(), last.rank.as_i64());
        for (row, party) in
            chunk.iter().filter_map(|row| holder(row, here).map(|party| (row, party)))
        {
            if let Some(entry) = entry(&mut seen, &row.resource) {
                entry.holders.push(party);
                entry.permits = entry.permits.max(permits(row));
            }
        }
    }
    after = (String::new(), 0);
    loop {
        let chunk = rows.waiters_after((&after.0, after.1), CHUNK)?;
        let Some(last) = chunk.last() else { break };
        after = (last.resource.clone(), last.arrival);
        for (row, party) in
            chunk.iter().filter_map(|row| waiter(row, here).map(|party| (row, party)))
        {
            if let Some(entry) = entry(&mut seen, &row.resource) {
                entry.waiters.push(party);
            }
        }
    }
    Ok(seen.into_values().collect())
}

/// Returns the entry of a resource; `None` if the name in the database is not valid.
fn entry<'m>(
    seen: &'m mut BTreeMap<String, Inspection>,
    resource: &str,
) -> Option<&'m mut Inspection> {
    if !seen.contains_key(resource) {
        let name = ResourceName::stored(resource).ok()?;
        seen.insert(resource.into(), Inspection::free(name));
    }
    seen.get_mut(resource)
}

/// Returns `None` for a mutex.
fn permits(row: &Holder) -> Option<u32> {
    Some(row.capacity).filter(|capacity| *capacity > 1)
}

fn holder(row: &Holder, here: Here<'_>) -> Option<ClaimInfo> {
    let left = row.record_left(here);
    if left.has_ended() {
        return None;
    }
    let state = match row.state {
        HoldState::Cooldown => ClaimState::Cooldown,
        HoldState::Revoked => ClaimState::Revoked,
        _ if row.lease_left(here).has_ended() => ClaimState::Cooldown,
        HoldState::Live => ClaimState::Live,
        HoldState::Detached => ClaimState::Detached,
    };
    Some(ClaimInfo {
        claim: Some(row.claim),
        permits: Some(row.permits),
        token: Some(row.token),
        since: row.mark.is_of(here).then(|| span(here.now - row.since)),
        lease_left: Some(span(left.nanos())),
        about: StoredClient::from_json(row.about.as_bytes())
            .map(|client| client.info_for_claim(row.claim)),
        state,
        ..ClaimInfo::default()
    })
}

fn waiter(row: &Waiter, here: Here<'_>) -> Option<ClaimInfo> {
    let left = row.left(here);
    if left.has_ended() {
        return None;
    }
    Some(ClaimInfo {
        claim: Some(row.claim),
        permits: Some(row.permits),
        since: row.mark.is_of(here).then(|| span(here.now - row.since)),
        lease_left: Some(span(left.nanos())),
        about: StoredClient::from_json(row.about.as_bytes())
            .map(|client| client.info_for_claim(row.claim)),
        ..ClaimInfo::default()
    })
}
