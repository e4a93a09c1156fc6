//! Throughput on SQL databases with durable commits, compared with the usual database locks.
//!
//! A *cycle* is one acquire and release, and a *peer* is the lock that Leasehold is compared with.

use super::{Section, row};
use crate::server::Server;
use crate::stats::spread;
use crate::thresholds::Check;
use crate::{Error, Options, table};
use leasehold::{Client, Lock};
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresServer;
use mysql_async::prelude::Queryable;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

pub const NAME: &str = "databases/cross";

const DURABLE_COMMITS: [&str; 3] = ["fsync=on", "synchronous_commit=on", "full_page_writes=on"];
const SLOW_COMMITS: [&str; 2] = ["commit_delay=2000", "commit_siblings=0"];

/// Measures each database on a dedicated server.
pub fn measure(_: &mut Server, options: &Options) -> Result<Section, Error> {
    let intro = "Tasks of one client acquire and release locks of their own, or four clients contend for one lock. Every commit is \
                 flushed to the local disk; `commit_delay` adds the 2 ms. Advisory locks and `GET_LOCK` are not durable and have no \
                 token. The lock table takes one upsert and one update per cycle, as ShedLock does. A peer has one connection per task.";
    let head = row([
        "database",
        "work",
        "cycles/s",
        "peer",
        "peer's cycles/s",
        "× peer",
    ]);
    let mut section = Section {
        name: NAME.into(),
        intro: intro.into(),
        rows: vec![head],
        ..Section::default()
    };
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    runtime
        .worker_threads(options.workers)
        .enable_all()
        .build()?
        .block_on(async {
            let server = PostgresServer::start_with(&DURABLE_COMMITS);
            let database = Database {
                name: "PostgreSQL",
                url: server.url(),
            };
            // Advisory locks write nothing, whereas each of our cycles logs and flushes two updates.
            for matchup in Matchup::all(Peer::Advisory, Some(0.5)) {
                matchup.run(&database, options, &mut section).await?;
            }
            drop(server);

            let server =
                PostgresServer::start_with(&[&DURABLE_COMMITS[..], &SLOW_COMMITS].concat());
            server.query(lock_table_sql(0));
            let database = Database {
                name: "PostgreSQL, 2 ms per commit",
                url: server.url(),
            };
            let load = Load::OwnLocks(64);
            let peer = Peer::LockTable;
            let matchup = Matchup {
                load,
                peer,
                peer_load: load,
                min_ratio: Some(0.8),
            };
            matchup.run(&database, options, &mut section).await?;
            drop(server);

            let server = MysqlServer::start_with(&["--innodb-flush-log-at-trx-commit=1"]);
            server.query("CREATE DATABASE app");
            let database = Database {
                name: "MariaDB",
                url: server.url("app"),
            };
            for matchup in Matchup::all(Peer::GetLock, None) {
                matchup.run(&database, options, &mut section).await?;
            }
            Ok(section)
        })
}

struct Database {
    name: &'static str,
    url: String,
}

#[derive(Clone, Copy)]
enum Load {
    /// This many tasks, each with its own lock.
    OwnLocks(usize),
    /// This many clients contend for one lock.
    OneLock(usize),
}

impl Load {
    fn keys(self) -> Vec<usize> {
        match self {
            Load::OwnLocks(tasks) => (0..tasks).collect(),
            Load::OneLock(clients) => vec![0; clients],
        }
    }

    fn label(self) -> String {
        match self {
            Load::OwnLocks(1) => "1 task".into(),
            Load::OwnLocks(tasks) => format!("{tasks} tasks"),
            Load::OneLock(_) => "1 contended lock".into(),
        }
    }
}

/// A lock that Leasehold is compared with. Each of its tasks has a connection.
#[derive(Clone, Copy)]
enum Peer {
    Advisory,
    LockTable,
    GetLock,
}

impl Peer {
    fn label(self) -> &'static str {
        match self {
            Peer::Advisory => "advisory locks",
            Peer::LockTable => "lock table",
            Peer::GetLock => "GET_LOCK",
        }
    }

    fn statements(self, key: usize) -> [String; 2] {
        match self {
            Peer::Advisory => {
                ["lock", "unlock"].map(|action| format!("SELECT pg_advisory_{action}({key})"))
            }
            Peer::LockTable => [1, 2].map(|i| lock_table_sql(i).replace("{key}", &key.to_string())),
            Peer::GetLock => [
                format!("DO GET_LOCK('{key}', 10)"),
                format!("DO RELEASE_LOCK('{key}')"),
            ],
        }
    }

    async fn connect(self, url: &str, key: usize) -> Result<Task, Error> {
        let [acquire, release] = self.statements(key);
        if let Peer::GetLock = self {
            return Ok(Task::Mysql(
                mysql_async::Conn::from_url(url).await?,
                [acquire, release],
            ));
        }
        let (client, connection) = tokio_postgres::connect(url, tokio_postgres::NoTls).await?;
        tokio::spawn(connection);
        let statements = [
            client.prepare(&acquire).await?,
            client.prepare(&release).await?,
        ];
        Ok(Task::Postgres(client, statements))
    }
}

/// Returns a statement of [`Peer::LockTable`]: 0 creates the table, 1 acquires, and 2 releases.
fn lock_table_sql(index: usize) -> &'static str {
    include_str!("sql/lock_table.sql")
        .split(';')
        .nth(index)
        .expect("the file has three statements")
}

/// Leasehold against one peer, in alternating runs.
struct Matchup {
    load: Load,
    peer: Peer,
    peer_load: Load,
    min_ratio: Option<f64>,
}

impl Matchup {
    /// Returns the matchups with a database's native lock. In the first, 64 tasks of Leasehold meet
    /// 16 of the peer, each of which needs a connection. `min_ratio` applies only to that one.
    fn all(peer: Peer, min_ratio: Option<f64>) -> [Matchup; 3] {
        let equal = |load| Matchup {
            load,
            peer,
            peer_load: load,
            min_ratio: None,
        };
        let many = Matchup {
            load: Load::OwnLocks(64),
            min_ratio,
            ..equal(Load::OwnLocks(16))
        };
        [many, equal(Load::OwnLocks(1)), equal(Load::OneLock(4))]
    }

    async fn run(
        &self,
        database: &Database,
        options: &Options,
        section: &mut Section,
    ) -> Result<(), Error> {
        let mut ours = our_tasks(&database.url, self.load).await?;
        let mut peers = Vec::new();
        for key in self.peer_load.keys() {
            peers.push(self.peer.connect(&database.url, key).await?);
        }
        let peer = format!("{} × {}", peers.len(), self.peer.label());
        let duration = Duration::from_millis(if options.quick { 300 } else { 1_500 });
        // Warm up.
        measure_rate(&mut ours, duration / 3).await?;
        let mut our_rates = Vec::new();
        let mut peer_rates = Vec::new();
        for _ in 0..options.repeats() {
            our_rates.push(measure_rate(&mut ours, duration).await?);
            peer_rates.push(measure_rate(&mut peers, duration).await?);
        }

        let ratios: Vec<f64> = our_rates
            .iter()
            .zip(&peer_rates)
            .map(|(a, b)| a / b)
            .collect();
        let median = |values: &[f64]| spread(values).map_or(0.0, |spread| spread.median);
        let [our_rate, peer_rate] =
            [&our_rates, &peer_rates].map(|rates| table::number(median(rates)));
        let load = self.load.label();
        let ratio = median(&ratios);
        section.rows.push(row([
            database.name,
            &load,
            &our_rate,
            &peer,
            &peer_rate,
            &table::ratio(&ratios),
        ]));
        section.checks.extend(self.min_ratio.map(|min| {
            let name = format!(
                "databases: {}, {load} against {}",
                database.name,
                self.peer.label()
            );
            Check::new(
                name,
                format!("≥ {min} ×"),
                table::number(ratio),
                ratio >= min,
            )
        }));
        Ok(())
    }
}

async fn our_tasks(url: &str, load: Load) -> Result<Vec<Task>, Error> {
    let shared = Client::connect(url).await?;
    let mut tasks = Vec::new();
    for key in load.keys() {
        let client = match load {
            Load::OwnLocks(_) => shared.clone(),
            Load::OneLock(_) => Client::connect(url).await?,
        };
        tasks.push(Task::Ours(client.mutex(format!("order:{key}"))?));
    }
    Ok(tasks)
}

async fn measure_rate(tasks: &mut Vec<Task>, duration: Duration) -> Result<f64, Error> {
    let start = Instant::now();
    let mut running = JoinSet::new();
    for mut task in tasks.drain(..) {
        running.spawn(async move {
            let mut cycles = 0_u32;
            while start.elapsed() < duration {
                task.cycle().await?;
                cycles += 1;
            }
            Ok::<_, Error>((task, cycles))
        });
    }
    let mut total = 0;
    for result in running.join_all().await {
        let (task, cycles) = result?;
        tasks.push(task);
        total += cycles;
    }
    Ok(f64::from(total) / start.elapsed().as_secs_f64())
}

enum Task {
    Ours(Lock),
    Postgres(tokio_postgres::Client, [tokio_postgres::Statement; 2]),
    Mysql(mysql_async::Conn, [String; 2]),
}

impl Task {
    async fn cycle(&mut self) -> Result<(), Error> {
        match self {
            Task::Ours(lock) => drop(lock.acquire().await?.release().await?),
            Task::Postgres(client, [acquire, release]) => {
                client.execute(&*acquire, &[]).await?;
                client.execute(&*release, &[]).await?;
            }
            Task::Mysql(conn, [acquire, release]) => {
                conn.query_drop(&*acquire).await?;
                conn.query_drop(&*release).await?;
            }
        }
        Ok(())
    }
}
