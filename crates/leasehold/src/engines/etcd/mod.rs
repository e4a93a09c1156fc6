//! The etcd store, for etcd 3.4 or newer.
//!
//! | key | value |
//! |---|---|
//! | `leasehold/r/NAME\n` | the record |
//! | `leasehold/r/NAME\n`, a claim and a number | a waiter's request that was appended later |
//! | `leasehold/i/CLIENT` | the notifications of one client |
//! | `leasehold/t/ID` | empty; exists while a timer runs |
//!
//! A record is the state of one lock as text. A waiter can append its request as a key of its own,
//! which the next write of the record absorbs and deletes. Each client watches its *inbox* (`i/`)
//! for grants. Versions and tokens derive from etcd's revision.
//!
//! etcd has no readable clock, so each client measures a holder's lease on its own clock, from when
//! it first saw it (`LeaseTracker`). A non-blocking acquire does not stay long enough for that. So
//! each record is also attached to an *etcd lease*, etcd's own expiry for keys, which deletes it
//! some time after its last holder's lease has expired. How long that etcd lease must last is the
//! record's *retention*. A *timer* is an etcd lease that times the holders of a shared lock: see
//! `timers`.
//!
#![doc = include_str!("docs.md")]

mod dialer;
mod location;
mod messages;
mod opener;
mod retention;
mod session;
mod timers;

use crate::engine::changes::NextChange;
use crate::engine::{Context, Engine};
use crate::engines::record::RecordEngine;
use crate::engines::record::claims::Claims;
use crate::engines::record::store::{
    Change, Notification, Page, PageRequest, RecordStore, StoreProperties, Stored, Write,
};
use crate::engines::record::support::leases::{self, LeaseTracker, Retention};
use crate::engines::record::support::link::Link;
use crate::error::Error;
use crate::runtime::Runtime;
use crate::url::settings::Settings;
use crate::url::{CredentialSource, Url};
use async_trait::async_trait;
use futures_util::future::try_join_all;
use leasehold_core::table::{Record, Tokens};
use leasehold_core::{ReqNo, ResourceName};
use messages::{
    Compare, DeleteRequest, KeyValue, Operate, PutRequest, RangeRequest, RangeResponse, RequestOp,
    TxnRequest, TxnResponse,
};
use opener::{EtcdOpener, WatchedInbox};
use retention::CachedLease;
use session::{Session, to_error};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use timers::TimerBudget;
use tokio::sync::Mutex;
use tonic::Status;

const NAME: &str = "etcd";

/// Connects to the servers at `url`: `etcd://[user:password@]host[:port][,host…][?prefix=…]`, or
/// `etcd+tls://…` (also `?ca=FILE`, `?cert=FILE&key=FILE`).
///
/// # Errors
/// `Config` for an invalid URL, `Permission` for rejected credentials or missing privileges,
/// otherwise `Unavailable`. Connecting is tried once; lost connections recover in the background.
///
/// # Cancel safety
/// Dropping the future leaves nothing behind.
pub(crate) async fn connect(
    url: &Url,
    credentials: CredentialSource,
    context: Context,
) -> Result<Arc<dyn Engine>, Error> {
    let claims = Claims::new(context.events.clone(), &context.runtime);
    claims.versions.set_ordered(true);
    let tag_error = |error: Error| error.with_engine(NAME);
    let (opener, prefix) = parse_url(url, credentials, &context, &claims).map_err(tag_error)?;

    let link = Link::new(Arc::new(opener), &context.runtime, claims.clone());
    link.session().await.map_err(tag_error)?;

    let runtime = context.runtime.clone();
    let leases = LeaseTracker::default();
    let lease_cache = Mutex::default();
    let client = context.client;
    let timers = TimerBudget::new(runtime.now());
    let in_flight = AtomicUsize::new(0);
    let store = Etcd {
        link,
        prefix,
        client,
        runtime,
        leases,
        timers,
        lease_cache,
        in_flight,
        claims: claims.clone(),
    };

    Ok(RecordEngine::start(store, &context, claims))
}

/// Returns the opener and the prefix of all keys.
fn parse_url(
    url: &Url,
    credentials: CredentialSource,
    context: &Context,
    claims: &Claims,
) -> Result<(EtcdOpener, String), Error> {
    let settings = Settings::new(url)?;
    let prefix = settings.get("prefix").unwrap_or("leasehold/").to_owned();

    let inbox = inbox_key(&prefix, context.client);
    let inbox = WatchedInbox {
        key: inbox,
        claims: claims.clone(),
    };
    Ok((
        EtcdOpener::new(&settings, credentials, inbox, &context.runtime)?,
        prefix,
    ))
}

/// Returns the servers and the prefix of a URL, without connecting.
#[cfg(all(any(test, fuzzing), feature = "tls"))]
pub(crate) fn destination(url: &Url, context: &Context) -> Result<String, Error> {
    let (opener, prefix) = parse_url(
        url,
        CredentialSource::default(),
        context,
        &Claims::new(context.events.clone(), &context.runtime),
    )?;
    let hosts = opener.servers.hosts.join(", ");
    let settings = (opener.servers.login, opener.tls.is_some());
    Ok(format!("{hosts} {prefix} | {settings:?}"))
}

struct Etcd {
    link: Link<Session>,
    prefix: String,
    client: u64,
    runtime: Runtime,
    leases: LeaseTracker,
    timers: TimerBudget,
    /// Keyed by a record's retention time in seconds, which is a power of two.
    lease_cache: Mutex<BTreeMap<u64, CachedLease>>,
    /// The number of sent writes whose outcome is unknown. The server may still execute them.
    in_flight: AtomicUsize,
    claims: Claims,
}

const TOKENS_PER_WRITE: u64 = Tokens::PER_WRITE as u64;

// The operators and the targets of a `Compare`. The default operator is "equal".
const GREATER: i32 = 1;
const LESS: i32 = 2;
const CREATE_REVISION: i32 = 1;
const MOD_REVISION: i32 = 2;

/// Converts a revision to the write number that tokens count from. The factor leaves room for the
/// tokens of one write before those of the next revision begin.
fn write_number(revision: i64) -> u64 {
    revision.cast_unsigned().saturating_mul(TOKENS_PER_WRITE)
}

fn inbox_key(prefix: &str, client: u64) -> String {
    format!("{prefix}i/{client:016x}")
}

fn prefix_range(prefix: &str) -> RangeRequest {
    let mut range_end = prefix.as_bytes().to_vec();
    // Cannot overflow: UTF-8 never contains 0xff.
    *range_end.last_mut().expect("a prefix is not empty") += 1;
    RangeRequest {
        key: prefix.as_bytes().to_vec(),
        range_end,
    }
}

impl Etcd {
    /// Names have no control characters, so the final line feed keeps this key from being a prefix
    /// of another lock's key. Its prefix range has exactly the record and its appended entries.
    fn record_key(&self, name: &str) -> String {
        format!("{}r/{name}\n", self.prefix)
    }

    async fn read_range(&self, request: RangeRequest) -> Result<(Vec<KeyValue>, i64), Error> {
        let session = self.link.session().await?;
        let response: RangeResponse = session
            .call("/etcdserverpb.KV/Range", request)
            .await
            .map_err(to_error)?;
        Ok((response.kvs, response.header.unwrap_or_default().revision))
    }

    /// Commits a write, with an etcd lease if `keep` sets a new retention time. Returns the current
    /// record if the comparison fails. `request` builds the transaction for the ID of that lease.
    async fn write(
        &self,
        name: &ResourceName,
        keep: Option<Retention>,
        request: impl Fn(Option<i64>) -> TxnRequest,
    ) -> Result<Write, Error> {
        let session = self.link.session().await?;
        let Some(keep) = keep else {
            return self
                .write_result(name, self.commit(&session, request(None)).await)
                .await;
        };

        let lease = self.lease_for(&session, keep).await?;
        let mut reply = self.commit(&session, request(Some(lease))).await;

        if reply
            .as_ref()
            .is_err_and(|status| status.message().contains("requested lease not found"))
        {
            // The etcd lease was revoked, or lost with the server's data. Nothing was written, so
            // the retry is safe.
            self.forget_lease(lease).await;
            let lease = self.lease_for(&session, keep).await?;
            reply = self.commit(&session, request(Some(lease))).await;
        }

        self.write_result(name, reply).await
    }

    async fn commit(&self, session: &Session, request: TxnRequest) -> Result<TxnResponse, Status> {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        let reply = session.call("/etcdserverpb.KV/Txn", request).await;
        // Not reached if the caller drops the future, so such a write stays counted.
        if !reply
            .as_ref()
            .is_err_and(|status| to_error(status.clone()).outcome_unknown())
        {
            self.in_flight.fetch_sub(1, Ordering::Relaxed);
        }

        reply
    }

    /// Returns the write number, or the current record after a conflict.
    async fn write_result(
        &self,
        name: &ResourceName,
        reply: Result<TxnResponse, Status>,
    ) -> Result<Write, Error> {
        let response = reply.map_err(to_error)?;
        let revision = response.header.unwrap_or_default().revision;
        if response.succeeded {
            let write = Write::Done(write_number(revision));
            self.claims.versions.observe(&write);
            return Ok(write);
        }

        let current = response
            .responses
            .into_iter()
            .rev()
            .find_map(|response| response.range)
            .unwrap_or_default();
        self.to_stored(name, &current.kvs, revision, Duration::ZERO)
            .await
            .map(Write::Conflict)
    }

    /// Joins a record, which is at least `age` old, with the queue entries appended to it.
    async fn to_stored(
        &self,
        name: &ResourceName,
        kvs: &[KeyValue],
        revision: i64,
        age: Duration,
    ) -> Result<Stored, Error> {
        let key = self.record_key(name.as_str());
        let now = leases::now(&self.runtime);
        let Some(record) = kvs.iter().find(|kv| kv.key == key.as_bytes()) else {
            self.leases.forget(name);
            return Ok(Stored::absent());
        };

        let token_base = write_number(record.mod_revision);
        let mut text = value_text(record)?.to_owned();

        // Each swap of the record deletes the appended entries. An entry that is older than the
        // record is left over from an earlier record that expired. It is ignored, since its waiter
        // could not withdraw it.
        let mut appended: Vec<&KeyValue> = kvs
            .iter()
            .filter(|kv| kv.mod_revision > record.mod_revision)
            .collect();
        appended.sort_by_key(|entry| entry.mod_revision);
        for entry in appended {
            // The time of the append is unknown. With the offset 0, the entry counts from this
            // read, which can only delay its expiry.
            text.push_str(&format!("+0 {}", value_text(entry)?));
        }

        // The version is the revision of the read, and not of the record's key, so that `swap` can
        // check that none of the lock's keys is newer.
        let version = write_number(revision);
        let time_base = now.before(age);
        let stored = Stored {
            version,
            token_base,
            time_base,
            now,
            text,
            blocker: None,
        };
        Ok(self.measure_leases(name, stored, record.lease).await)
    }
}

fn value_text(kv: &KeyValue) -> Result<&str, Error> {
    std::str::from_utf8(&kv.value).map_err(|_| Error::config("the record of this lock is damaged"))
}

/// Without a `lease`, the key stays attached to its current etcd lease.
fn put(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>, lease: Option<i64>) -> RequestOp {
    let ignore_lease = lease.is_none();
    let lease = lease.unwrap_or(0);
    RequestOp {
        operate: Some(Operate::Put(PutRequest {
            key: key.into(),
            value: value.into(),
            lease,
            ignore_lease,
        })),
    }
}

fn delete(RangeRequest { key, range_end }: RangeRequest) -> RequestOp {
    RequestOp {
        operate: Some(Operate::Delete(DeleteRequest { key, range_end })),
    }
}

#[async_trait]
impl RecordStore for Etcd {
    fn properties(&self) -> StoreProperties {
        StoreProperties {
            has_cheap_conflicts: true,
            sweep_interval: None,
            // Each appended request remains a key until the record's next write, which long leases delay.
            max_append_ttl: Duration::from_mins(1),
            appends_expire: true,
            ..StoreProperties::new(NAME)
        }
    }

    fn notifies(&self) -> bool {
        true
    }

    async fn create(&self, name: &ResourceName, text: &str, entry: &str) -> Result<Write, Error> {
        let key = self.record_key(name.as_str());
        let sent_at = leases::now(&self.runtime);

        // etcd gives a key that does not exist a `create_revision` of 0.
        let absent = Compare {
            target: CREATE_REVISION,
            key: key.clone().into(),
            create_revision: Some(0),
            ..Compare::default()
        };

        let request = |lease| {
            let read_op = RequestOp {
                operate: Some(Operate::Range(prefix_range(&key))),
            };
            // An empty entry names no request, and appends nothing.
            let claim = Record::request_of_line(entry)
                .map(|(claim, ReqNo(number))| put(format!("{key}{claim}.{number}"), entry, lease));

            let success = if text.is_empty() {
                delete(prefix_range(&key))
            } else {
                put(key.clone(), text, lease)
            };
            TxnRequest {
                compare: vec![absent.clone()],
                success: vec![success],
                failure: claim.into_iter().chain([read_op]).collect(),
            }
        };

        let keep = || {
            self.leases
                .retention(name, text)
                .unwrap_or(Retention::AtLeast(Duration::ZERO))
        };

        let write = self
            .write(name, (!text.is_empty()).then(keep), request)
            .await?;
        if let Write::Done(version) = write {
            self.leases.on_write(name, text, version, sent_at);
        }

        Ok(match write {
            Write::Conflict(stored) if !entry.is_empty() => Write::Appended(stored),
            write => write,
        })
    }

    async fn swap(&self, name: &ResourceName, change: Change<'_>) -> Result<Write, Error> {
        let key = self.record_key(name.as_str());
        let sent_at = leases::now(&self.runtime);
        let all_keys = prefix_range(&key);

        // The record must still exist, since a deleted one would pass the comparison below.
        let exists = Compare {
            result: GREATER,
            target: CREATE_REVISION,
            key: key.clone().into(),
            create_revision: Some(0),
            ..Compare::default()
        };

        // No key of the record may be newer than the read. That includes the appended entries,
        // which this write deletes.
        let next_revision = Some((change.version / TOKENS_PER_WRITE).cast_signed() + 1);
        let first = all_keys.key.clone();
        let range_end = all_keys.range_end.clone();
        let unchanged = Compare {
            result: LESS,
            target: MOD_REVISION,
            key: first,
            mod_revision: next_revision,
            range_end,
            ..Compare::default()
        };

        // `retention` is `None` unless this write grants or renews a hold, or leaves only
        // cooldowns. A new etcd lease hides how old the other holders' leases are. So the text
        // carries *stamps*, lines that tie those leases to a timer.
        let retention = self.leases.retention(name, change.text);
        let mut text = self.leases.add_stamps(name, change.text);
        let timer = if retention.is_some() {
            self.start_timer(name, &mut text).await?
        } else {
            None
        };

        let request = |lease| {
            let mut success = if change.text.is_empty() {
                vec![delete(all_keys.clone())]
            } else {
                // The new text already includes the appended entries. Their keys continue with a
                // claim ID, so this range covers them but not the record itself.
                let appended = RangeRequest {
                    key: format!("{key}0").into(),
                    range_end: all_keys.range_end.clone(),
                };
                vec![
                    put(key.clone(), &*text, retention.and(lease)),
                    delete(appended),
                ]
            };

            success.extend(timer.clone());
            let inboxes = Notification::group_by_client(change.notifications).into_iter();
            success.extend(
                inboxes.map(|(client, text)| put(inbox_key(&self.prefix, client), text, lease)),
            );

            let failure = vec![RequestOp {
                operate: Some(Operate::Range(all_keys.clone())),
            }];
            TxnRequest {
                compare: vec![exists.clone(), unchanged.clone()],
                success,
                failure,
            }
        };

        // If the record keeps its etcd lease, the inboxes still need one, and the shortest will do.
        let keep = retention
            .or((!change.notifications.is_empty()).then_some(Retention::AtLeast(Duration::ZERO)));
        let write = self.write(name, keep, request).await?;
        if let Write::Done(version) = write {
            let time_base = change.time_base.unwrap_or(sent_at);
            self.leases.on_write(name, &text, version, time_base);
        }
        Ok(write)
    }

    async fn load(&self, name: &ResourceName) -> Result<Stored, Error> {
        let (kvs, revision) = self
            .read_range(prefix_range(&self.record_key(name.as_str())))
            .await?;
        let age = self.cooldown_age(name, &kvs).await;
        self.to_stored(name, &kvs, revision, age).await
    }

    async fn subscribe(&self, name: &ResourceName) -> Result<NextChange, Error> {
        let session = self.link.session().await?;
        let mut events = session
            .watch(&self.record_key(name.as_str()))
            .await
            .map_err(to_error)?;
        Ok(Box::pin(async move { drop(events.message().await) }))
    }

    async fn list(&self, request: PageRequest<'_>) -> Result<Page, Error> {
        // The first page has all records.
        if !request.after.is_empty() {
            return Ok(Page::default());
        }

        let prefix = format!("{}r/", self.prefix);
        let (kvs, revision) = self.read_range(prefix_range(&prefix)).await?;
        let lock_name = |kv: &KeyValue| {
            let key = String::from_utf8_lossy(&kv.key).into_owned();
            key[prefix.len()..]
                .split('\n')
                .next()
                .unwrap_or_default()
                .to_owned()
        };

        let records = kvs.chunk_by(|one, other| lock_name(one) == lock_name(other));
        // Skip invalid names: no Leasehold client wrote them.
        let records =
            records.filter_map(|kvs| Some((ResourceName::stored(&lock_name(&kvs[0])).ok()?, kvs)));
        let stored = records.map(|(name, kvs)| async move {
            let age = self.cooldown_age(&name, kvs).await;
            Ok((
                name.as_str().to_owned(),
                self.to_stored(&name, kvs, revision, age).await?,
            ))
        });
        try_join_all(stored).await.map(Page::last)
    }

    fn on_timeout(&self, _: &ResourceName) {
        self.link.reconnect();
    }

    async fn location(&self) -> Result<String, Error> {
        location::describe(self).await
    }

    async fn clean_up(&self) {
        self.revoke_unused_leases().await;
    }

    fn close(&self) {
        self.link.close();
    }
}
