//! Read-only requests: inspects one lock, or lists all of them.
//!
//! A lock's keys name only claims. Who made a claim, its token and its age come from the *registry*
//! of the claim's client: a hash that each client keeps in Redis, see `registry.rs`.

use super::locks::{Locks, key_cmd};
use super::permits;
use crate::engine::labels::StoredClient;
use crate::engine::{ClaimInfo, ClaimState, Inspection, Usage};
use crate::engines::redis::transport::connection::Connection;
use crate::engines::redis::transport::errors::CommandError;
use crate::engines::redis::transport::script::to_replies;
use crate::engines::redis::transport::servers::Servers;
use crate::error::Error;
use crate::runtime::Unpoisoned;
use futures_util::{StreamExt, stream};
use leasehold_core::{ClaimId, Instant, ResourceName};
use leasehold_wire::{
    HoldState, Keys, LockView, Record, RegistryEntry, Reply, inspect, registry_claim,
    registry_field,
};
use redis::{Cmd, cmd};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The most waiters that are read of one lock's queue.
const MAX_WAITERS: usize = 1000;

/// The most locks that are read at the same time.
pub(crate) const MAX_CONCURRENCY: usize = 500;

/// How many clients' registries are read in one request.
const REGISTRY_BATCH_SIZE: usize = 100;

/// Multiplies the timeout for reading registries, since one can be many megabytes.
const REGISTRY_TIMEOUT_FACTOR: u32 = 5;

/// The registries by client ID.
pub(crate) type Registries = HashMap<u64, Registry>;

#[derive(Debug, Default)]
pub(crate) struct Registry {
    pub(crate) info: Option<StoredClient>,
    pub(crate) claims: HashMap<ClaimId, RegistryEntry>,
}

/// A lock as a server has it.
pub(crate) struct LockSnapshot {
    pub(crate) view: LockView,
    pub(crate) has_more_waiters: bool,
    /// True if the lock's copy shows that its holder is detached.
    pub(crate) is_detached: bool,
    /// True if its value has no number after the `+`, which a restore always writes.
    is_original: bool,
}

impl LockSnapshot {
    fn read(reply: &Reply) -> Result<LockSnapshot, CommandError> {
        let is_original = matches!(reply, Reply::List(items)
            if matches!(items.first(), Some(Reply::Bytes(value)) if value.ends_with(b"+")));

        Ok(LockSnapshot {
            view: LockView::read(reply)?,
            has_more_waiters: LockView::is_truncated(reply),
            is_detached: false,
            is_original,
        })
    }
}

pub(crate) async fn inspect_lock(
    locks: &Locks,
    resource: ResourceName,
    deadline: Instant,
) -> Result<Inspection, Error> {
    let conn = locks
        .servers
        .node_for(locks.slot(&resource))?
        .driver_conn()?;

    let read = async {
        let snapshot = locks.read_lock_or_copy(&conn, &resource, deadline).await?;
        let view = &snapshot.view;
        let claims = view
            .holder
            .record
            .claim()
            .into_iter()
            .chain(view.waiters.iter().map(|waiter| waiter.claim));

        let registries = match locks.servers.main_conn() {
            Ok(main) => read_registries(locks, &main, claims, deadline).await?,
            // The registries are on an unreachable Cluster node. Show the lock without client info.
            Err(_) => Registries::new(),
        };

        Ok((snapshot, registries))
    };

    let (snapshot, registries) = read
        .await
        .map_err(|error: CommandError| error.into_error(&locks.space))?;
    Ok(to_inspection(resource, &snapshot, &registries))
}

/// Reads all locks in several steps. `deadline` is the first step's, and each step gets as long.
pub(crate) async fn list_locks(
    locks: &Locks,
    deadline: Instant,
) -> Result<(Vec<Inspection>, Usage), Error> {
    // Monitors show how many locks have been read, and how many there are.
    let progress = &locks.events.monitoring().list_progress;
    *progress.locked() = (0, 0);

    let runtime = &locks.runtime;
    let timeout = deadline.since(locks.runtime.now());
    let main = locks.servers.node_for(None)?.read_connection().await?;
    let registries = read_all_registries(locks, &main, timeout).await;
    let registries = registries.map_err(|error| error.into_error(&locks.space))?;

    // The registries name the locks in use, so no scan of the keyspace is needed.
    let resources = claims_by_lock(&registries);
    let total = resources.len();

    let views = resources.into_iter().map(|(resource, claims)| async {
        let read = async {
            let conn = locks
                .servers
                .node_for(locks.slot(&resource))?
                .read_connection()
                .await?;
            let view = locks
                .read_lock_or_copy(&conn, &resource, runtime.now() + timeout)
                .await;
            view.map_err(|error| error.into_error(&locks.space))
        };
        (read.await, resource, claims)
    });

    let mut views = stream::iter(views).buffered(MAX_CONCURRENCY);
    let mut inspections = Vec::new();
    while let Some((view, resource, claims)) = views.next().await {
        inspections.push(match (view, &locks.servers) {
            (Ok(view), _) => to_inspection(resource, &view, &registries),
            // The other Cluster nodes can still report their locks.
            (Err(_), Servers::Cluster(_)) => unreachable_lock(resource, &claims, &registries),
            (Err(error), Servers::One(_)) => return Err(error),
        });
        *progress.locked() = (inspections.len(), total);
    }

    // A registry lags behind its client, so some of these locks are free by now.
    inspections.retain(|lock| !lock.holders.is_empty() || !lock.waiters.is_empty());
    Ok((inspections, collect_usage(&registries)))
}

fn claims_by_lock(registries: &Registries) -> BTreeMap<ResourceName, Vec<ClaimId>> {
    let mut by_lock: BTreeMap<ResourceName, Vec<ClaimId>> = BTreeMap::new();
    for (claim, entry) in registries.values().flat_map(|registry| &registry.claims) {
        by_lock
            .entry(entry.resource.clone())
            .or_default()
            .push(*claim);
    }
    by_lock
}

/// Collects the counts of holds that the clients publish with their client info.
fn collect_usage(registries: &Registries) -> Usage {
    let mut usage = Usage::default();
    for (client, registry) in registries {
        let report = registry.info.as_ref().and_then(|info| info.usage.clone());
        usage.clients.extend(report.map(|report| (*client, report)));
    }
    usage.clients.sort_unstable_by_key(|(client, _)| *client);
    usage
}

/// Describes a lock whose server is unreachable, from the clients' registries.
fn unreachable_lock(
    resource: ResourceName,
    claims: &[ClaimId],
    registries: &Registries,
) -> Inspection {
    let mut lock = Inspection::free(resource);
    for claim in claims {
        let registry = &registries[&claim.client()];
        let entry = &registry.claims[claim];
        let info = ClaimInfo {
            claim: Some(*claim),
            token: entry.token,
            state: ClaimState::Unreachable,
            ..ClaimInfo::default()
        }
        .with_client(registry.info.as_ref());

        if entry.state == HoldState::Waiting {
            lock.waiters.push(info);
        } else {
            lock.holders.push(info);
        }
    }

    lock
}

/// Reads a lock's holder and waiters. A read-only client whose user may not run the script falls
/// back to plain commands, for this and all later reads.
pub(crate) async fn read_lock(
    locks: &Locks,
    conn: &Arc<Connection>,
    keys: Keys,
    deadline: Instant,
) -> Result<LockSnapshot, CommandError> {
    if !locks.rejects_scripts.load(Ordering::Relaxed) {
        match locks
            .eval(conn, &inspect(keys.clone(), MAX_WAITERS), deadline)
            .await
        {
            // A forbidden command inside a script is rejected with ERR.
            Err(error)
                if locks.events.is_read_only()
                    && (error.has_code("NOPERM") || error.has_code("ERR")) =>
            {
                locks.rejects_scripts.store(true, Ordering::Relaxed);
            }
            reply => return LockSnapshot::read(&reply?),
        }
    }

    LockSnapshot::read(&read_without_script(locks, conn, &keys, deadline).await?)
}

/// Builds the reply of `inspect.lua` from commands of the ACL category `@read`. They are not
/// atomic. Without permission for `TIME`, this host's clock replaces the server's.
async fn read_without_script(
    locks: &Locks,
    conn: &Arc<Connection>,
    keys: &Keys,
    deadline: Instant,
) -> Result<Reply, CommandError> {
    let commands = vec![
        cmd("GET").arg(&keys.lock).clone(),
        cmd("PTTL").arg(&keys.lock).clone(),
        cmd("LRANGE")
            .arg(&keys.queue)
            .arg(0)
            .arg(MAX_WAITERS)
            .clone(),
        cmd("HGETALL").arg(&keys.places).clone(),
    ];

    let time = conn.request(&[cmd("TIME")], deadline);
    let results = pipeline(locks, conn, commands, deadline).await?;
    let [value, pttl, Reply::List(queue), Reply::List(entries)] = &results[..] else {
        return Err(CommandError::Unknown);
    };

    let int_at = |reply: &Reply, index: usize| match reply {
        Reply::Bytes(text) => str::from_utf8(text)
            .ok()?
            .split(' ')
            .nth(index)?
            .parse::<i64>()
            .ok(),
        _ => None,
    };

    let time = match to_replies(time.await)?.pop() {
        Some(Reply::List(time)) if time.len() == 2 => int_at(&time[0], 0).zip(int_at(&time[1], 0)),
        _ => None,
    };
    let local_time = || locks.runtime.wall_micros().cast_signed();
    let now_us = time.map_or_else(local_time, |(seconds, micros)| seconds * 1_000_000 + micros);

    // The second field of a queue entry is its expiry. Expired waiters are left out.
    let (entries, _) = entries.as_chunks();
    let waiters = queue.iter().take(MAX_WAITERS).filter_map(|claim| {
        let [_, entry] = entries.iter().find(|[id, _]| id == claim)?;
        let left_us = int_at(entry, 1)? - now_us;
        (left_us > 0).then(|| [claim.clone(), Reply::Int(left_us)])
    });

    let value = if *value == Reply::Nil {
        Reply::Bytes(Vec::new())
    } else {
        value.clone()
    };
    let waiters = Reply::List(waiters.flatten().collect());
    Ok(Reply::List(vec![
        value,
        pttl.clone(),
        Reply::Int(now_us),
        waiters,
        Reply::Int(i64::from(queue.len() > MAX_WAITERS)),
    ]))
}

/// Reads the registry entries of these claims, and their clients' info, where they exist.
pub(crate) async fn read_registries(
    locks: &Locks,
    conn: &Arc<Connection>,
    claims: impl Iterator<Item = ClaimId>,
    deadline: Instant,
) -> Result<Registries, CommandError> {
    let mut by_client: BTreeMap<u64, Vec<ClaimId>> = BTreeMap::new();
    for claim in claims {
        by_client.entry(claim.client()).or_default().push(claim);
    }
    let clients: Vec<(u64, Vec<ClaimId>)> = by_client.into_iter().collect();

    // The field `about` has the client info, and each other field has one claim.
    let commands = clients.iter().map(|(client, claims)| {
        let mut read = cmd("HMGET");
        read.arg(locks.space.client(*client)).arg("about");
        for claim in claims {
            read.arg(registry_field(*claim));
        }
        read
    });
    let results = pipeline(locks, conn, commands.collect(), deadline).await?;

    let registries = clients
        .into_iter()
        .zip(results)
        .map(|((client, claims), reply)| {
            let fields =
                std::iter::once("about".to_owned()).chain(claims.into_iter().map(registry_field));
            let Reply::List(values) = reply else {
                return (client, Registry::default());
            };
            let fields = fields
                .map(|field| Reply::Bytes(field.into_bytes()))
                .zip(values);
            (client, parse_registry(client, fields))
        });

    Ok(registries.collect())
}

pub(crate) async fn read_all_registries(
    locks: &Locks,
    conn: &Arc<Connection>,
    timeout: Duration,
) -> Result<Registries, CommandError> {
    let deadline = |factor| locks.runtime.now() + timeout * factor;

    let mut range = cmd("ZRANGE");
    range.arg(locks.space.clients()).arg(0).arg(-1);
    let Some(Reply::List(members)) = pipeline(locks, conn, vec![range], deadline(1)).await?.pop()
    else {
        return Ok(Registries::new());
    };

    let parse_client = |member: Reply| match member {
        Reply::Bytes(text) => u64::from_str_radix(std::str::from_utf8(&text).ok()?, 16).ok(),
        _ => None,
    };
    let clients: Vec<u64> = members.into_iter().filter_map(parse_client).collect();

    let mut results = Vec::with_capacity(clients.len());
    for batch in clients.chunks(REGISTRY_BATCH_SIZE) {
        let commands = batch
            .iter()
            .map(|client| key_cmd("HGETALL", &locks.space.client(*client)));
        let deadline = deadline(REGISTRY_TIMEOUT_FACTOR);
        results.extend(pipeline(locks, conn, commands.collect(), deadline).await?);
    }

    let registries = clients.into_iter().zip(results).map(|(client, reply)| {
        let Reply::List(items) = reply else {
            return (client, Registry::default());
        };
        let (pairs, _) = items.as_chunks::<2>();
        let fields = pairs.iter().cloned().map(<(Reply, Reply)>::from);
        (client, parse_registry(client, fields))
    });

    Ok(registries.collect())
}

/// Sends commands in one write, and follows a Cluster's redirects. Any other rejection is an error.
async fn pipeline(
    locks: &Locks,
    conn: &Arc<Connection>,
    commands: Vec<Cmd>,
    deadline: Instant,
) -> Result<Vec<Reply>, CommandError> {
    if commands.is_empty() {
        return Ok(Vec::new());
    }

    let mut conn = Arc::clone(conn);
    let mut redirects = 0;
    loop {
        let replies = to_replies(conn.request(&commands, deadline).await)?;
        let Some(rejection) = replies
            .iter()
            .find(|reply| matches!(reply, Reply::Error(..)))
        else {
            return Ok(replies);
        };

        let error = CommandError::rejected(rejection.clone(), "HGETALL");
        conn = locks
            .follow_redirect(error, &conn, redirects, deadline)
            .await?;
        redirects += 1;
    }
}

fn parse_registry(client: u64, fields: impl Iterator<Item = (Reply, Reply)>) -> Registry {
    let mut registry = Registry::default();
    for (field, value) in fields {
        let (Reply::Bytes(field), Reply::Bytes(value)) = (field, value) else {
            continue;
        };

        if field == b"about" {
            registry.info = StoredClient::from_json(&value);
        } else if let Some(claim) = registry_claim(client, &field)
            && let Some(entry) = RegistryEntry::read(&value)
        {
            registry.claims.insert(claim, entry);
        }
    }

    registry
}

fn to_inspection(
    resource: ResourceName,
    snapshot: &LockSnapshot,
    registries: &Registries,
) -> Inspection {
    let view = &snapshot.view;
    // `Foreign` is any value that is not a mutex's. It may be the record of a semaphore or a
    // read-write lock, which has its holders and waiters itself.
    if let Record::Foreign(value) = &view.holder.record
        && let Some(lock) = permits::inspect(&resource, value, view.now_us)
    {
        return lock;
    }

    let describe = |claim, lease_left| ClaimInfo {
        lease_left,
        is_original: snapshot.is_original,
        ..holder_info(registries, &resource, claim, view.now_us)
    };

    let ttl = view.holder.left;
    let holder = match &view.holder.record {
        Record::Free => None,

        // The key outlives the lease by the lock delay. Once only that is left, the lease has
        // expired.
        Record::Held(claim, delay) if ttl.is_some_and(|left| left <= *delay) => Some(ClaimInfo {
            state: ClaimState::Cooldown,
            ..describe(*claim, ttl)
        }),
        Record::Held(claim, _) if snapshot.is_detached => Some(ClaimInfo {
            state: ClaimState::Detached,
            ..describe(*claim, ttl)
        }),
        Record::Held(claim, _) => Some(describe(*claim, ttl)),
        Record::Cooldown(claim) => Some(ClaimInfo {
            state: ClaimState::Cooldown,
            ..describe(*claim, ttl)
        }),
        Record::Revoked(claim) => Some(ClaimInfo {
            state: ClaimState::Revoked,
            ..describe(*claim, ttl)
        }),
        Record::Foreign(value) => {
            let foreign = Some(String::from_utf8_lossy(value).into_owned());
            Some(ClaimInfo {
                foreign,
                lease_left: ttl,
                ..ClaimInfo::default()
            })
        }
    };

    let waiters = view.waiters.iter().map(|waiter| ClaimInfo {
        token: None,
        lease_left: Some(waiter.left),
        ..claim_info(registries, &resource, waiter.claim, view.now_us)
    });

    let holders = holder.into_iter().collect();
    let waiters = waiters.collect();
    let lock = Inspection {
        holders,
        waiters,
        has_more_waiters: snapshot.has_more_waiters,
        ..Inspection::free(resource)
    };

    let is_overloaded = lock
        .live_clients()
        .filter_map(|id| registries.get(&id)?.info.as_ref())
        .any(|client| client.reports_overload(&lock.resource));
    Inspection {
        is_overloaded,
        ..lock
    }
}

/// Describes a holder. Until its client has registered the grant, the age of its hold is unknown.
/// The holder of a pool's queue, which is named like a notice, has the age of its whole wait.
pub(crate) fn holder_info(
    registries: &Registries,
    resource: &ResourceName,
    claim: ClaimId,
    now_us: u64,
) -> ClaimInfo {
    let mut info = claim_info(registries, resource, claim, now_us);
    let entry = registries
        .get(&claim.client())
        .and_then(|registry| registry.claims.get(&claim));
    if entry.is_some_and(|entry| entry.state == HoldState::Waiting) && !resource.is_notice() {
        info.since = None;
    }
    info
}

/// Describes a claim from the registries. `now_us` is the server's time.
pub(crate) fn claim_info(
    registries: &Registries,
    resource: &ResourceName,
    claim: ClaimId,
    now_us: u64,
) -> ClaimInfo {
    let registry = registries.get(&claim.client());
    let entry = registry.and_then(|registry| registry.claims.get(&claim));
    let entry = entry.filter(|entry| entry.resource == *resource);
    let detached = entry.is_some_and(|entry| entry.state == HoldState::Detached);
    let age = |entry: &RegistryEntry| {
        Duration::from_millis((now_us / 1000).saturating_sub(entry.since_ms))
    };

    ClaimInfo {
        claim: Some(claim),
        token: entry.and_then(|entry| entry.token),
        since: entry.map(age),
        state: if detached {
            ClaimState::Detached
        } else {
            ClaimState::Live
        },
        ..ClaimInfo::default()
    }
    .with_client(registry.and_then(|registry| registry.info.as_ref()))
}
