//! A command or an agent that is about to exit restores what its primary has lost in a crash.

use crate::support::agent::start_on_stdio;
use crate::support::{Process, TestDir};
use leasehold_testkit::failover::SingleAddress;
use serde_json::{Value, json};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Longer than the wait for the replica.
const FAILOVER_DURATION: Duration = Duration::from_millis(1200);

/// How often a test sets its scenario up, while stalls spoil it.
const MAX_SETUPS: usize = 10;

/// Returns the state of the lock `a` after a crash. `leave` makes a process leave that lock and exit.
fn state_after_crash(leave: fn(&TestDir, &SingleAddress) -> Process) -> Value {
    for _ in 0..MAX_SETUPS {
        let dir = TestDir::new();
        let mut servers = SingleAddress::start();
        let url = servers.address.plain_url();
        // This outlasts the pause of a new server.
        assert!(
            dir.output(&["run", "b", "--url", &url, "--", "true"])
                .status
                .success()
        );
        servers.link.black_hole(true);

        let started = Instant::now();
        let mut process = leave(&dir, &servers);
        if !servers.crash_during_wait(started) {
            continue;
        }
        sleep(FAILOVER_DURATION);
        servers.promote();

        assert!(process.wait().success());
        let output = dir.output(&["inspect", "a", "--url", &url, "--json"]);
        let lock: Value = serde_json::from_slice(&output.stdout).unwrap();
        return lock["holders"][0]["state"].clone();
    }
    panic!("each setup has stalled");
}

#[test]
fn acquire_restores_its_reservation() {
    let state = state_after_crash(|dir, servers| {
        let url = servers.address.plain_url();
        dir.start("acquire", &["acquire", "a", "--ttl", "10m", "--url", &url])
    });

    assert_eq!(state, "detached");
}

#[test]
fn run_restores_its_cooldown() {
    let state = state_after_crash(|dir, servers| {
        let url = servers.address.plain_url();
        dir.start(
            "run",
            &["run", "a", "--min-hold", "10m", "--url", &url, "--", "true"],
        )
    });

    assert_eq!(state, "cooldown");
}

#[test]
fn agent_restores_the_cooldown_of_a_client_that_has_exited() {
    let state = state_after_crash(|dir, servers| {
        let (agent, mut connection) = start_on_stdio(dir, &servers.address.plain_url());
        let grant = connection.acquire(json!({"name": "a", "min_hold_ms": 600_000}));
        connection.send("release", json!({"hold": grant["id"]}));
        agent
    });

    assert_eq!(state, "cooldown");
}
