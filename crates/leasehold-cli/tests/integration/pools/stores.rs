//! On each store, no member has two holders while holders are killed and the store restarts.

use crate::support::agent::Agent;
use crate::support::verify::{start_cluster, start_redlock};
use crate::support::{Process, TestDir, wait_for, wait_for_file};
use leasehold_testkit::etcd::EtcdServer;
use leasehold_testkit::mysql::MysqlServer;
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::redis::RedisServer;
use leasehold_testkit::zookeeper::ZookeeperServer;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

const TTL: Duration = Duration::from_secs(4);

/// Redis keeps its locks through a restart only with these options.
const PERSISTENT: [&str; 4] = ["--appendonly", "yes", "--appendfsync", "always"];

/// Logs its grant, and then runs its arguments. The kernel's file lock detects a second holder.
const JOB: &str = r#"
    exec 9>"member-$LEASEHOLD_MEMBER"
    flock -n 9 || echo "$LEASEHOLD_MEMBER" >>overlaps
    echo "$LEASEHOLD_MEMBER $LEASEHOLD_TOKEN" >>grants
    eval "$1""#;

fn start_job(dir: &TestDir, url: &str, name: &str, work: &str) -> Process {
    let pool = ["run", "gpu", "--any", "0..2", "--url", url];
    let times = ["--ttl", "4s", "--grace", "100ms"];
    let command = ["--", "sh", "-c", JOB, "job", work];
    dir.start(name, &[&pool[..], &times, &command].concat())
}

/// Keeps more jobs running than the pool has members, until `is_done`.
fn run_jobs(dir: &TestDir, url: &str, jobs: &mut [Process], mut is_done: impl FnMut() -> bool) {
    // A restart can leave the queue's lease behind, which lasts up to 30 s.
    let deadline = Instant::now() + Duration::from_secs(90);
    while !is_done() {
        assert!(Instant::now() < deadline, "{}", dir.read("job.err"));
        for job in jobs.iter_mut() {
            if job.has_exited() {
                *job = start_job(dir, url, "job", "sleep 0.3");
            }
        }
        std::thread::sleep(Duration::from_millis(50));
    }
}

fn check_pool(url: &str, restart: impl FnOnce()) {
    let dir = TestDir::new();
    check_recovery(&dir, url);

    let grants = || dir.read("grants").lines().count();
    let victim = start_job(&dir, url, "victim", "touch up; sleep 600");
    wait_for_file(&dir.path("up"));
    let mut jobs = [(); 5].map(|()| start_job(&dir, url, "job", "sleep 0.3"));
    run_jobs(&dir, url, &mut jobs, || grants() >= 4);

    victim.signal("KILL");
    let victims_member = format!("{} ", &dir.read("grants")[..1]);
    let is_reused = || dir.read("grants").contains(&format!("\n{victims_member}"));
    run_jobs(&dir, url, &mut jobs, is_reused);

    restart();
    let before = grants();
    run_jobs(&dir, url, &mut jobs, || grants() >= before + 8);

    assert_eq!(dir.read("overlaps"), "");
    let mut tokens = BTreeMap::new();
    for line in dir.read("grants").lines() {
        let (member, token) = line.split_once(' ').unwrap();
        let token: u64 = token.parse().unwrap();
        assert!(
            tokens.insert(member.to_owned(), token) < Some(token),
            "{line}"
        );
    }
}

/// A killed agent releases nothing, so its member is free only once the lease has expired.
fn check_recovery(dir: &TestDir, url: &str) {
    let mut agent = Agent::start(dir, url);
    let requested_at = Instant::now();
    let grant = agent.acquire(json!({"name": "id", "members": ["a"], "ttl_ms": TTL.as_millis()}));
    // With another list, this waiter does not depend on the agent's release of the queue.
    assert!(
        dir.output(&["acquire", "id:b", "--url", url])
            .status
            .success()
    );
    let mut waiter = dir.start(
        "waiter",
        &["run", "id", "--any", "a,b", "--url", url, "--", "true"],
    );

    agent.process.signal("KILL");
    let killed_at = Instant::now();

    assert!(waiter.wait().success(), "{}", dir.read("waiter.err"));
    assert!(requested_at.elapsed() >= Duration::from_millis(grant["for_ms"].as_u64().unwrap()));
    // The bound of "Recovery without a waiter" on etcd, which is the longest.
    assert!(killed_at.elapsed() <= 3 * TTL + Duration::from_secs(10));
}

fn restart_redis(server: &mut RedisServer) {
    server.kill();
    server.restart();
}

#[test]
fn sqlite() {
    let store = TestDir::new();
    check_pool(&store.url(), || {});
}

#[test]
fn redis() {
    let mut server = RedisServer::start_with(&PERSISTENT);
    check_pool(&server.url(), || restart_redis(&mut server));
}

#[test]
fn cluster() {
    let (mut node, url) = start_cluster(&PERSISTENT);
    check_pool(&url, || restart_redis(&mut node));
}

#[test]
fn redlock() {
    let (mut servers, url) = start_redlock();
    check_pool(&url, || restart_redis(&mut servers[0]));
}

#[test]
fn postgres() {
    let mut server = PostgresServer::start_with(&["synchronous_commit=on"]);
    check_pool(&server.url(), || server.restart());
}

#[test]
fn mysql() {
    let mut server = MysqlServer::start_with(&["--innodb-flush-log-at-trx-commit=2"]);
    server.query("CREATE DATABASE app");
    check_pool(&server.url("app"), || server.restart());
}

#[test]
fn etcd() {
    let mut server = EtcdServer::start();
    check_pool(&server.url(), || server.restart());
}

#[test]
fn zookeeper() {
    let mut server = ZookeeperServer::start();
    check_pool(&server.url(), || server.restart());
}

#[cfg(feature = "kubernetes")]
#[test]
fn kubernetes() {
    let mut server = leasehold_testkit::kubernetes::KubeServer::start();
    check_pool(&server.url(), || server.restart());
}

#[cfg(feature = "objects")]
#[test]
fn objects() {
    let mut server = leasehold_testkit::minio::MinioServer::start();
    check_pool(&server.url(), || server.restart());
}

#[cfg(feature = "objects")]
#[test]
fn costly_store_gets_at_most_five_requests_a_second() {
    let dir = TestDir::new();
    let server = leasehold_testkit::minio::MinioServer::start();
    let proxy = leasehold_testkit::proxy::Proxy::for_port(server.port());
    let [direct, proxied] = [server.port(), proxy.port()].map(|port| format!(":{port}"));
    let url = server.url().replace(&direct, &proxied);
    let request = json!({"name": "gpu", "members": ["a", "b"], "ttl_ms": 600_000});
    let holder_dir = TestDir::new();
    let mut holder = Agent::start(&holder_dir, &server.url());
    holder.acquire(request.clone());
    holder.acquire(request.clone());
    let mut waiter = Agent::start(&dir, &url);
    waiter.acquire(json!({"name": "connected", "ttl_ms": 600_000}));
    let connected = proxy.round_trips();
    waiter.send("acquire", request);
    wait_for("the first round", || {
        (proxy.round_trips() >= connected + 8).then_some(())
    });

    let started = Instant::now();
    let before = proxy.round_trips();
    std::thread::sleep(Duration::from_secs(3));

    let requests = proxy.round_trips() - before;
    assert!(
        requests <= 5 * started.elapsed().as_secs() + 5,
        "{requests}"
    );
}

#[test]
fn fifty_processes_get_different_members() {
    let dir = TestDir::new();
    let server = RedisServer::start();
    let url = server.url();
    let args = [
        "acquire", "id", "--any", "0..1023", "--ttl", "10m", "--url", &url,
    ];

    let names: Vec<_> = (0..50).map(|number| format!("worker-{number}")).collect();
    let mut workers: Vec<_> = names.iter().map(|name| dir.start(name, &args)).collect();

    assert!(workers.iter_mut().all(|worker| worker.wait().success()));
    let member = |name| {
        dir.read(&format!("{name}.out"))
            .lines()
            .last()
            .map(str::to_owned)
    };
    let members: BTreeSet<_> = names.iter().filter_map(member).collect();
    assert_eq!(members.len(), 50);
}
