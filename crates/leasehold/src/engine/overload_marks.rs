//! Tells monitors which locks may have waiters outside their queue, or behind a shared claim.
//!
//! Such waiters write nothing, and a report of their own would add to the overload. So a client marks
//! the client info that its holders and queued waiters write anyway.
#![cfg_attr(
    not(feature = "redis"),
    allow(dead_code, reason = "only Redis uses both forms of the mark")
)]

use super::labels::append_field;
use crate::runtime::{Runtime, Unpoisoned};
use leasehold_core::{Instant, ResourceName};
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

const MARK_TTL: Duration = Duration::from_secs(15);

const MAX_MARKS: usize = 32;

/// The marked locks of one client, with the expiry of each mark.
#[derive(Debug, Default)]
pub(crate) struct OverloadMarks(Mutex<BTreeMap<ResourceName, Instant>>);

impl OverloadMarks {
    /// Records that a waiter of this client is outside the queue or has found it full, or that tasks
    /// keep timing out behind their shared claim.
    pub(crate) fn mark(&self, name: &ResourceName, now: Instant) {
        let mut marks = self.0.locked();
        marks.retain(|_, expiry| now < *expiry);
        if marks.len() < MAX_MARKS || marks.contains_key(name) {
            marks.insert(name.clone(), now + MARK_TTL);
        }
    }

    /// Marks the client info for one lock's record. `None` if that lock has no mark.
    pub(crate) fn append_for_resource(
        &self,
        name: &ResourceName,
        client_json: &str,
        runtime: &Runtime,
    ) -> Option<String> {
        let expiry = *self.0.locked().get(name)?;
        if expiry <= runtime.now() {
            return None;
        }
        append_field(client_json, "overloaded", "true")
    }

    /// Adds the names of all marked locks to the client info. `None` if there are none.
    pub(crate) fn append_all(&self, client_json: &str, now: Instant) -> Option<String> {
        let mut marks = self.0.locked();
        marks.retain(|_, expiry| now < *expiry);
        if marks.is_empty() {
            return None;
        }

        let names: Vec<&str> = marks.keys().map(ResourceName::as_str).collect();
        append_field(
            client_json,
            "overloaded_locks",
            &serde_json::to_string(&names).ok()?,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::labels::StoredClient;

    const CLIENT_JSON: &str = r#"{"host":"h","pid":1,"program":"p"}"#;

    #[test]
    fn mark_names_only_its_lock_and_expires() {
        let [marked, other] = ["a \"é}", "b"].map(|name| ResourceName::new(name).unwrap());
        let now = Instant::from_nanos(1);
        let marks = OverloadMarks::default();

        marks.mark(&marked, now);

        let json = marks.append_all(CLIENT_JSON, now).unwrap();
        let client = StoredClient::from_json(json.as_bytes()).unwrap();
        assert!(client.reports_overload(&marked));
        assert!(!client.reports_overload(&other));
        assert_eq!(marks.append_all(CLIENT_JSON, now + MARK_TTL), None);
    }
}
