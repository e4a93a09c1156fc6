//! Processes are killed while they hold or wait: the delay for others, and the requests it costs.

use leasehold::{Client, Guard};
use leasehold_testkit::child;
use std::env;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

/// The job of a child process: `hold` or `wait`, the URL and the resource.
const JOB: &str = "LEASEHOLD_TEST_DEATH";
const TTL: Duration = Duration::from_secs(1);
const BEAT: Duration = Duration::from_millis(250);
/// The documented allowance for scheduling delays, and an extra one for a busy machine.
const PROMISED: Duration = Duration::from_millis(250);
const SLACK: Duration = Duration::from_millis(1_500);

#[test]
#[ignore = "the entry point of a child process"]
fn doomed() {
    let Ok(job) = env::var(JOB) else { return };
    let [what, url, name] = job.split(' ').collect::<Vec<_>>()[..] else { panic!("{job}") };
    runtime().block_on(async {
        let client = Client::connect(url).await.unwrap();
        if what == "hold" {
            let _guard = client.mutex(name).unwrap().ttl(TTL).acquire().await.unwrap();
            say("held");
            std::future::pending::<()>().await;
        }
        let waiting = client.mutex(name).unwrap().ttl(TTL);
        say("waiting");
        let _guard = waiting.acquire().await.unwrap();
        std::future::pending::<()>().await;
    });
}

fn say(word: &str) {
    // The test harness writes to the same stream, so start a new line.
    let mut out = std::io::stdout().lock();
    writeln!(out, "\n{word}").unwrap();
    out.flush().unwrap();
}

fn runtime() -> Runtime {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
}

struct Doomed(Child);

impl Doomed {
    /// Starts a process and waits until it reports that its job has begun.
    fn start(what: &str, url: &str, name: &str) -> Doomed {
        let mut command = Command::new(env::current_exe().unwrap());
        command
            .args(child::arguments(module_path!(), "child_process"))
            .args(["--nocapture", "--test-threads=1"])
            .env(JOB, format!("{what} {url} {name}"));
        let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let said = lines.map_while(Result::ok).any(|line| line == "held" || line == "waiting");
        assert!(said, "the child process exited early");
        Doomed(child)
    }

    fn kill(&mut self) {
        self.0.kill().unwrap();
        self.0.wait().unwrap();
    }
}

impl Drop for Doomed {
    fn drop(&mut self) {
        // It may be dead already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

async fn in_line(client: &Client, name: &str, count: usize) {
    while client.inspect(name).await.unwrap().waiters.len() < count {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}

/// Starts a waiter as a task that returns the time of its grant.
async fn waiter(
    client: &Client,
    name: &str,
    place: usize,
) -> tokio::task::JoinHandle<(Guard, Instant)> {
    let lock = client.mutex(name).unwrap().ttl(TTL).local_queue(false);
    let waiting = tokio::spawn(async move { (lock.acquire().await.unwrap(), Instant::now()) });
    in_line(client, name, place).await;
    waiting
}

/// Returns the time from the death of a holder to the next grant.
fn after_a_holders_death(url: &str, name: &str) -> Duration {
    let mut holder = Doomed::start("hold", url, name);
    runtime().block_on(async {
        let client = Client::connect(url).await.unwrap();
        let waiting = waiter(&client, name, 1).await;
        holder.kill();
        let begun = Instant::now();
        let (guard, at) = waiting.await.unwrap();
        guard.release().await.unwrap();
        client.shutdown().await;
        at - begun
    })
}

fn holders_die(url: &str) {
    let dying: Vec<_> = (0..7)
        .map(|run| {
            let url = url.to_owned();
            thread::spawn(move || after_a_holders_death(&url, &format!("r{run}")))
        })
        .collect();
    let mut spans: Vec<Duration> = dying.into_iter().map(|dying| dying.join().unwrap()).collect();
    spans.sort_unstable();
    println!("recovery times: {spans:?}");
    let limit = TTL + BEAT + PROMISED;
    assert!(spans[spans.len() / 2] <= limit, "the median of {spans:?}");
    assert!(spans.iter().all(|span| *span <= limit + SLACK), "{spans:?}");
}

#[cfg(feature = "redis")]
#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn the_next_is_granted_soon_after_a_holders_death_on_redis() {
    let server = crate::support::redis::RedisServer::start();
    holders_die(&server.url());
}

#[cfg(feature = "redis")]
#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn of_a_client_that_was_killed_alone_nothing_stays_on_redis_but_the_counter() {
    let server = crate::support::redis::RedisServer::start();
    let keys = |done: &dyn Fn(&[String]) -> bool| {
        let patience = Instant::now() + Duration::from_secs(20);
        while !done(&server.keys()) {
            assert!(Instant::now() < patience, "{:?}", server.keys());
            thread::sleep(Duration::from_millis(20));
        }
    };
    let mut holder = Doomed::start("hold", &server.url(), "a");
    keys(&|keys| keys.iter().any(|key| key == "leasehold:\u{1}clients"));
    holder.kill();
    keys(&|keys| keys == ["leasehold:\u{1}token"]);
}

#[cfg(feature = "sqlite")]
#[test]
fn the_next_is_granted_soon_after_a_holders_death_on_sqlite() {
    let database = crate::support::sqlite::open();
    holders_die(&database.url());
}

/// Kills the first waiter and releases the lock. Checks the next waiter's delay and request count.
fn a_waiter_dies(url: &str, count: impl Fn() -> u64) {
    runtime().block_on(async {
        let client = Client::connect(url).await.unwrap();
        let held = client.mutex("a").unwrap().ttl(TTL).acquire().await.unwrap();
        let mut dead = Doomed::start("wait", url, "a");
        in_line(&client, "a", 1).await;
        let waiting = waiter(&client, "a", 2).await;
        dead.kill();
        let (before, begun) = (count(), Instant::now());
        held.release().await.unwrap();
        let (guard, at) = waiting.await.unwrap();
        let (made, span) = (count() - before, at - begun);
        println!("behind a dead waiter: {span:?}, {made} requests");
        assert!(span <= BEAT * 3 + PROMISED + SLACK, "{span:?}");
        // Heartbeats, registry writes, and requests while the dead waiter expires.
        assert!(made <= 40, "{made} requests in {span:?}");
        guard.release().await.unwrap();
        client.shutdown().await;
    });
}

#[cfg(feature = "redis")]
#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn a_dead_waiter_at_the_head_costs_three_beats_and_no_hot_loop_on_redis() {
    let server = crate::support::redis::RedisServer::start();
    let count = || {
        let stats: String = server.query(&["INFO", "commandstats"]);
        let calls = |name: &str| {
            let line = stats
                .lines()
                .find_map(|line| line.strip_prefix(&format!("cmdstat_{name}:calls=")))?;
            line.split(',').next()?.parse::<u64>().ok()
        };
        ["incr", "evalsha", "eval"].into_iter().filter_map(calls).sum()
    };
    a_waiter_dies(&server.url(), count);
}

#[cfg(feature = "sqlite")]
#[test]
fn a_dead_waiter_at_the_head_costs_three_beats_on_sqlite() {
    let database = crate::support::sqlite::open();
    a_waiter_dies(&database.url(), || 0);
}

#[cfg(feature = "sqlite")]
#[test]
fn a_hundred_acquires_dropped_anywhere_leave_nothing_behind_on_sqlite() {
    let database = crate::support::sqlite::open();
    runtime().block_on(async {
        let holder = Client::connect(&database.url()).await.unwrap();
        let dropper = Client::connect(&database.url()).await.unwrap();
        let guard = holder.mutex("held").unwrap().acquire().await.unwrap();
        for n in 0..100u64 {
            let lock = dropper.mutex(if n % 3 == 0 { "free" } else { "held" }).unwrap();
            let wait = Duration::from_micros(n * n * 37 % 3_000);
            let _ = tokio::time::timeout(wait, async move { lock.acquire().await }).await;
        }
        guard.release().await.unwrap();
        let begun = Instant::now();
        while !holder.list().await.unwrap().is_empty() {
            assert!(
                begun.elapsed() < Duration::from_secs(10),
                "left behind: {:?}",
                holder.list().await
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        assert!(holder.mutex("held").unwrap().try_acquire().await.unwrap().is_some());
        holder.shutdown().await;
        dropper.shutdown().await;
    });
    let rows = |table: &str| {
        let sql = format!("SELECT count(*) FROM {table}");
        database.raw_connection().query_row(&sql, [], |row| row.get::<_, u32>(0)).unwrap()
    };
    assert_eq!((rows("holder"), rows("waiter")), (0, 0));
}
