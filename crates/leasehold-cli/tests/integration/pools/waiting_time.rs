//! The first waiter of a pool holds its queue, but has the age of its whole wait.

use crate::support::verify::start_redlock;
use crate::support::{TestDir, code, wait_for};
use leasehold_testkit::postgres::PostgresServer;
use leasehold_testkit::redis::RedisServer;
use serde_json::Value;
use std::time::{Duration, Instant};

const WAIT: Duration = Duration::from_secs(1);

fn check_waiting_time(url: &str) {
    let dir = TestDir::new();
    let acquired = dir.output(&["acquire", "gpu:0", "--url", url, "--ttl", "1m"]);
    assert_eq!(code(&acquired), 0, "{acquired:?}");
    let waiters = |count| {
        let output = dir.output(&["inspect", "gpu", "--url", url, "--json"]);
        let pool: Value = serde_json::from_slice(&output.stdout).ok()?;
        let waiters = pool["waiters"].as_array()?;
        (waiters.len() == count).then(|| waiters.clone())
    };
    let [mut first, _second] = [1, 2].map(|count| {
        let args = ["run", "gpu", "--any", "0..0", "--url", url, "--", "true"];
        let job = dir.start("waiter", &args);
        wait_for("the waiter", || waiters(count));
        job
    });
    let queued_at = Instant::now();
    std::thread::sleep(WAIT);

    first.signal("TERM");
    first.wait();

    // On Redis, the age is right anyway until the client has registered its turn.
    std::thread::sleep(Duration::from_millis(1200));
    // An age that counts from the turn would always lack all of `WAIT`.
    wait_for("the whole wait", || {
        let waited = queued_at.elapsed();
        let since = Duration::from_millis(waiters(1)?[0]["since_ms"].as_u64()?);
        (since + WAIT / 2 > waited).then_some(())
    });
}

#[test]
fn sqlite() {
    check_waiting_time(&TestDir::new().url());
}

#[test]
fn redis() {
    check_waiting_time(&RedisServer::start().url());
}

#[test]
fn redlock() {
    let (_servers, url) = start_redlock();
    check_waiting_time(&url);
}

#[test]
fn postgres() {
    check_waiting_time(&PostgresServer::start().url());
}
