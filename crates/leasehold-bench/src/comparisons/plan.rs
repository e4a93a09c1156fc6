//! What the comparisons measure, and the project's targets for them.

use super::languages::Language;
use super::stores::{Commits, Store};
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Long enough that round trips count more than the CPU time of 32 processes on one machine.
const SALE_DELAY: Duration = Duration::from_millis(4);
const SALE_HOLD: Duration = Duration::from_millis(2);
const SALE_PROCESSES: [usize; 3] = [2, 8, 32];
const SALE_DURATION: Duration = Duration::from_secs(5);

/// So many holds take longer than [`SALE_TIMEOUT`].
const TIMED_SALE_PROCESSES: usize = 16;
const TIMED_SALE_HOLD: Duration = Duration::from_millis(50);
const TIMED_SALE_DURATION: Duration = Duration::from_secs(10);
pub const SALE_TIMEOUT: Duration = Duration::from_millis(300);

const SHARED_HOLD: Duration = Duration::from_millis(20);

/// Workers take the lock of this name as a read lock.
pub const READ_LOCK: &str = "readers";
/// Workers take a lock whose name is this and a number as a semaphore with so many permits.
pub const SEMAPHORE_PREFIX: &str = "permits:";
/// The Rust worker takes a lock whose name is this and a number as a pool with so many members.
pub const POOL_PREFIX: &str = "pool:";

/// A round trip within one data centre.
const CLIENT_DELAY: Duration = Duration::from_micros(500);

/// The most locks of any case.
pub const MAX_LOCKS: usize = 64;

/// Leasehold in one language against its peers on one server.
#[derive(Clone, Debug)]
pub struct Comparison {
    pub name: String,
    pub store: Store,
    pub commits: Commits,
    pub language: Language,
    pub ours: Contender,
    pub peers: Vec<Contender>,
    /// How long each caller holds its lock. Only the Rust and Java workers support this.
    pub hold: Duration,
    pub shares_agent: bool,
    pub cases: Vec<Case>,
}

/// One workload.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Case {
    pub processes: usize,
    /// Callers per process.
    pub callers: usize,
    /// True if all callers share one lock. Otherwise each has its own, and there is one process.
    pub one_lock: bool,
    #[serde(default)]
    pub kind: LockKind,
    /// What the proxy adds to a round trip. Without it, clients connect directly.
    pub delay: Option<Duration>,
    pub duration: Duration,
    pub target: Option<Target>,
}

/// Only the Rust and Java workers have the shared kinds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LockKind {
    #[default]
    Mutex,
    Readers,
    Permits(usize),
    Pool(usize),
}

/// A goal for Leasehold. Ratios refer to the first peer.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub enum Target {
    IdleRoundTrips(f64),
    HoldRatio(f64),
    HandOffRatio(f64),
    /// The share of the time for which members are held, and the longest wait.
    Pool {
        min_busy: f64,
        max_wait: Duration,
    },
}

/// A lock implementation. Its serialized name is part of the workers' protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Contender {
    Leasehold,
    /// Gives up after [`SALE_TIMEOUT`], and requests the lock again.
    Impatient,
    /// Leasehold's replacement for the lock class of redis-py.
    DropIn,
    /// The usual Redis lock of the worker's language.
    Library,
    PolledKey,
    LuaQueue,
    PolledTable,
    /// Tries each member of a pool without waiting, and sleeps.
    PolledMembers,
    /// Our own semaphore, with as many permits as the pool has members.
    Semaphore,
    AdvisoryLock,
    GetLock,
    LockService,
}

/// The comparisons of the benchmark page.
pub fn on_page() -> Vec<Comparison> {
    use Contender::{AdvisoryLock, GetLock, LockService, LuaQueue, PolledKey, PolledTable};
    let mut all = vec![
        sale(Store::Redis, &[PolledKey, LuaQueue], 1.5),
        sale(Store::Postgres, &[PolledTable, AdvisoryLock], 3.5),
        sale(Store::Mariadb, &[PolledTable, GetLock], 4.5),
        sale(Store::Etcd, &[LockService], 4.0),
        timed_sale(Store::Redis, &[PolledKey]),
        timed_sale(Store::Postgres, &[PolledTable]),
        timed_sale(Store::Mariadb, &[PolledTable]),
        timed_sale(Store::Etcd, &[]),
        client(Language::Rust, [Some(0.85), Some(1.15), None]),
        client(Language::Python, [Some(0.8), Some(2.0), None]),
        client(Language::Java, [Some(0.9), Some(2.5), Some(3.0)]),
        client(Language::Node, [Some(0.5), Some(1.2), Some(2.0)]),
        client(Language::Go, [None; 3]),
        drop_in(),
        with_eviction(),
        // Advisory locks write nothing, whereas each of our holds logs and flushes two updates.
        durable(Store::Postgres, AdvisoryLock, Some(0.5)),
        durable(Store::Mariadb, GetLock, None),
        durable(Store::Etcd, LockService, None),
    ];
    all.extend(shared_locks());
    all.extend([
        replicated("hot-lock", 8, SALE_HOLD, Some(0.9)),
        replicated("one-caller", 1, Duration::ZERO, None),
        pool(Store::Redis),
        pool(Store::Postgres),
        crowded_pool(),
    ]);
    all
}

fn pool(store: Store) -> Comparison {
    let case = Case {
        kind: LockKind::Pool(4),
        delay: Some(Duration::from_millis(2)),
        duration: Duration::from_secs(10),
        target: Some(Target::Pool {
            min_busy: 0.85,
            max_wait: Duration::from_secs(1),
        }),
        ..Case::one_lock(12, 1)
    };
    let name = format!("pools/{store:?}");
    Comparison {
        hold: Duration::from_millis(200),
        ..Comparison::new(&name, store, &[Contender::PolledMembers], &[case])
    }
}

fn crowded_pool() -> Comparison {
    let case = Case {
        kind: LockKind::Pool(2),
        duration: Duration::from_secs(10),
        target: Some(Target::HoldRatio(0.8)),
        ..Case::one_lock(4, 100)
    };
    let peers = [Contender::Semaphore];
    Comparison {
        hold: Duration::from_millis(20),
        ..Comparison::new("crowded-pool/Redis", Store::Redis, &peers, &[case])
    }
}

/// `replicas=auto` against Redisson, which waits for a replica by default.
fn replicated(name: &str, processes: usize, hold: Duration, min_ratio: Option<f64>) -> Comparison {
    let case = Case {
        delay: Some(SALE_DELAY),
        duration: SALE_DURATION,
        ..Case::one_lock(processes, 1).min_ratio(min_ratio)
    };
    let name = format!("replicated/{name}");
    Comparison {
        commits: Commits::Replicated,
        language: Language::Java,
        hold,
        ..Comparison::new(&name, Store::Redis, &[Contender::Library], &[case])
    }
}

fn shared_locks() -> [Comparison; 7] {
    let readers = Case {
        kind: LockKind::Readers,
        delay: Some(SALE_DELAY),
        duration: Duration::from_secs(2),
        ..Case::one_lock(32, 1)
    };
    let permits = Case {
        kind: LockKind::Permits(10),
        ..readers
    };
    // So many JVMs would measure little but their compilers.
    let in_jvms = [readers, permits].map(|case| Case {
        processes: 4,
        callers: 8,
        ..case
    });

    let shared = |name: &str, store, peers: &[Contender], cases: &[Case]| Comparison {
        hold: SHARED_HOLD,
        ..Comparison::new(&format!("shared/{name}"), store, peers, cases)
    };
    let advisory = &[Contender::AdvisoryLock];
    [
        shared("redis", Store::Redis, &[], &[readers, permits]),
        Comparison {
            language: Language::Java,
            ..shared("java", Store::Redis, &[Contender::Library], &in_jvms)
        },
        shared("postgres-readers", Store::Postgres, advisory, &[readers]),
        Comparison {
            commits: Commits::Flushed,
            ..shared("postgres-flushed", Store::Postgres, advisory, &[readers])
        },
        shared("postgres-permits", Store::Postgres, &[], &[permits]),
        shared("mariadb", Store::Mariadb, &[], &[readers, permits]),
        shared("etcd", Store::Etcd, &[], &[readers]),
    ]
}

/// The comparisons that only the terminal shows.
pub fn others() -> Vec<Comparison> {
    let shared_agent = Comparison {
        name: "shared-agent/python".into(),
        shares_agent: true,
        cases: vec![Case {
            duration: Duration::from_secs(2),
            target: Some(Target::HandOffRatio(1.3)),
            ..Case::one_lock(8, 1)
        }],
        ..client(Language::Python, [None; 3])
    };
    let jvms = Comparison {
        name: "jvms/java".into(),
        cases: near_and_far(&[
            Case::own_locks(16).min_ratio(Some(1.8)),
            Case::one_lock(4, 1).min_ratio(Some(1.3)),
        ]),
        ..client(Language::Java, [None; 3])
    };
    let slow_commits = Comparison {
        name: "slow-commits/postgres".into(),
        commits: Commits::Slow,
        cases: vec![Case::own_locks(MAX_LOCKS).min_ratio(Some(0.8))],
        ..durable(Store::Postgres, Contender::PolledTable, None)
    };
    vec![shared_agent, jvms, slow_commits]
}

fn sale(store: Store, peers: &[Contender], max_idle: f64) -> Comparison {
    let cases = SALE_PROCESSES.map(|processes| Case {
        delay: Some(SALE_DELAY),
        duration: SALE_DURATION,
        target: (processes > 2).then_some(Target::IdleRoundTrips(max_idle)),
        ..Case::one_lock(processes, 1)
    });
    Comparison {
        hold: SALE_HOLD,
        ..Comparison::new(&format!("sale/{store:?}"), store, peers, &cases)
    }
}

/// A polled lock has no queue, so a timeout would not change its requests.
fn timed_sale(store: Store, polled: &[Contender]) -> Comparison {
    let case = Case {
        delay: Some(SALE_DELAY),
        duration: TIMED_SALE_DURATION,
        target: Some(Target::HoldRatio(0.7)),
        ..Case::one_lock(TIMED_SALE_PROCESSES, 1)
    };
    let peers = [&[Contender::Leasehold], polled].concat();
    Comparison {
        ours: Contender::Impatient,
        hold: TIMED_SALE_HOLD,
        ..Comparison::new(&format!("timeouts/{store:?}"), store, &peers, &[case])
    }
}

fn client(language: Language, min_ratios: [Option<f64>; 3]) -> Comparison {
    let [alone, own_locks, one_lock] = min_ratios;
    let cases = near_and_far(&[
        Case::own_locks(1).min_ratio(alone),
        Case::own_locks(MAX_LOCKS).min_ratio(own_locks),
        Case::one_lock(1, 16).min_ratio(one_lock),
    ]);
    let name = format!("clients/{language:?}");
    Comparison {
        language,
        ..Comparison::new(&name, Store::Redis, &[Contender::Library], &cases)
    }
}

fn drop_in() -> Comparison {
    let cases = near_and_far(&[Case::own_locks(1), Case::one_lock(4, 1)]);
    Comparison {
        language: Language::Python,
        ours: Contender::DropIn,
        ..Comparison::new(
            "drop-in/python",
            Store::Redis,
            &[Contender::Library],
            &cases,
        )
    }
}

fn with_eviction() -> Comparison {
    let across_network = |case: Case| Case {
        delay: Some(CLIENT_DELAY),
        ..case
    };
    let cases = [
        Case::own_locks(1),
        Case::own_locks(MAX_LOCKS).min_ratio(Some(1.0)),
        Case::one_lock(1, 16),
    ];
    Comparison {
        name: "eviction/python".into(),
        commits: Commits::Evictable,
        cases: cases.map(across_network).into(),
        ..client(Language::Python, [None; 3])
    }
}

/// Returns `cases`, and then each of them through the proxy.
fn near_and_far(cases: &[Case]) -> Vec<Case> {
    let far = cases.iter().map(|case| Case {
        delay: Some(CLIENT_DELAY),
        target: None,
        ..*case
    });
    cases.iter().copied().chain(far).collect()
}

fn durable(store: Store, peer: Contender, min_ratio: Option<f64>) -> Comparison {
    let cases = [
        Case::own_locks(1),
        Case::own_locks(MAX_LOCKS).min_ratio(min_ratio),
        Case::one_lock(4, 1),
    ];
    Comparison {
        commits: Commits::Flushed,
        ..Comparison::new(&format!("durable/{store:?}"), store, &[peer], &cases)
    }
}

impl Comparison {
    fn new(name: &str, store: Store, peers: &[Contender], cases: &[Case]) -> Comparison {
        Comparison {
            name: name.to_lowercase(),
            store,
            commits: Commits::Buffered,
            language: Language::Rust,
            ours: Contender::Leasehold,
            peers: peers.to_vec(),
            hold: Duration::ZERO,
            shares_agent: false,
            cases: cases.to_vec(),
        }
    }

    /// Returns Leasehold, and then its peers.
    pub fn contenders(&self) -> Vec<Contender> {
        [&[self.ours], &self.peers[..]].concat()
    }
}

impl Case {
    pub fn one_lock(processes: usize, callers: usize) -> Case {
        Case {
            processes,
            callers,
            one_lock: true,
            kind: LockKind::Mutex,
            delay: None,
            duration: Duration::from_millis(600),
            target: None,
        }
    }

    pub fn own_locks(callers: usize) -> Case {
        Case {
            one_lock: false,
            ..Case::one_lock(1, callers)
        }
    }

    fn min_ratio(self, min: Option<f64>) -> Case {
        Case {
            target: min.map(Target::HoldRatio),
            ..self
        }
    }

    pub fn label(&self) -> String {
        let size = format!("{} × {}", self.processes, self.callers);
        match self.kind {
            LockKind::Mutex => self.mutex_label(),
            LockKind::Readers => format!("{size} readers"),
            LockKind::Permits(permits) => format!("{size} callers, {permits} permits"),
            LockKind::Pool(members) => format!("{size} callers, {members} members"),
        }
    }

    fn mutex_label(&self) -> String {
        match (self.processes, self.callers) {
            (1, 1) => "1 caller".into(),
            (1, callers) if self.one_lock => format!("{callers} callers, one lock"),
            (1, callers) => format!("{callers} callers, own locks"),
            (processes, _) => format!("{processes} processes, one lock"),
        }
    }

    /// Returns the lock of each caller in a process.
    pub fn names(&self) -> Vec<String> {
        let name = |caller| match self.kind {
            LockKind::Mutex => format!("item:{}", if self.one_lock { 0 } else { caller }),
            LockKind::Readers => READ_LOCK.to_owned(),
            LockKind::Permits(permits) => format!("{SEMAPHORE_PREFIX}{permits}"),
            LockKind::Pool(members) => format!("{POOL_PREFIX}{members}"),
        };
        (0..self.callers).map(name).collect()
    }
}

impl Contender {
    /// `library` is what the worker calls [`Contender::Library`].
    pub fn label(self, library: &str) -> &str {
        match self {
            Contender::Leasehold | Contender::DropIn => "Leasehold",
            Contender::Impatient => "Leasehold with timeouts",
            Contender::Library => library,
            Contender::PolledKey => "polled key",
            Contender::LuaQueue => "Lua queue",
            Contender::PolledTable => "polled table",
            Contender::PolledMembers => "loop",
            Contender::Semaphore => "its semaphore",
            Contender::AdvisoryLock => "advisory lock",
            Contender::GetLock => "GET_LOCK",
            Contender::LockService => "lock service",
        }
    }
}
