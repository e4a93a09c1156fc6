//! Tasks that share a claim count as waiters, behind a holder, a waiter or a pool's first waiter.

use crate::support::agent::Agent;
use crate::support::metrics::ServeProcess;
use crate::support::{TestDir, out, wait_for};
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::redis::RedisServer;
use serde_json::{Value, json};

/// A count travels with the renewals, of which this gives one every two seconds.
const TTL_MS: u64 = 6_000;

fn mutex(name: &str) -> Value {
    json!({"name": name, "ttl_ms": TTL_MS})
}

/// Starts so many acquires, and returns their ids.
fn start_tasks(agent: &mut Agent, request: &Value, count: usize) -> Vec<u64> {
    Vec::from_iter((0..count).map(|_| agent.send("acquire", request.clone())))
}

fn cancel(agent: &mut Agent, tasks: &[u64]) {
    for task in tasks {
        agent.send("release", json!({"hold": task}));
    }
}

fn check_counts(dir: &TestDir, url: &str) {
    let run = |args: &[&str]| out(&dir.output(&[args, &["--url", url]].concat()));
    let expect_listed = |expected: [(&str, &str); 3]| {
        wait_for("the column WAITING", || {
            let table = run(&["list"]);
            let is_listed = |(name, count): &(&str, &str)| {
                table.lines().any(|line| {
                    line.starts_with(&format!("{name} ")) && line.ends_with(&format!(" {count}"))
                })
            };
            expected.iter().all(is_listed).then_some(())
        });
    };
    let inspect = |name| serde_json::from_str::<Value>(&run(&["inspect", name, "--json"])).unwrap();

    let [mut service, mut other] = [0; 2].map(|_| Agent::start(dir, url));
    let pool = json!({"name": "gpu", "members": ["0"], "ttl_ms": TTL_MS});
    service.acquire(mutex("own"));
    other.acquire(mutex("other"));
    other.acquire(pool.clone());
    let behind_holder = start_tasks(&mut service, &mutex("own"), 30);
    let behind_waiter = start_tasks(&mut service, &mutex("other"), 20);
    start_tasks(&mut service, &pool, 10);

    expect_listed([("own", "30"), ("other", "20"), ("gpu", "10")]);
    let lock = inspect("own");
    assert_eq!(lock["holders"][0]["waiting_tasks"], 30, "{lock}");
    assert_eq!(lock["waiters"], json!([]));
    assert_eq!(inspect("other")["waiters"][0]["waiting_tasks"], 19);
    assert!(run(&["inspect", "own"]).contains(" [+30 waiting tasks] "));
    assert!(run(&["inspect", "gpu"]).starts_with("gpu: a pool of 1, 1 taken, 10 waiting"));

    let serve = ServeProcess::start(dir, dir.leasehold(&["serve", "--url", url]));
    let metrics = wait_for("the metrics", || {
        let metrics = serve.metrics();
        (metrics.find("leasehold_store_waiters", None) == Some(60.0)).then_some(metrics)
    });
    let waiters = |name| metrics.for_lock("leasehold_resource_waiters", name);
    assert_eq!(["own", "other"].map(waiters), [Some(30.0), Some(20.0)]);
    // These locks have no history, so their tasks may be the candidates of an election.
    let blocked = |name| metrics.for_lock("leasehold_resource_blocked_waiters", name);
    assert_eq!(["own", "other"].map(blocked), [Some(0.0); 2]);

    cancel(&mut service, &behind_holder);
    cancel(&mut service, &behind_waiter[1..]);

    expect_listed([("own", "0"), ("other", "1"), ("gpu", "10")]);
    assert_eq!(inspect("own")["holders"][0].get("waiting_tasks"), None);
}

#[test]
fn tasks_are_counted_on_sqlite() {
    let dir = TestDir::new();
    check_counts(&dir, &dir.url());
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn tasks_are_counted_on_redis() {
    let server = RedisServer::start();
    check_counts(&TestDir::new(), &server.url());
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn tasks_are_counted_on_redlock() {
    let servers = [0; 3].map(|_| RedisServer::start());
    let hosts = servers
        .each_ref()
        .map(|server| format!("127.0.0.1:{}", server.port()));
    check_counts(&TestDir::new(), &format!("redlock://{}", hosts.join(",")));
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn tasks_are_counted_on_postgres() {
    let server = PostgresServer::start();
    check_counts(&TestDir::new(), &server.url());
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn tasks_are_counted_on_mysql() {
    let server = MysqlServer::start();
    server.query("CREATE DATABASE leasehold");
    check_counts(&TestDir::new(), &server.url("leasehold"));
}

#[test]
fn count_follows_the_tasks_to_their_next_claim() {
    let dir = TestDir::new();
    let mut agent = Agent::start(&dir, "memory:");
    let expect_tasks = |agent: &mut Agent, count: u64| {
        wait_for("the count", || {
            let holders = agent.holders("a");
            (holders.first()?["waiting_tasks"] == count).then_some(())
        });
    };
    let grant = agent.acquire(mutex("a"));
    start_tasks(&mut agent, &mutex("a"), 5);
    expect_tasks(&mut agent, 5);

    agent.release(&grant);

    expect_tasks(&mut agent, 4);
}
