//! The metrics observer under known traffic: every count is exact, and all totals agree.
#![cfg(unix)]

use leasehold::engine::{Context, Engine};
use leasehold::engines::memory::MemoryStore;
use leasehold::observers::Metrics;
use leasehold::{Client, Error, LockEvent, LossReason, Mutex, Observer, Renewal, ResourceName};
use leasehold_testkit::child;
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use prometheus_parse::{Scrape, Value};
use std::env;
use std::future::Future;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

const WORKER_ENV: &str = "LEASEHOLD_TEST_METRICS";
const TIMEOUT: Duration = Duration::from_mins(1);

/// The number of attempts of each kind per process. The three processes make 1000 in total.
const UNCONTENDED: [usize; 3] = [182, 181, 181];
const REJECTED: usize = 60;
const TIMED_OUT: usize = 20;
const CANCELLED: usize = 10;
const EXPIRED: usize = 5;
const REVOKED: usize = 2;
const DETACHED: usize = 3;
const NEAR_MAX_HOLD: usize = 2;
const SHARED: usize = 30;
const QUEUED: usize = 20;

struct Stats(Scrape);

impl Stats {
    fn parse(text: &str) -> Stats {
        Stats(Scrape::parse(text.lines().map(|line| Ok(line.to_owned()))).unwrap())
    }

    /// Sums all series that have this name and these labels.
    fn sum(&self, name: &str, labels: &[(&str, &str)]) -> f64 {
        let has = |sample: &&prometheus_parse::Sample| {
            labels
                .iter()
                .all(|(key, value)| sample.labels.get(key) == Some(*value))
        };
        let value = |sample: &prometheus_parse::Sample| match sample.value {
            Value::Counter(value) | Value::Gauge(value) | Value::Untyped(value) => value,
            ref other => panic!("{name} is {other:?}"),
        };
        self.0
            .samples
            .iter()
            .filter(|sample| sample.metric == name)
            .filter(has)
            .map(value)
            .sum()
    }

    fn count(&self, name: &str, labels: &[(&str, &str)]) -> usize {
        let sum = self.sum(name, labels);
        assert!(sum >= 0.0 && sum.fract() == 0.0, "{name} is {sum}");
        sum as usize
    }

    /// Asserts the equations between the totals, which must hold unless an attempt is in progress.
    fn assert_consistent(&self) {
        let total = |name: &str| self.count(name, &[]);
        let attempts = total("leasehold_attempts_total");
        let grants = total("leasehold_grants_total");
        let failures = total("leasehold_failures_total");
        assert_eq!(attempts, grants + failures + total("leasehold_waiting"));
        let finished = total("leasehold_releases_total")
            + total("leasehold_losses_total")
            + total("leasehold_detached_total");
        assert_eq!(grants, finished + total("leasehold_held"));
        assert_eq!(total("leasehold_hold_seconds_count"), finished);
        assert_eq!(total("leasehold_acquire_seconds_count"), grants + failures);
        assert_eq!(
            self.count("leasehold_acquire_seconds_count", &[("outcome", "granted")]),
            grants
        );
        assert_eq!(
            total("leasehold_release_seconds_count") + total("leasehold_hand_offs_total"),
            total("leasehold_releases_total")
        );
    }

    fn success_ratio(&self) -> f64 {
        let grants = self.sum("leasehold_grants_total", &[]);
        let too_late = self.sum("leasehold_failures_total", &[("cause", "spent")]);
        grants / (grants + self.sum("leasehold_failures_total", &[]) - too_late)
    }
}

fn prometheus_metrics() -> (Arc<Metrics>, PrometheusHandle) {
    let recorder = PrometheusBuilder::new()
        .set_buckets(&Metrics::BUCKETS)
        .unwrap()
        .build_recorder();
    let handle = recorder.handle();
    (Arc::new(Metrics::on(Arc::new(recorder))), handle)
}

/// Polls the metrics until `condition` is true.
async fn poll(handle: &PrometheusHandle, condition: impl Fn(&Stats) -> bool) -> Stats {
    let start = Instant::now();
    loop {
        let stats = Stats::parse(&handle.render());
        if condition(&stats) {
            // The metrics are read one by one, so the totals agree only if nothing changed
            // meanwhile.
            return Stats::parse(&handle.render());
        }
        assert!(
            start.elapsed() < TIMEOUT,
            "timed out with these metrics:\n{}",
            handle.render()
        );
        sleep(Duration::from_millis(5)).await;
    }
}

#[cfg(feature = "redis")]
#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn counts_of_three_processes_are_exact_on_redis() {
    let server = leasehold_testkit::redis::RedisServer::start();
    run_three_workers(&server.url());
}

#[cfg(feature = "sqlite")]
#[test]
fn counts_of_three_processes_are_exact_on_sqlite() {
    let directory = tempfile::tempdir().unwrap();
    run_three_workers(&format!(
        "sqlite:{}",
        directory.path().join("locks.db").display()
    ));
}

fn run_three_workers(url: &str) {
    let start = |number: usize| {
        let mut worker = Command::new(env::current_exe().unwrap());
        worker
            .args(child::arguments(module_path!(), "worker_process"))
            .args(["--nocapture"])
            .env(WORKER_ENV, format!("{number} {url}"));
        worker.stdout(Stdio::piped()).spawn().unwrap()
    };
    let workers: Vec<Child> = (0..3).map(start).collect();
    let mut text = String::new();
    for (number, worker) in workers.into_iter().enumerate() {
        let output = worker.wait_with_output().unwrap();
        assert!(
            output.status.success(),
            "worker {number}: {}",
            output.status
        );
        // The output of the test harness comes before and after the metrics.
        let stdout = String::from_utf8(output.stdout).unwrap();
        let metrics = stdout
            .split("-----")
            .nth(1)
            .expect("a worker prints its metrics");
        let stats = Stats::parse(metrics);
        stats.assert_consistent();
        assert_eq!(
            stats.sum("leasehold_success_ratio", &[]),
            stats.success_ratio()
        );
        text.push_str(metrics);
    }
    assert_totals(&Stats::parse(&text));
}

fn assert_totals(stats: &Stats) {
    let uncontended: usize = UNCONTENDED.iter().sum();
    let losses = 3 * (EXPIRED + REVOKED);
    let releases = uncontended + 3 * (NEAR_MAX_HOLD + SHARED + QUEUED);
    let check = |name: &str, labels: &[(&str, &str)], expected: usize| {
        assert_eq!(stats.count(name, labels), expected, "{name} {labels:?}")
    };
    check("leasehold_attempts_total", &[], 1000);
    check(
        "leasehold_grants_total",
        &[],
        releases + losses + 3 * DETACHED,
    );
    check(
        "leasehold_failures_total",
        &[],
        3 * (REJECTED + TIMED_OUT + CANCELLED),
    );
    check(
        "leasehold_failures_total",
        &[("cause", "held")],
        3 * REJECTED,
    );
    check(
        "leasehold_failures_total",
        &[("cause", "timeout")],
        3 * TIMED_OUT,
    );
    check(
        "leasehold_failures_total",
        &[("cause", "cancelled")],
        3 * CANCELLED,
    );
    check(
        "leasehold_releases_total",
        &[("answer", "released")],
        releases,
    );
    check("leasehold_releases_total", &[], releases);
    check("leasehold_losses_total", &[("cause", "ended")], 3 * EXPIRED);
    check("leasehold_losses_total", &[], losses);
    check("leasehold_detached_total", &[], 3 * DETACHED);
    check("leasehold_near_max_hold_total", &[], 3 * NEAR_MAX_HOLD);
    check("leasehold_waiting", &[], 0);
    check("leasehold_held", &[], 0);
    check(
        "leasehold_acquire_seconds_count",
        &[("outcome", "held")],
        3 * REJECTED,
    );
    check(
        "leasehold_acquire_seconds_count",
        &[("outcome", "timeout")],
        3 * TIMED_OUT,
    );
    check(
        "leasehold_acquire_seconds_count",
        &[("outcome", "cancelled")],
        3 * CANCELLED,
    );
    check("leasehold_acquire_seconds_count", &[], 1000);
    check(
        "leasehold_hold_seconds_count",
        &[],
        releases + losses + 3 * DETACHED,
    );
    assert!(
        stats.count("leasehold_hand_offs_total", &[]) > 0,
        "no local hand-off was counted"
    );
    // Each timed-out wait and each fixed lease must have added a measurable duration.
    assert!(
        stats.sum("leasehold_acquire_seconds_sum", &[("outcome", "timeout")])
            >= 3.0 * TIMED_OUT as f64 * 0.005
    );
    assert!(stats.sum("leasehold_hold_seconds_sum", &[]) >= 3.0 * EXPIRED as f64 * 0.3);
}

#[test]
#[ignore = "the entry point of a child process"]
fn worker_process() {
    let Ok(args) = env::var(WORKER_ENV) else {
        return;
    };
    let (number, url) = args.split_once(' ').unwrap();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap();
    let text = runtime.block_on(run_workload(number.parse().unwrap(), url));
    println!("-----\n{text}\n-----");
}

async fn run_workload(number: usize, url: &str) -> String {
    let (metrics, handle) = prometheus_metrics();
    let client = Client::builder()
        .observer(metrics)
        .connect(url)
        .await
        .unwrap();
    let other = Client::connect(url).await.unwrap();
    let lock = |client: &Client, name: &str| client.mutex(format!("{name}:{number}")).unwrap();
    let blocker = lock(&other, "held").acquire().await.unwrap();
    for _ in 0..UNCONTENDED[number] {
        lock(&client, "plain")
            .acquire()
            .await
            .unwrap()
            .release()
            .await
            .unwrap();
    }
    for _ in 0..REJECTED {
        assert!(lock(&client, "held").try_acquire().await.unwrap().is_none());
    }
    let timeouts = (0..TIMED_OUT).map(async |i| {
        // Half of the waits are in the local queue, half are not.
        let held = lock(&client, "held").local_queue(i % 2 == 0);
        // A wait that ends before the store's first reply would count as an outage.
        assert!(
            held.acquire_timeout(Duration::from_secs(3))
                .await
                .unwrap()
                .is_none()
        );
    });
    futures_util::future::join_all(timeouts).await;
    for i in 0..CANCELLED {
        let result = timeout(
            Duration::from_millis(20),
            lock(&client, "held").local_queue(i % 2 == 0).acquire(),
        )
        .await;
        assert!(result.is_err());
    }
    for i in 0..EXPIRED {
        let fixed = lock(&client, &format!("fixed:{i}"))
            .ttl(Duration::from_millis(400))
            .renew(Renewal::Off);
        let guard = fixed.acquire().await.unwrap();
        assert_eq!(guard.lost().await, LossReason::Ended);
    }
    for i in 0..REVOKED {
        let guard = lock(&client, &format!("revoked:{i}"))
            .acquire()
            .await
            .unwrap();
        assert_eq!(
            other.revoke(guard.resource().as_str(), true).await.unwrap(),
            1
        );
        timeout(TIMEOUT, guard.lost()).await.unwrap();
    }
    for i in 0..DETACHED {
        let guard = lock(&client, &format!("detached:{i}"))
            .acquire()
            .await
            .unwrap();
        guard.detach().await.unwrap();
    }
    for i in 0..NEAR_MAX_HOLD {
        let limited = lock(&client, &format!("limited:{i}")).max_hold(Duration::from_millis(300));
        let guard = limited.acquire().await.unwrap();
        poll(&handle, |stats| {
            stats.count("leasehold_near_max_hold_total", &[]) == i + 1
        })
        .await;
        guard.release().await.unwrap();
    }
    for _ in 0..SHARED {
        client
            .mutex("shared")
            .unwrap()
            .acquire()
            .await
            .unwrap()
            .release()
            .await
            .unwrap();
    }
    contend_locally(&lock(&client, "line")).await;
    blocker.release().await.unwrap();
    let is_idle = |stats: &Stats| {
        stats.count("leasehold_held", &[]) == 0 && stats.count("leasehold_waiting", &[]) == 0
    };
    poll(&handle, is_idle).await;
    handle.render()
}

/// Runs many tasks of one client, which hand the lock off in its local queue.
async fn contend_locally(lock: &Mutex) {
    let task = |lock: Mutex| {
        tokio::spawn(async move {
            let guard = lock.acquire().await.unwrap();
            sleep(Duration::from_millis(1)).await;
            guard.release().await.unwrap();
        })
    };
    let tasks: Vec<_> = (0..QUEUED).map(|_| task(lock.clone())).collect();
    for task in tasks {
        timeout(TIMEOUT, task).await.unwrap().unwrap();
    }
}

async fn new_client(store: &MemoryStore, observers: &[Arc<dyn Observer>]) -> Client {
    let engine = store.clone();
    let connect =
        |context: Context| async move { Ok::<Arc<dyn Engine>, Error>(engine.engine(context)) };
    let builder = observers
        .iter()
        .fold(Client::builder(), |builder, observer| {
            builder.observer(Arc::clone(observer))
        });
    builder.connect_with(connect).await.unwrap()
}

fn block_on<F: Future<Output = ()>>(test: F) {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .unwrap()
        .block_on(test);
}

#[test]
fn renewals_and_failures_are_counted_by_cause() {
    block_on(async {
        let (metrics, handle) = prometheus_metrics();
        let store = MemoryStore::new();
        let client = new_client(&store, &[metrics]).await;
        let short_lock = |name: &str| client.mutex(name).unwrap().ttl(Duration::from_secs(6));
        let guard = short_lock("a").acquire().await.unwrap();
        poll(&handle, |stats| {
            stats.count("leasehold_renewals_total", &[]) >= 2
        })
        .await;

        store.fail(Some(Error::unavailable("the store is loading")));
        assert!(short_lock("b").try_acquire().await.is_err());
        assert_eq!(
            timeout(TIMEOUT, guard.lost()).await.unwrap(),
            LossReason::Expired
        );
        store.fail(None);
        drop(guard);

        let stats = poll(&handle, |stats| {
            stats.count("leasehold_losses_total", &[("cause", "expired")]) == 1
        })
        .await;
        assert!(
            stats.count(
                "leasehold_renewal_failures_total",
                &[("cause", "unavailable")]
            ) > 0
        );
        assert_eq!(stats.count("leasehold_in_doubt_total", &[]), 1);
        assert_eq!(stats.count("leasehold_recovered_total", &[]), 0);
        assert_eq!(
            stats.count("leasehold_failures_total", &[("cause", "unavailable")]),
            1
        );
        assert_eq!(
            stats.count("leasehold_releases_total", &[]),
            0,
            "a lost hold must not also count as released"
        );
        assert_eq!(stats.sum("leasehold_success_ratio", &[]), 0.5);
        stats.assert_consistent();
    });
}

#[test]
fn gauge_counts_acquires_that_wait_for_a_slot() {
    const SLOTS: usize = 64;

    block_on(async {
        let (metrics, handle) = prometheus_metrics();
        let store = MemoryStore::new();
        let client = new_client(&store, &[metrics]).await;
        let start = |number: usize| {
            let lock = client.mutex(number.to_string()).unwrap();
            tokio::spawn(async move { drop(lock.acquire().await) })
        };
        let gauge = "leasehold_waiting_for_slot";
        store.freeze();

        // Two tasks share each claim.
        let tasks: Vec<_> = (0..2 * (SLOTS + 10)).map(|task| start(task / 2)).collect();
        poll(&handle, |stats| stats.count(gauge, &[]) == 20).await;

        tasks.last().unwrap().abort();
        store.thaw();
        let stats = poll(&handle, |stats| stats.count("leasehold_waiting", &[]) == 0).await;
        assert_eq!(stats.count(gauge, &[]), 0);
    });
}

#[test]
fn gauges_track_holders_and_waiters() {
    block_on(async {
        let (metrics, handle) = prometheus_metrics();
        let client = new_client(&MemoryStore::new(), &[metrics]).await;
        let lock = client.mutex("a").unwrap();
        let guard = lock.acquire().await.unwrap();

        // Each task releases the lock itself, since the tasks may queue in any order.
        let wait = |lock: Mutex| {
            tokio::spawn(async move { lock.acquire().await.unwrap().release().await })
        };
        let waiters: Vec<_> = (0..7).map(|_| wait(lock.clone())).collect();

        let stats = poll(&handle, |stats| stats.count("leasehold_waiting", &[]) == 7).await;
        assert_eq!(stats.count("leasehold_held", &[]), 1);
        stats.assert_consistent();

        drop(guard);
        for wait in waiters {
            timeout(TIMEOUT, wait).await.unwrap().unwrap().unwrap();
        }

        let stats = poll(&handle, |stats| stats.count("leasehold_held", &[]) == 0).await;
        assert_eq!(
            (
                stats.count("leasehold_waiting", &[]),
                stats.count("leasehold_releases_total", &[])
            ),
            (0, 8)
        );
        let mean = stats.sum("leasehold_hold_seconds_sum", &[]) / 8.0;
        assert!(
            (stats.sum("leasehold_mean_hold_seconds", &[]) - mean).abs() < 1e-9,
            "{mean}"
        );
        stats.assert_consistent();
    });
}

#[test]
fn resources_are_counted_by_group_not_by_name() {
    block_on(async {
        let recorder = PrometheusBuilder::new().build_recorder();
        let handle = recorder.handle();
        let kind = |name: &ResourceName| name.as_str().split(':').next().unwrap().to_owned();
        let client = new_client(
            &MemoryStore::new(),
            &[Arc::new(Metrics::on(Arc::new(recorder)).by(kind))],
        )
        .await;

        for name in ["order:1:pay", "order:2:pay", "user:7:mail"] {
            client
                .mutex(name)
                .unwrap()
                .acquire()
                .await
                .unwrap()
                .release()
                .await
                .unwrap();
        }

        let stats = poll(&handle, |stats| {
            stats.count("leasehold_releases_total", &[]) == 3
        })
        .await;
        assert_eq!(
            stats.count("leasehold_grants_total", &[("group", "order")]),
            2
        );
        assert_eq!(
            stats.count("leasehold_grants_total", &[("group", "user")]),
            1
        );
        assert!(!handle.render().contains("pay"), "{}", handle.render());

        for i in 0..1000 {
            client
                .mutex(format!("{i}:x"))
                .unwrap()
                .acquire()
                .await
                .unwrap()
                .release()
                .await
                .unwrap();
        }

        let stats = poll(&handle, |stats| {
            stats.count("leasehold_releases_total", &[]) == 1003
        })
        .await;
        let groups = stats
            .0
            .samples
            .iter()
            .filter(|sample| sample.metric == "leasehold_grants_total")
            .count();
        assert_eq!(groups, 200);
        assert_eq!(
            stats.count("leasehold_grants_total", &[("group", "(rest)")]),
            1003 - 3 - 197
        );
    });
}

/// Makes one random attempt, which may be cancelled or outlast its lease. `random(n)` is below `n`.
async fn random_attempt(client: &Client, mut random: impl FnMut(u64) -> u64) {
    let lock = client.mutex("a").unwrap().local_queue(random(3) > 0);
    let lock = match random(4) {
        0 => lock.ttl(Duration::from_millis(400)).renew(Renewal::Off),
        1 => lock
            .ttl(Duration::from_millis(500))
            .full_ttl(true)
            .max_hold(Duration::from_millis(50)),
        _ => lock.ttl(Duration::from_millis(600)),
    };
    let guard = match random(5) {
        0 => timeout(Duration::from_micros(random(30_000)), lock.acquire())
            .await
            .ok()
            .map(|result| result.unwrap()),
        1 => lock
            .acquire_timeout(Duration::from_micros(random(60_000)))
            .await
            .ok()
            .flatten(),
        2 => lock.try_acquire().await.ok().flatten(),
        _ => timeout(Duration::from_millis(random(2_000)), lock.acquire())
            .await
            .ok()
            .map(|result| result.unwrap()),
    };
    let Some(guard) = guard else { return };
    sleep(Duration::from_millis(if random(20) == 0 {
        random(600)
    } else {
        random(3)
    }))
    .await;
    match random(30) {
        0 => drop(guard.detach().await),
        1..10 => drop(guard),
        _ => drop(guard.release().await),
    }
}

#[test]
fn totals_agree_under_faults() {
    block_on(async {
        let (metrics, handle) = prometheus_metrics();
        let store = MemoryStore::new();
        let metrics: [Arc<dyn Observer>; 1] = [metrics];
        let clients = [
            new_client(&store, &metrics).await,
            new_client(&store, &metrics).await,
        ];

        let stop = Arc::new(AtomicUsize::new(0));
        let task = |number: u64| {
            let client = clients[number as usize % 2].clone();
            let stop = Arc::clone(&stop);
            tokio::spawn(async move {
                let mut state = number * 7_919 + 1;
                while stop.load(Ordering::SeqCst) == 0 {
                    random_attempt(&client, |bound| {
                        state ^= state << 13;
                        state ^= state >> 7;
                        state ^= state << 17;
                        (state >> 20) % bound.max(1)
                    })
                    .await;
                }
            })
        };
        let tasks: Vec<_> = (0..24).map(task).collect();

        let resource = ResourceName::new("a").unwrap();
        for round in 0..12 {
            sleep(Duration::from_millis(150)).await;
            match round % 3 {
                0 => store.fail(Some(Error::unavailable("the store is loading"))),
                1 => store.freeze(),
                _ => store.expire(&resource),
            }
            sleep(Duration::from_millis(round * 40)).await;
            store.fail(None);
            store.thaw();
        }

        stop.store(1, Ordering::SeqCst);
        for task in tasks {
            timeout(TIMEOUT, task).await.unwrap().unwrap();
        }

        // Make sure that there is at least one loss and one detached hold.
        let last = clients[0]
            .mutex("b")
            .unwrap()
            .ttl(Duration::from_millis(400))
            .renew(Renewal::Off);
        last.acquire().await.unwrap().lost().await;
        clients[0]
            .mutex("c")
            .unwrap()
            .acquire()
            .await
            .unwrap()
            .detach()
            .await
            .unwrap();

        let is_idle = |stats: &Stats| {
            stats.sum("leasehold_held", &[]) == 0.0 && stats.sum("leasehold_waiting", &[]) == 0.0
        };
        let stats = poll(&handle, is_idle).await;
        stats.assert_consistent();
        assert_eq!(
            stats.sum("leasehold_success_ratio", &[]),
            stats.success_ratio()
        );

        let minimums = [
            ("attempts", 100),
            ("grants", 20),
            ("failures", 5),
            ("losses", 1),
            ("releases", 10),
            ("detached", 1),
        ];
        for (name, min) in minimums {
            assert!(
                stats.count(&format!("leasehold_{name}_total"), &[]) >= min,
                "{name}"
            );
        }
    });
}

/// Counts its events and panics on each. The flag is the value of `is_inline`.
struct Panicking(AtomicUsize, bool);

impl Observer for Panicking {
    fn on_event(&self, _: &LockEvent) {
        self.0.fetch_add(1, Ordering::SeqCst);
        panic!("this observer panics on purpose");
    }

    fn is_inline(&self) -> bool {
        self.1
    }
}

#[test]
fn panicking_observer_affects_no_lock_or_observer() {
    block_on(async {
        let (metrics, handle) = prometheus_metrics();
        let inline = Arc::new(Panicking(AtomicUsize::new(0), true));
        let queued = Arc::new(Panicking(AtomicUsize::new(0), false));
        let observers: [Arc<dyn Observer>; 3] = [inline.clone(), queued.clone(), metrics];
        let client = new_client(&MemoryStore::new(), &observers).await;

        for _ in 0..3 {
            client
                .mutex("a")
                .unwrap()
                .acquire()
                .await
                .unwrap()
                .release()
                .await
                .unwrap();
        }

        let stats = poll(&handle, |stats| {
            stats.count("leasehold_releases_total", &[]) == 3
        })
        .await;
        stats.assert_consistent();

        // Panics are slow, so a lease may have been renewed too.
        let events = inline.0.load(Ordering::SeqCst);
        assert!(
            events >= 9,
            "an inline observer must have seen every event, got {events}"
        );
        poll(&handle, |_| {
            queued.0.load(Ordering::SeqCst) == inline.0.load(Ordering::SeqCst)
        })
        .await;
    });
}
