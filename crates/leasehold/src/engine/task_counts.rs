//! Tells monitors how many tasks wait behind the claim that they share.
//!
//! The counts are one more field of the client info, `"waiting_tasks":{"SERIAL":30}`, with the same
//! keys as the [labels](super::labels). They cause no request, so a store has those of the last
//! write that described their client.

use super::labels::append_field;
use crate::runtime::Unpoisoned;
use leasehold_core::{ClaimId, ResourceName};
use std::collections::BTreeMap;
use std::sync::Mutex;

/// The limit per client info. Claims beyond it show no tasks.
const MAX_STORED_COUNTS: usize = 1024;

/// The counts of one client, by resource and by the serial number of their claim. The driver writes
/// them, and engines read them.
///
/// Most claims never have a count. One that falls to 0 is kept, so that engines replace the stored one.
#[derive(Debug, Default)]
pub(crate) struct TaskCounts(Mutex<BTreeMap<Box<str>, BTreeMap<u64, u32>>>);

impl TaskCounts {
    pub(crate) fn set(&self, resource: &ResourceName, claim: ClaimId, count: u32) {
        let mut all = self.0.locked();
        let counts = all.entry(resource.as_str().into()).or_default();
        counts.insert(claim.serial(), count);
    }

    pub(crate) fn remove(&self, resource: &ResourceName, claim: ClaimId) {
        let mut all = self.0.locked();
        let Some(counts) = all.get_mut(resource.as_str()) else {
            return;
        };

        counts.remove(&claim.serial());
        if counts.is_empty() {
            all.remove(resource.as_str());
        }
    }

    /// `None` if the claim has never had a count.
    pub(crate) fn get(&self, resource: &str, claim: ClaimId) -> Option<u32> {
        self.0.locked().get(resource)?.get(&claim.serial()).copied()
    }

    /// Adds the counts of all claims to `client_json`. `None` if no task waits.
    #[cfg(any(test, feature = "redis"))]
    pub(crate) fn append_all(&self, client_json: &str) -> Option<String> {
        append_counts(client_json, self.0.locked().values().flatten())
    }

    /// Adds the counts of the claims on one resource to `client_json`. `None` if no task waits.
    pub(crate) fn append_for_resource(&self, resource: &str, client_json: &str) -> Option<String> {
        append_counts(client_json, self.0.locked().get(resource)?.iter())
    }
}

fn append_counts<'a>(
    client_json: &str,
    counts: impl Iterator<Item = (&'a u64, &'a u32)>,
) -> Option<String> {
    let fields: Vec<String> = counts
        .filter(|(_, count)| **count > 0)
        .take(MAX_STORED_COUNTS)
        .map(|(serial, count)| format!("\"{serial:016x}\":{count}"))
        .collect();
    if fields.is_empty() {
        return None;
    }

    let object = format!("{{{}}}", fields.join(","));
    append_field(client_json, "waiting_tasks", &object)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::labels::StoredClient;

    const CLIENT_JSON: &str = r#"{"host":"h","pid":1,"program":"p"}"#;

    #[test]
    fn stored_counts_are_bounded_and_removed_with_claims() {
        let counts = TaskCounts::default();
        let name = ResourceName::new("a").unwrap();
        let claims = || (0..5_000).map(|serial| ClaimId::new(1, serial));

        claims().for_each(|claim| counts.set(&name, claim, 3));

        let json = counts.append_all(CLIENT_JSON).unwrap();
        let client = StoredClient::from_json(json.as_bytes()).unwrap();
        let stored = claims().filter(|claim| client.waiting_tasks(*claim) == 3);
        assert_eq!(stored.count(), MAX_STORED_COUNTS);
        claims().for_each(|claim| counts.remove(&name, claim));
        assert!(counts.0.locked().is_empty());
    }
}
