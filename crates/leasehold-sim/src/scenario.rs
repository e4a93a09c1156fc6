//! A scenario: everything that determines one run.
//!
//! A scenario is plain data, which `generate` draws from a seed or a test writes by hand. Its *hosts*
//! are the clients, its *jobs* are their acquires, and its *interventions* are operators' requests.

use crate::controls::Control;
use crate::executor::HostClock;
use crate::fault::{AimedFault, Fault};
use std::time::Duration;

/// A store, its clients, their work and the faults. Equal scenarios give equal runs.
#[derive(Clone, Debug, PartialEq)]
pub struct Scenario {
    /// Seeds the latencies, the task order and the clients' own random numbers.
    pub seed: u64,
    /// The store that keeps the locks.
    pub store: StoreKind,
    /// The mean time from a request to its response.
    pub round_trip: Duration,
    /// A later round trip. The commit latency changes in proportion.
    pub latency_change: Option<LatencyChange>,
    /// The extra time that a database takes to commit. Batches skip rows that are being committed.
    pub commit_latency: Duration,
    /// True if the commits of one row take turns, and clients see only what is committed.
    pub isolates_commits: bool,
    /// True if a rejected write that has locked its row takes such a turn too. PostgreSQL does that
    /// unless the statement commits asynchronously.
    pub flushes_rejections: bool,
    /// How long a server is busy with each request for locks. It serves one at a time.
    pub service_time: Duration,
    /// True if a database needs that time for each statement of a batch.
    pub serves_statements_singly: bool,
    /// True if a database has no notifications, as MySQL, so that waiters poll.
    pub is_polled: bool,
    /// How many round trips a new connection costs.
    pub handshake_rtts: u32,
    /// How many permits the semaphores have.
    pub permits: u32,
    /// The end of each Redis server's run ID. The IDs decide where Redlock keeps a lock's queue.
    pub run_id_suffix: String,
    /// True if long-lived clients never drop the handle of a lock.
    pub keeps_handles: bool,
    /// True if the URL of a store with replicas has `replicas=auto`.
    pub has_auto_replicas: bool,
    /// False if the URL of Redis or a database has `recovery=off`.
    pub has_recovery: bool,
    /// True if Redis evicts each lock before every command that names it.
    pub evicts_locks: bool,
    /// False if Redis rejects `SUBSCRIBE`, as some proxies do.
    pub has_pub_sub: bool,
    /// What returns after [`FaultKind::RestartEmpty`](crate::FaultKind::RestartEmpty).
    pub comeback: Comeback,
    /// The clients' hosts.
    pub hosts: Vec<Host>,
    /// The jobs, each of which runs in its own task.
    pub jobs: Vec<Job>,
    /// The faults to inject.
    pub faults: Vec<Fault>,
    /// The faults that start at a certain request, such as the second renewal, instead of at a
    /// time.
    pub aimed_faults: Vec<AimedFault>,
    /// Redis gets a batch of claims as one `SET` each and one `INCRBY` for their tokens. This stops
    /// the first batch for so long before its `INCRBY`, and force-releases one of its locks there.
    pub batch_interruption: Option<Duration>,
    /// The operators' requests.
    pub interventions: Vec<Intervention>,
    /// A deliberate bug in every client.
    pub control: Option<Control>,
}

/// The Redis server that returns after a loss of data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Comeback {
    /// A new process without data.
    #[default]
    Empty,
    /// A replacement that has been up for an hour, without a client.
    Replacement,
    /// A new process with the data of this time.
    Snapshot(Duration),
}

/// A store becomes slower or faster for a reason other than its load.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct LatencyChange {
    /// When that happens.
    pub at: Duration,
    /// The mean round trip from then on.
    pub round_trip: Duration,
}

/// A simulated store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum StoreKind {
    /// Has a clock and notifications, as PostgreSQL.
    Database,
    /// Two databases, of which the second is the fallback.
    Fallback,
    /// Has no clock.
    Etcd,
    /// S3.
    Bucket,
    /// S3 behind a proxy that strips `Last-Modified`.
    BucketWithoutTimes,
    /// Kubernetes 1.25 or newer.
    Kubernetes,
    /// Kubernetes 1.24, where an update does not move the time in `managedFields`.
    OldKubernetes,
    /// One Redis server.
    Redis,
    /// Three independent Redis servers.
    Redlock,
    /// A Redis primary with two replicas and three sentinels.
    Sentinel,
    /// A Redis Cluster of three shards, each with two replicas.
    Cluster,
    /// One Redis server, with a database as its fallback.
    RedisFallback,
}

/// One client.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Host {
    /// The host's clocks.
    pub clock: HostClock,
    /// True if each job connects a new client, as `leasehold run` does.
    pub is_one_shot: bool,
    /// How far the `Date` header of the host's HTTP gateway is ahead, in seconds.
    pub gateway_offset_s: i64,
}

/// One acquire, the work under the lock, and the release.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Job {
    /// The index of the job's host.
    pub host: usize,
    /// The phase of the scenario. The jobs of a scenario are sorted by it.
    pub phase: Phase,
    /// When the job starts, counted from the start of its phase.
    pub start: Duration,
    /// True if the job also waits for the end of the one before it, as the rounds of a loop do.
    pub follows_previous: bool,
    /// The job is skipped if it cannot start by then, which ends a loop.
    pub latest_start: Duration,
    /// The index of the lock.
    pub lock: usize,
    /// The kind of lock.
    pub kind: LockKind,
    /// The acquire timeout: zero for a non-blocking acquire, `None` to wait indefinitely.
    pub timeout: Option<Duration>,
    /// True if the job enforces its timeout by dropping the future of a blocking acquire.
    pub cancels: bool,
    /// True if the job drops a blocking acquire as soon as that is woken, as `select!` can.
    pub cancels_when_woken: bool,
    /// How long the job works under the lock.
    pub work: Duration,
    /// What the job does after its work.
    pub end: JobEnd,
    /// The options of the lock.
    pub options: LockOptions,
}

/// A part of a scenario. It starts after the jobs of the previous one have ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Faults happen, and the network may be too slow.
    Faults,
    /// The faults are over, and a new client waits for whatever they have left behind.
    Recovery,
    /// The checkers excuse nothing that has happened before.
    Calm,
}

/// A kind of lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LockKind {
    /// One holder.
    Mutex,
    /// A lock set of the first two locks.
    Set,
    /// The leader of an election.
    Leader,
    /// This many permits of a semaphore.
    Permits(u32),
    /// A reader.
    Read,
    /// A writer.
    Write,
    /// A writer that becomes a reader halfway through its work.
    Downgrade,
}

/// How a job ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobEnd {
    /// The job awaits the release.
    Release,
    /// The job drops the guard.
    Drop,
    /// The job's host crashes.
    Crash,
    /// The job detaches the hold. After this delay, another client renews and releases it.
    Detach(Duration),
}

/// The options of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockOptions {
    /// The TTL.
    pub ttl: Duration,
    /// The cooldown after a release, counted from the grant.
    pub min_hold: Duration,
    /// The cooldown after a lost lease.
    pub lock_delay: Duration,
    /// False for a fixed lease.
    pub renews: bool,
    /// How long after the grant the lease is still renewed.
    pub max_hold: Option<Duration>,
    /// True if a replica must confirm the lock.
    pub is_durable: bool,
}

/// An operator's request, sent from a separate client.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Intervention {
    /// The index of the operator's host, which has no jobs.
    pub host: usize,
    /// When the client connects.
    pub at: Duration,
    /// The index of the lock.
    pub lock: usize,
    /// The request.
    pub action: OperatorAction,
}

/// What an operator does to a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperatorAction {
    /// Force-releases the lock's holds, without `--now`.
    Revoke,
    /// Sets the limit of a semaphore.
    Resize(u32),
}

/// The names of the first locks, which a lock set acquires.
pub(crate) const LOCK_NAMES: [&str; 2] = ["a", "b"];

pub(crate) fn lock_name(index: usize) -> String {
    LOCK_NAMES
        .get(index)
        .map_or_else(|| index.to_string(), |name| (*name).to_owned())
}

pub(crate) fn lock_index(name: &str) -> usize {
    LOCK_NAMES
        .iter()
        .position(|known| *known == name)
        .or(name.parse().ok())
        .expect("a job's lock")
}

impl Scenario {
    /// Creates a scenario without clients.
    pub fn new(store: StoreKind, round_trip: Duration) -> Scenario {
        let hosts = Vec::new();
        let jobs = Vec::new();
        let faults = Vec::new();
        let seed = 0;
        let handshake_rtts = 2;
        let permits = 2;
        let control = None;
        let interventions = Vec::new();
        Scenario {
            seed,
            store,
            round_trip,
            latency_change: None,
            commit_latency: Duration::ZERO,
            isolates_commits: false,
            flushes_rejections: false,
            service_time: Duration::ZERO,
            serves_statements_singly: false,
            is_polled: false,
            handshake_rtts,
            permits,
            hosts,
            jobs,
            faults,
            run_id_suffix: String::new(),
            keeps_handles: false,
            has_auto_replicas: false,
            has_recovery: true,
            evicts_locks: false,
            has_pub_sub: true,
            comeback: Comeback::Empty,
            aimed_faults: Vec::new(),
            batch_interruption: None,
            interventions,
            control,
        }
    }

    /// True if the grants of all jobs wait for a replica, but their renewals need not.
    pub(crate) fn confirms_grants(&self) -> bool {
        self.has_auto_replicas && self.store.has_replicas()
    }

    /// True if Redis pauses its grants after a restart, a flush or a failover.
    pub(crate) fn recovers(&self) -> bool {
        self.has_recovery && self.store.is_redis() && self.store != StoreKind::Redlock
    }

    /// Adds an operator, who acts on the first lock.
    pub fn add_operator(&mut self, at: Duration, action: OperatorAction) {
        self.interventions.push(Intervention {
            host: self.hosts.len(),
            at,
            lock: 0,
            action,
        });
        self.add_host(
            Host {
                is_one_shot: true,
                ..Host::default()
            },
            [],
        );
    }

    /// Adds a host with these jobs.
    pub fn add_host(&mut self, host: Host, jobs: impl IntoIterator<Item = Job>) {
        let index = self.hosts.len();
        self.hosts.push(host);
        self.jobs
            .extend(jobs.into_iter().map(|job| Job { host: index, ..job }));
    }

    pub(crate) fn has_calm_phase(&self) -> bool {
        self.jobs
            .last()
            .is_some_and(|job| job.phase != Phase::Faults)
    }

    /// The round trip after a network that was too slow has become fast.
    pub(crate) fn fast_round_trip(&self) -> Duration {
        self.round_trip.min(Duration::from_millis(10))
    }

    /// True if the tasks of two jobs wait in one local queue.
    pub(crate) fn share_a_claim(&self, one: &Job, other: &Job) -> bool {
        let is_one_client = one.host == other.host && !self.hosts[one.host].is_one_shot;
        is_one_client
            && one.joins_local_queue()
            && other.joins_local_queue()
            && one.options == other.options
    }

    /// Creates a scenario in which five one-shot clients per second arrive at one mutex. The first one
    /// holds it for 100 s, and each of the others for `work`.
    pub fn crowd(store: StoreKind, round_trip: Duration, waiters: u32, work: Duration) -> Scenario {
        let mut scenario = Scenario::new(store, round_trip);
        for number in 0..=waiters {
            let work = if number == 0 {
                Duration::from_secs(100)
            } else {
                work
            };
            let start = Duration::from_secs(10 * u64::from(number > 0))
                + Duration::from_millis(200) * number;
            let job = Job::new(LockKind::Mutex, start, work);
            scenario.add_host(
                Host {
                    is_one_shot: true,
                    ..Host::default()
                },
                [job],
            );
        }
        scenario
    }

    /// Creates a scenario in which one database client holds `locks` mutexes for 100 s. Meanwhile, it
    /// competes with one-shot clients for the first lock.
    pub fn many_locks(locks: usize, round_trip: Duration, commit_latency: Duration) -> Scenario {
        let mut scenario = Scenario {
            commit_latency,
            ..Scenario::new(StoreKind::Database, round_trip)
        };
        let hold = Job::new(LockKind::Mutex, Duration::ZERO, Duration::from_secs(100));
        let holds = (LOCK_NAMES.len()..)
            .take(locks)
            .map(|lock| Job { lock, ..hold });
        let job = |at| {
            Job::new(
                LockKind::Mutex,
                Duration::from_secs(at),
                Duration::from_secs(1),
            )
        };
        scenario.add_host(Host::default(), holds.chain((5..90).step_by(3).map(job)));
        scenario.add_host(
            Host {
                is_one_shot: true,
                ..Host::default()
            },
            (5..90).step_by(3).map(job),
        );
        scenario
    }
}

impl StoreKind {
    /// True if the locks are in Redis, at least at first.
    pub fn is_redis(self) -> bool {
        use StoreKind::{Redis, RedisFallback, Redlock};
        self.has_replicas() || matches!(self, Redis | Redlock | RedisFallback)
    }

    pub(crate) fn is_bucket(self) -> bool {
        matches!(self, StoreKind::Bucket | StoreKind::BucketWithoutTimes)
    }

    /// True for object storage and Kubernetes.
    pub(crate) fn is_http(self) -> bool {
        !self.has_clock() && self != StoreKind::Etcd
    }

    /// True if the store's own clock expires its leases.
    pub(crate) fn has_clock(self) -> bool {
        self.is_redis() || matches!(self, StoreKind::Database | StoreKind::Fallback)
    }

    pub(crate) fn has_fallback(self) -> bool {
        matches!(self, StoreKind::Fallback | StoreKind::RedisFallback)
    }

    pub(crate) fn has_replicas(self) -> bool {
        matches!(self, StoreKind::Sentinel | StoreKind::Cluster)
    }

    /// The interval at which the library repeats a waiter's request on this store.
    pub(crate) fn heartbeat(self, ttl: Duration) -> Duration {
        (ttl / 4).min(Duration::from_secs(if self.is_http() { 10 } else { 2 }))
    }
}

impl Job {
    /// Creates a job with a blocking acquire and the default options.
    pub fn new(kind: LockKind, start: Duration, work: Duration) -> Job {
        let end = JobEnd::Release;
        let options = LockOptions::default();
        Job {
            host: 0,
            phase: Phase::Faults,
            start,
            follows_previous: false,
            latest_start: Duration::MAX,
            lock: 0,
            kind,
            timeout: None,
            cancels: false,
            cancels_when_woken: false,
            work,
            end,
            options,
        }
    }

    pub(crate) fn uses(&self, lock: usize) -> bool {
        self.lock == lock || self.kind == LockKind::Set && lock < LOCK_NAMES.len()
    }

    pub(crate) fn contends_with(&self, other: &Job) -> bool {
        self.uses(other.lock) || other.uses(self.lock)
    }

    /// Election candidates and non-blocking acquires make their own claims.
    fn joins_local_queue(&self) -> bool {
        let is_candidate =
            self.kind == LockKind::Leader && (self.timeout.is_none() || self.cancels);
        self.kind.is_mutex() && !is_candidate && self.timeout != Some(Duration::ZERO)
    }
}

impl Default for LockOptions {
    fn default() -> LockOptions {
        let min_hold = Duration::ZERO;
        let lock_delay = Duration::ZERO;
        let ttl = Duration::from_secs(30);
        LockOptions {
            ttl,
            min_hold,
            lock_delay,
            renews: true,
            max_hold: None,
            is_durable: false,
        }
    }
}

impl LockKind {
    pub(crate) fn is_mutex(self) -> bool {
        matches!(self, LockKind::Mutex | LockKind::Set | LockKind::Leader)
    }

    pub(crate) fn is_exclusive(self) -> bool {
        !matches!(self, LockKind::Read | LockKind::Permits(_))
    }

    /// True if these holders may have one lock at once: a single holder, or only readers and
    /// holders of at most `limit` permits in total.
    pub(crate) fn can_coexist(kinds: impl Iterator<Item = LockKind> + Clone, limit: u32) -> bool {
        let permits = |kind| {
            if let LockKind::Permits(permits) = kind {
                permits
            } else {
                0
            }
        };
        let is_shared = !kinds.clone().any(LockKind::is_exclusive);
        kinds.clone().count() == 1 || is_shared && kinds.map(permits).sum::<u32>() <= limit
    }
}
