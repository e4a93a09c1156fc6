//! The etcd store, for etcd 3.4 or newer.
//!
//! | key | value |
//! |---|---|
//! | `leasehold/r/NAME\n` | the record |
//! | `leasehold/r/NAME\n`, a claim and a number | a waiter's request that was appended later |
//! | `leasehold/i/CLIENT` | the notifications of one client |
//! | `leasehold/t/ID` | empty; exists while a timer runs |
//!
//! etcd has no readable clock, so clients measure the leases: see `Leases`. For non-blocking
//! acquires, an etcd lease deletes the record some time after its last holder's lease has expired.

mod messages;
mod opener;
mod session;
mod timers;

use crate::engine::changes::NextChange;
use crate::engine::{Context, Engine};
use crate::engines::record::RecordEngine;
use crate::engines::record::leases::{self, LeaseTracker, Retention};
use crate::engines::record::link::Link;
use crate::engines::record::store::{Change, Claims, Notification, RecordStore, Stored, Write};
use crate::error::Error;
use crate::url::CredentialSource;
use crate::url::settings::StoreUrl;
use crate::world::World;
use futures_util::future::{join_all, try_join_all};
use leasehold_core::table::Tokens;
use leasehold_core::{Instant, ResourceName};
use messages::{
    Compare, DeleteRequest, GrantRequest, GrantResponse, KeyValue, LeaseRequest, LeaseResponse,
    Operate, PutRequest, RangeRequest, RangeResponse, RequestOp, RevokeRequest, RevokeResponse,
    TxnRequest, TxnResponse,
};
use opener::{EtcdOpener, WatchedInbox};
use session::{Session, explain};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use timers::TimerBudget;
use tokio::sync::Mutex;
use tonic::Status;

/// Connects to the servers at `url`: `etcd://[user:password@]host[:port][,host…][?prefix=…]`, or
/// `etcd+tls://…` (also `?ca=FILE`, `?cert=FILE&key=FILE`).
///
/// # Errors
/// `Config` for an invalid URL, `Permission` for rejected credentials or missing privileges,
/// otherwise `Unavailable`. Connecting is tried once; lost connections recover in the background.
///
/// # Cancel safety
/// Dropping the future leaves nothing behind.
pub async fn connect(url: &str, context: Context) -> Result<Arc<dyn Engine>, Error> {
    connect_as(url, CredentialSource::default(), context).await
}

/// Like [`connect`], with credentials that replace those of the URL.
///
/// # Errors
/// See [`connect`].
pub(crate) async fn connect_as(
    url: &str,
    credentials: CredentialSource,
    context: Context,
) -> Result<Arc<dyn Engine>, Error> {
    let claims = Claims::new(context.events.clone());
    let failed = |error: Error| error.on(Etcd::NAME);
    let (opener, prefix) = read(url, credentials, &context, &claims).map_err(failed)?;
    let link = Link::new(Arc::new(opener), &context.world, claims.clone());
    link.session().await.map_err(failed)?;
    let world = context.world.clone();
    let (leases, expiries) = (LeaseTracker::default(), Mutex::default());
    let (client, timers, unanswered) =
        (context.client, TimerBudget::new(world.now()), AtomicUsize::new(0));
    let store = Etcd { link, prefix, client, world, leases, timers, expiries, unanswered };
    Ok(RecordEngine::start(store, &context, claims))
}

/// Returns the opener and the prefix of all keys.
fn read(
    url: &str,
    credentials: CredentialSource,
    context: &Context,
    claims: &Claims,
) -> Result<(EtcdOpener, String), Error> {
    let own = StoreUrl::parse(url, &["prefix", "tls", "ca", "cert", "key"])?;
    let prefix = own.get("prefix").unwrap_or("leasehold/").to_owned();
    let inbox = inbox(&prefix, context.client);
    let inbox = WatchedInbox { key: inbox, claims: claims.clone() };
    Ok((EtcdOpener::new(&own, credentials, inbox, &context.world)?, prefix))
}

/// Returns the servers and the prefix of a URL, without connecting.
#[cfg(any(test, fuzzing))]
pub(crate) fn destination(url: &str, context: &Context) -> Result<String, Error> {
    let (opener, prefix) =
        read(url, CredentialSource::default(), context, &Claims::new(context.events.clone()))?;
    Ok(format!("{} {prefix}", crate::engines::record::link::Opener::endpoint(&opener)))
}

struct Etcd {
    link: Link<Session>,
    prefix: String,
    client: u64,
    world: World,
    leases: LeaseTracker,
    timers: TimerBudget,
    /// Keyed by a record's retention time in seconds, which is a power of two.
    expiries: Mutex<BTreeMap<u64, Expiry>>,
    /// The number of sent writes whose outcome is unknown. The server may still execute them.
    unanswered: AtomicUsize,
}

/// An etcd lease that this client's writes share. It is never kept alive: an old leader may revoke
/// leases that a new one has renewed.
struct Expiry {
    id: i64,
    end: Instant,
}

/// A record outlives its holders' leases by at least this, so that waiters see the expiry first.
const SPARE: Duration = Duration::from_secs(2);

const TOKENS: u64 = Tokens::PER_WRITE as u64;

/// Converts a revision to the write number that tokens count from.
fn write_number(revision: i64) -> u64 {
    revision.cast_unsigned().saturating_mul(TOKENS)
}

fn inbox(prefix: &str, client: u64) -> String {
    format!("{prefix}i/{client:016x}")
}

fn range(prefix: &str) -> RangeRequest {
    let mut range_end = prefix.as_bytes().to_vec();
    // Cannot overflow: UTF-8 never contains 0xff.
    *range_end.last_mut().expect("a prefix is not empty") += 1;
    RangeRequest { key: prefix.as_bytes().to_vec(), range_end }
}

impl Etcd {
    /// The key is a prefix only of the record's own queue entries: names have no control
    /// characters.
    fn key(&self, name: &str) -> String {
        format!("{}r/{name}\n", self.prefix)
    }

    async fn read(&self, request: RangeRequest) -> Result<(Vec<KeyValue>, i64), Error> {
        let session = self.link.session().await?;
        let found: RangeResponse =
            session.call("/etcdserverpb.KV/Range", request).await.map_err(explain)?;
        Ok((found.kvs, found.header.unwrap_or_default().revision))
    }

    /// Returns the id of an etcd lease that keeps a record for as long as `keep` requires.
    async fn expiry(&self, session: &Session, keep: Retention) -> Result<i64, Error> {
        let span = match keep {
            Retention::AtLeast(span) => span,
            Retention::Exactly(span) => {
                let ttl = span.as_secs_f64().ceil() as i64;
                return Ok(grant(session, ttl).await?.id);
            }
        };
        let kept = ((span + SPARE).as_secs_f64().ceil() as u64).next_power_of_two();
        let (mut expiries, now) = (self.expiries.lock().await, self.world.now());
        if let Some(expiry) =
            expiries.get(&kept).filter(|expiry| now + Duration::from_secs(kept) <= expiry.end)
        {
            return Ok(expiry.id);
        }
        // 50 % longer than needed, so that most writes can reuse it.
        let ttl = kept + kept / 2;
        let granted = grant(session, ttl.cast_signed()).await?;
        expiries.insert(kept, Expiry { id: granted.id, end: now + Duration::from_secs(ttl) });
        Ok(granted.id)
    }

    /// Commits a write, with an etcd lease if `keep` sets a new retention time. Returns the current
    /// record if the comparison fails.
    async fn write(
        &self,
        name: &ResourceName,
        keep: Option<Retention>,
        request: impl Fn(Option<i64>) -> TxnRequest,
    ) -> Result<Result<u64, Stored>, Error> {
        let session = self.link.session().await?;
        let Some(keep) = keep else {
            return self.written(name, self.commit(&session, request(None)).await).await;
        };
        let lease = self.expiry(&session, keep).await?;
        let mut reply = self.commit(&session, request(Some(lease))).await;
        if reply
            .as_ref()
            .is_err_and(|status| status.message().contains("requested lease not found"))
        {
            // Revoked, or lost with the server's data. Nothing was written.
            self.expiries.lock().await.retain(|_, expiry| expiry.id != lease);
            let lease = self.expiry(&session, keep).await?;
            reply = self.commit(&session, request(Some(lease))).await;
        }
        self.written(name, reply).await
    }

    async fn commit(&self, session: &Session, request: TxnRequest) -> Result<TxnResponse, Status> {
        self.unanswered.fetch_add(1, Ordering::Relaxed);
        let reply = session.call("/etcdserverpb.KV/Txn", request).await;
        // Not reached if the caller drops the future, so such a write stays counted.
        if !reply.as_ref().is_err_and(|status| explain(status.clone()).outcome_unknown()) {
            self.unanswered.fetch_sub(1, Ordering::Relaxed);
        }
        reply
    }

    /// Returns a lower bound on the age of a record in cooldown, and zero for all others. Such a
    /// record has its own etcd lease, which shows the age to clients that have not seen it before.
    async fn age(&self, name: &ResourceName, kvs: &[KeyValue]) -> Duration {
        // A record with appended entries has waiters.
        let [record] = kvs else { return Duration::ZERO };
        let kept = text_of(record).ok().and_then(|text| self.leases.retention(name, text));
        let Some(Retention::Exactly(span)) = kept else { return Duration::ZERO };
        let Ok(session) = self.link.session().await else { return Duration::ZERO };
        let request = LeaseRequest { id: record.lease, keys: false };
        let Ok(lease) = lease_state(&session, request).await else { return Duration::ZERO };
        // The server rounds the remaining time down to whole seconds.
        span.saturating_sub(Duration::from_secs(u64::try_from(lease.ttl).unwrap_or(0) + 1))
    }

    /// Revokes an etcd lease of this client, unless a record is still attached to it.
    async fn revoke(&self, session: &Session, id: i64) -> Result<(), Status> {
        let lease = lease_state(session, LeaseRequest { id, keys: true }).await?;
        // Notifications may go: either their client has seen them, or it repeats its request.
        let inboxes = format!("{}i/", self.prefix);
        if lease.keys.iter().all(|key| key.starts_with(inboxes.as_bytes())) {
            let path = "/etcdserverpb.Lease/LeaseRevoke";
            session.call::<_, RevokeResponse>(path, RevokeRequest { id }).await?;
        }
        Ok(())
    }

    /// Returns the write number, or the current record after a conflict.
    async fn written(
        &self,
        name: &ResourceName,
        reply: Result<TxnResponse, Status>,
    ) -> Result<Result<u64, Stored>, Error> {
        let response = reply.map_err(explain)?;
        let revision = response.header.unwrap_or_default().revision;
        if response.succeeded {
            return Ok(Ok(write_number(revision)));
        }
        let found = response
            .responses
            .into_iter()
            .rev()
            .find_map(|response| response.range)
            .unwrap_or_default();
        self.stored(name, &found.kvs, (revision, Duration::ZERO)).await.map(Err)
    }

    /// Joins a record, which is at least `age` old, with the queue entries appended to it.
    async fn stored(
        &self,
        name: &ResourceName,
        kvs: &[KeyValue],
        (revision, age): (i64, Duration),
    ) -> Result<Stored, Error> {
        let (key, now) = (self.key(name.as_str()), leases::now(&self.world));
        let Some(record) = kvs.iter().find(|kv| kv.key == key.as_bytes()) else {
            self.leases.forget(name);
            return Ok(Stored::absent());
        };
        let token_base = write_number(record.mod_revision);
        let mut text = text_of(record)?.to_owned();
        // Writing the record deletes the appended entries. An older entry has outlived an expired
        // record, and its waiter could not withdraw it.
        let mut places: Vec<&KeyValue> =
            kvs.iter().filter(|kv| kv.mod_revision > record.mod_revision).collect();
        places.sort_by_key(|place| place.mod_revision);
        for place in places {
            text.push_str(&format!("+0 {}", text_of(place)?));
        }
        let version = write_number(revision);
        let time_base = now.before(age);
        let stored = Stored { version, token_base, time_base, now, text, blocker: None };
        Ok(self.measured(name, stored, record.lease).await)
    }
}

async fn lease_state(session: &Session, request: LeaseRequest) -> Result<LeaseResponse, Status> {
    session.call("/etcdserverpb.Lease/LeaseTimeToLive", request).await
}

async fn grant(session: &Session, ttl: i64) -> Result<GrantResponse, Error> {
    session.call("/etcdserverpb.Lease/LeaseGrant", GrantRequest { ttl }).await.map_err(explain)
}

fn text_of(kv: &KeyValue) -> Result<&str, Error> {
    std::str::from_utf8(&kv.value).map_err(|_| Error::config("the record of this lock is damaged"))
}

fn put(key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>, lease: Option<i64>) -> RequestOp {
    let (lease, ignore_lease) = (lease.unwrap_or(0), lease.is_none());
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
    RequestOp { operate: Some(Operate::Delete(DeleteRequest { key, range_end })) }
}

impl RecordStore for Etcd {
    const NAME: &'static str = "etcd";
    const SWEEP_INTERVAL: Option<Duration> = None;
    /// Each appended request remains a key until the record's next write, which long leases delay.
    const MAX_APPEND_TTL: Duration = Duration::from_secs(60);
    const APPENDS_EXPIRE: bool = true;

    fn notifies(&self) -> bool {
        true
    }

    async fn create(&self, name: &ResourceName, text: &str, place: &str) -> Result<Write, Error> {
        let (key, sent) = (self.key(name.as_str()), leases::now(&self.world));
        let absent = Compare {
            target: 1,
            key: key.clone().into(),
            create_revision: Some(0),
            ..Compare::default()
        };
        let request = |lease| {
            let read = RequestOp { operate: Some(Operate::Range(range(&key))) };
            // The claim id and the request number.
            let mut names = place.split(' ').skip(1).step_by(2);
            let claim = names
                .next()
                .zip(names.next())
                .map(|(claim, number)| put(format!("{key}{claim}.{number}"), place, lease));
            let success =
                if text.is_empty() { delete(range(&key)) } else { put(key.clone(), text, lease) };
            TxnRequest {
                compare: vec![absent.clone()],
                success: vec![success],
                failure: claim.into_iter().chain([read]).collect(),
            }
        };
        let keep =
            || self.leases.retention(name, text).unwrap_or(Retention::AtLeast(Duration::ZERO));
        Ok(match self.write(name, (!text.is_empty()).then(keep), request).await? {
            Ok(version) => {
                self.leases.on_write(name, text, (version, sent));
                Write::Done(version)
            }
            Err(stored) if place.is_empty() => Write::Conflict(stored),
            Err(stored) => Write::Appended(stored),
        })
    }

    async fn swap(&self, name: &ResourceName, change: Change<'_>) -> Result<Write, Error> {
        let (key, sent) = (self.key(name.as_str()), leases::now(&self.world));
        let all = range(&key);
        let there = Compare {
            result: 1,
            target: 1,
            key: key.clone().into(),
            create_revision: Some(0),
            ..Compare::default()
        };
        let seen = Some((change.version / TOKENS).cast_signed() + 1);
        let (first, range_end) = (all.key.clone(), all.range_end.clone());
        let same = Compare {
            result: 2,
            target: 2,
            key: first,
            mod_revision: seen,
            range_end,
            ..Compare::default()
        };
        let kept_for = self.leases.retention(name, change.text);
        let mut text = self.leases.add_stamps(name, change.text);
        let timer =
            if kept_for.is_some() { self.start_timer(name, &mut text).await? } else { None };
        let request = |lease| {
            let mut success = if change.text.is_empty() {
                vec![delete(all.clone())]
            } else {
                let places = RangeRequest {
                    key: format!("{key}0").into(),
                    range_end: all.range_end.clone(),
                };
                vec![put(key.clone(), &*text, kept_for.and(lease)), delete(places)]
            };
            success.extend(timer.clone());
            let inboxes = Notification::group_by_client(change.notifications).into_iter();
            success.extend(
                inboxes.map(|(client, text)| put(inbox(&self.prefix, client), text, lease)),
            );
            let failure = vec![RequestOp { operate: Some(Operate::Range(all.clone())) }];
            TxnRequest { compare: vec![there.clone(), same.clone()], success, failure }
        };
        // Notifications need only a short retention.
        let keep = kept_for
            .or((!change.notifications.is_empty()).then_some(Retention::AtLeast(Duration::ZERO)));
        Ok(match self.write(name, keep, request).await? {
            Ok(version) => {
                self.leases.on_write(name, &text, (version, change.time_base.unwrap_or(sent)));
                Write::Done(version)
            }
            Err(stored) => Write::Conflict(stored),
        })
    }

    async fn load(&self, name: &ResourceName) -> Result<Stored, Error> {
        let (kvs, revision) = self.read(range(&self.key(name.as_str()))).await?;
        let age = self.age(name, &kvs).await;
        self.stored(name, &kvs, (revision, age)).await
    }

    async fn subscribe(&self, name: &ResourceName) -> Result<NextChange, Error> {
        let session = self.link.session().await?;
        let mut events = session.watch(&self.key(name.as_str())).await.map_err(explain)?;
        Ok(Box::pin(async move { drop(events.message().await) }))
    }

    async fn list(&self, after: &str) -> Result<Vec<(String, Stored)>, Error> {
        if !after.is_empty() {
            return Ok(Vec::new());
        }
        let prefix = format!("{}r/", self.prefix);
        let (kvs, revision) = self.read(range(&prefix)).await?;
        let name = |kv: &KeyValue| {
            let key = String::from_utf8_lossy(&kv.key).into_owned();
            key[prefix.len()..].split('\n').next().unwrap_or_default().to_owned()
        };
        let records = kvs.chunk_by(|one, other| name(one) == name(other));
        // Skip invalid names: no Leasehold client wrote them.
        let records =
            records.filter_map(|kvs| Some((ResourceName::stored(&name(&kvs[0])).ok()?, kvs)));
        let stored = records.map(|(name, kvs)| async move {
            let age = self.age(&name, kvs).await;
            Ok((name.as_str().to_owned(), self.stored(&name, kvs, (revision, age)).await?))
        });
        try_join_all(stored).await
    }

    fn on_timeout(&self, _: &ResourceName) {
        self.link.reconnect();
    }

    /// Otherwise each short-lived process would leave an etcd lease behind for its longest TTL.
    async fn clean_up(&self) {
        let Ok(session) = self.link.session().await else { return };
        let expiries = std::mem::take(&mut *self.expiries.lock().await);
        // A write that is still in flight may carry another client's grant.
        if self.unanswered.load(Ordering::Relaxed) == 0 {
            // A lease that cannot be revoked expires by itself.
            join_all(expiries.values().map(|expiry| self.revoke(&session, expiry.id))).await;
        }
    }

    fn close(&self) {
        self.link.close();
    }
}
