//! Leasehold on other stores, compared with each store's native lock.

use super::zookeeper_lock::ZookeeperLock;
use super::{Section, row};
use crate::contenders::Locker;
use crate::contenders::etcd_lock::EtcdLock;
use crate::contenders::sql::SqlLock;
use crate::server::Server;
use crate::stats::{percentile, spread};
use crate::thresholds::Check;
use crate::{Error, Options, table};
use leasehold::Client;
use std::time::{Duration, Instant};

const CONTENDING_CLIENTS: usize = 16;

/// Measures each store on a dedicated server.
pub fn measure(_: &mut Server, options: &Options) -> Result<Section, Error> {
    let header = [
        "store",
        "native lock",
        "cycles/s",
        "× native",
        "hand-off",
        "in round trips",
        "longest wait / mean",
    ];
    let intro = "One task acquires and releases, alternating with the store's native lock. Then two clients hand a lock to each \
                 other, and then 16 clients contend for it; the first quarter of their waits is warm-up. An uncontended cycle is two \
                 round trips. The native locks of SQL servers live in memory, and do not survive a lost connection or a restart.";
    let mut section = Section {
        name: "stores/cross".into(),
        intro: intro.into(),
        rows: vec![row(header)],
        ..Section::default()
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(options.workers)
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let server = leasehold_testkit::postgres::PostgresServer::start();
        let mut native = NativeLock::Postgres(SqlLock::native(&server.url(), "a").await?);
        let stats = compare(&mut native, &server.url(), options).await?;
        add_results(&mut section, &native, &stats);
        drop(server);
        let server = leasehold_testkit::mysql::MysqlServer::start();
        server.query("CREATE DATABASE app");
        let mut native = NativeLock::Mysql(SqlLock::native(&server.url("app"), "a").await?);
        let stats = compare(&mut native, &server.url("app"), options).await?;
        add_results(&mut section, &native, &stats);
        drop(server);
        let server = leasehold_testkit::etcd::EtcdServer::start();
        let mut native = NativeLock::Etcd(EtcdLock::connect(&server.url(), "a").await?);
        let stats = compare(&mut native, &server.url(), options).await?;
        add_results(&mut section, &native, &stats);
        drop(server);
        let server = leasehold_testkit::zookeeper::ZookeeperServer::start();
        let mut native = NativeLock::Zookeeper(ZookeeperLock::connect(server.port()).await?);
        let stats = compare(&mut native, &server.url(), options).await?;
        add_results(&mut section, &native, &stats);
        Ok(section)
    })
}

enum NativeLock {
    Postgres(SqlLock),
    Mysql(SqlLock),
    Etcd(EtcdLock),
    Zookeeper(ZookeeperLock),
}

impl NativeLock {
    /// Returns the name of the store, and that of this lock in the store's documentation.
    fn names(&self) -> [&'static str; 2] {
        match self {
            NativeLock::Postgres(..) => ["PostgreSQL", "pg_advisory_lock"],
            NativeLock::Mysql(_) => ["MariaDB", "GET_LOCK"],
            NativeLock::Etcd(_) => ["etcd", "lock service"],
            NativeLock::Zookeeper(_) => ["ZooKeeper", "numbered nodes"],
        }
    }

    /// Returns the target throughput ratio, or `None` if this lock's guarantees differ too much.
    fn min_ratio(&self) -> Option<f64> {
        matches!(self, NativeLock::Etcd(_) | NativeLock::Zookeeper(_)).then_some(0.8)
    }

    async fn lock_and_release(&mut self) -> Result<(), Error> {
        match self {
            NativeLock::Postgres(lock) | NativeLock::Mysql(lock) => {
                lock.acquire().await?;
                lock.release().await?;
            }
            NativeLock::Etcd(lock) => {
                lock.acquire().await?;
                lock.release().await?;
            }
            NativeLock::Zookeeper(lock) => lock.lock_and_release().await?,
        }
        Ok(())
    }
}

struct Stats {
    /// For each repetition: cycles per second, and their ratio to those of the native lock.
    cycles: Vec<f64>,
    ratios: Vec<f64>,
    /// The time from a release to the next grant.
    hand_off: Duration,
    /// The ratio of the longest wait to the mean.
    wait_ratio: f64,
}

async fn compare(native: &mut NativeLock, url: &str, options: &Options) -> Result<Stats, Error> {
    let duration = Duration::from_millis(if options.quick { 300 } else { 2_000 });
    let lock = Client::connect(url).await?.mutex("free")?;
    let mut cycles = Vec::new();
    let mut ratios = Vec::new();
    for _ in 0..options.repeats() {
        let started = Instant::now();
        let mut count = 0_u32;
        while started.elapsed() < duration {
            lock.acquire().await?.release().await?;
            count += 1;
        }
        let ours = f64::from(count) / started.elapsed().as_secs_f64();
        let started = Instant::now();
        let mut count = 0_u32;
        while started.elapsed() < duration {
            native.lock_and_release().await?;
            count += 1;
        }
        cycles.push(ours);
        ratios.push(ours * started.elapsed().as_secs_f64() / f64::from(count));
    }
    Ok(Stats {
        cycles,
        ratios,
        hand_off: measure_hand_off(url, duration).await?,
        wait_ratio: measure_wait_ratio(url, duration * 2).await?,
    })
}

fn add_results(section: &mut Section, native: &NativeLock, stats: &Stats) {
    let [store, name] = native.names();
    let median = |values: &[f64]| spread(values).map_or(0.0, |spread| spread.median);
    let cycles = median(&stats.cycles);
    // An uncontended cycle is two round trips, so `cycles * 2.0` is round trips per second.
    let trips = stats.hand_off.as_secs_f64() * cycles * 2.0;
    let wait_ratio = stats.wait_ratio;
    let hand_off = table::time(stats.hand_off.as_secs_f64() * 1e9);
    let [cycles_text, trips_text, ratio_text] = [cycles, trips, wait_ratio].map(table::number);
    section.rows.push(row([
        store,
        name,
        &cycles_text,
        &table::ratio(&stats.ratios),
        &hand_off,
        &trips_text,
        &ratio_text,
    ]));
    // A hand-off may take 15 round trips. MySQL cannot notify, so it also gets the 10 ms between a
    // waiter's polls.
    let allowed = 15.0
        + if store == "MariaDB" {
            0.010 * cycles * 2.0
        } else {
            0.0
        };
    let mut check = |label: &str, target: String, actual: f64, passed: bool| {
        section.checks.push(Check::new(
            format!("stores: {store}, {label}"),
            target,
            table::number(actual),
            passed,
        ));
    };
    check(
        "round trips from release to grant",
        format!("≤ {allowed:.0}"),
        trips,
        trips <= allowed,
    );
    check(
        "longest wait against the mean",
        "≤ 3 ×".into(),
        wait_ratio,
        wait_ratio <= 3.0,
    );
    if let Some(min) = native.min_ratio() {
        let ratio = median(&stats.ratios);
        check(
            "cycles against its own lock",
            format!("≥ {min} ×"),
            ratio,
            ratio >= min,
        );
    }
}

/// Returns the median time from a release to the grant for a waiter of another client.
async fn measure_hand_off(url: &str, duration: Duration) -> Result<Duration, Error> {
    let clients = [Client::connect(url).await?, Client::connect(url).await?];
    let started = Instant::now();
    let mut latencies = Vec::new();
    let mut guard = clients[0].mutex("passed:on")?.acquire().await?;
    while started.elapsed() < duration {
        let next = clients[(latencies.len() + 1) % 2].mutex("passed:on")?;
        let waiting =
            tokio::spawn(async move { next.acquire().await.map(|guard| (guard, Instant::now())) });
        // Release only once the other client is in the queue.
        while clients[0].inspect("passed:on").await?.waiters.is_empty() {}
        let released = Instant::now();
        guard.release().await?;
        let (next, granted) = waiting.await??;
        latencies.push(u64::try_from((granted - released).as_nanos())?);
        guard = next;
    }
    guard.release().await?;
    latencies.sort_unstable();
    Ok(Duration::from_nanos(percentile(&latencies, 0.5)))
}

/// Returns the ratio of the longest wait to the mean wait while several clients contend.
async fn measure_wait_ratio(url: &str, duration: Duration) -> Result<f64, Error> {
    // Servers are slow at first, and all clients start at once.
    let warmup_end = Instant::now() + duration / 4;
    let end = Instant::now() + duration;
    let mut tasks = Vec::new();
    for _ in 0..CONTENDING_CLIENTS {
        let lock = Client::connect(url).await?.mutex("wanted")?;
        tasks.push(tokio::spawn(async move {
            let mut waits = Vec::new();
            while Instant::now() < end {
                let requested = Instant::now();
                let guard = lock.acquire().await?;
                if requested >= warmup_end {
                    waits.push(requested.elapsed().as_secs_f64());
                }
                guard.release().await?;
            }
            Ok::<_, leasehold::Error>((waits, lock))
        }));
    }
    let mut waits = Vec::new();
    let mut locks = Vec::new();
    for task in tasks {
        let (task_waits, lock) = task.await??;
        // Keep the client open: its shutdown would disturb those that still wait.
        locks.push(lock);
        waits.extend(task_waits);
    }
    let mean = waits.iter().sum::<f64>() / waits.len() as f64;
    Ok(waits.into_iter().fold(0.0, f64::max) / mean)
}
