//! Every kind of lock on every store.
#![cfg(feature = "conformance")]

mod processes;

use crate::support::stopwatch::Stopwatch;
use leasehold::conformance::Store;
use leasehold::engine::Context;
use leasehold::{ClaimId, Client, ErrorKind, Guard, Lock};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Runtime};
use tokio::time::{sleep, timeout};

const TTL: Duration = Duration::from_secs(8);
const MAX_WAIT: Duration = Duration::from_mins(1);

/// The weight of a writer: more than all readers together, which weigh 1 each.
const WRITER: i64 = 1000;

fn runtime() -> Runtime {
    Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap()
}

/// One test for each store.
macro_rules! store_tests {
    ($($(#[$only:meta])? $store:ident),* $(,)?) => {
        $($(#[$only])?
        #[test]
        fn $store() {
            let store = crate::support::$store::open();
            runtime().block_on(async {
                let one = connect(&store).await;
                let two = connect(&store).await;
                check_semaphore(&one, &two).await;
                check_rw_lock(&one, &two).await;
                // On object storage, a waiter polls every 2 s.
                let limit = if stringify!($store) == "objects" { MAX_WAIT } else { MIN_HOLD * 20 };
                check_rate_limit(&one, &two, limit).await;
                check_mutual_exclusion([&one, &two], &Kind::ALL).await;
                check_labels(&one, &two, one.mutex("labelled").unwrap()).await;
                check_labels(&one, &two, one.rw_lock("rw").unwrap().write()).await;
                check_set_min_hold(&one, &two).await;
            });
        })*
    };
}

store_tests! {
    fallback,
    memory,
    #[cfg(all(feature = "etcd", feature = "_servers"))]
    etcd,
    #[cfg(all(feature = "kubernetes", feature = "_servers"))]
    kubernetes,
    #[cfg(all(feature = "mysql", feature = "_servers"))]
    mysql,
    #[cfg(all(feature = "objects", feature = "_servers"))]
    objects,
    #[cfg(all(feature = "postgres", feature = "_servers"))]
    postgres,
    #[cfg(all(feature = "redis", feature = "_servers"))]
    redis,
    #[cfg(feature = "sqlite")]
    sqlite,
    #[cfg(all(feature = "zookeeper", feature = "_servers"))]
    zookeeper,
}

#[cfg(feature = "redis")]
#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn redlock_supports_only_exclusive_kinds() {
    let store = crate::support::redlock::open();
    runtime().block_on(async {
        let one = connect(&store).await;
        let two = connect(&store).await;

        let errors = [
            one.semaphore("a", 2).unwrap_err(),
            one.rw_lock("a").unwrap_err(),
        ];
        assert!(
            errors
                .iter()
                .all(|error| error.kind() == ErrorKind::Unsupported),
            "{errors:?}"
        );

        let kinds = [
            Kind::Mutex,
            Kind::SemaphoreOfOne,
            Kind::SetOfOne,
            Kind::Leader,
        ];
        check_mutual_exclusion([&one, &two], &kinds).await;
        check_labels(&one, &two, one.mutex("labelled").unwrap()).await;
        check_set_min_hold(&one, &two).await;
    });
}

async fn connect(store: &dyn Store) -> Client {
    let engine = |context: Context| async { Ok(store.connect(context).await) };
    Client::builder().connect_with(engine).await.unwrap()
}

/// `lock` is an exclusive lock of `owner`.
async fn check_labels(owner: &Client, other: &Client, lock: Lock) {
    let await_label = async |label: Option<&str>| {
        let holder_label = async |client: &Client| {
            let inspection = client.inspect(lock.resource()).await.ok()?;
            Some(inspection.holders.first()?.client_info.clone()?.label)
        };
        for client in [owner, other] {
            let matched = async {
                while holder_label(client).await != Some(label.map(String::from)) {
                    sleep(Duration::from_millis(50)).await;
                }
            };
            timeout(MAX_WAIT, matched)
                .await
                .unwrap_or_else(|_| panic!("{label:?} is not shown"));
        }
    };
    let first = lock.clone().label("order \"1\"\n").acquire().await.unwrap();
    let second = lock.clone().label("订单 2");
    let second = tokio::spawn(async move { second.acquire().await.unwrap() });

    await_label(Some("order \"1\"\n")).await;
    drop(first);
    let second = second.await.unwrap();
    await_label(Some("订单 2")).await;

    let claim = second.claim();
    if let Err(error) = second.detach().await {
        // A client with a fallback cannot detach.
        return assert_eq!(error.kind(), ErrorKind::Unsupported);
    }
    // The owner describes itself again for this waiter.
    let waiter = lock.clone().label("later");
    let waited = waiter.acquire_timeout(Duration::from_millis(1200)).await;
    assert!(!matches!(waited, Ok(Some(_))));
    await_label(Some("订单 2")).await;
    let reservation = owner.detached_hold(lock.resource(), claim).unwrap();
    reservation.release().await.unwrap();
}

async fn check_set_min_hold(one: &Client, two: &Client) {
    let hour = Duration::from_hours(1);
    let guard = one
        .mutex("minimum")
        .unwrap()
        .min_hold(hour)
        .acquire()
        .await
        .unwrap();
    guard.set_min_hold(Duration::ZERO).unwrap();
    drop(guard);

    let guard = timeout(MAX_WAIT, two.mutex("minimum").unwrap().acquire())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(
        guard.set_min_hold(hour * 25).unwrap_err().kind(),
        ErrorKind::Config
    );
    guard.set_min_hold(hour).unwrap();
    guard.release().await.unwrap();
    assert!(
        one.mutex("minimum")
            .unwrap()
            .try_acquire()
            .await
            .unwrap()
            .is_none()
    );
}

async fn check_semaphore(one: &Client, two: &Client) {
    let semaphore = |client: &Client| client.semaphore("s", 3).unwrap().ttl(TTL);
    let lock1 = semaphore(one);
    let lock2 = semaphore(two);
    let two_permits = lock1.acquire_many(2).await.unwrap();
    let last = lock2.acquire().await.unwrap();
    assert!(lock1.try_acquire().await.unwrap().is_none());

    assert_eq!(one.resize("s", 4).await.unwrap(), Some(3));
    let fourth = lock2
        .try_acquire()
        .await
        .unwrap()
        .expect("the resize added a permit");
    assert!(lock1.try_acquire().await.unwrap().is_none());
    let held = one.inspect("s").await.unwrap().holders;
    assert_eq!(
        held.iter().filter_map(|holder| holder.permits).sum::<u32>(),
        4,
        "{held:?}"
    );

    // With a fallback, `detach` fails and the hold is released.
    if let Ok(detached) = last.detach().await {
        let hold = one.detached_hold("s", detached.claim).unwrap();
        assert!(hold.renew(TTL).await.unwrap().is_some());
        for _ in 0..2 {
            hold.release().await.unwrap();
        }
    }
    let reacquired = timeout(MAX_WAIT, lock1.acquire()).await.unwrap().unwrap();
    assert!(
        lock2.try_acquire().await.unwrap().is_none(),
        "two releases free only one permit"
    );
    drop((two_permits, fourth, reacquired));
    assert!(
        timeout(MAX_WAIT, lock2.acquire_many(3))
            .await
            .unwrap()
            .is_ok()
    );
}

async fn check_rw_lock(one: &Client, two: &Client) {
    let lock1 = one.rw_lock("l").unwrap();
    let lock2 = two.rw_lock("l").unwrap();
    let read = || lock1.read().ttl(TTL);
    let readers = [
        read().acquire().await.unwrap(),
        lock2.read().ttl(TTL).acquire().await.unwrap(),
    ];
    let write = lock2.write().ttl(TTL);
    let writing = tokio::spawn(async move { write.acquire().await.unwrap() });
    crate::support::scenarios::until("no writer waits", async || {
        !one.inspect("l").await.unwrap().waiters.is_empty()
    })
    .await;
    assert!(
        read().try_acquire().await.unwrap().is_none(),
        "the writer came first"
    );
    drop(readers);

    let writer = timeout(MAX_WAIT, writing).await.unwrap().unwrap();
    assert!(read().try_acquire().await.unwrap().is_none());
    writer.downgrade().await.unwrap();
    let reader = read()
        .try_acquire()
        .await
        .unwrap()
        .expect("the writer has downgraded");
    assert!(lock2.write().try_acquire().await.unwrap().is_none());
    drop((writer, reader));
    assert!(
        timeout(MAX_WAIT, lock1.write().acquire())
            .await
            .unwrap()
            .is_ok()
    );
}

/// With two permits, two jobs may start in each such period.
const MIN_HOLD: Duration = Duration::from_millis(400);

async fn check_rate_limit(one: &Client, two: &Client, max_duration: Duration) {
    let start = Instant::now();
    let stopwatch = Stopwatch::start();
    let job = |client: &Client| {
        let lock = client.semaphore("rate", 2).unwrap().min_hold(MIN_HOLD);
        tokio::spawn(async move { lock.acquire().await.unwrap().release().await.unwrap() })
    };
    let jobs: Vec<_> = (0..6).flat_map(|_| [job(one), job(two)]).collect();
    for job in jobs {
        timeout(MAX_WAIT, job).await.unwrap().unwrap();
    }

    let elapsed = start.elapsed();
    assert!(elapsed >= MIN_HOLD * 5, "{elapsed:?} for six pairs");
    // A waiter that missed a release would only retry after 2 s.
    assert!(
        stopwatch.elapsed() < max_duration,
        "{elapsed:?} for six pairs"
    );
}

/// The kinds of lock that have one holder at a time.
#[derive(Clone, Copy, Debug)]
enum Kind {
    Mutex,
    Writer,
    SemaphoreOfOne,
    SetOfOne,
    Leader,
}

impl Kind {
    /// An order in which each kind is next to different kinds.
    const ALL: [Kind; 7] = [
        Kind::Mutex,
        Kind::Writer,
        Kind::Leader,
        Kind::SetOfOne,
        Kind::Writer,
        Kind::SemaphoreOfOne,
        Kind::Mutex,
    ];

    async fn acquire(self, client: &Client) -> Guard {
        let name = "alone";
        let configure = |lock: Lock| lock.ttl(TTL);
        let lock = match self {
            Kind::Mutex => client.mutex(name).unwrap(),
            Kind::Writer => client.rw_lock(name).unwrap().write(),
            Kind::SemaphoreOfOne => client.semaphore(name, 1).unwrap(),
            Kind::SetOfOne => {
                let set = client.lock_all([name]).unwrap().with(configure);
                return set.acquire().await.unwrap().guards()[0].clone();
            }
            Kind::Leader => {
                return client
                    .election(name)
                    .unwrap()
                    .with(configure)
                    .campaign()
                    .await
                    .unwrap();
            }
        };
        configure(lock).acquire().await.unwrap()
    }
}

/// Each kind waits for the previous one, which the other client holds.
async fn check_mutual_exclusion(clients: [&Client; 2], kinds: &[Kind]) {
    let is_held = Arc::new(AtomicBool::new(true));
    let mut holder = kinds[0].acquire(clients[0]).await;
    for (turn, kind) in kinds.iter().copied().enumerate().skip(1) {
        let client = clients[turn % 2].clone();
        let held = Arc::clone(&is_held);
        let waiting = tokio::spawn(async move {
            let guard = kind.acquire(&client).await;
            assert!(
                !held.swap(true, Ordering::SeqCst),
                "{kind:?} overlaps another holder"
            );
            guard
        });
        sleep(Duration::from_millis(50)).await;
        assert!(!waiting.is_finished());
        is_held.store(false, Ordering::SeqCst);
        let token = holder.token();
        holder.release().await.unwrap();

        holder = timeout(MAX_WAIT, waiting).await.unwrap().unwrap();
        assert!(holder.token() > token);
    }
    holder.release().await.unwrap();
}

#[cfg(feature = "redis")]
#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn reader_is_not_starved_by_mutexes_on_redis() {
    let server = crate::support::redis::RedisServer::start();
    runtime().block_on(async {
        for writers in [1, 3] {
            let name = format!("l{writers}");
            let stop = Arc::new(AtomicBool::new(false));
            let mut tasks = Vec::new();
            for _ in 0..writers {
                let client = Client::connect(&server.url()).await.unwrap();
                let lock = client.mutex(&name).unwrap().ttl(TTL);
                let stop = Arc::clone(&stop);
                tasks.push(tokio::spawn(async move {
                    while !stop.load(Ordering::SeqCst) {
                        let guard = lock.acquire().await.unwrap();
                        sleep(Duration::from_millis(5)).await;
                        guard.release().await.unwrap();
                    }
                }));
            }
            let read = Client::connect(&server.url())
                .await
                .unwrap()
                .rw_lock(&name)
                .unwrap()
                .read();

            for _ in 0..5 {
                let reader = timeout(MAX_WAIT, read.acquire())
                    .await
                    .expect("it starves")
                    .unwrap();
                reader.release().await.unwrap();
            }

            stop.store(true, Ordering::SeqCst);
            for task in tasks {
                task.await.unwrap();
            }
        }
    });
}

#[cfg(feature = "redis")]
#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn follower_sees_new_leader_quickly_on_redis() {
    let server = crate::support::redis::RedisServer::start();
    runtime().block_on(async {
        let leader = Client::connect(&server.url())
            .await
            .unwrap()
            .election("e")
            .unwrap();
        let follower = Client::connect(&server.url()).await.unwrap();
        let mut leaders = follower.election("e").unwrap().changes();

        let mut latencies = Vec::new();
        for _ in 0..20 {
            while leaders.next().await.unwrap().is_some() {}
            let term = leader.campaign().await.unwrap();
            let start = Instant::now();
            while leaders.next().await.unwrap().is_none() {}
            latencies.push(start.elapsed());
            term.release().await.unwrap();
        }

        latencies.sort_unstable();
        println!(
            "a new leader was seen after {:?}, at most {:?}",
            latencies[10], latencies[19]
        );
        assert!(
            latencies[10] < Duration::from_secs(1),
            "the median of {latencies:?}"
        );
    });
}

#[cfg(feature = "redis")]
#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn follower_sees_token_of_leader_that_waited_on_redis() {
    let server = crate::support::redis::RedisServer::start();
    runtime().block_on(async {
        let election = async || {
            Client::connect(&server.url())
                .await
                .unwrap()
                .election("e")
                .unwrap()
        };
        let one = election().await;
        let two = election().await;
        let follower = election().await;
        let first = one.campaign().await.unwrap();
        let mut leaders = follower.changes();
        assert!(leaders.next().await.unwrap().is_some());
        let waiting = tokio::spawn(async move { two.campaign().await.unwrap() });
        sleep(Duration::from_millis(100)).await;
        first.release().await.unwrap();
        let term = timeout(MAX_WAIT, waiting).await.unwrap().unwrap();

        let token_seen = async {
            while leaders
                .next()
                .await
                .unwrap()
                .and_then(|leader| leader.token)
                != Some(term.token())
            {}
        };
        timeout(MAX_WAIT, token_seen)
            .await
            .expect("no change reported the token");
    });
}

/// How often [`run_cycles`] acquires each of its two locks.
const CYCLES: usize = 2_500;

/// Two clients use one lock as readers and as a mutex, and another as a semaphore.
fn run_cycles(url: &str) {
    runtime().block_on(async {
        let clients = [
            Client::connect(url).await.unwrap(),
            Client::connect(url).await.unwrap(),
        ];
        let read_write = clients.iter().flat_map(|client| {
            let read = client.rw_lock("l").unwrap().read();
            [
                (read.clone(), 1),
                (read.clone(), 1),
                (read, 1),
                (client.mutex("l").unwrap(), WRITER),
            ]
        });
        cycle_locks(read_write.collect(), WRITER).await;
        let permits = clients
            .iter()
            .map(|client| (client.semaphore("s", 3).unwrap(), 1));
        cycle_locks(
            permits
                .flat_map(|lock| [lock.clone(), lock.clone(), lock])
                .collect(),
            3,
        )
        .await;
    });
}

/// Contends for the locks, each with its weight, and checks that at most `max_permits` are held.
async fn cycle_locks(locks: Vec<(Lock, i64)>, max_permits: i64) {
    let held = Arc::new(AtomicI64::new(0));
    let turns = CYCLES.div_ceil(locks.len());
    let tasks = locks.into_iter().map(|(lock, permits)| {
        let held = Arc::clone(&held);
        tokio::spawn(async move {
            for _ in 0..turns {
                let guard = lock.acquire().await.unwrap();
                let sum = held.fetch_add(permits, Ordering::SeqCst) + permits;
                assert!(
                    sum <= max_permits,
                    "{sum} permits are held, of {max_permits}"
                );
                tokio::task::yield_now().await;
                held.fetch_sub(permits, Ordering::SeqCst);
                guard.release().await.unwrap();
            }
        })
    });
    for task in tasks.collect::<Vec<_>>() {
        task.await.unwrap();
    }
}

#[test]
fn permits_are_never_exceeded_in_memory() {
    run_cycles("memory:thousands-of-cycles");
}
