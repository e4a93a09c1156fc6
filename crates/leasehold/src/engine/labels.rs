//! Per-claim labels, which are stored inside the client info.
//!
//! A store keeps each client's [`ClientInfo`] as JSON. Labels are one more field of it,
//! `"labels":{"SERIAL":"text"}`. `SERIAL` is the second half of the claim id, in hex. The first half
//! identifies the client.
//!
//! The first waiter of a pool *holds* the pool's queue, and a store counts its age from that grant.
//! So `"waited_ms":{"SERIAL":15000}` has the time that it had waited before.
//!
//! Stores describe clients, not claims, and a client for each label would cost a thread and
//! connections.

use super::{ClientInfo, ClientUsage};
use crate::runtime::Unpoisoned;
use leasehold_core::{ClaimId, ResourceName};
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The limit per client info. Claims beyond it show their client's label.
const MAX_TOTAL_LABEL_BYTES: usize = 32 * 1024;

/// Any process may release a detached hold, so a client keeps the labels of only its latest ones.
const MAX_DETACHED_LABELS: usize = 256;

/// The labels of one client's claims. The driver writes them, and engines read them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Labels(Arc<Mutex<AllLabels>>);

#[derive(Debug, Default)]
struct AllLabels {
    /// The labels of each resource, by the serial number of their claim.
    by_resource: BTreeMap<Box<str>, BTreeMap<u64, ClaimLabel>>,
    /// The claims among them that were detached, oldest first.
    detached: VecDeque<(ResourceName, ClaimId)>,
}

#[derive(Debug)]
struct ClaimLabel {
    text: Arc<str>,
    waited: Duration,
}

impl AllLabels {
    fn remove(&mut self, resource: &ResourceName, claim: ClaimId) {
        let Some(labels) = self.by_resource.get_mut(resource.as_str()) else {
            return;
        };

        labels.remove(&claim.serial());
        if labels.is_empty() {
            self.by_resource.remove(resource.as_str());
        }
    }
}

impl Labels {
    pub(crate) fn insert(&self, resource: &ResourceName, claim: ClaimId, text: Arc<str>) {
        let by_resource = &mut self.0.locked().by_resource;
        let labels = by_resource.entry(resource.as_str().into()).or_default();
        let waited = Duration::ZERO;
        labels.insert(claim.serial(), ClaimLabel { text, waited });
    }

    /// Records how long a labelled claim has waited for a pool's queue so far.
    pub(crate) fn set_waited(&self, resource: &ResourceName, claim: ClaimId, waited: Duration) {
        let mut all = self.0.locked();
        let labels = all.by_resource.get_mut(resource.as_str());
        if let Some(label) = labels.and_then(|labels| labels.get_mut(&claim.serial())) {
            label.waited = waited;
        }
    }

    /// Returns the time of [`Labels::set_waited`], or zero.
    pub(crate) fn waited(&self, resource: &str, claim: ClaimId) -> Duration {
        let all = self.0.locked();
        let labels = all.by_resource.get(resource);
        let label = labels.and_then(|labels| labels.get(&claim.serial()));
        label.map_or(Duration::ZERO, |label| label.waited)
    }

    pub(crate) fn remove(&self, resource: &ResourceName, claim: ClaimId) {
        self.0.locked().remove(resource, claim);
    }

    /// Keeps the label of a claim that was detached. An exclusive one shows that the earlier holds
    /// of its resource have ended.
    pub(crate) fn keep(&self, resource: &ResourceName, claim: ClaimId, is_exclusive: bool) {
        let mut all = self.0.locked();
        let has_ended = |(name, _): &(ResourceName, ClaimId)| is_exclusive && name == resource;
        let (mut ended, kept): (VecDeque<_>, _) = all.detached.drain(..).partition(has_ended);
        all.detached = kept;

        all.detached.push_back((resource.clone(), claim));
        if all.detached.len() > MAX_DETACHED_LABELS {
            ended.extend(all.detached.pop_front());
        }
        for (resource, earlier) in ended.iter().filter(|(_, earlier)| *earlier != claim) {
            all.remove(resource, *earlier);
        }
    }

    pub(crate) fn get(&self, resource: &ResourceName, claim: ClaimId) -> Option<Arc<str>> {
        self.0
            .locked()
            .by_resource
            .get(resource.as_str())?
            .get(&claim.serial())
            .map(|label| Arc::clone(&label.text))
    }

    /// Adds the labels of all claims to `client_json`, a string that ends with a client's JSON. Those
    /// of detached holds, which may have ended, come last, and the oldest are the first not to fit.
    pub(crate) fn append_all(&self, client_json: &str) -> Option<String> {
        let all = self.0.locked();
        let detached: BTreeSet<u64> = all
            .detached
            .iter()
            .map(|(_, claim)| claim.serial())
            .collect();

        // The notices about waits have their labels in their own records, and would crowd these out.
        let locks = all.by_resource.iter();
        let labels = locks
            .filter(|(name, _)| !name.starts_with(ResourceName::WAIT_NOTICE))
            .flat_map(|(_, labels)| labels);
        let open = labels.filter(|(serial, _)| !detached.contains(serial));
        let newest = all.detached.iter().rev().filter_map(|(resource, claim)| {
            let labels = all.by_resource.get(resource.as_str())?;
            labels.get_key_value(&claim.serial())
        });
        append_labels(client_json, open.chain(newest))
    }

    /// Adds the label of one claim to `client_json`. `None` if it has none.
    pub(crate) fn append_for_claim(
        &self,
        resource: &str,
        claim: ClaimId,
        client_json: &str,
    ) -> Option<String> {
        let all = self.0.locked();
        append_labels(
            client_json,
            all.by_resource
                .get(resource)?
                .get_key_value(&claim.serial())
                .into_iter(),
        )
    }

    /// Adds the labels of the claims on one resource to `client_json`. `None` if there are none.
    pub(crate) fn append_for_resource(
        &self,
        resource: &ResourceName,
        client_json: &str,
    ) -> Option<String> {
        let all = self.0.locked();
        append_labels(client_json, all.by_resource.get(resource.as_str())?.iter())
    }
}

/// Adds the fields `labels` and `waited_ms` to `client_json`. `None` if no label fits, or there is
/// none.
fn append_labels<'a>(
    client_json: &str,
    labels: impl Iterator<Item = (&'a u64, &'a ClaimLabel)>,
) -> Option<String> {
    let mut fields = Vec::new();
    let mut waits = Vec::new();
    let mut bytes = 0;
    for (serial, label) in labels {
        let field = format!("\"{serial:016x}\":{}", to_ascii_json(&label.text)?);
        bytes += field.len() + 1;
        if bytes > MAX_TOTAL_LABEL_BYTES {
            break;
        }
        fields.push(field);
        if !label.waited.is_zero() {
            waits.push(format!("\"{serial:016x}\":{}", label.waited.as_millis()));
        }
    }
    if fields.is_empty() {
        return None;
    }

    let json = append_field(client_json, "labels", &format!("{{{}}}", fields.join(",")))?;
    if waits.is_empty() {
        return Some(json);
    }
    append_field(&json, "waited_ms", &format!("{{{}}}", waits.join(",")))
}

/// Inserts a field before the last `}` of `client_json`. `value` is JSON.
pub(super) fn append_field(client_json: &str, name: &str, value: &str) -> Option<String> {
    let (start, end) = client_json.split_at(client_json.rfind('}')?);
    Some(format!("{start},\"{name}\":{value}{end}"))
}

/// Encodes a JSON string with all non-ASCII characters escaped. Each write of a lock carries the
/// labels of all of this client's claims on it. So a character that the database's encoding lacks
/// would fail the requests of the other claims too.
fn to_ascii_json(text: &str) -> Option<String> {
    let mut json = String::with_capacity(text.len() + 2);

    for unit in serde_json::to_string(text).ok()?.encode_utf16() {
        match u8::try_from(unit) {
            Ok(byte) if byte.is_ascii() => json.push(char::from(byte)),
            _ => json += &format!("\\u{unit:04x}"),
        }
    }

    Some(json)
}

/// The client info in its stored form.
#[derive(Clone, Debug, serde::Deserialize)]
pub(crate) struct StoredClient {
    #[serde(flatten)]
    client_info: ClientInfo,
    #[serde(default)]
    labels: HashMap<String, String>,
    #[serde(default)]
    waited_ms: HashMap<String, u64>,
    /// The [counts](super::task_counts) of the tasks behind its claims.
    #[serde(default)]
    waiting_tasks: HashMap<String, u32>,
    /// The [mark](super::overload_marks) in a lock's record.
    #[serde(default)]
    overloaded: bool,
    /// The marks in a Redis registry.
    #[serde(default)]
    overloaded_locks: Vec<String>,
    /// The client's counts of its holds, for monitors. `None` if it reports none.
    #[cfg_attr(
        not(feature = "redis"),
        allow(dead_code, reason = "only Redis has reports")
    )]
    pub(crate) usage: Option<ClientUsage>,
}

impl StoredClient {
    pub(crate) fn from_json(json: &[u8]) -> Option<StoredClient> {
        serde_json::from_slice(json).ok()
    }

    pub(crate) fn reports_overload(&self, resource: &ResourceName) -> bool {
        self.overloaded
            || self
                .overloaded_locks
                .iter()
                .any(|name| name == resource.as_str())
    }

    pub(crate) fn waiting_tasks(&self, claim: ClaimId) -> u32 {
        let count = self.waiting_tasks.get(&format!("{:016x}", claim.serial()));
        count.copied().unwrap_or(0)
    }

    /// Returns how long a claim had waited for a pool's queue, or zero.
    pub(crate) fn waited(&self, claim: ClaimId) -> Duration {
        let millis = self.waited_ms.get(&format!("{:016x}", claim.serial()));
        Duration::from_millis(millis.copied().unwrap_or(0))
    }

    /// Returns the client info, with the claim's own label if it has one.
    pub(crate) fn info_for_claim(&self, claim: ClaimId) -> ClientInfo {
        let claim_label = self.labels.get(&format!("{:016x}", claim.serial()));
        ClientInfo {
            label: claim_label.or(self.client_info.label.as_ref()).cloned(),
            ..self.client_info.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLIENT_JSON: &str = r#"{"host":"h","pid":1,"program":"p","label":"client"}"#;

    #[test]
    fn labels_leave_the_client_info_unchanged() {
        let labels = Labels::default();
        let name = ResourceName::new("a").unwrap();
        labels.insert(&name, ClaimId::new(1, 2), "a \"}\n label".into());

        let stored = labels.append_for_resource(&name, CLIENT_JSON).unwrap();

        let parse = |json| serde_json::from_str::<ClientInfo>(json).unwrap();
        assert_eq!(parse(&stored), parse(CLIENT_JSON));
        assert_eq!(stored.lines().count(), 1);
        let client = StoredClient::from_json(stored.as_bytes()).unwrap();
        assert_eq!(
            client.info_for_claim(ClaimId::new(1, 2)).label.unwrap(),
            "a \"}\n label"
        );
        assert_eq!(
            client.info_for_claim(ClaimId::new(1, 3)).label.unwrap(),
            "client"
        );
    }

    #[test]
    fn labels_are_bounded_and_removed_with_claims() {
        let labels = Labels::default();
        let name = ResourceName::new("a").unwrap();
        let claims = || (0..5_000).map(|serial| ClaimId::new(1, serial));

        claims().for_each(|claim| labels.insert(&name, claim, "x".repeat(200).into()));
        assert!(
            labels
                .append_for_resource(&name, CLIENT_JSON)
                .unwrap()
                .len()
                < MAX_TOTAL_LABEL_BYTES + 100
        );
        claims().for_each(|claim| labels.remove(&name, claim));
        assert!(labels.0.locked().by_resource.is_empty());
    }

    #[test]
    fn labels_of_detached_holds_displace_no_other() {
        let labels = Labels::default();
        let name = |text: &str| ResourceName::new(text).unwrap();
        labels.insert(&name("z"), ClaimId::new(1, 0), "open".into());

        for serial in 1..=200 {
            let claim = ClaimId::new(1, serial);
            labels.insert(&name("a"), claim, format!("<{serial}>{:200}", "").into());
            labels.keep(&name("a"), claim, false);
        }

        let stored = labels.append_all(CLIENT_JSON).unwrap();
        let shown = ["open", "<200>", "<1>"].map(|label| stored.contains(label));
        assert_eq!(shown, [true, true, false]);
    }

    #[test]
    fn only_the_latest_detached_holds_keep_their_labels() {
        let labels = Labels::default();
        let name = |number: u64| ResourceName::new(&number.to_string()).unwrap();
        let detach = |resource, serial, is_exclusive| {
            let claim = ClaimId::new(1, serial);
            labels.insert(&name(resource), claim, "a".into());
            labels.keep(&name(resource), claim, is_exclusive);
        };
        let has_label = |resource, serial| {
            labels
                .get(&name(resource), ClaimId::new(1, serial))
                .is_some()
        };

        for serial in [1, 2, 2] {
            detach(0, serial, true);
            detach(1, serial + 10, false);
        }
        assert_eq!(
            [(0, 1), (0, 2), (1, 11), (1, 12)].map(|(a, b)| has_label(a, b)),
            [false, true, true, true]
        );

        (100..1000).for_each(|serial| detach(serial, serial, true));
        assert_eq!(labels.0.locked().by_resource.len(), MAX_DETACHED_LABELS);
    }
}
