//! Read-only requests: inspects one lock, or lists all of them.

use super::locks::{Locks, word};
use super::permits;
use crate::engine::labels::StoredClient;
use crate::engine::{ClaimInfo, ClaimState, ClientInfo, Inspection, Usage};
use crate::engines::redis::transport::connection::Connection;
use crate::engines::redis::transport::errors::CommandError;
use crate::engines::redis::transport::script::replies;
use crate::engines::redis::transport::servers::Servers;
use crate::error::Error;
use crate::world::Unpoisoned;
use futures_util::{StreamExt, stream};
use leasehold_core::{ClaimId, Instant, ResourceName};
use leasehold_wire::{
    HoldState, Keys, Listed, LockView, Record, Reply, inspect, registry_claim, registry_field,
};
use redis::{Cmd, cmd};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const MOST_WAITERS: usize = 1000;

pub(crate) const AT_ONCE: usize = 500;

const REGISTRIES: usize = 100;

/// Multiplies the timeout for reading registries, since one can be many megabytes.
const REGISTRY_PATIENCE: u32 = 5;

pub(crate) type Registries = HashMap<u64, Registry>;

#[derive(Debug, Default)]
pub(crate) struct Registry {
    pub(crate) about: Option<StoredClient>,
    pub(crate) claims: HashMap<ClaimId, Listed>,
}

impl Registry {
    pub(crate) fn about(&self, claim: ClaimId) -> Option<ClientInfo> {
        self.about.as_ref().map(|client| client.info_for_claim(claim))
    }
}

pub(crate) async fn one(
    locks: &Locks,
    resource: ResourceName,
    deadline: Instant,
) -> Result<Inspection, Error> {
    let by = locks.servers.of(locks.slot(&resource))?.driver()?;
    let read = async {
        let seen = read_lock(locks, &by, locks.space.keys(&resource), deadline).await?;
        let claims = seen
            .holder
            .record
            .claim()
            .into_iter()
            .chain(seen.waiters.iter().map(|waiting| waiting.claim));
        let registries = match locks.servers.shared() {
            Ok(shared) => registries_of(locks, &shared, claims, deadline).await?,
            // They are on another Cluster node. Show the lock without client info.
            Err(_) => Registries::new(),
        };
        Ok((seen, registries))
    };
    let (seen, registries) =
        read.await.map_err(|error: CommandError| error.into_error(&locks.space))?;
    Ok(inspection(resource, &seen, &registries))
}

/// Reads all locks in several steps. `deadline` is the first step's, and each step gets as long.
pub(crate) async fn all(
    locks: &Locks,
    deadline: Instant,
) -> Result<(Vec<Inspection>, Usage), Error> {
    let progress = &locks.events.monitoring().list_progress;
    *progress.locked() = (0, 0);
    let (world, patience) = (&locks.world, deadline.since(locks.world.now()));
    let shared = locks.servers.of(None)?.for_looks().await?;
    let registries = all_registries(locks, &shared, patience).await;
    let registries = registries.map_err(|error| error.into_error(&locks.space))?;
    let claims = registries.values().flat_map(|registry| registry.claims.values());
    let resources: BTreeSet<ResourceName> = claims.map(|listed| listed.resource.clone()).collect();
    let total = resources.len();
    let views = resources.into_iter().map(|resource| async {
        let read = async {
            let by = locks.servers.of(locks.slot(&resource))?.for_looks().await?;
            let keys = locks.space.keys(&resource);
            let seen = read_lock(locks, &by, keys, world.now() + patience).await;
            seen.map_err(|error| error.into_error(&locks.space))
        };
        (read.await, resource)
    });
    let mut views = stream::iter(views).buffered(AT_ONCE);
    let mut all = Vec::new();
    while let Some((seen, resource)) = views.next().await {
        all.push(match (seen, &locks.servers) {
            (Ok(seen), _) => inspection(resource, &seen, &registries),
            // The other Cluster nodes can still report their locks.
            (Err(_), Servers::Cluster(_)) => unreachable_lock(resource, &registries),
            (Err(error), Servers::One(_)) => return Err(error),
        });
        *progress.locked() = (all.len(), total);
    }
    all.retain(|shown| !shown.holders.is_empty() || !shown.waiters.is_empty());
    Ok((all, usage(&registries)))
}

fn usage(registries: &Registries) -> Usage {
    let mut usage = Usage::default();
    for (client, registry) in registries {
        let report = registry.about.as_ref().and_then(|about| about.usage.clone());
        usage.clients.extend(report.map(|report| (*client, report)));
    }
    usage.clients.sort_unstable_by_key(|(client, _)| *client);
    usage
}

/// Describes a lock whose server is unreachable, from the clients' registries.
fn unreachable_lock(resource: ResourceName, registries: &Registries) -> Inspection {
    let mut shown = Inspection::free(resource);
    for registry in registries.values() {
        for (claim, listed) in &registry.claims {
            if listed.resource != shown.resource {
                continue;
            }
            let info = ClaimInfo {
                claim: Some(*claim),
                token: listed.token,
                about: registry.about(*claim),
                state: ClaimState::Unreachable,
                ..ClaimInfo::default()
            };
            let is_waiter = listed.state == HoldState::Waiting;
            if is_waiter { shown.waiters.push(info) } else { shown.holders.push(info) }
        }
    }
    shown
}

pub(crate) async fn read_lock(
    locks: &Locks,
    by: &Arc<Connection>,
    keys: Keys,
    deadline: Instant,
) -> Result<LockView, CommandError> {
    if !locks.refuses_scripts.load(Ordering::Relaxed) {
        match locks.ask(by, &inspect(keys.clone(), MOST_WAITERS), deadline).await {
            // A forbidden command inside a script is rejected with ERR.
            Err(error)
                if locks.events.is_read_only() && (error.says("NOPERM") || error.says("ERR")) =>
            {
                locks.refuses_scripts.store(true, Ordering::Relaxed);
            }
            reply => return Ok(LockView::read(&reply?)?),
        }
    }
    Ok(LockView::read(&read_without_script(locks, by, &keys, deadline).await?)?)
}

/// Builds the reply of `inspect.lua` from commands of the ACL category `@read`. They are not
/// atomic. Without permission for `TIME`, this host's clock replaces the server's.
async fn read_without_script(
    locks: &Locks,
    by: &Arc<Connection>,
    keys: &Keys,
    deadline: Instant,
) -> Result<Reply, CommandError> {
    let commands = vec![
        cmd("GET").arg(&keys.lock).clone(),
        cmd("PTTL").arg(&keys.lock).clone(),
        cmd("LRANGE").arg(&keys.queue).arg(0).arg(MOST_WAITERS - 1).clone(),
        cmd("HGETALL").arg(&keys.places).clone(),
    ];
    let time = by.request(&[cmd("TIME")], deadline);
    let answers = ask_all(locks, by, commands, deadline).await?;
    let [value, left, Reply::List(queue), Reply::List(places)] = &answers[..] else {
        return Err(CommandError::Unknown);
    };
    let number = |reply: &Reply, word: usize| match reply {
        Reply::Bytes(text) => str::from_utf8(text).ok()?.split(' ').nth(word)?.parse::<i64>().ok(),
        _ => None,
    };
    let time = match replies(time.await)?.pop() {
        Some(Reply::List(time)) if time.len() == 2 => number(&time[0], 0).zip(number(&time[1], 0)),
        _ => None,
    };
    let own_time = || locks.world.wall_micros().cast_signed();
    let now_us = time.map_or_else(own_time, |(seconds, micros)| seconds * 1_000_000 + micros);
    let waiters = queue.iter().filter_map(|claim| {
        let place = places.chunks_exact(2).find(|pair| pair[0] == *claim)?;
        let left_us = number(&place[1], 1)? - now_us;
        (left_us > 0).then(|| [claim.clone(), Reply::Int(left_us)])
    });
    let value = if *value == Reply::Nil { Reply::Bytes(Vec::new()) } else { value.clone() };
    let waiters = Reply::List(waiters.flatten().collect());
    Ok(Reply::List(vec![value, left.clone(), Reply::Int(now_us), waiters]))
}

/// Reads the registry entries of these claims, and their clients' info, where they exist.
pub(crate) async fn registries_of(
    locks: &Locks,
    by: &Arc<Connection>,
    claims: impl Iterator<Item = ClaimId>,
    deadline: Instant,
) -> Result<Registries, CommandError> {
    let mut by_client: BTreeMap<u64, Vec<ClaimId>> = BTreeMap::new();
    for claim in claims {
        by_client.entry(claim.client()).or_default().push(claim);
    }
    let clients: Vec<(u64, Vec<ClaimId>)> = by_client.into_iter().collect();
    let commands = clients.iter().map(|(client, claims)| {
        let mut read = cmd("HMGET");
        read.arg(locks.space.client(*client)).arg("about");
        for claim in claims {
            read.arg(registry_field(*claim));
        }
        read
    });
    let answers = ask_all(locks, by, commands.collect(), deadline).await?;
    let registries = clients.into_iter().zip(answers).map(|((client, claims), answer)| {
        let fields =
            std::iter::once("about".to_owned()).chain(claims.into_iter().map(registry_field));
        let Reply::List(values) = answer else { return (client, Registry::default()) };
        let fields = fields.map(|field| Reply::Bytes(field.into_bytes())).zip(values);
        (client, registry(client, fields))
    });
    Ok(registries.collect())
}

pub(crate) async fn all_registries(
    locks: &Locks,
    by: &Arc<Connection>,
    patience: Duration,
) -> Result<Registries, CommandError> {
    let deadline = |times| locks.world.now() + patience * times;
    let mut range = cmd("ZRANGE");
    range.arg(locks.space.clients()).arg(0).arg(-1);
    let Some(Reply::List(members)) = ask_all(locks, by, vec![range], deadline(1)).await?.pop()
    else {
        return Ok(Registries::new());
    };
    let client = |member: Reply| match member {
        Reply::Bytes(text) => u64::from_str_radix(std::str::from_utf8(&text).ok()?, 16).ok(),
        _ => None,
    };
    let clients: Vec<u64> = members.into_iter().filter_map(client).collect();
    let mut answers = Vec::with_capacity(clients.len());
    for some in clients.chunks(REGISTRIES) {
        let commands = some.iter().map(|client| word("HGETALL", &locks.space.client(*client)));
        let deadline = deadline(REGISTRY_PATIENCE);
        answers.extend(ask_all(locks, by, commands.collect(), deadline).await?);
    }
    let registries = clients.into_iter().zip(answers).map(|(client, answer)| {
        let Reply::List(items) = answer else { return (client, Registry::default()) };
        let fields = items.chunks_exact(2).map(|pair| (pair[0].clone(), pair[1].clone()));
        (client, registry(client, fields))
    });
    Ok(registries.collect())
}

async fn ask_all(
    locks: &Locks,
    by: &Arc<Connection>,
    commands: Vec<Cmd>,
    deadline: Instant,
) -> Result<Vec<Reply>, CommandError> {
    if commands.is_empty() {
        return Ok(Vec::new());
    }
    let (mut by, mut refusals) = (Arc::clone(by), 0);
    loop {
        let replies = replies(by.request(&commands, deadline).await)?;
        let Some(refusal) = replies.iter().find(|reply| matches!(reply, Reply::Error(..))) else {
            return Ok(replies);
        };
        let error = CommandError::refused(refusal.clone(), "HGETALL");
        by = locks.next_after(error, (&by, refusals), deadline).await?;
        refusals += 1;
    }
}

fn registry(client: u64, fields: impl Iterator<Item = (Reply, Reply)>) -> Registry {
    let mut registry = Registry::default();
    for (field, value) in fields {
        let (Reply::Bytes(field), Reply::Bytes(value)) = (field, value) else { continue };
        if field == b"about" {
            registry.about = StoredClient::from_json(&value);
        } else if let Some(claim) = registry_claim(client, &field)
            && let Some(listed) = Listed::read(&value)
        {
            registry.claims.insert(claim, listed);
        }
    }
    registry
}

fn inspection(resource: ResourceName, seen: &LockView, registries: &Registries) -> Inspection {
    if let Record::Foreign(value) = &seen.holder.record
        && let Some(shown) = permits::inspection(&resource, value, seen.now_us)
    {
        return shown;
    }
    let describe = |claim, left| ClaimInfo {
        lease_left: left,
        ..listed(registries, &resource, claim, seen.now_us)
    };
    let left = seen.holder.left;
    let holder = match &seen.holder.record {
        Record::Free => None,
        Record::Held(claim, delay) if left.is_some_and(|left| left <= *delay) => {
            Some(ClaimInfo { state: ClaimState::Cooldown, ..describe(*claim, left) })
        }
        Record::Held(claim, _) => Some(describe(*claim, left)),
        Record::Cooldown(claim) => {
            Some(ClaimInfo { state: ClaimState::Cooldown, ..describe(*claim, left) })
        }
        Record::Revoked(claim) => {
            Some(ClaimInfo { state: ClaimState::Revoked, ..describe(*claim, left) })
        }
        Record::Foreign(value) => {
            let foreign = Some(String::from_utf8_lossy(value).into_owned());
            Some(ClaimInfo { foreign, lease_left: left, ..ClaimInfo::default() })
        }
    };
    let waiters = seen
        .waiters
        .iter()
        .map(|waiting| ClaimInfo { token: None, ..describe(waiting.claim, Some(waiting.left)) });
    let (holders, waiters) = (holder.into_iter().collect(), waiters.collect());
    Inspection { holders, waiters, ..Inspection::free(resource) }
}

/// Describes a claim from the registries. `now_us` is the server's time.
pub(crate) fn listed(
    registries: &Registries,
    resource: &ResourceName,
    claim: ClaimId,
    now_us: u64,
) -> ClaimInfo {
    let registry = registries.get(&claim.client());
    let listed = registry.and_then(|registry| registry.claims.get(&claim));
    let listed = listed.filter(|listed| listed.resource == *resource);
    let detached = listed.is_some_and(|listed| listed.state == HoldState::Detached);
    let age =
        |listed: &Listed| Duration::from_millis((now_us / 1000).saturating_sub(listed.since_ms));
    ClaimInfo {
        claim: Some(claim),
        token: listed.and_then(|listed| listed.token),
        since: listed.map(age),
        about: registry.and_then(|registry| registry.about(claim)),
        state: if detached { ClaimState::Detached } else { ClaimState::Live },
        ..ClaimInfo::default()
    }
}
