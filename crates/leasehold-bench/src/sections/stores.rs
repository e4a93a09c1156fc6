//! Leasehold on other stores, compared with each store's native lock.

use super::etcd_lock::EtcdLock;
use super::zookeeper_lock::ZookeeperLock;
use super::{Section, row};
use crate::server::Server;
use crate::stats::{percentile, spread};
use crate::thresholds::Check;
use crate::{Fault, Options, table};
use leasehold::Client;
use mysql_async::prelude::Queryable;
use std::time::{Duration, Instant};

const CROWD: usize = 16;

/// Measures each store on a dedicated server.
pub fn measure(_: &mut Server, options: &Options) -> Result<Section, Fault> {
    let head = [
        "store",
        "native lock",
        "cycles/s",
        "× native",
        "hand-off",
        "in round trips",
        "longest wait / mean",
    ];
    let about = "One task acquires and releases, alternating with the store's native lock. Then two clients hand a lock to each \
                 other, and then 16 clients contend for it; the first quarter of their waits is warm-up. An uncontended cycle is two \
                 round trips. The native locks of SQL servers live in memory, and do not survive a lost connection or a restart.";
    let mut section = Section {
        name: "stores/cross".into(),
        about: about.into(),
        rows: vec![row(head)],
        ..Section::default()
    };
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(options.workers)
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let server = leasehold_testkit::postgres::PostgresServer::start();
        let mut own = OwnLock::postgres(&server.url()).await?;
        let figures = measure_one(&mut own, &server.url(), options).await?;
        add(&mut section, &own, &figures);
        drop(server);
        let server = leasehold_testkit::mysql::MysqlServer::start();
        server.query("CREATE DATABASE app");
        let mut own = OwnLock::Mysql(mysql_async::Conn::from_url(server.url("app")).await?);
        let figures = measure_one(&mut own, &server.url("app"), options).await?;
        add(&mut section, &own, &figures);
        drop(server);
        let server = leasehold_testkit::etcd::EtcdServer::start();
        let mut own = OwnLock::Etcd(EtcdLock::connect(server.port()).await?);
        let figures = measure_one(&mut own, &server.url(), options).await?;
        add(&mut section, &own, &figures);
        drop(server);
        let server = leasehold_testkit::zookeeper::ZookeeperServer::start();
        let mut own = OwnLock::Zookeeper(ZookeeperLock::connect(server.port()).await?);
        let figures = measure_one(&mut own, &server.url(), options).await?;
        add(&mut section, &own, &figures);
        Ok(section)
    })
}

enum OwnLock {
    Postgres(tokio_postgres::Client, [tokio_postgres::Statement; 2]),
    Mysql(mysql_async::Conn),
    Etcd(EtcdLock),
    Zookeeper(ZookeeperLock),
}

impl OwnLock {
    async fn postgres(url: &str) -> Result<OwnLock, Fault> {
        let (client, connection) = tokio_postgres::connect(url, tokio_postgres::NoTls).await?;
        tokio::spawn(connection);
        let (lock, unlock) = ("SELECT pg_advisory_lock(7)", "SELECT pg_advisory_unlock(7)");
        let statements = [client.prepare(lock).await?, client.prepare(unlock).await?];
        Ok(OwnLock::Postgres(client, statements))
    }

    /// Returns the name of the store, and that of this lock in the store's documentation.
    fn names(&self) -> [&'static str; 2] {
        match self {
            OwnLock::Postgres(..) => ["PostgreSQL", "pg_advisory_lock"],
            OwnLock::Mysql(_) => ["MariaDB", "GET_LOCK"],
            OwnLock::Etcd(_) => ["etcd", "lock service"],
            OwnLock::Zookeeper(_) => ["ZooKeeper", "numbered nodes"],
        }
    }

    /// Returns the target throughput ratio, or `None` if this lock's guarantees differ too much.
    fn least(&self) -> Option<f64> {
        matches!(self, OwnLock::Etcd(_) | OwnLock::Zookeeper(_)).then_some(0.8)
    }

    async fn lock_and_release(&mut self) -> Result<(), Fault> {
        match self {
            OwnLock::Postgres(client, statements) => {
                client.execute(&statements[0], &[]).await?;
                client.execute(&statements[1], &[]).await?;
            }
            OwnLock::Mysql(conn) => {
                conn.query_drop("DO GET_LOCK('a', 10)").await?;
                conn.query_drop("DO RELEASE_LOCK('a')").await?;
            }
            OwnLock::Etcd(lock) => lock.lock_and_release().await?,
            OwnLock::Zookeeper(lock) => lock.lock_and_release().await?,
        }
        Ok(())
    }
}

struct Figures {
    /// For each repetition: cycles per second, and their ratio to those of the native lock.
    cycles: Vec<f64>,
    ratios: Vec<f64>,
    /// The time from a release to the next grant.
    hand_off: Duration,
    /// The ratio of the longest wait to the mean.
    unfair: f64,
}

async fn measure_one(own: &mut OwnLock, url: &str, options: &Options) -> Result<Figures, Fault> {
    let span = Duration::from_millis(if options.quick { 300 } else { 2_000 });
    let lock = Client::connect(url).await?.mutex("free")?;
    let (mut cycles, mut ratios) = (Vec::new(), Vec::new());
    for _ in 0..options.repeats() {
        let (begun, mut count) = (Instant::now(), 0_u32);
        while begun.elapsed() < span {
            lock.acquire().await?.release().await?;
            count += 1;
        }
        let ours = f64::from(count) / begun.elapsed().as_secs_f64();
        let (begun, mut count) = (Instant::now(), 0_u32);
        while begun.elapsed() < span {
            own.lock_and_release().await?;
            count += 1;
        }
        cycles.push(ours);
        ratios.push(ours * begun.elapsed().as_secs_f64() / f64::from(count));
    }
    Ok(Figures {
        cycles,
        ratios,
        hand_off: hand_off(url, span).await?,
        unfair: longest_wait(url, span * 2).await?,
    })
}

fn add(section: &mut Section, own: &OwnLock, figures: &Figures) {
    let [store, name] = own.names();
    let median = |figures: &[f64]| spread(figures).map_or(0.0, |spread| spread.median);
    let cycles = median(&figures.cycles);
    let (trips, unfair) = (figures.hand_off.as_secs_f64() * cycles * 2.0, figures.unfair);
    let hand_off = table::time(figures.hand_off.as_secs_f64() * 1e9);
    let [cycles_text, trips_text, unfair_text] = [cycles, trips, unfair].map(table::short);
    section.rows.push(row([
        store,
        name,
        &cycles_text,
        &table::ratio(&figures.ratios),
        &hand_off,
        &trips_text,
        &unfair_text,
    ]));
    // MySQL cannot notify, so a waiter polls every 10 ms.
    let allowed = 15.0 + if store == "MariaDB" { 0.010 * cycles * 2.0 } else { 0.0 };
    let mut check = |what: &str, needed: String, seen: f64, passed: bool| {
        section.checks.push(Check::new(
            format!("stores: {store}, {what}"),
            needed,
            table::short(seen),
            passed,
        ));
    };
    check("round trips from release to grant", format!("≤ {allowed:.0}"), trips, trips <= allowed);
    check("longest wait against the mean", "≤ 3 ×".into(), unfair, unfair <= 3.0);
    if let Some(least) = own.least() {
        let ratio = median(&figures.ratios);
        check("cycles against its own lock", format!("≥ {least} ×"), ratio, ratio >= least);
    }
}

/// Returns the median time from a release to the grant for a waiter of another client.
async fn hand_off(url: &str, span: Duration) -> Result<Duration, Fault> {
    let clients = [Client::connect(url).await?, Client::connect(url).await?];
    let (begun, mut gaps) = (Instant::now(), Vec::new());
    let mut guard = clients[0].mutex("passed:on")?.acquire().await?;
    while begun.elapsed() < span {
        let next = clients[(gaps.len() + 1) % 2].mutex("passed:on")?;
        let waiting =
            tokio::spawn(async move { next.acquire().await.map(|guard| (guard, Instant::now())) });
        while clients[0].inspect("passed:on").await?.waiters.is_empty() {}
        let released = Instant::now();
        guard.release().await?;
        let (next, granted) = waiting.await??;
        gaps.push(u64::try_from((granted - released).as_nanos())?);
        guard = next;
    }
    guard.release().await?;
    gaps.sort_unstable();
    Ok(Duration::from_nanos(percentile(&gaps, 0.5)))
}

/// Returns the ratio of the longest wait to the mean wait while several clients contend.
async fn longest_wait(url: &str, span: Duration) -> Result<f64, Fault> {
    // Servers are slow at first, and all clients start at once.
    let (counts_from, end) = (Instant::now() + span / 4, Instant::now() + span);
    let mut tasks = Vec::new();
    for _ in 0..CROWD {
        let lock = Client::connect(url).await?.mutex("wanted")?;
        tasks.push(tokio::spawn(async move {
            let mut waits = Vec::new();
            while Instant::now() < end {
                let asked = Instant::now();
                let guard = lock.acquire().await?;
                if asked >= counts_from {
                    waits.push(asked.elapsed().as_secs_f64());
                }
                guard.release().await?;
            }
            Ok::<_, leasehold::Error>((waits, lock))
        }));
    }
    let (mut waits, mut locks) = (Vec::new(), Vec::new());
    for task in tasks {
        let (waited, lock) = task.await??;
        // Keep the client open: its shutdown would disturb those that still wait.
        locks.push(lock);
        waits.extend(waited);
    }
    let mean = waits.iter().sum::<f64>() / waits.len() as f64;
    Ok(waits.into_iter().fold(0.0, f64::max) / mean)
}
