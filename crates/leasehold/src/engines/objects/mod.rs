//! Object storage: S3 and compatible services, Google Cloud Storage, and Azure Blob Storage.
//!
//! Each lock has an object in the folder `leasehold`. Its first line holds the *write number*,
//! which increases with each write: it is the record's version, and tokens count from it. A random
//! number follows, so that no two writes are equal, since some stores derive the ETag from the
//! content. While the lock is in use, the object continues with the lock's name and its *record*:
//! the holders and waiters as text.
//!
//! A release leaves the object with only its first line, since not every store has a conditional
//! delete. `Last-Modified` gives a record's age, from which each client computes when a lease
//! expires (`LeaseTracker`). If a lease seems *overdue*, that is, about to expire sooner than the
//! client can prove, the client reads the store's clock with a write (`StoreClock`).
//!
#![doc = include_str!("docs.md")]

mod clock;
mod clouds;
mod config;
mod credentials;
#[cfg(feature = "diagnose")]
pub(crate) mod diagnose;
mod issuer;
mod location;
mod probe;
mod profile;
mod transport;

use crate::engine::{Context, Engine};
use crate::engines::record::RecordEngine;
use crate::engines::record::claims::Claims;
use crate::engines::record::store::{
    Change, Page, PageRequest, Polling, QueueLimit, RecordStore, Rejections, StoreProperties,
    Stored, Write,
};
use crate::engines::record::support::leases::{self, LeaseTracker};
use crate::engines::record::support::name_encoding::encode_name;
use crate::engines::record::support::store_clock::StoreClock;
use crate::error::{Error, ErrorKind};
use crate::net::http;
use crate::runtime::{Runtime, Unpoisoned};
use crate::url::Url;
use async_trait::async_trait;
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
use transport::to_error;

const NAME: &str = "objects";

/// Connects to the bucket at `url`: `s3://BUCKET/PREFIX`, `gs://BUCKET/PREFIX` or
/// `az://CONTAINER/PREFIX?account=NAME`, with `?endpoint=URL` for another server.
///
/// # Errors
/// `Config` for an invalid URL or a missing bucket, `Permission` for missing credentials or
/// permissions, `Unsupported` for a store without conditional writes, otherwise `Unavailable`.
///
/// # Cancel safety
/// If the future is dropped, its requests stop within 30 s.
pub(crate) async fn connect(url: &Url, context: Context) -> Result<Arc<dyn Engine>, Error> {
    let tag_error = |error: Error| error.with_engine(NAME);
    let bucket = Bucket::new(url, &context.runtime).map_err(tag_error)?;

    let probe = bucket.probe(&context.runtime);
    let http = Arc::clone(&bucket.http);
    let read_only = context.events.is_read_only();
    let etags = http::open(
        &context.runtime,
        move || http.has_responded() || http.had_slow_lookup(),
        async move {
            if read_only {
                probe.check_access().await
            } else {
                probe.load_or_run().await
            }
        },
    )
    .await;
    let etags = etags.map_err(|error| match error.kind() {
        ErrorKind::Unavailable => error.with_server(&url.title()),
        _ => error,
    });
    let etags = etags.map_err(tag_error)?;

    let runtime = context.runtime.clone();
    let (leases, clock, versions) = Default::default();
    let objects = Objects {
        bucket,
        etags,
        read_only,
        runtime,
        leases,
        clock,
        versions,
    };

    let claims = Claims::new(context.events.clone(), &context.runtime);
    Ok(RecordEngine::start(objects, &context, claims))
}

/// Returns the bucket, folder and endpoint of a URL, without connecting.
#[cfg(any(test, fuzzing))]
pub(crate) fn destination(url: &Url) -> Result<String, Error> {
    let (address, _) = config::parse_url(url)?;
    let server = address
        .endpoint
        .map(|server| format!(" at {server}"))
        .unwrap_or_default();
    Ok(format!("{}/{}{server}", address.bucket, address.folder))
}

struct Objects {
    bucket: Bucket,
    etags: EtagForm,
    read_only: bool,
    runtime: Runtime,
    leases: LeaseTracker,
    clock: StoreClock,
    versions: Mutex<HashMap<ResourceName, CachedVersion>>,
}

/// The version of an object that this client last read or wrote.
#[derive(Clone, Debug)]
struct CachedVersion {
    /// The write number in its first line.
    write: u64,
    /// The ETag or generation for the next conditional write.
    tag: UpdateVersion,
    is_free: bool,
}

/// A cache miss costs one more request.
const MAX_CACHED_VERSIONS: usize = 10_000;

const PAGE_SIZE: usize = 64;

const TOKENS_PER_WRITE: u64 = Tokens::PER_WRITE as u64;

/// The first line of an object: two numbers of 16 hexadecimal digits, a space and a newline.
const HEADER_LEN: usize = 34;

/// Returns an object's write number, lock name and record.
fn parse_content(text: &str) -> Option<(u64, &str, &str)> {
    let (header, rest) = text.split_at_checked(HEADER_LEN)?;
    let write = u64::from_str_radix(header.strip_suffix('\n')?.split_once(' ')?.0, 16).ok()?;
    let (name, record) = if rest.is_empty() {
        ("", "")
    } else {
        rest.split_once('\n')?
    };
    Some((write, name, record))
}

impl Bucket {
    fn probe(&self, runtime: &Runtime) -> Probe {
        Probe {
            store: Arc::clone(&self.store),
            folder: self.folder.clone(),
            runtime: runtime.clone(),
        }
    }
}

impl Objects {
    fn path(&self, name: &str) -> Path {
        self.bucket.folder.clone().join(encode_name(name))
    }

    fn cached_version(&self, name: &ResourceName) -> Option<CachedVersion> {
        self.versions.locked().get(name).cloned()
    }

    fn cache_version(&self, name: &ResourceName, version: CachedVersion) {
        let mut versions = self.versions.locked();
        if versions.len() >= MAX_CACHED_VERSIONS {
            versions.clear();
        }
        versions.insert(name.clone(), version);
    }

    /// Replaces the cached version of the object, or creates it. Returns `None` on a conflict.
    async fn put(&self, name: &ResourceName, text: &str) -> Result<Option<u64>, Error> {
        let cached = self.cached_version(name);
        // The write number advances by enough for the tokens of one write. It is also at least the
        // server's time in µs, so that tokens keep increasing if the object is deleted by hand.
        let next = cached
            .as_ref()
            .map_or(0, |cached| cached.write + TOKENS_PER_WRITE)
            .max(self.bucket.http.server_micros());

        // The random number changes the ETag even where that is a hash of the content.
        let mut content = format!("{next:016x} {:016x}\n", self.runtime.random());
        if !text.is_empty() {
            content += &format!("{name}\n{text}");
        }

        let mode = cached.map_or(PutMode::Create, |cached| self.etags.update_mode(cached.tag));
        let path = self.path(name.as_str());
        match self
            .bucket
            .store
            .put_opts(&path, content.into(), mode.into())
            .await
        {
            Ok(put) => {
                let tag = put.into();
                let is_free = text.is_empty();
                self.cache_version(
                    name,
                    CachedVersion {
                        write: next,
                        tag,
                        is_free,
                    },
                );
                Ok(Some(next))
            }
            // S3 reports `AlreadyExists` for concurrent writes, even if it executes neither.
            Err(StoreError::AlreadyExists { .. } | StoreError::Precondition { .. }) => Ok(None),
            Err(error) => Err(to_error(error)),
        }
    }

    /// Reads a listed object. Returns `None` if it has been deleted since, is archived, or is not
    /// a lock.
    async fn load_listed(&self, path: &Path) -> Result<Option<(String, Stored)>, Error> {
        let result = match self
            .bucket
            .store
            .get_opts(path, GetOptions::default())
            .await
        {
            Err(StoreError::NotFound { .. }) => return Ok(None),
            result => result.map_err(to_error),
        };

        let object = match async { read_object(result?).await }.await {
            Err(error) if error.kind() == ErrorKind::Config => return Ok(None),
            object => object?,
        };

        // A copy of an object under another name is not a lock.
        let name = ResourceName::new(&object.name).ok();
        let name = name.filter(|name| self.path(name.as_str()) == *path);
        let Some(name) = name else { return Ok(None) };

        Ok(Some((
            name.as_str().to_owned(),
            self.to_stored(&name, object).await,
        )))
    }

    /// Converts an object to the lock's current state.
    async fn to_stored(&self, name: &ResourceName, object: Object) -> Stored {
        let Object {
            write,
            record: text,
            tag,
            written_at,
            ..
        } = object;
        self.cache_version(
            name,
            CachedVersion {
                write,
                tag,
                is_free: text.is_empty(),
            },
        );

        let now = leases::now(&self.runtime);
        let version = write;
        let token_base = write;
        let raw = Stored {
            version,
            token_base,
            time_base: now,
            now,
            text,
            blocker: None,
        };
        let times = self.clock.times(&self.bucket.http, written_at);
        let stored = self.leases.measure_with_clock(name, raw.clone(), times);

        // Reading the store's clock takes a write.
        if self.read_only || !self.leases.is_overdue(name, now, times) {
            return stored;
        }

        self.clock
            .refresh(&self.bucket.http, clock::read(&self.bucket, self.etags))
            .await;

        // Measure again, since the new reading may prove that a lease has expired.
        let now = leases::now(&self.runtime);
        let raw = Stored {
            time_base: now,
            now,
            ..raw
        };
        self.leases
            .measure_with_clock(name, raw, self.clock.times(&self.bucket.http, written_at))
    }
}

struct Object {
    write: u64,
    /// Empty if the lock is free.
    name: String,
    record: String,
    tag: UpdateVersion,
    /// When it was written, by the store's clock.
    written_at: Option<Instant>,
}

async fn read_object(result: GetResult) -> Result<Object, Error> {
    let location = result.meta.location.clone();
    let tag = version_of(&result);
    let written_at = http::from_unix_secs(result.meta.last_modified.timestamp());
    let bytes = result.bytes().await.map_err(to_error)?;
    let Some((write, name, record)) = std::str::from_utf8(&bytes).ok().and_then(parse_content)
    else {
        return Err(Error::config(format!(
            "the object {location} is not a lock: delete it"
        )));
    };

    let name = name.to_owned();
    let record = record.to_owned();
    Ok(Object {
        write,
        name,
        record,
        tag,
        written_at,
    })
}

#[async_trait]
impl RecordStore for Objects {
    fn properties(&self) -> StoreProperties {
        StoreProperties {
            sweep_interval: None,
            keeps_free_locks: true,
            one_token_order: false,
            max_heartbeat_interval: Duration::from_secs(10),
            // Each write that meets another one within a second may have to wait for a second.
            by_claim_timeout: Duration::from_secs(10),
            // Polls start fast, to notice the end of a short hold, and slow down, since each costs money.
            polling: Polling {
                base: Duration::from_millis(100),
                max: Duration::from_secs(2),
                backoff: true,
            },
            queue_limit: QueueLimit::HTTP,
            ..StoreProperties::new(NAME)
        }
    }

    fn with_likely_ends(&self, name: &ResourceName, stored: &Stored) -> Option<Stored> {
        self.leases
            .with_likely_ends(name, stored, self.clock.times(&self.bucket.http, None))
    }

    async fn location(&self) -> Result<String, Error> {
        Ok(self.bucket.location.clone())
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
        // If the object was free when it was last seen, write without a read. The write is
        // conditional, so an outdated cache only causes a conflict.
        let mut is_free = !text.is_empty()
            && self
                .cached_version(name)
                .is_some_and(|cached| cached.is_free);
        let mut rejections = Rejections::new(self.properties().rejection_cause);
        loop {
            if !is_free {
                let stored = self.load(name).await?;
                if !stored.text.is_empty() {
                    return Ok(Write::Conflict(stored));
                }
            }

            // The engine passes an empty text before it releases a claim whose request got no
            // response. That request may still be in flight. So the object is rewritten even though
            // it stays free, which makes the condition of the late request fail.
            let sent_at = leases::now(&self.runtime);
            if let Some(write) = self.put(name, text).await? {
                self.leases.on_write(name, text, write, sent_at);
                return Ok(Write::Done(write));
            }

            let rejected = self.cached_version(name).map_or(0, |cached| cached.write);
            rejections.back_off(rejected, &self.runtime).await?;
            is_free = false;
        }
    }

    async fn swap(&self, name: &ResourceName, change: Change<'_>) -> Result<Write, Error> {
        // Older releases of MinIO ignore `If-Match` for a missing object (minio/minio#21526), so a
        // renewal would restore a deleted lock. So read first, unless the engine has done so
        // recently, which it has if the change has a time base.
        let is_blind_renewal = change.time_base.is_none() && !change.text.is_empty();
        if is_blind_renewal && self.bucket.http.is_minio() {
            let stored = self.load(name).await?;
            if stored.version != change.version {
                return Ok(Write::Conflict(stored));
            }
        }

        let sent_at = leases::now(&self.runtime);
        let text = self.leases.add_stamps(name, change.text);

        // The condition of `put` is the cached version, so that must be the one that was read.
        if self
            .cached_version(name)
            .is_some_and(|cached| cached.write == change.version)
            && let Some(write) = self.put(name, &text).await?
        {
            self.leases
                .on_write(name, &text, write, change.time_base.unwrap_or(sent_at));
            return Ok(Write::Done(write));
        }

        self.load(name).await.map(Write::Conflict)
    }

    async fn load(&self, name: &ResourceName) -> Result<Stored, Error> {
        let path = self.path(name.as_str());
        let object = match self
            .bucket
            .store
            .get_opts(&path, GetOptions::default())
            .await
        {
            Ok(result) => read_object(result).await?,
            Err(StoreError::NotFound { .. }) => {
                self.versions.locked().remove(name);
                self.leases.forget(name);
                return Ok(Stored::absent());
            }
            Err(error) => return Err(to_error(error)),
        };

        if !object.name.is_empty() && object.name != name.as_str() {
            let other = object.name;
            let message = format!("the lock {other:?} maps to the same object: use another name");
            return Err(Error::config(message));
        }

        Ok(self.to_stored(name, object).await)
    }

    async fn list(&self, request: PageRequest<'_>) -> Result<Page, Error> {
        let Bucket { store, folder, .. } = &self.bucket;
        let mut cursor = if request.after.is_empty() {
            folder.clone()
        } else {
            self.path(request.after)
        };

        loop {
            let is_used = |meta: &ObjectMeta| {
                let is_lock = meta
                    .location
                    .filename()
                    .is_some_and(|name| !name.starts_with('.'));
                // A subfolder may hold the locks of another prefix.
                let is_in_folder = meta.location.parent().as_ref() == Some(folder);
                ready(is_lock && is_in_folder && meta.size > HEADER_LEN as u64)
            };

            let listing = store
                .list_with_offset(Some(folder), &cursor)
                .try_filter(is_used);
            let page: Vec<ObjectMeta> = listing
                .take(PAGE_SIZE)
                .try_collect()
                .await
                .map_err(to_error)?;
            let Some(last) = page.last() else {
                return Ok(Page::default());
            };
            cursor = last.location.clone();

            let objects =
                try_join_all(page.iter().map(|meta| self.load_listed(&meta.location))).await?;
            let records: Vec<_> = objects.into_iter().flatten().collect();

            // An empty page would end the listing, so continue if all these locks were released in
            // the meantime.
            if !records.is_empty() {
                return Ok(Page::partial(records));
            }
        }
    }

    /// Deletes objects whatever their version, since not every service has a conditional delete.
    /// That is safe because this store has no sweeps: only `Engine::discard` calls this, for a name
    /// that is never used again. Some S3-compatible services silently ignore the condition of a
    /// delete.
    async fn remove(&self, records: &[(&str, u64)]) -> Result<(), Error> {
        for (name, _) in records {
            self.bucket
                .store
                .delete(&self.path(name))
                .await
                .map_err(to_error)?;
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
    fn object_parses_into_write_number_name_and_record() {
        let header = "00000000000000ff 0123456789abcdef\n";
        assert_eq!(header.len(), HEADER_LEN);
        assert_eq!(parse_content(header), Some((255, "", "")));
        assert_eq!(
            parse_content(&format!("{header}a b\n1 x\ny\n")),
            Some((255, "a b", "1 x\ny\n"))
        );
        for invalid in ["", "{}", &"x".repeat(99), &"锁".repeat(30)] {
            assert_eq!(parse_content(invalid), None);
        }
    }
}
