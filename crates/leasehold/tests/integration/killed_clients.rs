//! Processes are killed while they hold or wait: the delay for others, and the requests it costs.

use crate::support::stopwatch::Stopwatch;
use leasehold::{Client, Guard};
use leasehold_testkit::child;
use std::env;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// The job of a child process: `hold` or `wait`, the URL and the resource.
const JOB_VAR: &str = "LEASEHOLD_TEST_DEATH";
const TTL: Duration = Duration::from_secs(4);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// The documented allowance for scheduling delays, and an extra one for a busy machine.
const MAX_WAKE_DELAY: Duration = Duration::from_millis(250);
const MAX_LOAD_DELAY: Duration = Duration::from_millis(1_500);

#[test]
#[ignore = "the entry point of a child process"]
fn child_process() {
    let Ok(job) = env::var(JOB_VAR) else { return };
    let [role, url, name] = job.split(' ').collect::<Vec<_>>()[..] else {
        panic!("{job}")
    };

    runtime().block_on(async {
        let client = Client::connect(url).await.unwrap();
        if role == "hold" {
            let _guard = client
                .mutex(name)
                .unwrap()
                .ttl(TTL)
                .acquire()
                .await
                .unwrap();
            print_line("held");
            std::future::pending::<()>().await;
        }

        let lock = client.mutex(name).unwrap().ttl(TTL);
        print_line("waiting");
        let _guard = lock.acquire().await.unwrap();
        std::future::pending::<()>().await;
    });
}

fn print_line(line: &str) {
    // The test harness writes to the same stream, so start a new line.
    let mut out = std::io::stdout().lock();
    writeln!(out, "\n{line}").unwrap();
    out.flush().unwrap();
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap()
}

struct ChildProcess(Child);

impl ChildProcess {
    /// Starts a process and waits until it reports that its job has begun.
    fn start(role: &str, url: &str, name: &str) -> ChildProcess {
        let mut command = Command::new(env::current_exe().unwrap());
        command
            .args(child::arguments(module_path!(), "child_process"))
            .args(["--nocapture", "--test-threads=1"])
            .env(JOB_VAR, format!("{role} {url} {name}"));
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let is_ready = lines
            .map_while(Result::ok)
            .any(|line| line == "held" || line == "waiting");
        assert!(is_ready, "the child process exited early");
        ChildProcess(child)
    }

    fn kill(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        // It may be dead already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

async fn await_waiters(client: &Client, name: &str, count: usize) {
    while client.inspect(name).await.unwrap().waiters.len() < count {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Starts a waiter as a task.
async fn spawn_waiter(
    client: &Client,
    name: &str,
    position: usize,
) -> tokio::task::JoinHandle<Guard> {
    let lock = client.mutex(name).unwrap().ttl(TTL).local_queue(false);
    let waiting = tokio::spawn(async move { lock.acquire().await.unwrap() });
    await_waiters(client, name, position).await;
    waiting
}

/// Returns the time from the death of a holder to the next grant.
fn recovery_time(url: &str, name: &str) -> Duration {
    let mut holder = ChildProcess::start("hold", url, name);
    runtime().block_on(async {
        let client = Client::connect(url).await.unwrap();
        let waiting = spawn_waiter(&client, name, 1).await;
        holder.kill();
        let start = Stopwatch::start();
        let guard = waiting.await.unwrap();
        let delay = start.elapsed();

        guard.release().await.unwrap();
        client.shutdown().await;
        delay
    })
}

fn check_holder_recovery(url: &str) {
    let threads: Vec<_> = (0..7)
        .map(|run| {
            let url = url.to_owned();
            thread::spawn(move || recovery_time(&url, &format!("r{run}")))
        })
        .collect();
    let mut delays: Vec<Duration> = threads
        .into_iter()
        .map(|thread| thread.join().unwrap())
        .collect();
    delays.sort_unstable();
    println!("recovery times: {delays:?}");
    let limit = TTL + HEARTBEAT_INTERVAL + MAX_WAKE_DELAY;
    assert!(
        delays[delays.len() / 2] <= limit,
        "the median of {delays:?}"
    );
    assert!(
        delays.iter().all(|delay| *delay <= limit + MAX_LOAD_DELAY),
        "{delays:?}"
    );
}

#[cfg(feature = "redis")]
#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn waiter_is_granted_soon_after_holder_dies_on_redis() {
    let server = crate::support::redis::RedisServer::start();
    check_holder_recovery(&server.url());
}

#[cfg(feature = "redis")]
#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn killed_client_leaves_only_token_counter_on_redis() {
    let server = crate::support::redis::RedisServer::start();
    let await_keys = |done: &dyn Fn(&[String]) -> bool| {
        let deadline = Instant::now() + Duration::from_secs(20);
        while !done(&server.keys()) {
            assert!(Instant::now() < deadline, "{:?}", server.keys());
            thread::sleep(Duration::from_millis(20));
        }
    };
    let mut holder = ChildProcess::start("hold", &server.url(), "a");
    await_keys(&|keys| keys.iter().any(|key| key == "leasehold:\u{1}clients"));
    holder.kill();
    await_keys(&|keys| keys == ["leasehold:\u{1}token"]);
}

#[cfg(feature = "sqlite")]
#[test]
fn waiter_is_granted_soon_after_holder_dies_on_sqlite() {
    let database = crate::support::sqlite::open();
    check_holder_recovery(&database.url());
}

/// Kills the first waiter and releases the lock. Checks the next waiter's delay and request count.
fn check_waiter_recovery(url: &str, count_requests: impl Fn() -> u64) {
    runtime().block_on(async {
        let client = Client::connect(url).await.unwrap();
        let held = client.mutex("a").unwrap().ttl(TTL).acquire().await.unwrap();
        let mut first_waiter = ChildProcess::start("wait", url, "a");
        await_waiters(&client, "a", 1).await;
        let waiting = spawn_waiter(&client, "a", 2).await;
        first_waiter.kill();
        let before = count_requests();
        let start = Stopwatch::start();
        held.release().await.unwrap();
        let guard = waiting.await.unwrap();
        let delay = start.elapsed();
        let requests = count_requests() - before;

        println!("behind a dead waiter: {delay:?}, {requests} requests");
        assert!(
            delay <= HEARTBEAT_INTERVAL * 3 + MAX_WAKE_DELAY + MAX_LOAD_DELAY,
            "{delay:?}"
        );
        // Heartbeats, registry writes, and requests while the dead waiter expires.
        assert!(requests <= 40, "{requests} requests in {delay:?}");
        guard.release().await.unwrap();
        client.shutdown().await;
    });
}

#[cfg(feature = "redis")]
#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn dead_waiter_costs_3_heartbeats_and_few_requests_on_redis() {
    let server = crate::support::redis::RedisServer::start();
    let count_requests = || {
        let stats: String = server.query(&["INFO", "commandstats"]);
        let calls = |name: &str| {
            let line = stats
                .lines()
                .find_map(|line| line.strip_prefix(&format!("cmdstat_{name}:calls=")))?;
            line.split(',').next()?.parse::<u64>().ok()
        };
        ["incr", "evalsha", "eval"]
            .into_iter()
            .filter_map(calls)
            .sum()
    };
    check_waiter_recovery(&server.url(), count_requests);
}

#[cfg(feature = "sqlite")]
#[test]
fn dead_waiter_costs_3_heartbeats_on_sqlite() {
    let database = crate::support::sqlite::open();
    check_waiter_recovery(&database.url(), || 0);
}

#[cfg(feature = "sqlite")]
#[test]
fn cancelled_acquires_leave_nothing_behind_on_sqlite() {
    let database = crate::support::sqlite::open();
    runtime().block_on(async {
        let holder = Client::connect(&database.url()).await.unwrap();
        let canceller = Client::connect(&database.url()).await.unwrap();
        let guard = holder.mutex("held").unwrap().acquire().await.unwrap();
        for n in 0..100u64 {
            let lock = canceller
                .mutex(if n % 3 == 0 { "free" } else { "held" })
                .unwrap();
            let timeout = Duration::from_micros(n * n * 37 % 3_000);
            let _ = tokio::time::timeout(timeout, async move { lock.acquire().await }).await;
        }
        guard.release().await.unwrap();
        let start = Instant::now();
        while !holder.list().await.unwrap().is_empty() {
            assert!(
                start.elapsed() < Duration::from_secs(10),
                "left behind: {:?}",
                holder.list().await
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert!(
            holder
                .mutex("held")
                .unwrap()
                .try_acquire()
                .await
                .unwrap()
                .is_some()
        );
        holder.shutdown().await;
        canceller.shutdown().await;
    });

    let rows = |table: &str| {
        let sql = format!("SELECT count(*) FROM {table}");
        database
            .raw_connection()
            .query_row(&sql, [], |row| row.get::<_, u32>(0))
            .unwrap()
    };

    assert_eq!((rows("holder"), rows("waiter")), (0, 0));
}
