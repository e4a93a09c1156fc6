//! In-memory Redis: a standalone server, Redlock servers, a primary with sentinels, or a Cluster.
//!
//! All four are a `Deployment` of shards, each a primary with its replicas, if any. The real client
//! connects to them through `connection`. The functions in this file let the checkers look into the
//! servers' keys without a request.
//!
//! On Redlock, each server *votes* for a claim by storing it in the
//! lock's key, and a *ballot* is the number of a round of votes, which becomes the token.

mod cluster;
mod commands;
mod connection;
mod faults;
mod interruption;
mod keyspace;
mod recovery;
mod resp;
mod scripts;
mod shard;

pub(crate) use connection::connect;
pub(crate) use faults::inject;
pub(crate) use interruption::disarm;

use crate::controls::Control;
use crate::executor::{START_TIME, now};
use crate::scenario::{Comeback, Scenario, StoreKind};
use crate::stores::{MAX_TTL, lease_in_record};
use cluster::{SHARDS, Slots, slot_of};
use connection::Session;
use keyspace::{Data, Entry, Keyspace};
use leasehold::ClaimId;
use shard::{Server, Shard};
use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

/// The keys and scripts of a simulated server, for comparing it with a real one.
#[derive(Debug, Default)]
pub struct RedisModel(Keyspace);

impl RedisModel {
    /// Executes a key command or an `EVAL` at the Unix time `time`. Returns the encoded reply.
    pub fn execute(&mut self, args: &[String], time: Duration) -> Vec<u8> {
        let mut execute = |args: &[String]| match args[0].as_str() {
            "PUBLISH" => resp::Resp::Int(0),
            _ => self.0.execute(args, time),
        };
        let reply = match args[0].as_str() {
            "EVAL" => scripts::run(&scripts::load(&args[1]), args, execute),
            _ => execute(args),
        };
        let mut bytes = Vec::new();
        reply.encode(&mut bytes);
        bytes
    }
}

/// The servers of a scenario, and their connections.
#[derive(Default)]
struct Deployment {
    /// Each server of Redlock is a shard without replicas.
    shards: Vec<Shard>,
    /// The old primary, while the sentinels have not noticed a promotion.
    outdated_primary: Option<ServerId>,
    /// The replica that a planned failover has selected, until the switch or the abort.
    selected_replica: Option<ServerId>,
    /// `None` except for a Cluster.
    slots: Option<Slots>,
    /// True for Redis 8.4, which releases an uncontended lock without a script.
    has_delex: bool,
    /// See [`Scenario::evicts_locks`].
    evicts_locks: bool,
    has_pub_sub: bool,
    comeback: Comeback,
    run_id_suffix: String,
    /// See [`Scenario::batch_interruption`]. `None` once it has happened.
    batch_interruption: Option<Duration>,
    control: Option<Control>,
    sessions: BTreeMap<u64, Session>,
    /// Encoded replies and messages, by session.
    unsent: BTreeMap<u64, Vec<u8>>,
    /// When each shard last lost its data.
    flushed_shards: BTreeMap<usize, Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ServerId {
    shard: usize,
    index: usize,
}

thread_local! {
    static DEPLOYMENT: RefCell<Deployment> = RefCell::default();
}

pub(crate) fn start(scenario: &Scenario) {
    let replicas = if scenario.store.has_replicas() { 2 } else { 0 };
    DEPLOYMENT.set(Deployment {
        shards: (0..shard_count(scenario.store))
            .map(|_| Shard::new(replicas))
            .collect(),
        slots: (scenario.store == StoreKind::Cluster).then(Slots::default),
        has_delex: scenario.seed % 2 == 1,
        evicts_locks: scenario.evicts_locks,
        has_pub_sub: scenario.has_pub_sub,
        comeback: scenario.comeback,
        run_id_suffix: scenario.run_id_suffix.clone(),
        batch_interruption: scenario.batch_interruption,
        control: scenario.control,
        ..Deployment::default()
    });
}

pub(crate) fn finish() {
    drop(DEPLOYMENT.take());
}

pub(crate) fn shard_count(store: StoreKind) -> usize {
    if matches!(store, StoreKind::Redlock | StoreKind::Cluster) {
        SHARDS
    } else {
        1
    }
}

pub(crate) fn initial_shard(name: &str) -> usize {
    Slots::default().owner(slot_of(&lock_key(name)))
}

pub(crate) fn delete_lock(name: &str) {
    with(|redis| {
        redis
            .server_mut(redis.primary(0))
            .keys
            .put(&lock_key(name), None)
    });
}

/// Until when each primary keeps the rivals of a claim out, latest first.
pub(crate) fn lease_ends(name: &str, claim: ClaimId) -> Vec<Duration> {
    with(|redis| {
        let end_on = |shard| {
            let keys = &redis.server(redis.primary(shard)).keys;
            lock_or_copy(keys, &lock_key(name))
                .and_then(|entry| lease_in_entry(&entry, claim))
                .max(redis.silent_until(shard))
        };

        let mut ends: Vec<_> = (0..redis.shards.len()).filter_map(end_on).collect();
        ends.sort_by_key(|end| Reverse(*end));
        ends
    })
}

/// How many primaries have a token counter, or a largest ballot, of at least `token`.
pub(crate) fn servers_that_counted(token: u64) -> usize {
    let counter = |entry: &Entry| match &entry.data {
        Data::Text(text) => text.parse::<u64>().ok(),
        Data::Hash(ballots) => ballots.get("largest")?.parse().ok(),
        _ => None,
    };
    // An open recovery keeps the counter low, and issues no token. When it closes, it raises the
    // counter to its field `high` or to the clock, whichever is larger.
    let suspended_counter = |entry: &Entry| {
        let Data::Hash(recovery) = &entry.data else {
            return None;
        };
        let high: u64 = recovery.get("high")?.parse().ok()?;
        Some(high.max(wall_clock().as_micros() as u64))
    };

    with(|redis| {
        // Redlock's servers also have a counter, for the lock that is their queue.
        let name = if redis.shards.len() > 1 {
            "ballots"
        } else {
            "token"
        };
        let has_counted = |shard: &usize| {
            let mut entries = redis.server(redis.primary(*shard)).keys.0.iter();
            entries.any(|(key, entry)| {
                (key.ends_with(name) && counter(entry) >= Some(token))
                    || (key.ends_with("recovery") && suspended_counter(entry) >= Some(token))
            }) || redis.silent_until(*shard).is_some()
        };
        (0..redis.shards.len()).filter(has_counted).count()
    })
}

/// The shards whose primary has a claim in a lock or in a queue.
pub(crate) fn servers_with_claim(claim: ClaimId) -> Vec<usize> {
    let claim = claim.to_string();
    let has_claim = |entry: &Entry| match &entry.data {
        Data::Text(text) => text.contains(&claim),
        Data::List(items) => items.contains(&claim),
        Data::Hash(fields) => fields.contains_key(&claim),
        Data::SortedSet(_) => false,
    };

    with(|redis| {
        let is_on = |shard: &usize| {
            let keys = &redis.server(redis.primary(*shard)).keys;
            keys.0
                .keys()
                .filter_map(|key| keys.get(key, wall_clock()))
                .any(has_claim)
        };
        (0..redis.shards.len()).filter(is_on).collect()
    })
}

/// When a claim's entry in the queue of a mutex expires. `leasehold-wire` describes its format.
pub(crate) fn queue_entry_end(claim: ClaimId) -> Option<Duration> {
    let end_in = |entry: &Entry| {
        let Data::Hash(fields) = &entry.data else {
            return None;
        };
        // The entry is `<request> <until_us> …`.
        let until_us = fields
            .get(&claim.to_string())?
            .split(' ')
            .nth(1)?
            .parse()
            .ok()?;
        Some(Duration::from_micros(until_us).saturating_sub(START_TIME))
    };

    with(|redis| {
        let primaries = (0..redis.shards.len()).map(|shard| redis.server(redis.primary(shard)));
        primaries
            .flat_map(|server| server.keys.0.values())
            .filter_map(end_in)
            .max()
    })
}

/// When a claim's lease expires on the replicas. `None` if they do not have it.
pub(crate) fn replicated_lease_end(name: &str, claim: ClaimId) -> Option<Duration> {
    with(|redis| {
        let entries = redis
            .shards
            .iter_mut()
            .filter_map(|shard| lock_or_copy(shard.sync_replicas(), &lock_key(name)));
        entries
            .filter_map(|entry| lease_in_entry(&entry, claim))
            .max()
    })
}

/// Returns a lock's key, or what a script would restore after its eviction.
fn lock_or_copy(keys: &Keyspace, lock: &str) -> Option<Entry> {
    let restore = |(key, entry): (&String, &Entry)| {
        let (Data::Hash(copies), true) = (&entry.data, key.contains("copies")) else {
            return None;
        };
        let (end_ms, marked) = copies.get(lock)?.split_once(' ')?;
        Some(Entry {
            data: Data::Text(marked.split_once(' ')?.1.to_owned()),
            expires_ms: Some(end_ms.parse().ok()?),
        })
    };
    keys.0
        .get(lock)
        .cloned()
        .or_else(|| keys.0.iter().find_map(restore))
        .filter(|entry| entry.expires_ms >= Some(wall_clock().as_millis() as i64))
}

/// Parses a lock's value, whose formats `scripts.rs` in `leasehold-wire` describes.
fn lease_in_entry(entry: &Entry, claim: ClaimId) -> Option<Duration> {
    let Data::Text(value) = &entry.data else {
        return None;
    };
    // `=<write> <token_base> <base_us>` and a record: a lock with several permits.
    if let Some((header, record)) = value
        .strip_prefix('=')
        .and_then(|rest| rest.split_once('\n'))
    {
        return lease_in_record(record, header.rsplit(' ').next()?.parse().ok()?, claim);
    }
    // Otherwise `<claim>+<delay_ms>@<ballot>`, after a `!` if it is revoked. The key outlives the
    // lease by `delay_ms`, and `expires_ms` is the last millisecond in which it exists.
    let without_ballot = value.split('@').next()?;
    let (holder, delay_ms) = without_ballot.trim_start_matches('!').split_once('+')?;
    let end_ms = entry.expires_ms? + 1 - delay_ms.parse().unwrap_or(0);
    (holder == claim.to_string())
        .then(|| Duration::from_millis(end_ms as u64).saturating_sub(START_TIME))
}

fn lock_key(name: &str) -> String {
    format!("leasehold:{name}")
}

fn wall_clock() -> Duration {
    START_TIME + now()
}

fn with<T>(f: impl FnOnce(&mut Deployment) -> T) -> T {
    DEPLOYMENT.with_borrow_mut(f)
}

impl Deployment {
    /// Until when a Redlock server that has lost its data does not vote. That protects a hold as
    /// well as its lost vote did.
    fn silent_until(&self, shard: usize) -> Option<Duration> {
        let end = *self.flushed_shards.get(&shard)? + MAX_TTL;
        (self.shards.len() > 1 && now() < end).then_some(end)
    }

    fn primary(&self, shard: usize) -> ServerId {
        ServerId {
            shard,
            index: self.shards[shard].primary,
        }
    }

    fn server(&self, id: ServerId) -> &Server {
        &self.shards[id.shard].servers[id.index]
    }

    fn server_mut(&mut self, id: ServerId) -> &mut Server {
        &mut self.shards[id.shard].servers[id.index]
    }
}

impl ServerId {
    /// Parses a host name such as `redis-0-1.invalid`. Returns `None` for a sentinel.
    fn from_host(host: &str) -> Option<ServerId> {
        let (shard, index) = host
            .strip_prefix("redis-")?
            .strip_suffix(".invalid")?
            .split_once('-')?;
        Some(ServerId {
            shard: shard.parse().ok()?,
            index: index.parse().ok()?,
        })
    }

    fn host(self) -> String {
        format!("redis-{}-{}.invalid", self.shard, self.index)
    }
}
