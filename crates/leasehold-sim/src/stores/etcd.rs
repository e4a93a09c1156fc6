//! An etcd server: keys, transactions, leases and watches.
//!
//! This is the simulated server for the library's real etcd client. The last part of a request's
//! target names the method. A *lease* here is etcd's own, which deletes its keys when it
//! expires, and not that of a lock.

// A symlink to the message types of the library's etcd client.
#[allow(dead_code, reason = "the simulated server has no authentication")]
#[path = "etcd_messages.rs"]
mod messages;

use super::{Store, Subscriber, Writes, ok, status, subscription};
use crate::executor::now;
use crate::history;
use leasehold::simulation::{NetworkRequest, NetworkResponse};
use messages::{
    Compare, GrantRequest, GrantResponse, Header, KeyValue, LeaseRequest, LeaseResponse, Operate,
    PutRequest, RangeRequest, RangeResponse, ResponseOp, RevokeRequest, TxnRequest, TxnResponse,
    WatchEvent, WatchResponse,
};
use prost::Message;
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(Default)]
pub(super) struct Etcd {
    revision: i64,
    keys: BTreeMap<Vec<u8>, KeyValue>,
    last_lease: i64,
    /// When each lease expires.
    leases: BTreeMap<i64, Duration>,
    watchers: BTreeMap<Vec<u8>, Subscriber>,
    writes: Writes,
}

impl Store for Etcd {
    fn execute(&mut self, request: &NetworkRequest) -> NetworkResponse {
        let now = now();
        self.remove_leases(|_, expiry| expiry <= now);
        match request.target.rsplit('/').next().unwrap_or_default() {
            "Range" => ok(self.range(&decode(request)).encode_to_vec()),
            "Txn" => self.transaction(decode(request)),
            "LeaseGrant" => {
                let ttl = decode::<GrantRequest>(request).ttl.max(1).unsigned_abs();
                self.last_lease += 1;
                self.leases
                    .insert(self.last_lease, now + Duration::from_secs(ttl));
                ok(GrantResponse {
                    id: self.last_lease,
                }
                .encode_to_vec())
            }
            "LeaseRevoke" => {
                let revoked = decode::<RevokeRequest>(request).id;
                self.remove_leases(|id, _| id == revoked);
                status(200)
            }
            "LeaseTimeToLive" => {
                let id = decode::<LeaseRequest>(request).id;
                let ttl = self
                    .leases
                    .get(&id)
                    .map_or(-1, |end| (*end - now).as_secs() as i64);
                let attached = self.keys.values().filter(|entry| entry.lease == id);
                let keys = attached.map(|entry| entry.key.clone()).collect();
                ok(LeaseResponse { ttl, keys }.encode_to_vec())
            }
            "Watch" => {
                let (watcher, response) = subscription();
                self.watchers.insert(request.body.clone(), watcher);
                response
            }
            _ => status(405),
        }
    }

    fn delete_record(&mut self, name: &str) {
        self.keys.retain(|key, _| record_name(key) != Some(name));
        self.revision += 1;
    }

    fn record_text(&self, name: &str) -> String {
        let records = self
            .keys
            .values()
            .filter(|entry| record_name(&entry.key) == Some(name));
        records
            .map(|entry| String::from_utf8_lossy(&entry.value))
            .collect()
    }

    fn writes(&self) -> Writes {
        self.writes
    }
}

fn decode<T: Message + Default>(request: &NetworkRequest) -> T {
    T::decode(&*request.body).expect("the client sends valid messages")
}

/// The name of the lock, if this is the key of a record.
fn record_name(key: &[u8]) -> Option<&str> {
    str::from_utf8(key)
        .ok()?
        .strip_prefix("leasehold/r/")?
        .strip_suffix('\n')
}

/// True if a key lies in a range; an empty end selects one key.
fn is_within(key: &[u8], first: &[u8], end: &[u8]) -> bool {
    if end.is_empty() {
        key == first
    } else {
        first <= key && key < end
    }
}

impl Etcd {
    fn remove_leases(&mut self, should_remove: impl Fn(i64, Duration) -> bool) {
        let lease_count = self.leases.len();
        let key_count = self.keys.len();
        self.leases
            .retain(|id, expiry| !should_remove(*id, *expiry));
        if self.leases.len() < lease_count {
            self.keys.retain(|key, entry| {
                let is_kept = entry.lease == 0 || self.leases.contains_key(&entry.lease);
                if !is_kept && let Some(name) = record_name(key) {
                    history::with(|history| history.expired_records.push((now(), name.into())));
                }
                is_kept
            });
            self.revision += i64::from(self.keys.len() < key_count);
        }
    }

    fn header(&self) -> Option<Header> {
        Some(Header {
            cluster_id: 1,
            revision: self.revision,
        })
    }

    fn range(&self, RangeRequest { key, range_end }: &RangeRequest) -> RangeResponse {
        let found = self
            .keys
            .values()
            .filter(|entry| is_within(&entry.key, key, range_end));
        RangeResponse {
            header: self.header(),
            kvs: found.cloned().collect(),
        }
    }

    /// Clients compare `create_revision` only with zero, so `mod_revision` can stand in for it.
    fn evaluate(&self, compare: &Compare) -> bool {
        let range = RangeRequest {
            key: compare.key.clone(),
            range_end: compare.range_end.clone(),
        };
        let expected = compare
            .create_revision
            .or(compare.mod_revision)
            .unwrap_or(0);
        let newest = self
            .range(&range)
            .kvs
            .iter()
            .map(|entry| entry.mod_revision)
            .max();
        // In etcd's protocol, 0 means equal, 1 greater and 2 less.
        match compare.result {
            0 => newest.unwrap_or(0) == expected,
            1 => newest.unwrap_or(0) > expected,
            _ => newest.unwrap_or(0) < expected,
        }
    }

    fn transaction(&mut self, request: TxnRequest) -> NetworkResponse {
        let succeeded = request.compare.iter().all(|compare| self.evaluate(compare));
        let branch = if succeeded {
            request.success
        } else {
            request.failure
        };
        let operations: Vec<Operate> = branch
            .into_iter()
            .filter_map(|operation| operation.operate)
            .collect();
        let lacks_lease = |operation: &Operate| matches!(operation, Operate::Put(put) if put.lease != 0 && !self.leases.contains_key(&put.lease));
        if operations.iter().any(lacks_lease) {
            return NetworkResponse {
                status: 404,
                ..ok("etcdserver: requested lease not found")
            };
        }
        // A transaction that writes nothing counts as a conflict, and keeps the revision.
        let has_writes = operations
            .iter()
            .any(|operation| !matches!(operation, Operate::Range(_)));
        self.revision += i64::from(self.writes.count(has_writes));
        let mut responses = Vec::new();
        for operation in operations {
            match operation {
                Operate::Range(range) => responses.push(ResponseOp {
                    range: Some(self.range(&range)),
                }),
                Operate::Put(put) => self.put(put),
                Operate::Delete(delete) => self
                    .keys
                    .retain(|key, _| !is_within(key, &delete.key, &delete.range_end)),
            }
        }
        ok(TxnResponse {
            header: self.header(),
            succeeded,
            responses,
        }
        .encode_to_vec())
    }

    fn put(
        &mut self,
        PutRequest {
            key,
            value,
            lease,
            ignore_lease,
        }: PutRequest,
    ) {
        let lease = match self.keys.get(&key) {
            Some(old) if ignore_lease => old.lease,
            _ => lease,
        };
        let entry = KeyValue {
            key: key.clone(),
            mod_revision: self.revision,
            value,
            lease,
        };
        if let Some(watcher) = self.watchers.get(&key) {
            let events = vec![WatchEvent {
                kind: 0,
                kv: Some(entry.clone()),
            }];
            let _ = watcher.send(
                WatchResponse {
                    events,
                    ..Default::default()
                }
                .encode_to_vec(),
            );
        }
        self.keys.insert(key, entry);
    }
}
