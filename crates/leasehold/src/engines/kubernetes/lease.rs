//! The layout of a `Lease` object, which `kubectl` shows and other elections respect.
//!
//! The lock's record is stored in annotations, and the standard fields repeat its holder and its
//! duration. `managedFields` is where the API server notes when each *field manager*, a name that
//! the writer chooses, changed the object. That gives a write's time by the server's clock.

use super::TOKENS_PER_WRITE;
use crate::engine::Inspection;
use crate::engines::record::store::text;
use crate::engines::record::store::{Stored, TIME_ZERO};
use crate::net::http;
use chrono::{DateTime, SecondsFormat, Utc};
use leasehold_core::table::Record;
use leasehold_core::{Instant, ResourceName};
use serde_json::{Value, json};
use std::time::Duration;

const RECORD_KEY: &str = "leasehold/record";

/// The annotation that repeats `holderIdentity` as of the record's write. Another program that
/// takes the lease changes only `holderIdentity`, so a difference shows that the record is
/// outdated.
const HOLDER_KEY: &str = "leasehold/holder";

/// Annotates the lock's name, since the lease's name may be shortened.
const NAME_KEY: &str = "leasehold/name";

/// Labels every lease with a record as `created` by this engine, or `adopted`.
pub(super) const LABEL_KEY: &str = "leasehold/lease";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Lease {
    /// Derived from `resourceVersion`. The tokens of the last write count from it.
    pub(super) write_number: u64,
    /// Empty if the lease is free.
    pub(super) holder: String,
    transitions: i64,
    /// True if another program created it, and may want to keep it.
    pub(super) is_adopted: bool,
    /// The lock's name and its record. `None` if the lease is free or another program holds it.
    pub(super) record: Option<(String, String)>,
    /// `leaseDurationSeconds`, which counts from the last write.
    pub(super) duration: Option<Duration>,
    /// The latest time in `managedFields`, by the server's clock. Up to Kubernetes 1.24, it may be
    /// that of an earlier write.
    pub(super) written_at: Option<Instant>,
    /// True if `written_at` is certainly the time of the last renewal: see [`field_manager`].
    pub(super) is_stamped: bool,
    /// In microseconds since 1970.
    renew_time: Option<i64>,
    /// When another program's hold expires, as measured by this client.
    pub(super) foreign_expiry: Option<Instant>,
}

impl Lease {
    /// Returns `None` without a numeric `resourceVersion`, which every server sets.
    pub(super) fn parse(lease: &Value) -> Option<Lease> {
        let metadata = &lease["metadata"];
        let spec = &lease["spec"];
        let annotations = &metadata["annotations"];

        let holder = spec["holderIdentity"].as_str();
        let holder = holder.unwrap_or_default().to_owned();
        let annotation = |name: &str| annotations[name].as_str().map(str::to_owned);

        // Another program that takes the lease leaves the annotations behind, so they only count
        // while they name the current holder.
        let is_ours = !holder.is_empty() && annotation(HOLDER_KEY).as_ref() == Some(&holder);

        let fields = || metadata["managedFields"].as_array().into_iter().flatten();
        let own_manager = field_manager(lease);
        let renew_time = spec["renewTime"]
            .as_str()
            .and_then(|text| DateTime::parse_from_rfc3339(text).ok());

        Some(Lease {
            write_number: parse_version(metadata["resourceVersion"].as_str()?)?,
            holder,
            transitions: spec["leaseTransitions"].as_i64().unwrap_or(0),
            is_adopted: metadata["labels"][LABEL_KEY].as_str() != Some("created"),
            record: if is_ours {
                annotation(NAME_KEY).zip(annotation(RECORD_KEY))
            } else {
                None
            },
            duration: spec["leaseDurationSeconds"]
                .as_u64()
                .map(Duration::from_secs),
            written_at: fields()
                .filter_map(|field| parse_time(&field["time"]))
                .max(),
            is_stamped: fields()
                .any(|field| field["manager"] == own_manager && field["time"].is_string()),
            renew_time: renew_time.map(|renewed| renewed.timestamp_micros()),
            foreign_expiry: None,
        })
    }
}

pub(super) fn parse_time(field: &Value) -> Option<Instant> {
    http::from_unix_secs(
        DateTime::parse_from_rfc3339(field.as_str()?)
            .ok()?
            .timestamp(),
    )
}

/// Returns the field manager for a write, derived from its `renewTime`. Kubernetes 1.24 timestamps
/// only a manager's first write, so each write uses a new manager. The name then proves that a
/// timestamp belongs to the current `renewTime`.
pub(super) fn field_manager(lease: &Value) -> String {
    let renewed = lease["spec"]["renewTime"].as_str().unwrap_or_default();
    format!(
        "leasehold-{}",
        renewed.replace(|c: char| !c.is_ascii_digit(), "")
    )
}

/// Converts a `resourceVersion` to a write number, which increases across all objects. The factor
/// leaves room for the tokens of one write before those of the next begin.
fn parse_version(version: &str) -> Option<u64> {
    Some(
        version
            .parse::<u64>()
            .ok()?
            .saturating_mul(TOKENS_PER_WRITE),
    )
}

/// The inverse of [`parse_version`].
pub(super) fn resource_version(write: u64) -> String {
    (write / TOKENS_PER_WRITE).to_string()
}

/// Builds the lease that replaces `previous` and holds `record`. `now` is in µs since 1970.
pub(super) fn with_record(
    name: &ResourceName,
    record: &str,
    previous: Option<&Lease>,
    now: u64,
) -> Value {
    // Only durations and the holder's description are needed, so the time base and the version 1
    // are placeholders.
    let view = Record::read(record, TIME_ZERO, 1)
        .unwrap_or_default()
        .view(TIME_ZERO);
    let remaining = view
        .holders
        .iter()
        .chain(&view.waiters)
        .map(|claim| claim.left)
        .max();
    let held_for = view
        .holders
        .first()
        .map_or(Duration::ZERO, |holder| holder.since);

    let stored = Stored {
        version: 1,
        token_base: 1,
        text: record.to_owned(),
        ..Stored::absent()
    };
    let inspection = text::inspect(name.clone(), &stored);
    let inspection = inspection.unwrap_or_else(|_| Inspection::free(name.clone()));
    let holder = match inspection
        .holders
        .iter()
        .find_map(|holder| holder.client_info())
    {
        Some(client) => format!("{}/{}/{}", client.host, client.program, client.pid),
        None => "leasehold".to_owned(),
    };

    let is_same = previous.is_some_and(|previous| previous.holder == holder);
    let transitions = previous.map_or(0, |previous| previous.transitions + i64::from(!is_same));
    let origin = if previous.is_some_and(|previous| previous.is_adopted) {
        "adopted"
    } else {
        "created"
    };

    let format_time = |micros: u64| {
        let time = DateTime::<Utc>::from_timestamp_micros(micros.cast_signed()).unwrap_or_default();
        time.to_rfc3339_opts(SecondsFormat::Micros, true)
    };
    // Each write must change `renewTime`: other programs take an unchanged lease for expired, and
    // `field_manager` needs a new name. So add 1 µs if the time has not moved.
    let now =
        now + u64::from(previous.is_some_and(|lease| lease.renew_time == Some(now.cast_signed())));
    let acquired = now.saturating_sub(u64::try_from(held_for.as_micros()).unwrap_or(0));

    json!({
        "metadata": {
            "labels": { LABEL_KEY: origin },
            "annotations": { NAME_KEY: name.as_str(), RECORD_KEY: record, HOLDER_KEY: holder },
        },
        "spec": {
            "holderIdentity": holder,
            "leaseDurationSeconds": remaining.unwrap_or_default().as_secs() + 1,
            "acquireTime": format_time(acquired),
            "renewTime": format_time(now),
            "leaseTransitions": transitions,
        },
    })
}

/// Returns the patch that removes the record from a lease that another program created.
pub(super) fn remove_record_patch() -> Value {
    json!({
        "metadata": {
            "labels": { LABEL_KEY: null },
            "annotations": { NAME_KEY: null, RECORD_KEY: null, HOLDER_KEY: null },
        },
        "spec": { "holderIdentity": null },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(holder: &str) -> Value {
        let name = ResourceName::new("a:b").unwrap();
        let mut lease = with_record(&name, "", None, 1_700_000_000_000_000);
        lease["metadata"]["resourceVersion"] = "7".into();
        let times = json!([{ "time": "2023-11-14T22:13:20Z" }, { "time": "2023-11-14T22:13:25Z" }]);
        lease["metadata"]["managedFields"] = times;
        if !holder.is_empty() {
            lease["spec"]["holderIdentity"] = holder.into();
        }
        lease
    }

    #[test]
    fn record_is_valid_until_another_program_takes_lease() {
        let ours = Lease::parse(&lease("")).unwrap();
        assert_eq!(ours.record, Some(("a:b".to_owned(), String::new())));
        assert_eq!(
            (ours.write_number, ours.written_at),
            (7 * TOKENS_PER_WRITE, http::from_unix_secs(1_700_000_005))
        );
        assert!(!ours.is_adopted && resource_version(ours.write_number) == "7");
        let taken = Lease::parse(&lease("pod-7_uuid")).unwrap();
        assert_eq!((taken.record, &*taken.holder), (None, "pod-7_uuid"));
    }

    #[test]
    fn times_use_kubernetes_format() {
        assert_eq!(
            lease("")["spec"]["renewTime"],
            "2023-11-14T22:13:20.000000Z"
        );
    }
}
