//! A Kubernetes API server with the Leases of one namespace.
//!
//! This is the simulated server for the library's real Kubernetes client, which keeps each lock in
//! a Lease object. A write succeeds only with the current `resourceVersion`. The server also
//! maintains the times in `managedFields`, from which clients learn the age of a record.

use super::{Store, Subscriber, Writes, current_second, ok, status, subscription};
use chrono::SecondsFormat;
use leasehold::simulation::{NetworkRequest, NetworkResponse};
use serde_json::{Value, json};
use std::collections::BTreeMap;

pub(super) struct ApiServer {
    minor_version: u32,
    resource_version: u64,
    leases: BTreeMap<String, Value>,
    watchers: Vec<(String, Subscriber)>,
    writes: Writes,
}

impl Store for ApiServer {
    fn execute(&mut self, request: &NetworkRequest) -> NetworkResponse {
        let (path, query) = request
            .target
            .split_once('?')
            .unwrap_or((&request.target, ""));
        let option = |name: &str| {
            query
                .split('&')
                .find_map(|option| option.strip_prefix(name))
        };
        let manager = option("fieldManager=").unwrap_or("leasehold");
        let body = || serde_json::from_slice::<Value>(&request.body).unwrap_or_default();
        match (
            request.method.as_str(),
            path.rsplit('/').next().unwrap_or_default(),
        ) {
            ("GET", "version") => {
                ok(json!({ "major": "1", "minor": self.minor_version.to_string() }).to_string())
            }
            ("GET", "leases") => match option("fieldSelector=metadata.name%3D") {
                Some(name) => self.watch(name),
                None => ok(json!({ "items": Vec::from_iter(self.leases.values()) }).to_string()),
            },
            ("GET", name) => self
                .leases
                .get(name)
                .map_or(status(404), |lease| ok(lease.to_string())),
            ("POST", _) => self.create(body(), manager, option("dryRun=").is_some()),
            ("PATCH", name) => self.patch(name, &body(), manager),
            ("DELETE", name) => self.delete(name, &body()),
            _ => status(405),
        }
    }

    fn delete_record(&mut self, name: &str) {
        if let Some(lease) = self.leases.remove(name) {
            self.commit(name, lease, "DELETED");
        }
    }

    fn record_text(&self, name: &str) -> String {
        // A name that Kubernetes does not allow is encoded, and kept in an annotation.
        let has_name = |lease: &&Value| lease["metadata"]["annotations"]["leasehold/name"] == name;
        self.leases
            .get(name)
            .or_else(|| self.leases.values().find(has_name))
            .map(Value::to_string)
            .unwrap_or_default()
    }

    fn writes(&self) -> Writes {
        self.writes
    }
}

impl ApiServer {
    pub(super) fn new(minor_version: u32) -> ApiServer {
        let (leases, watchers, writes) = Default::default();
        ApiServer {
            minor_version,
            resource_version: 1,
            leases,
            watchers,
            writes,
        }
    }

    fn watch(&mut self, name: &str) -> NetworkResponse {
        let (watcher, response) = subscription();
        if let Some(lease) = self.leases.get(name) {
            let _ = watcher.send(encode_event("ADDED", &lease.to_string()));
        }
        self.watchers.push((name.to_owned(), watcher));
        response
    }

    fn create(&mut self, mut lease: Value, manager: &str, is_dry_run: bool) -> NetworkResponse {
        let name = lease["metadata"]["name"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        lease["metadata"]["creationTimestamp"] = timestamp();
        lease["metadata"]["managedFields"] = json!([{ "manager": manager, "time": timestamp() }]);
        if is_dry_run {
            return ok(lease.to_string());
        }
        if !self.writes.count(!self.leases.contains_key(&name)) {
            return status(409);
        }
        self.commit(&name, lease, "ADDED")
    }

    fn patch(&mut self, name: &str, patch: &Value, manager: &str) -> NetworkResponse {
        let mut lease = match self.take_if_version(name, &patch["metadata"]["resourceVersion"]) {
            Ok(lease) => lease,
            Err(code) => return status(code),
        };
        merge(&mut lease, patch);
        let managers = lease["metadata"]["managedFields"]
            .as_array_mut()
            .expect("`create` adds it");
        match managers
            .iter_mut()
            .find(|entry| entry["manager"] == manager)
        {
            Some(_) if self.minor_version < 25 => {}
            Some(entry) => entry["time"] = timestamp(),
            None => {
                // The creator keeps some fields. Other managers lose all of theirs to the new one.
                managers.truncate(1);
                managers.push(json!({ "manager": manager, "time": timestamp() }));
            }
        }
        self.commit(name, lease, "MODIFIED")
    }

    fn delete(&mut self, name: &str, options: &Value) -> NetworkResponse {
        match self.take_if_version(name, &options["preconditions"]["resourceVersion"]) {
            Ok(lease) => self.commit(name, lease, "DELETED"),
            Err(code) => status(code),
        }
    }

    /// Removes and returns a Lease if it has this version. Otherwise returns the error status.
    fn take_if_version(&mut self, name: &str, version: &Value) -> Result<Value, u16> {
        let found = self
            .leases
            .get(name)
            .map(|lease| lease["metadata"]["resourceVersion"] == *version);
        if !self.writes.count(found == Some(true)) {
            return Err(if found.is_some() { 409 } else { 404 });
        }
        self.leases.remove(name).ok_or(404)
    }

    /// Gives a Lease a new version, notifies its watchers, and stores it unless `kind` is
    /// `DELETED`.
    fn commit(&mut self, name: &str, mut lease: Value, kind: &str) -> NetworkResponse {
        self.resource_version += 1;
        lease["metadata"]["resourceVersion"] = self.resource_version.to_string().into();
        let text = lease.to_string();
        self.watchers.retain(|(watched, sender)| {
            watched != name || sender.send(encode_event(kind, &text)).is_ok()
        });
        if kind != "DELETED" {
            self.leases.insert(name.to_owned(), lease);
        }
        ok(text)
    }
}

fn timestamp() -> Value {
    current_second()
        .to_rfc3339_opts(SecondsFormat::Secs, true)
        .into()
}

fn encode_event(kind: &str, lease: &str) -> Vec<u8> {
    format!("{{\"type\":\"{kind}\",\"object\":{lease}}}\n").into()
}

/// Applies a JSON merge patch (RFC 7386).
fn merge(target: &mut Value, patch: &Value) {
    let (Some(fields), Some(changes)) = (target.as_object_mut(), patch.as_object()) else {
        return target.clone_from(patch);
    };
    for (name, change) in changes {
        match change {
            Value::Null => drop(fields.remove(name)),
            _ => merge(fields.entry(name).or_insert(Value::Null), change),
        }
    }
}
