//! The ZooKeeper store, for ZooKeeper 3.6 or newer.
//!
//! | node | data |
//! |---|---|
//! | `leasehold/NAME` | the record |
//! | `leasehold/.CLIENT` | the last notifications of one client; an ephemeral node |
//!
//! A record is the state of one lock as text. The second node is a client's *inbox*, into which
//! other clients write its grants. No lock depends on a session. Each write returns the leader's
//! time, which gives a record's age, and clients measure the leases from there (`LeaseTracker`).
//! ZooKeeper deletes no record by itself, so without that age a non-blocking acquire could never
//! take over from a dead holder.
//!
//! A node has two counters. Its *write number* derives from the ID of its last transaction, which
//! increases across all nodes. The engine uses it as the record's version, and tokens count from
//! it. But ZooKeeper's conditional write compares the *node version*, which counts the writes of
//! one node. So this store caches the node version that belongs to each write number.

mod messages;
mod opener;
mod session;
mod versions;

use crate::engine::changes::NextChange;
use crate::engine::{Context, Engine};
use crate::engines::record::RecordEngine;
use crate::engines::record::claims::Claims;
use crate::engines::record::store::{
    Change, Notification, Page, PageRequest, RecordStore, StoreProperties, Stored, Write,
};
use crate::engines::record::support::leases::{self, LeaseTracker, StoreTimes};
use crate::engines::record::support::link::Link;
use crate::error::Error;
use crate::runtime::{Runtime, Unpoisoned};
use crate::url::settings::Settings;
use crate::url::{CredentialSource, Url};
use async_trait::async_trait;
use futures_util::future::{join, join_all, try_join_all};
use leasehold_core::table::Tokens;
use leasehold_core::{Instant, ResourceName};
use messages::{ANY_VERSION, Message, Reader, Stat, code, opcode};
use opener::{Connection, ZookeeperOpener};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use session::{ZooKeeperError, to_error};
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const NAME: &str = "zookeeper";

/// Connects to the servers at `url`: `zookeeper://[user:password@]host[:port][,host…][/path]`.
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
    let opener = parse_url(url, credentials, &context, claims.clone())
        .map_err(|error| error.with_engine(NAME))?;

    let root = opener.root.clone();
    let link = Link::new(Arc::new(opener), &context.runtime, claims.clone());
    link.session()
        .await
        .map_err(|error| error.with_engine(NAME))?;

    let store = Zookeeper {
        link,
        root,
        runtime: context.runtime.clone(),
        leases: LeaseTracker::default(),
        versions: Mutex::default(),
        names: Mutex::default(),
    };
    Ok(RecordEngine::start(store, &context, claims))
}

fn parse_url(
    url: &Url,
    credentials: CredentialSource,
    context: &Context,
    claims: Claims,
) -> Result<ZookeeperOpener, Error> {
    let settings = Settings::new(url)?;
    ZookeeperOpener::new(&settings, credentials, context, claims)
}

/// Returns the servers and the root node of a URL, without connecting.
#[cfg(all(any(test, fuzzing), feature = "tls"))]
pub(crate) fn destination(url: &Url, context: &Context) -> Result<String, Error> {
    let opener = parse_url(
        url,
        CredentialSource::default(),
        context,
        Claims::new(context.events.clone(), &context.runtime),
    )?;
    let hosts = opener.servers.hosts.join(", ");
    let settings = (opener.servers.login, opener.tls.is_some());
    Ok(format!("{hosts} {} | {settings:?}", opener.root))
}

/// Parses `bytes` as every kind of message, with and without a length prefix.
#[cfg(fuzzing)]
pub(crate) fn read_any(bytes: &[u8]) {
    use futures_util::FutureExt;

    let _ = session::read_message(&mut &*bytes).now_or_never();
    let mut reader = Reader(bytes);
    let _ = (reader.flag(), reader.stat(), reader.texts(), reader.text());
    let _ = Reader(bytes).texts();
}

struct Zookeeper {
    link: Link<Connection>,
    /// The path of the node `leasehold`.
    root: String,
    runtime: Runtime,
    leases: LeaseTracker,
    versions: Mutex<HashMap<ResourceName, CachedVersion>>,
    /// All lock names, as of the start of the last listing.
    names: Mutex<Vec<String>>,
}

/// The version of a node that this client last read or wrote.
#[derive(Clone, Copy, Debug)]
struct CachedVersion {
    /// The engine's number for the last write.
    write: u64,
    /// The node's write count, which the server compares.
    node_version: i32,
    /// True if the node can be claimed without another read.
    is_claimable: bool,
    cached_at: Instant,
}

/// A cache miss costs one more round trip.
const MAX_CACHED_VERSIONS: usize = 10_000;

/// A node that was free for ten minutes may be deleted, and its version restarts at 0 when it is
/// created again. This limit is shorter, so the cached version of a lock in use is never compared
/// with that of such a new node.
const MAX_CACHE_AGE: Duration = Duration::from_mins(5);

const PAGE_SIZE: usize = 256;

const TOKENS_PER_WRITE: u64 = Tokens::PER_WRITE as u64;

/// The characters that are escaped in node names. So no lock's node begins with a dot.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b':');

/// Returns the number that a write's tokens count from. The factor leaves room for the tokens of
/// one write before those of the next transaction begin.
fn write_number(stat: &Stat) -> u64 {
    stat.mzxid.cast_unsigned().saturating_mul(TOKENS_PER_WRITE)
}

/// The default of the server's `jute.maxbuffer`.
const DEFAULT_MAX_REQUEST_SIZE: usize = 1_048_575;

/// An upper bound on the bytes of a write besides its path and data, and on those of its request.
const FRAMING_SIZE: usize = 40;

/// A server closes the connection at a request that exceeds its limit, and gives no reason.
fn write_error(error: ZooKeeperError, writes: &[(String, String, i32)]) -> Error {
    let sizes = writes
        .iter()
        .map(|(path, data, _)| FRAMING_SIZE + path.len() + data.len());
    let size: usize = sizes.sum();
    if error != ZooKeeperError::ConnectionLost || size <= DEFAULT_MAX_REQUEST_SIZE {
        return to_error(error);
    }

    Error::unavailable(format!(
        "the server dropped a write of about {size} bytes, and by default accepts {DEFAULT_MAX_REQUEST_SIZE}: give this lock fewer holders, or raise jute.maxbuffer on all servers"
    ))
    .with_unknown_outcome()
}

fn leader_time(millis: i64) -> Instant {
    Instant::from_nanos(millis.cast_unsigned().saturating_mul(1_000_000))
}

impl Zookeeper {
    fn path(&self, name: &str) -> String {
        format!("{}/{}", self.root, utf8_percent_encode(name, ESCAPED))
    }

    fn cached_version(&self, name: &ResourceName) -> Option<CachedVersion> {
        let cached = self.versions.locked().get(name).copied();
        cached.filter(|cached| self.runtime.now().since(cached.cached_at) < MAX_CACHE_AGE)
    }

    fn cache_version(&self, name: &ResourceName, text: &str, stat: &Stat) -> u64 {
        let version = CachedVersion {
            write: write_number(stat),
            node_version: stat.version,
            is_claimable: versions::is_claimable(stat.version, text),
            cached_at: self.runtime.now(),
        };

        let mut versions = self.versions.locked();
        if versions.len() >= MAX_CACHED_VERSIONS {
            versions.clear();
        }
        versions.insert(name.clone(), version);
        version.write
    }

    fn to_stored(
        &self,
        name: &ResourceName,
        (text, stat): (String, Stat),
        connection: &Connection,
    ) -> Stored {
        let age = connection.clock.age(&stat, &self.runtime);
        let version = self.cache_version(name, &text, &stat);
        let now = leases::now(&self.runtime);
        let stored = Stored {
            version,
            token_base: version,
            time_base: now,
            now,
            text,
            blocker: None,
        };

        // `written_at` is an upper bound on the time of the write, since the server rounds its
        // clock down to milliseconds. `leader_now` is a lower bound on the leader's current time:
        // `age` counts from `written_at`, and without an age, only `mtime` is certainly in the
        // past.
        let written_at = leader_time(stat.mtime.saturating_add(1));
        let leader_now = if age.is_zero() {
            leader_time(stat.mtime)
        } else {
            written_at + age
        };

        self.leases.measure_with_clock(
            name,
            stored,
            StoreTimes {
                written: Some(written_at),
                now: leader_now,
                likely_now: leader_now,
            },
        )
    }

    /// Converts the result of a read. A missing node is a free lock.
    async fn on_read(
        &self,
        name: &ResourceName,
        node: Result<(String, Stat), ZooKeeperError>,
        connection: &Connection,
    ) -> Result<Stored, Error> {
        match node {
            Ok(node) => {
                connection.refresh_clock(&self.runtime).await?;
                Ok(self.to_stored(name, node, connection))
            }
            Err(ZooKeeperError::Rejected(code::NO_NODE)) => {
                self.versions.locked().remove(name);
                Ok(Stored::absent())
            }
            Err(error) => Err(to_error(error)),
        }
    }

    /// Writes a node if it still has `version`, together with the notifications.
    async fn put(
        &self,
        name: &ResourceName,
        version: i32,
        change: Change<'_>,
    ) -> Result<Write, Error> {
        let connection = self.link.session().await?;
        let sent_at = leases::now(&self.runtime);

        // Each write is a path, its data and the expected version.
        let inboxes = Notification::group_by_client(change.notifications).into_iter();
        let mut writes: Vec<_> = inboxes
            .map(|(client, text)| (opener::inbox_path(&self.root, client), text, ANY_VERSION))
            .collect();

        let path = self.path(name.as_str());
        let text = self.leases.add_stamps(name, change.text);
        for expected in versions::of_writes(version, change.text.is_empty()) {
            writes.push((path.clone(), text.clone(), expected));
        }

        let stat = loop {
            let result = match &writes[..] {
                [(path, data, version)] => connection
                    .session
                    .write(path, data, *version)
                    .await
                    .map_err(|error| (0, error)),
                _ => connection.session.write_all(&writes).await,
            };

            match result {
                Ok(stat) => break stat,
                // An inbox is missing, so its client has no session. Retry without that
                // notification: the client repeats its requests when it reconnects.
                Err((index, ZooKeeperError::Rejected(code::NO_NODE)))
                    if writes[index].0 != path =>
                {
                    drop(writes.remove(index))
                }
                Err((_, ZooKeeperError::Rejected(code::BAD_VERSION | code::NO_NODE))) => {
                    return self.load(name).await.map(Write::Conflict);
                }
                Err((_, error)) => return Err(write_error(error, &writes)),
            }
        };

        connection.clock.set(&stat, &self.runtime);
        let write = self.cache_version(name, change.text, &stat);
        self.leases
            .on_write(name, &text, write, change.time_base.unwrap_or(sent_at));
        Ok(Write::Done(write))
    }
}

#[async_trait]
impl RecordStore for Zookeeper {
    fn properties(&self) -> StoreProperties {
        StoreProperties {
            max_append_ttl: Duration::ZERO,
            ..StoreProperties::new(NAME)
        }
    }

    fn notifies(&self) -> bool {
        true
    }

    async fn create(&self, name: &ResourceName, text: &str, _: &str) -> Result<Write, Error> {
        let change = Change::new(0, text);
        if text.is_empty() {
            // An empty text asks for the record as it is after all of this client's earlier writes.
            // A read is enough: a session executes its requests in order, and starts after the
            // writes of earlier sessions.
            return self.load(name).await.map(Write::Conflict);
        }

        if let Some(cached) = self
            .cached_version(name)
            .filter(|cached| cached.is_claimable)
        {
            return self.put(name, cached.node_version, change).await;
        }

        let connection = self.link.session().await?;
        let path = self.path(name.as_str());
        let sent_at = leases::now(&self.runtime);

        // The read shares the create's round trip, in case the node already exists.
        let created = connection.session.create(&path, text, &connection.acl, 0);
        let (created, node) = join(created, connection.session.read(&path, false)).await;
        match created {
            Ok(stat) => {
                connection.clock.set(&stat, &self.runtime);
                let write = self.cache_version(name, text, &stat);
                self.leases.on_write(name, text, write, sent_at);
                return Ok(Write::Done(write));
            }
            Err(ZooKeeperError::Rejected(code::NODE_EXISTS)) => {}
            Err(error) => return Err(to_error(error)),
        }

        match node {
            Ok((old_text, stat)) if versions::is_claimable(stat.version, &old_text) => {
                self.put(name, stat.version, change).await
            }
            node => self
                .on_read(name, node, &connection)
                .await
                .map(Write::Conflict),
        }
    }

    async fn swap(&self, name: &ResourceName, change: Change<'_>) -> Result<Write, Error> {
        let is_current = |cached: &CachedVersion| cached.write == change.version;
        if let Some(cached) = self.cached_version(name).filter(is_current) {
            return self.put(name, cached.node_version, change).await;
        }

        // The server compares its own version of the node, which a read puts back into the cache.
        let stored = self.load(name).await?;
        match self.cached_version(name).filter(is_current) {
            Some(cached) => self.put(name, cached.node_version, change).await,
            None => Ok(Write::Conflict(stored)),
        }
    }

    async fn load(&self, name: &ResourceName) -> Result<Stored, Error> {
        let connection = self.link.session().await?;
        let node = connection
            .session
            .read(&self.path(name.as_str()), false)
            .await;
        self.on_read(name, node, &connection).await
    }

    async fn subscribe(&self, name: &ResourceName) -> Result<NextChange, Error> {
        let connection = self.link.session().await?;
        connection
            .session
            .watch(&self.path(name.as_str()))
            .await
            .map_err(to_error)
    }

    async fn list(&self, request: PageRequest<'_>) -> Result<Page, Error> {
        let after = request.after;
        let connection = self.link.session().await?;
        // ZooKeeper returns all children at once. So the names are fetched when a listing starts,
        // and later pages use that copy.
        let is_first = self.names.locked().is_empty();
        if after.is_empty() || is_first {
            let request = Message::default().bytes(&self.root).flag(false);
            let reply = match connection.session.send(opcode::CHILDREN, request).await {
                // A read-only client does not create the root.
                Err(ZooKeeperError::Rejected(code::NO_NODE)) => return Ok(Page::default()),
                reply => reply.map_err(to_error)?,
            };

            let children = Reader(&reply).texts().into_iter();
            let mut names: Vec<String> = children
                .filter(|child| !child.starts_with('.'))
                .filter_map(|child| {
                    Some(percent_decode_str(&child).decode_utf8().ok()?.into_owned())
                })
                .collect();
            names.sort_unstable();
            *self.names.locked() = names;
        }

        let page: Vec<String> = {
            let names = self.names.locked();
            let first = names.partition_point(|name| name.as_str() <= after);
            names[first..].iter().take(PAGE_SIZE).cloned().collect()
        };
        let results = join_all(
            page.iter()
                .map(|name| connection.session.read(&self.path(name), false)),
        )
        .await;
        connection.refresh_clock(&self.runtime).await?;

        let next = page.get(PAGE_SIZE - 1).cloned();
        let mut records = Vec::with_capacity(page.len());
        for (name, node) in page.into_iter().zip(results) {
            // Skip invalid names: no Leasehold client wrote them.
            let Ok(resource) = ResourceName::stored(&name) else {
                continue;
            };
            let stored = match node {
                Ok(node) => self.to_stored(&resource, node, &connection),
                Err(ZooKeeperError::Rejected(code::NO_NODE)) => Stored::absent(),
                Err(error) => return Err(to_error(error)),
            };
            records.push((name, stored));
        }

        Ok(Page { records, next })
    }

    async fn remove(&self, records: &[(&str, u64)]) -> Result<(), Error> {
        let removals = records.iter().map(|&(name, version)| async move {
            let cached = ResourceName::stored(name)
                .ok()
                .and_then(|name| self.cached_version(&name));
            let Some(cached) = cached.filter(|cached| cached.write == version) else {
                return Ok(());
            };

            // This delete would have no condition, and so could remove a new holder.
            if cached.node_version == ANY_VERSION {
                return Ok(());
            }

            let request = Message::default()
                .bytes(self.path(name))
                .int(cached.node_version);
            match self
                .link
                .session()
                .await?
                .session
                .send(opcode::DELETE, request)
                .await
            {
                Ok(_) | Err(ZooKeeperError::Rejected(code::NO_NODE | code::BAD_VERSION)) => Ok(()),
                Err(error) => Err(to_error(error)),
            }
        });

        try_join_all(removals).await.map(drop)
    }

    fn on_timeout(&self, _: &ResourceName) {
        self.link.reconnect();
    }

    async fn location(&self) -> Result<String, Error> {
        Ok(format!(
            "ZooKeeper at {}, znode {:?}",
            self.link.endpoint, self.root
        ))
    }

    fn close(&self) {
        self.link.close();
    }
}
