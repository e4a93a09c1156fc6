//! The Kubernetes store: each lock in use is a `Lease` object.
//!
//! In this file, "lease" means that object. The lock's *record*, its holders and waiters as text,
//! is an annotation of the lease. The standard fields show `kubectl` and other programs the holder
//! and the duration, and the record is valid only while they name the holder that it was written
//! with. If another program holds the lease, the lock is held, and that holder is called *foreign*.
//!
//! A *write number* is the lease's `resourceVersion` times `TOKENS_PER_WRITE`. It serves as the
//! record's version, and the tokens of a write count from it.
//!
//! The server reports when a lease was written, and each client computes from that when a hold
//! expires (`LeaseTracker`). If a hold seems *overdue*, that is, about to expire sooner than the
//! client can prove, the client reads the server's clock with a dry run (`StoreClock`).
//!
//! Kubernetes has conditional deletes, and its counter is cluster-wide, so a release can delete the
//! lease. One that another controller created stays, since that controller may expect it.
//!
#![doc = include_str!("docs.md")]

mod api;
mod cluster;
mod credentials;
#[cfg(feature = "diagnose")]
pub(crate) mod diagnose;
mod kubeconfig;
mod lease;
mod watch;
mod yaml;

use crate::engine::changes::NextChange;
use crate::engine::location::public_endpoint;
use crate::engine::{Context, Engine};
use crate::engines::record::RecordEngine;
use crate::engines::record::claims::Claims;
use crate::engines::record::store::{
    Change, Page, PageRequest, Polling, QueueLimit, RecordStore, StoreProperties, Stored, Write,
};
use crate::engines::record::support::leases::{self, LeaseTracker, StoreTimes};
use crate::engines::record::support::name_encoding::{encode_name, is_reserved};
use crate::engines::record::support::store_clock::StoreClock;
use crate::error::{Error, ErrorKind};
use crate::net::http;
use crate::runtime::{Runtime, Unpoisoned};
use crate::url::Url;
use api::{Api, ApiResponse};
use async_trait::async_trait;
use cluster::{Cluster, LeaseNames};
use lease::{LABEL_KEY, Lease, field_manager, remove_record_patch, resource_version, with_record};
use leasehold_core::table::Tokens;
use leasehold_core::{Blocker, Instant, ResourceName};
use reqwest::Method;
use serde_json::{Value, json};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use watch::LeaseWatches;

const NAME: &str = "kubernetes";

/// Connects to the cluster that kubectl would use: `kubernetes://NAMESPACE`, also `?context=NAME`,
/// `?kubeconfig=FILE`, `?in_cluster=false` and `?lease_names=literal`. In a pod, its service account is enough.
///
/// # Errors
/// `Config` for an invalid URL or kubeconfig or a missing namespace, `Permission` for rejected
/// credentials or missing permissions, otherwise `Unavailable`.
///
/// # Cancel safety
/// If the future is dropped, its request stops within 30 s.
pub(crate) async fn connect(url: &Url, context: Context) -> Result<Arc<dyn Engine>, Error> {
    let tag_error = |error: Error| error.with_engine(NAME);
    let address = cluster::parse_url(url).map_err(tag_error)?;
    let cluster = Cluster::find(&address).map_err(tag_error)?;

    let shared = Arc::new(Namespace {
        api: Api::new(cluster, &context.runtime).map_err(tag_error)?,
        lease_names: address.lease_names,
        runtime: context.runtime.clone(),
        leases: LeaseTracker::default(),
        clock: StoreClock::default(),
        has_timestamps: OnceLock::new(),
        cache: Mutex::default(),
        watches: LeaseWatches::default(),
    });

    let cloned = Arc::clone(&shared);
    let read_only = context.events.is_read_only();
    let watched = Arc::clone(&shared);
    let is_slow = move || watched.api.http.had_slow_lookup();
    http::open(&context.runtime, is_slow, async move {
        check_access(&cloned.api, read_only).await
    })
    .await
    .map_err(|error| tag_error(error.with_server(shared.api.authority())))?;

    let claims = Claims::new(context.events.clone(), &context.runtime);
    Ok(RecordEngine::start(Kubernetes { shared }, &context, claims))
}

/// Returns the namespace of a URL, without connecting.
#[cfg(any(test, fuzzing))]
pub(crate) fn destination(url: &Url) -> Result<String, Error> {
    let address = cluster::parse_url(url)?;
    Ok(format!("{} | {address:?}", address.namespace))
}

/// Checks the namespace and the user's permissions. Only a dry run shows that a namespace is missing,
/// so a read-only client tries it too.
async fn check_access(api: &Api, read_only: bool) -> Result<(), Error> {
    match dry_run_create(api).await {
        Err(error) if read_only && error.kind() == ErrorKind::Permission => api
            .call(Method::GET, &api.leases_path("?limit=1"), None)
            .await
            .map(drop),
        result => result.map(drop),
    }
}

/// Creates a lease in a dry run, which leaves nothing behind. Returns the server's time.
async fn dry_run_create(api: &Api) -> Result<Option<Instant>, Error> {
    let mut trial = new_lease("leasehold-trial");
    trial["spec"] = json!({});
    match api
        .call(Method::POST, &api.leases_path("?dryRun=All"), Some(&trial))
        .await?
    {
        ApiResponse::Missing => Err(api.missing_namespace()),
        ApiResponse::Done(lease) => Ok(lease::parse_time(&lease["metadata"]["creationTimestamp"])),
        ApiResponse::Conflict => Ok(None),
    }
}

/// True if each update moves the time in `managedFields`, as it does since Kubernetes 1.25.
async fn timestamps_updates(api: &Api) -> Result<bool, Error> {
    let version = match api.call(Method::GET, "/version", None).await {
        Ok(ApiResponse::Done(version)) => version,
        Err(error) if error.kind() == ErrorKind::Unavailable => return Err(error),
        _ => return Ok(false),
    };

    // Hosted clusters write "25+".
    let number = |part: &str| {
        version[part]
            .as_str()?
            .trim_end_matches('+')
            .parse::<u32>()
            .ok()
    };
    Ok(number("major").zip(number("minor")) >= Some((1, 25)))
}

fn new_lease(name: &str) -> Value {
    json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": { "name": name },
    })
}

struct Kubernetes {
    shared: Arc<Namespace>,
}

struct Namespace {
    api: Api,
    lease_names: Option<LeaseNames>,
    runtime: Runtime,
    leases: LeaseTracker,
    clock: StoreClock,
    /// The cached result of [`timestamps_updates`].
    has_timestamps: OnceLock<bool>,
    /// The leases that this client has read or written. A write is conditional on the cached
    /// version, and creates the lease if none is cached.
    cache: Mutex<HashMap<ResourceName, Lease>>,
    watches: LeaseWatches,
}

/// A cache miss costs one more request.
const MAX_CACHED_LEASES: usize = 10_000;

const TOKENS_PER_WRITE: u64 = Tokens::PER_WRITE as u64;

impl Namespace {
    fn lease_name(&self, name: &ResourceName) -> String {
        let name = name.as_str();
        let is_literal = self.lease_names == Some(LeaseNames::Literal) && is_reserved(name);
        if is_literal {
            name.to_owned()
        } else {
            encode_name(name)
        }
    }

    fn cache_lease(&self, name: &ResourceName, lease: Lease) {
        let mut cache = self.cache.locked();
        if cache.len() >= MAX_CACHED_LEASES {
            cache.clear();
        }

        // Watch events may arrive late.
        if cache
            .get(name)
            .is_none_or(|last| last.write_number <= lease.write_number)
        {
            cache.insert(name.clone(), lease);
        }
    }

    /// Converts a lease to the lock's current state. The flag is true if reading the server's clock
    /// would probably make a hold or a queue entry expire sooner.
    fn to_stored(&self, name: &ResourceName, mut lease: Lease) -> Result<(Stored, bool), Error> {
        let version = lease.write_number;
        let now = leases::now(&self.runtime);
        let times = self.store_times(&lease);
        let free = Stored {
            version,
            token_base: version,
            time_base: now,
            now,
            ..Stored::absent()
        };

        let result = match lease.record.clone() {
            Some((other, _)) if other != name.as_str() => {
                let message =
                    format!("the lock {other:?} maps to the same Lease: use another name");
                Err(Error::config(message))
            }
            Some((_, text)) => {
                let stored = self
                    .leases
                    .measure_with_clock(name, Stored { text, ..free }, times);
                Ok((stored, self.leases.is_overdue(name, now, times)))
            }
            None if lease.holder.is_empty() => Ok((free, false)),
            None => Ok(self.foreign_to_stored(name, &mut lease, free, times)),
        };

        self.cache_lease(name, lease);
        result
    }

    /// Like `to_stored`, for a lease that another program holds. It expires once it is unchanged
    /// for its duration, and never if it has none.
    fn foreign_to_stored(
        &self,
        name: &ResourceName,
        lease: &mut Lease,
        free: Stored,
        times: StoreTimes,
    ) -> (Stored, bool) {
        let now = free.now;
        let server_end = times
            .written
            .zip(lease.duration)
            .map(|(written_at, duration)| written_at + duration);
        let is_same = |known: &&Lease| known.write_number == lease.write_number;
        let cached_end = self
            .cache
            .locked()
            .get(name)
            .filter(is_same)
            .and_then(|known| known.foreign_expiry);
        let local_end = server_end.map(|end| now + end.since(times.now));

        // Each of these is an upper bound on the expiry, so the earliest is safe: an earlier result
        // for the same version, the full duration from now, and the end by the server's clock.
        lease.foreign_expiry = [
            cached_end,
            lease.duration.map(|duration| now + duration),
            local_end,
        ]
        .into_iter()
        .flatten()
        .min();

        let lease_left = lease.foreign_expiry.map(|end| end.since(now));
        if lease_left == Some(Duration::ZERO) {
            return (free, false);
        }

        let is_overdue = server_end
            .zip(lease_left)
            .is_some_and(|(at, left)| times.is_overdue(at, left));
        let text = lease.holder.clone();
        let blocker = Some(Blocker::mutex(None, lease_left));
        (
            Stored {
                version: Stored::FOREIGN_VERSION,
                text,
                blocker,
                ..free
            },
            is_overdue,
        )
    }

    /// Returns what is known about the server's clock. Before Kubernetes 1.25, a lease's timestamp
    /// may belong to an earlier write, and would expire a hold early. So it counts only on a newer
    /// server, or if the lease proves that it is that of the last write (`is_stamped`).
    fn store_times(&self, lease: &Lease) -> StoreTimes {
        let times = self.clock.times(&self.api.http, lease.written_at);
        let is_trusted = lease.is_stamped || self.has_timestamps.get() == Some(&true);
        StoreTimes {
            written: if is_trusted { times.written } else { None },
            ..times
        }
    }

    /// Like `to_stored`, but fetches the server's version and clock if they affect the result.
    async fn resolve(&self, name: &ResourceName, lease: Lease) -> Result<Stored, Error> {
        let needs_server_version = !lease.is_stamped && !lease.holder.is_empty();
        if needs_server_version
            && self.has_timestamps.get().is_none()
            && let Ok(supported) = timestamps_updates(&self.api).await
        {
            self.has_timestamps.get_or_init(|| supported);
        }

        let (stored, is_overdue) = self.to_stored(name, lease.clone())?;
        if !is_overdue {
            return Ok(stored);
        }

        self.clock
            .refresh(&self.api.http, dry_run_create(&self.api))
            .await;
        Ok(self.to_stored(name, lease)?.0)
    }

    async fn load(&self, name: &ResourceName) -> Result<Stored, Error> {
        let path = self.api.leases_path(&format!("/{}", self.lease_name(name)));
        let lease = match self.api.call(Method::GET, &path, None).await? {
            ApiResponse::Done(lease) => Lease::parse(&lease),
            ApiResponse::Missing | ApiResponse::Conflict => None,
        };

        let Some(lease) = lease else {
            self.cache.locked().remove(name);
            self.leases.forget(name);
            return Ok(Stored::absent());
        };

        self.resolve(name, lease).await
    }

    /// Writes a record to the cached lease, or to a new one. Returns `None` on a conflict.
    async fn write(&self, name: &ResourceName, text: &str) -> Result<Option<u64>, Error> {
        let cached = self.cache.locked().get(name).cloned();
        let object_name = self.lease_name(name);
        let path = self.api.leases_path(&format!("/{object_name}"));
        let fields = || with_record(name, text, cached.as_ref(), self.api.http.server_micros());

        let Some(previous) = &cached else {
            let mut lease = new_lease(&object_name);
            let fields = fields();
            lease["spec"] = fields["spec"].clone();
            for part in ["labels", "annotations"] {
                lease["metadata"][part] = fields["metadata"][part].clone();
            }

            let path = self
                .api
                .leases_path(&format!("?fieldManager={}", field_manager(&lease)));
            return match self.api.call(Method::POST, &path, Some(&lease)).await? {
                ApiResponse::Done(lease) => Ok(self.on_written(name, &lease)),
                ApiResponse::Conflict => Ok(None),
                ApiResponse::Missing => Err(self.api.missing_namespace()),
            };
        };

        // An empty record is a free lock, which needs no lease. But a lease that another program
        // created (an *adopted* one) stays, and only loses its record and its holder.
        if text.is_empty() && !previous.is_adopted {
            let condition = json!({
                "apiVersion": "v1", "kind": "DeleteOptions",
                "preconditions": { "resourceVersion": resource_version(previous.write_number) },
            });
            let deleted = self
                .api
                .call(Method::DELETE, &path, Some(&condition))
                .await?;
            if !matches!(deleted, ApiResponse::Done(_)) {
                return Ok(None);
            }

            self.cache.locked().remove(name);
            // The delete grants nothing, so any number after the old one serves as its write
            // number. A lease that is created later has a larger one.
            return Ok(Some(previous.write_number + TOKENS_PER_WRITE));
        }

        let mut change = if text.is_empty() {
            remove_record_patch()
        } else {
            fields()
        };

        // The `resourceVersion` makes the patch conditional.
        change["metadata"]["resourceVersion"] = resource_version(previous.write_number).into();
        let path = format!("{path}?fieldManager={}", field_manager(&change));
        match self.api.call(Method::PATCH, &path, Some(&change)).await? {
            ApiResponse::Done(lease) => Ok(self.on_written(name, &lease)),
            ApiResponse::Conflict | ApiResponse::Missing => Ok(None),
        }
    }

    /// Caches the lease that a write returned, and returns its write number.
    fn on_written(&self, name: &ResourceName, lease: &Value) -> Option<u64> {
        let lease = Lease::parse(lease)?;
        let write = lease.write_number;
        self.cache_lease(name, lease);
        Some(write)
    }
}

#[async_trait]
impl RecordStore for Kubernetes {
    fn properties(&self) -> StoreProperties {
        StoreProperties {
            // Each sweep fetches all leases of the namespace that have a record.
            sweep_interval: Some(Duration::from_mins(1)),
            max_heartbeat_interval: Duration::from_secs(10),
            queue_limit: QueueLimit::HTTP,
            // A poll sends no request. It keeps the watch open, which reports each change at once.
            polling: Polling {
                base: Duration::from_secs(1),
                max: Duration::from_secs(2),
                backoff: true,
            },
            ..StoreProperties::new(NAME)
        }
    }

    fn with_likely_ends(&self, name: &ResourceName, stored: &Stored) -> Option<Stored> {
        let times = self.shared.clock.times(&self.shared.api.http, None);
        let record = self.shared.leases.with_likely_ends(name, stored, times);
        if stored.blocker.is_some() {
            return None;
        }
        record
    }

    async fn wait_for_push(&self) {
        self.shared.watches.changed.notified().await;
    }

    async fn location(&self) -> Result<String, Error> {
        let cluster = &self.shared.api.cluster;
        let server = public_endpoint(&cluster.server);
        Ok(format!(
            "Kubernetes at {server}, namespace {:?}",
            cluster.namespace
        ))
    }

    fn warnings(&self) -> Vec<String> {
        self.shared
            .api
            .cluster
            .warnings
            .iter()
            .map(|warning| warning.text.clone())
            .collect()
    }

    fn lock_warning(&self, name: &ResourceName) -> Option<String> {
        (self.shared.lease_names.is_none() && is_reserved(name.as_str())).then(|| {
            let lease = self.shared.lease_name(name);
            format!(
                "the lock {name} uses the Lease {lease}, so it does not exclude a program that uses the Lease {name}: add lease_names=literal to the URL of every client to share that Lease, or lease_names=hashed to silence this warning"
            )
        })
    }

    fn notifies(&self) -> bool {
        false
    }

    async fn create(&self, name: &ResourceName, text: &str, _: &str) -> Result<Write, Error> {
        let shared = &self.shared;
        let sent_at = leases::now(&self.shared.runtime);

        // `write` would replace a cached lease, which may hold other claims. So only a lease that
        // is not cached is created here.
        let is_new = !text.is_empty() && !shared.cache.locked().contains_key(name);
        if is_new && let Some(write) = shared.write(name, text).await? {
            shared.leases.on_write(name, text, write, sent_at);
            return Ok(Write::Done(write));
        }

        shared.load(name).await.map(Write::Conflict)
    }

    async fn swap(&self, name: &ResourceName, change: Change<'_>) -> Result<Write, Error> {
        let shared = &self.shared;
        let sent_at = leases::now(&self.shared.runtime);

        // The condition of `write` is the cached version, so that must be the one that was read.
        let is_current = shared
            .cache
            .locked()
            .get(name)
            .is_some_and(|last| last.write_number == change.version);
        let text = shared.leases.add_stamps(name, change.text);
        if is_current && let Some(write) = shared.write(name, &text).await? {
            let base = change.time_base.unwrap_or(sent_at);
            shared.leases.on_write(name, &text, write, base);
            return Ok(Write::Done(write));
        }

        shared.load(name).await.map(Write::Conflict)
    }

    async fn load(&self, name: &ResourceName) -> Result<Stored, Error> {
        self.shared.load(name).await
    }

    async fn subscribe(&self, name: &ResourceName) -> Result<NextChange, Error> {
        let shared = Arc::clone(&self.shared);
        let name = name.clone();
        let initial = shared.last_seen(&name);

        Ok(Box::pin(async move {
            // This sends no request: it keeps the watch open and reads its last event.
            while shared.last_seen(&name) == initial {
                shared.runtime.sleep(Duration::from_millis(50)).await;
            }
        }))
    }

    async fn list(&self, request: PageRequest<'_>) -> Result<Page, Error> {
        let shared = &self.shared;
        let selector = LABEL_KEY.replace('/', "%2F");
        let path = shared
            .api
            .leases_path(&format!("?labelSelector={selector}"));
        let ApiResponse::Done(list) = shared.api.call(Method::GET, &path, None).await? else {
            // Even a namespace that does not exist has an empty list.
            return Err(Error::unavailable(
                "the server does not provide the Lease API",
            ));
        };

        let mut records = Vec::new();
        for lease in list["items"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Lease::parse)
        {
            let name = lease
                .record
                .as_ref()
                .map(|(name, _)| name.clone())
                .unwrap_or_default();
            // Skip invalid names: no Leasehold client wrote them.
            let Ok(resource) = ResourceName::stored(&name) else {
                continue;
            };

            if name.as_str() > request.after {
                records.push((name, shared.resolve(&resource, lease).await?));
            }
        }

        records.sort_by(|one, other| one.0.cmp(&other.0));
        Ok(Page::last(records))
    }

    async fn load_changed(
        &self,
        seen: &[(ResourceName, u64)],
    ) -> Result<Vec<(ResourceName, Stored)>, Error> {
        let last = seen.iter().filter_map(|(name, version)| {
            let last = self.shared.last_seen(name)?;
            (last.version != *version).then(|| (name.clone(), last))
        });
        Ok(last.collect())
    }

    fn on_timeout(&self, _: &ResourceName) {
        self.shared.api.http.reconnect();
    }

    fn close(&self) {}
}
