//! An agent's client exits while the store is down.

use crate::support::agent::{Agent, Connection, start_on_stdio};
use crate::support::server::Server;
use crate::support::{TestDir, wait_for};
use serde_json::{Value, json};
use std::thread::sleep;
use std::time::Duration;

const HOUR_MS: u64 = 3_600_000;

/// Longer than a client's shutdown waits for its releases.
const RECOVERY_DELAY: Duration = Duration::from_secs(8);

fn acquire_extended(client: &mut Connection, name: &str) -> Value {
    let grant = client.acquire(json!({"name": name, "ttl_ms": HOUR_MS}));
    client.request(
        "check",
        json!({"hold": grant["id"], "extended_ttl_ms": HOUR_MS}),
    );
    grant
}

fn fail_to_release(client: &mut Connection, grant: &Value) {
    let response = client.request("release", json!({"hold": grant["id"]}));
    assert!(response["warnings"].is_array(), "{response}");
}

#[test]
fn abandoned_extended_lock_is_released_after_the_outage() {
    let dir = TestDir::new();
    let mut server = Server::start(&dir, &["--appendonly", "yes", "--appendfsync", "always"]);
    let (mut agent, mut client) = start_on_stdio(&dir, &server.plain_url());
    acquire_extended(&mut client, "a");

    server.kill();
    drop(client);
    sleep(RECOVERY_DELAY);
    server.restart();

    assert!(agent.wait().success());
    Agent::start(&dir, &server.plain_url()).acquire(json!({"name": "a", "wait_ms": 0}));
}

#[test]
fn rejected_release_does_not_keep_the_agent() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    let (mut agent, mut client) = start_on_stdio(&dir, &server.plain_url());
    let grant = acquire_extended(&mut client, "a");

    server.query("ACL SETUSER default resetkeys");
    fail_to_release(&mut client, &grant);
    drop(client);

    assert!(agent.wait().success());
}

#[test]
fn failed_release_does_not_block_the_shutdown_of_a_shared_agent() {
    let dir = TestDir::new();
    let mut server = Server::start(&dir, &[]);
    let mut agent = Agent::start(&dir, &server.plain_url());
    let grant = acquire_extended(&mut agent, "a");

    server.kill();
    fail_to_release(&mut agent, &grant);
    agent.process.signal("TERM");

    assert!(agent.process.wait().code().is_some());
}

#[test]
#[ignore = "run by `cargo xtask test --long`"]
fn only_agent_with_many_locks_gives_up_in_a_long_outage() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    let agents = [(1, 1), (10_000, 1), (200, 50)].map(|(pairs, set_size)| {
        let mut agent = Agent::start(&dir, &server.plain_url());
        for number in 0..pairs {
            for option in ["min_hold_ms", "lock_delay_ms"] {
                let names: Vec<_> = (0..set_size)
                    .map(|member| format!("{pairs}:{number}:{option}:{member}"))
                    .collect();
                agent.acquire(json!({"names": names, "ttl_ms": HOUR_MS, option: 600_000}));
            }
        }
        agent
    });

    drop(server);
    let [mut few, mut many, mut sets] = agents.map(Agent::disconnect);
    for process in [&few, &many, &sets] {
        process.signal("TERM");
    }

    sleep(Duration::from_secs(30));
    assert!(!many.has_exited() && !sets.has_exited());
    sleep(Duration::from_secs(50));
    for process in [&mut many, &mut sets] {
        wait_for("the agent's exit", || process.has_exited().then_some(()));
    }
    assert!(!few.has_exited());
}
