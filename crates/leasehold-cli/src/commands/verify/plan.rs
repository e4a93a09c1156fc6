//! The size of the load and its pool of names, suited to the store.
//!
//! `leasehold verify` numbers its locks, and the number decides a lock's kind. The *pool* is the
//! range of numbers in use. It moves on during the run, so that new locks keep being created.

use super::checker::Promises;
use crate::args::Verify;
use crate::os;
use crate::store::Store;
use crate::stress::{random_hex, random_number};
use leasehold::url::Scheme;
use leasehold::{Client, Error, ErrorKind, Lock};
use serde::{Deserialize, Serialize};
use std::ops::Range;
use std::time::Duration;

/// The permits of each semaphore.
pub const SEMAPHORE_PERMITS: u32 = 3;

/// The TTL must be at least this many round trips: a holder is only promised to keep its lock if
/// twelve of them fit into a quarter of the TTL.
const ROUND_TRIPS_PER_TTL: u32 = 48;

const MAX_TTL: Duration = Duration::from_secs(30);

/// The number of the first witness lock, which no pool reaches.
pub const FIRST_WITNESS: u64 = 1 << 32;

/// Outlasts the failover of a managed service, and is the most that Redlock allows by default.
const WITNESS_TTL: Duration = Duration::from_mins(5);

/// No client can switch to the fallback while a witness is held. A switch takes this long anyway.
const FALLBACK_WITNESS_TTL: Duration = Duration::from_secs(10);

/// The settings of a run, which each worker receives.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Plan {
    pub store: Store,
    /// The start of every name.
    pub prefix: String,
    pub seed: u64,
    pub duration: Duration,
    /// False if the store has no semaphores or read-write locks.
    pub has_permits: bool,
    /// The lease of the witnesses that should outlast an outage.
    pub witness_ttl: Duration,
    pub load: Load,
}

/// The settings that depend on the store's speed.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Load {
    pub processes: u32,
    /// The tasks of each process.
    pub tasks: u32,
    /// The most acquires per second, of all processes together.
    pub rate: u32,
    pub ttl: Duration,
    /// How many names are in use at once.
    pub pool_size: u64,
    /// How many of them are replaced each second.
    pub new_names_per_second: u64,
    /// A run with fewer grants is inconclusive.
    pub min_grants: usize,
    /// How many witnesses are held at once; at least four.
    pub witnesses: u32,
}

const MIN_TASKS: u32 = 12;
const MIN_POOL_SIZE: u64 = 16;

const DEFAULT_LOAD: Load = Load {
    processes: 6,
    tasks: 48,
    rate: 2_000,
    ttl: Duration::from_secs(4),
    pool_size: 128,
    new_names_per_second: 64,
    min_grants: 100,
    witnesses: 34,
};

const KUBERNETES_LOAD: Load = Load {
    processes: 3,
    tasks: 6,
    rate: 20,
    ttl: Duration::from_secs(10),
    pool_size: MIN_POOL_SIZE,
    new_names_per_second: 1,
    min_grants: 20,
    witnesses: 4,
};

/// Each name leaves an object, and each request is billed.
const OBJECT_STORAGE_LOAD: Load = Load {
    rate: 10,
    new_names_per_second: 0,
    ..KUBERNETES_LOAD
};

impl Load {
    fn new(args: &Verify, store: &Store) -> Load {
        let mut load = match store.scheme() {
            Scheme::Kubernetes => KUBERNETES_LOAD,
            Scheme::Objects => OBJECT_STORAGE_LOAD,
            _ => DEFAULT_LOAD,
        };
        load.processes = args.processes.unwrap_or(load.processes);

        // Scale the tasks and the pool with the rate. At a low rate, attempts would rarely meet in
        // a large pool, and most of many tasks only try once, so few attempts would wait.
        if let Some(rate) = args.rate {
            load.rate = rate;
            load.tasks = (rate / 40).max(MIN_TASKS).min(load.tasks);
            load.pool_size = u64::from(rate / 15).clamp(MIN_POOL_SIZE, load.pool_size);
            load.new_names_per_second = load.new_names_per_second.min(load.pool_size / 2);
        }

        // Each process keeps one name busy with its long holds.
        load.pool_size = load.pool_size.max(u64::from(load.processes) * 2);
        load
    }
}

/// The kind of lock that a name is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameKind {
    Mutex,
    Semaphore,
    RwLock,
}

impl Plan {
    /// Returns the plan for this kind of store, with the user's changes.
    pub fn new(args: &Verify, store: &Store) -> Plan {
        Plan {
            store: store.clone(),
            prefix: format!("leasehold-verify:{}:", random_hex()),
            // A short seed is easy to type, and exact in every JSON parser.
            seed: args.seed.unwrap_or(random_number() >> 32),
            duration: Duration::from_secs(args.seconds.into()),
            has_permits: store.scheme() != Scheme::Redlock,
            witness_ttl: match store.fallback() {
                Some(_) => FALLBACK_WITNESS_TTL,
                None => WITNESS_TTL,
            },
            load: Load::new(args, store),
        }
    }

    /// Takes a few locks, and adapts the TTLs to the store's distance and limits.
    ///
    /// # Errors
    /// The store grants no lock.
    pub async fn adapt_to(&mut self, client: &Client) -> Result<(), Error> {
        // An acquire and its release count as two round trips. The fastest of three is used.
        let mut round_trip = MAX_TTL;
        for number in 0..3 {
            let lock = self.exclusive_lock(client, number)?;
            let started = os::now();
            let guard = lock.acquire_timeout(MAX_TTL).await?;
            let guard = guard.ok_or_else(|| Error::unavailable("a free lock was not granted"))?;
            guard.release().await?;
            round_trip = round_trip.min(os::now().since(started) / 2);
        }

        let seconds = (round_trip * ROUND_TRIPS_PER_TTL).as_secs() + 1;
        self.load.ttl = Duration::from_secs(seconds).clamp(self.load.ttl, MAX_TTL);

        if self.store.scheme() == Scheme::Redlock {
            self.limit_witness_ttl(client).await?;
        }
        Ok(())
    }

    /// Shortens the lease to Redlock's `max_ttl`. The client rejects a longer one without a request.
    async fn limit_witness_ttl(&mut self, client: &Client) -> Result<(), Error> {
        loop {
            let lock = client
                .mutex(self.name(FIRST_WITNESS))?
                .ttl(self.witness_ttl);
            let may_shorten = self.witness_ttl > self.load.ttl;
            match lock.acquire_timeout(MAX_TTL).await {
                Err(error) if error.kind() == ErrorKind::Config && may_shorten => {
                    self.witness_ttl -= Duration::from_secs(1);
                }
                result => return result.map(drop),
            }
        }
    }

    /// True if the store recovers by waiting until every lease has expired, so that no witness is
    /// meant to survive: in Redlock's quarantine, and before a switch to the fallback.
    pub fn waits_out_leases(&self) -> bool {
        self.store.scheme() == Scheme::Redlock || self.store.fallback().is_some()
    }

    /// A killed holder's lease must expire, and then the queue entries of killed waiters.
    pub fn recovery_timeout(&self) -> Duration {
        self.load.ttl * 2 + Duration::from_secs(5)
    }

    /// Returns what `docs/reference/guarantees.md` promises for the store.
    pub fn promises(&self) -> Promises {
        let scheme = self.store.scheme();
        Promises {
            has_one_token_order: !matches!(
                scheme,
                Scheme::RedisCluster | Scheme::Redlock | Scheme::Objects
            ),
            may_drop_locks_in_outage: scheme == Scheme::Redlock,
            ttl_ns: self.load.ttl.as_nanos() as u64,
        }
    }

    /// False on SQLite, where a process that is paused in a transaction blocks the file's users.
    pub fn may_pause(&self) -> bool {
        self.store.scheme() != Scheme::Sqlite
    }

    /// A timer or a request that takes longer than this counts as a disturbance.
    pub fn delay_limit(&self) -> Duration {
        self.load.ttl / 16
    }

    /// Returns the numbers of the locks that are in use at this time of the run.
    pub fn pool(&self, elapsed: Duration) -> Range<u64> {
        let elapsed_ms = elapsed.min(self.duration).as_millis() as u64;
        let first = elapsed_ms * self.load.new_names_per_second / 1_000;
        first..first + self.load.pool_size
    }

    /// Returns the kind of a lock. Three in four are mutexes.
    pub fn kind(&self, number: u64) -> NameKind {
        match number % 8 {
            6 if self.has_permits => NameKind::Semaphore,
            7 if self.has_permits => NameKind::RwLock,
            _ => NameKind::Mutex,
        }
    }

    /// Returns the name of a lock.
    pub fn name(&self, number: u64) -> String {
        match number.checked_sub(FIRST_WITNESS) {
            Some(index) => format!("{}witness-{index}", self.prefix),
            None => format!("{}{number}", self.prefix),
        }
    }

    /// Returns the handle that takes all permits of a lock.
    ///
    /// # Errors
    /// The store does not have this kind of lock.
    pub fn exclusive_lock(&self, client: &Client, number: u64) -> Result<Lock, Error> {
        let name = self.name(number);
        let lock = match self.kind(number) {
            NameKind::Mutex => client.mutex(name)?,
            NameKind::RwLock => client.rw_lock(name)?.write(),
            NameKind::Semaphore => client
                .semaphore(name, SEMAPHORE_PERMITS)?
                .permits(SEMAPHORE_PERMITS),
        };
        Ok(lock.ttl(self.load.ttl))
    }
}
