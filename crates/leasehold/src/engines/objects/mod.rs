//! Object storage: S3 and compatible services, Google Cloud Storage, and Azure Blob Storage.
//!
//! Each lock has an object in the folder `leasehold`. Its first line holds the write number and a
//! random number, so that no two writes are equal: some stores derive the ETag from the content.
//! The lock's name and its record follow while the lock is in use.
//!
//! An object is never deleted, since not every store has a conditional delete. A free one has 34
//! bytes. `Last-Modified` gives a record's age, and clients measure the leases from there: see
//! `Leases` and `StoreClock`.

mod clock;
mod clouds;
mod config;
mod credentials;
#[cfg(feature = "diagnose")]
pub(crate) mod diagnose;
mod issuer;
mod probe;
mod profile;
mod transport;

use crate::engine::{Context, Engine};
use crate::engines::record::RecordEngine;
use crate::engines::record::admission::QueueLimit;
use crate::engines::record::leases::{self, LeaseTracker};
use crate::engines::record::name_encoding::encode_name;
use crate::engines::record::store::{Change, Claims, Polling, RecordStore, Stored, Write};
use crate::engines::record::store_clock::StoreClock;
use crate::error::{Error, ErrorKind};
use crate::net::http;
use crate::world::{Unpoisoned, World};
use config::Bucket;
use futures_util::future::{ready, try_join_all};
use futures_util::{StreamExt, TryStreamExt};
use leasehold_core::table::Tokens;
use leasehold_core::{Instant, ResourceName};
use object_store::path::Path;
use object_store::{
    Error as StoreError, GetOptions, GetResult, ObjectMeta, ObjectStoreExt, PutMode, UpdateVersion,
};
use probe::{EtagForm, Probe, version_of};
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use transport::explain;

/// Connects to the bucket at `url`: `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX` or
/// `az://CONTAINER/PREFIX?account=NAME`, with `?endpoint=URL` for another server.
///
/// # Errors
/// `Config` for an invalid URL or a missing bucket, `Permission` for missing credentials or
/// permissions, `Unsupported` for a store without conditional writes, otherwise `Unavailable`.
///
/// # Cancel safety
/// If the future is dropped, its requests stop within 30 s.
pub async fn connect(url: &str, context: Context) -> Result<Arc<dyn Engine>, Error> {
    let failed = |error: Error| error.on(Objects::NAME);
    let bucket = Bucket::new(url, &context.world).map_err(failed)?;
    let probe = bucket.probe(&context.world);
    let (http, read_only) = (Arc::clone(&bucket.http), context.events.is_read_only());
    let etags = http::open(&context.world, move || http.has_responded(), async move {
        if read_only { probe.check_access().await } else { probe.result().await }
    })
    .await;
    let etags = etags.map_err(|error| match error.kind() {
        ErrorKind::Unavailable => error.with_server(&crate::url::Url::parse(url).title()),
        _ => error,
    });
    let (etags, world) = (etags.map_err(failed)?, context.world.clone());
    let (leases, clock, versions) = Default::default();
    let objects = Objects { bucket, etags, read_only, world, leases, clock, versions };
    let claims = Claims::new(context.events.clone());
    Ok(RecordEngine::start(objects, &context, claims))
}

/// Returns the bucket, folder and endpoint of a URL, without connecting.
#[cfg(any(test, fuzzing))]
pub(crate) fn destination(url: &str) -> Result<String, Error> {
    let (address, _) = config::read(url)?;
    let server = address.endpoint.map(|server| format!(" at {server}")).unwrap_or_default();
    Ok(format!("{}/{}{server}", address.bucket, address.folder))
}

struct Objects {
    bucket: Bucket,
    etags: EtagForm,
    read_only: bool,
    world: World,
    leases: LeaseTracker,
    clock: StoreClock,
    versions: Mutex<HashMap<ResourceName, Version>>,
}

/// The version of an object that this client last read or wrote.
#[derive(Clone, Debug)]
struct Version {
    /// The write number in its first line.
    write: u64,
    /// The ETag or generation for the next conditional write.
    tag: UpdateVersion,
    is_free: bool,
}

/// A cache miss costs one more request.
const MOST_VERSIONS: usize = 10_000;

const PAGE: usize = 64;

const TOKENS: u64 = Tokens::PER_WRITE as u64;

const HEAD: usize = 34;

/// Returns an object's write number, lock name and record.
fn content(text: &str) -> Option<(u64, &str, &str)> {
    let (head, rest) = text.split_at_checked(HEAD)?;
    let write = u64::from_str_radix(head.strip_suffix('\n')?.split_once(' ')?.0, 16).ok()?;
    let (name, record) = if rest.is_empty() { ("", "") } else { rest.split_once('\n')? };
    Some((write, name, record))
}

impl Bucket {
    fn probe(&self, world: &World) -> Probe {
        Probe { store: Arc::clone(&self.store), folder: self.folder.clone(), world: world.clone() }
    }
}

impl Objects {
    fn path(&self, name: &str) -> Path {
        self.bucket.folder.clone().join(encode_name(name))
    }

    fn known(&self, name: &ResourceName) -> Option<Version> {
        self.versions.locked().get(name).cloned()
    }

    fn remember(&self, name: &ResourceName, version: Version) {
        let mut versions = self.versions.locked();
        if versions.len() >= MOST_VERSIONS {
            versions.clear();
        }
        versions.insert(name.clone(), version);
    }

    /// Replaces the cached version of the object, or creates it. Returns `None` on a conflict.
    async fn put(&self, name: &ResourceName, text: &str) -> Result<Option<u64>, Error> {
        let known = self.known(name);
        // If an object is deleted by hand, the clock keeps the tokens increasing.
        let next = known
            .as_ref()
            .map_or(0, |known| known.write + TOKENS)
            .max(self.bucket.http.server_micros());
        let mut content = format!("{next:016x} {:016x}\n", self.world.random());
        if !text.is_empty() {
            content += &format!("{name}\n{text}");
        }
        let mode = known.map_or(PutMode::Create, |known| self.etags.replacing(known.tag));
        let path = self.path(name.as_str());
        match self.bucket.store.put_opts(&path, content.into(), mode.into()).await {
            Ok(put) => {
                let (tag, is_free) = (put.into(), text.is_empty());
                self.remember(name, Version { write: next, tag, is_free });
                Ok(Some(next))
            }
            // S3 reports `AlreadyExists` for concurrent writes, even if it executes neither.
            Err(StoreError::AlreadyExists { .. } | StoreError::Precondition { .. }) => Ok(None),
            Err(error) => Err(explain(error)),
        }
    }

    /// Reads a listed object. Returns `None` if it has been deleted since, or is not a lock.
    async fn listed(&self, path: &Path) -> Result<Option<(String, Stored)>, Error> {
        let found = match self.bucket.store.get_opts(path, GetOptions::default()).await {
            Err(StoreError::NotFound { .. }) => return Ok(None),
            found => found.map_err(explain)?,
        };
        let object = match read(found).await {
            Err(error) if error.kind() == ErrorKind::Config => return Ok(None),
            object => object?,
        };
        // A copy of an object under another name is not a lock.
        let name = ResourceName::new(&object.name).ok();
        let name = name.filter(|name| self.path(name.as_str()) == *path);
        let Some(name) = name else { return Ok(None) };
        Ok(Some((name.as_str().to_owned(), self.stored(&name, object).await)))
    }

    /// Converts an object to the lock's current state.
    async fn stored(&self, name: &ResourceName, object: Object) -> Stored {
        let Object { write, record: text, tag, written, .. } = object;
        self.remember(name, Version { write, tag, is_free: text.is_empty() });
        let now = leases::now(&self.world);
        let (version, token_base) = (write, write);
        let found = Stored { version, token_base, time_base: now, now, text, blocker: None };
        let times = self.clock.times(&self.bucket.http, written);
        let stored = self.leases.measure_with_clock(name, found.clone(), times);
        // Reading the store's clock takes a write.
        if self.read_only || !self.leases.is_overdue(name, now, times) {
            return stored;
        }
        self.clock.refresh(&self.bucket.http, clock::read(&self.bucket, self.etags)).await;
        let now = leases::now(&self.world);
        let found = Stored { time_base: now, now, ..found };
        self.leases.measure_with_clock(name, found, self.clock.times(&self.bucket.http, written))
    }
}

struct Object {
    write: u64,
    /// Empty if the lock is free.
    name: String,
    record: String,
    tag: UpdateVersion,
    /// When it was written, by the store's clock.
    written: Option<Instant>,
}

async fn read(found: GetResult) -> Result<Object, Error> {
    let (location, tag) = (found.meta.location.clone(), version_of(&found));
    let written = http::from_unix_secs(found.meta.last_modified.timestamp());
    let bytes = found.bytes().await.map_err(explain)?;
    let Some((write, name, record)) = std::str::from_utf8(&bytes).ok().and_then(content) else {
        return Err(Error::config(format!("the object {location} is not a lock: delete it")));
    };
    let (name, record) = (name.to_owned(), record.to_owned());
    Ok(Object { write, name, record, tag, written })
}

impl RecordStore for Objects {
    const NAME: &'static str = "objects";
    const SWEEP_INTERVAL: Option<Duration> = None;
    const KEEPS_FREE_LOCKS: bool = true;
    const ONE_TOKEN_ORDER: bool = false;
    const MAX_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
    /// Polls start fast, to notice the end of a short hold, and slow down, since each costs money.
    const POLLING: Polling =
        Polling { base: Duration::from_millis(100), max: Duration::from_secs(2), backoff: true };

    const QUEUE_LIMIT: QueueLimit = QueueLimit::HTTP;

    fn with_likely_ends(&self, name: &ResourceName, stored: &Stored) -> Option<Stored> {
        self.leases.with_likely_ends(name, stored, self.clock.times(&self.bucket.http, None))
    }

    fn warnings(&self) -> Vec<String> {
        self.bucket.warnings.clone()
    }

    fn limits_writes(&self) -> bool {
        self.bucket.http.limits_writes()
    }

    fn notifies(&self) -> bool {
        false
    }

    async fn create(&self, name: &ResourceName, text: &str, _: &str) -> Result<Write, Error> {
        let mut is_free = !text.is_empty() && self.known(name).is_some_and(|known| known.is_free);
        loop {
            if !is_free {
                let stored = self.load(name).await?;
                if !stored.text.is_empty() {
                    return Ok(Write::Conflict(stored));
                }
            }
            // An empty text is written too: a claim request without a response may still be in
            // flight, and its condition names the version that this write replaces.
            let sent = leases::now(&self.world);
            if let Some(write) = self.put(name, text).await? {
                self.leases.on_write(name, text, (write, sent));
                return Ok(Write::Done(write));
            }
            is_free = false;
        }
    }

    async fn swap(&self, name: &ResourceName, change: Change<'_>) -> Result<Write, Error> {
        let (sent, text) = (leases::now(&self.world), self.leases.add_stamps(name, change.text));
        if self.known(name).is_some_and(|known| known.write == change.version)
            && let Some(write) = self.put(name, &text).await?
        {
            self.leases.on_write(name, &text, (write, change.time_base.unwrap_or(sent)));
            return Ok(Write::Done(write));
        }
        self.load(name).await.map(Write::Conflict)
    }

    async fn load(&self, name: &ResourceName) -> Result<Stored, Error> {
        let path = self.path(name.as_str());
        let object = match self.bucket.store.get_opts(&path, GetOptions::default()).await {
            Ok(found) => read(found).await?,
            Err(StoreError::NotFound { .. }) => {
                self.versions.locked().remove(name);
                self.leases.forget(name);
                return Ok(Stored::absent());
            }
            Err(error) => return Err(explain(error)),
        };
        if !object.name.is_empty() && object.name != name.as_str() {
            let other = object.name;
            let why = format!("the lock {other:?} maps to the same object: use another name");
            return Err(Error::config(why));
        }
        Ok(self.stored(name, object).await)
    }

    async fn list(&self, after: &str) -> Result<Vec<(String, Stored)>, Error> {
        let Bucket { store, folder, .. } = &self.bucket;
        let mut last = if after.is_empty() { folder.clone() } else { self.path(after) };
        loop {
            let is_used = |meta: &ObjectMeta| {
                let is_lock = meta.location.filename().is_some_and(|name| !name.starts_with('.'));
                // A subfolder may hold the locks of another prefix.
                let is_here = meta.location.parent().as_ref() == Some(folder);
                ready(is_lock && is_here && meta.size > HEAD as u64)
            };
            let found = store.list_with_offset(Some(folder), &last).try_filter(is_used);
            let page: Vec<ObjectMeta> = found.take(PAGE).try_collect().await.map_err(explain)?;
            let Some(end) = page.last() else { return Ok(Vec::new()) };
            last = end.location.clone();
            let objects = try_join_all(page.iter().map(|meta| self.listed(&meta.location))).await?;
            let records: Vec<_> = objects.into_iter().flatten().collect();
            if !records.is_empty() {
                return Ok(records);
            }
        }
    }

    /// Not every service has a conditional delete, so this store has no sweeps.
    async fn remove(&self, records: &[(&str, u64)]) -> Result<(), Error> {
        for (name, _) in records {
            self.bucket.store.delete(&self.path(name)).await.map_err(explain)?;
        }
        Ok(())
    }

    fn on_timeout(&self, _: &ResourceName) {
        self.bucket.http.reconnect();
    }

    fn close(&self) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_has_a_number_and_the_record_of_a_named_lock() {
        let head = "00000000000000ff 0123456789abcdef\n";
        assert_eq!(head.len(), HEAD);
        assert_eq!(content(head), Some((255, "", "")));
        assert_eq!(content(&format!("{head}a b\n1 x\ny\n")), Some((255, "a b", "1 x\ny\n")));
        for other in ["", "{}", &"x".repeat(99), &"锁".repeat(30)] {
            assert_eq!(content(other), None);
        }
    }
}
