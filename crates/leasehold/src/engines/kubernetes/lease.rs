//! The form of a `Lease`, which `kubectl` shows and other elections respect.

use super::TOKENS;
use crate::engine::Inspection;
use crate::engines::record::store::{Stored, ZERO};
use crate::engines::record::text;
use crate::net::http;
use chrono::{DateTime, SecondsFormat, Utc};
use leasehold_core::table::Record;
use leasehold_core::{Instant, ResourceName};
use serde_json::{Value, json};
use std::time::Duration;

/// Its record.
const RECORD: &str = "leasehold/record";

/// The holder when that was written. Another client that takes the lease changes only the holder.
const HOLDER: &str = "leasehold/holder";

/// The name of the lock. That of the lease may be a shorter one.
const NAME: &str = "leasehold/name";

/// A label of all leases with a record: whether this engine has created them.
pub(super) const LABEL: &str = "leasehold/lease";

/// A lease as the server has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Lease {
    /// The number of its last write.
    pub(super) write: u64,
    /// Empty if nobody holds it.
    pub(super) holder: String,
    /// How often the holder has changed.
    transitions: i64,
    /// True if another program has created it, and may want to keep it.
    pub(super) is_adopted: bool,
    /// The name of the lock and its record. `None` if a client of another engine holds it, or
    /// nobody.
    pub(super) record: Option<(String, String)>,
    /// How long the holder has it from the last write on. `None` if the lease does not say.
    pub(super) span: Option<Duration>,
    /// The latest time in `managedFields`, by the server's clock. Up to Kubernetes 1.24, it may be
    /// that of an earlier write.
    pub(super) written: Option<Instant>,
    /// True if that is certainly the time of the last renewal: see [`manager`].
    pub(super) is_stamped: bool,
    /// Its `renewTime`, in microseconds since 1970.
    renewed: Option<i64>,
    /// When the hold of another program ends, as this client has measured it.
    pub(super) end: Option<Instant>,
}

impl Lease {
    /// Reads a lease. `None` if it has no version, as no server would write it.
    pub(super) fn read(lease: &Value) -> Option<Lease> {
        let (about, spec) = (&lease["metadata"], &lease["spec"]);
        let (notes, holder) = (&about["annotations"], spec["holderIdentity"].as_str());
        let holder = holder.unwrap_or_default().to_owned();
        let text = |name: &str| notes[name].as_str().map(str::to_owned);
        let is_ours = !holder.is_empty() && text(HOLDER).as_ref() == Some(&holder);
        let fields = || about["managedFields"].as_array().into_iter().flatten();
        let own = manager(lease);
        let renewed =
            spec["renewTime"].as_str().and_then(|it| DateTime::parse_from_rfc3339(it).ok());
        Some(Lease {
            write: number(about["resourceVersion"].as_str()?)?,
            holder,
            transitions: spec["leaseTransitions"].as_i64().unwrap_or(0),
            is_adopted: about["labels"][LABEL].as_str() != Some("created"),
            record: text(NAME).zip(text(RECORD)).filter(|_| is_ours),
            span: spec["leaseDurationSeconds"].as_u64().map(Duration::from_secs),
            written: fields().filter_map(|field| time(&field["time"])).max(),
            is_stamped: fields().any(|field| field["manager"] == own && field["time"].is_string()),
            renewed: renewed.map(|renewed| renewed.timestamp_micros()),
            end: None,
        })
    }
}

/// Reads a time of the server.
pub(super) fn time(field: &Value) -> Option<Instant> {
    http::stamp(DateTime::parse_from_rfc3339(field.as_str()?).ok()?.timestamp())
}

/// The name of the field manager that writes this lease, made of its `renewTime`. Kubernetes 1.24
/// stamps only the first write of a manager, so each write has a manager of its own. The name then
/// proves that a stamp belongs to the present `renewTime`.
pub(super) fn manager(lease: &Value) -> String {
    let renewed = lease["spec"]["renewTime"].as_str().unwrap_or_default();
    format!("leasehold-{}", renewed.replace(|c: char| !c.is_ascii_digit(), ""))
}

/// The number of the write that gave an object this version, which rises across all of them.
fn number(version: &str) -> Option<u64> {
    Some(version.parse::<u64>().ok()?.saturating_mul(TOKENS))
}

/// The version after the write with this number.
pub(super) fn version(write: u64) -> String {
    (write / TOKENS).to_string()
}

/// The lease of a lock with this record, in place of `before`. `now` is in microseconds since 1970.
pub(super) fn with_record(
    name: &ResourceName,
    record: &str,
    before: Option<&Lease>,
    now: u64,
) -> Value {
    let view = Record::read(record, ZERO, 1).unwrap_or_default().view(ZERO);
    let left = view.holders.iter().chain(&view.waiters).map(|claim| claim.left).max();
    let since = view.holders.first().map_or(Duration::ZERO, |holder| holder.since);
    let stored = Stored { version: 1, token_base: 1, text: record.to_owned(), ..Stored::absent() };
    let seen = text::inspect(name.clone(), &stored);
    let seen = seen.unwrap_or_else(|_| Inspection::free(name.clone()));
    let holder = match seen.holders.iter().find_map(|holder| holder.about.as_ref()) {
        Some(client) => format!("{}/{}/{}", client.host, client.program, client.pid),
        None => "leasehold".to_owned(),
    };
    let is_same = before.is_some_and(|before| before.holder == holder);
    let transitions = before.map_or(0, |before| before.transitions + i64::from(!is_same));
    let kind = if before.is_some_and(|before| before.is_adopted) { "adopted" } else { "created" };
    let time = |micros: u64| {
        let time = DateTime::<Utc>::from_timestamp_micros(micros.cast_signed()).unwrap_or_default();
        time.to_rfc3339_opts(SecondsFormat::Micros, true)
    };
    // Each write must change it, for other elections and for [`manager`].
    let now = now + u64::from(before.is_some_and(|it| it.renewed == Some(now.cast_signed())));
    let began = now.saturating_sub(u64::try_from(since.as_micros()).unwrap_or(0));
    json!({
        "metadata": {
            "labels": { LABEL: kind },
            "annotations": { NAME: name.as_str(), RECORD: record, HOLDER: holder },
        },
        "spec": {
            "holderIdentity": holder,
            "leaseDurationSeconds": left.unwrap_or_default().as_secs() + 1,
            "acquireTime": time(began),
            "renewTime": time(now),
            "leaseTransitions": transitions,
        },
    })
}

/// What takes the record out of a lease that another program has created.
pub(super) fn without_record() -> Value {
    json!({
        "metadata": {
            "labels": { LABEL: null },
            "annotations": { NAME: null, RECORD: null, HOLDER: null },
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
    fn a_record_counts_until_another_client_takes_the_lease() {
        let own = Lease::read(&lease("")).unwrap();
        assert_eq!(own.record, Some(("a:b".to_owned(), String::new())));
        assert_eq!((own.write, own.written), (7 * TOKENS, http::stamp(1_700_000_005)));
        assert!(!own.is_adopted && version(own.write) == "7");
        let taken = Lease::read(&lease("pod-7_uuid")).unwrap();
        assert_eq!((taken.record, &*taken.holder), (None, "pod-7_uuid"));
    }

    #[test]
    fn times_have_the_form_of_kubernetes() {
        assert_eq!(lease("")["spec"]["renewTime"], "2023-11-14T22:13:20.000000Z");
    }
}
