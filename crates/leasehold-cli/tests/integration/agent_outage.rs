//! An agent's client exits while the store is down.

use crate::support::agent::Agent;
use crate::support::server::Server;
use crate::support::{TestDir, wait_for};
use serde_json::json;
use std::thread::sleep;
use std::time::Duration;

const HOUR_MS: u64 = 3_600_000;

/// Longer than a client's shutdown waits for its releases.
const RECOVERY_DELAY: Duration = Duration::from_secs(8);

#[test]
fn extended_lock_is_released_after_its_client_has_gone() {
    let dir = TestDir::new();
    let mut server = Server::start(&dir, &["--appendonly", "yes", "--appendfsync", "always"]);
    let [mut released, abandoned] = ["released", "abandoned"].map(|name| {
        let mut agent = Agent::start(&dir, &server.url());
        let grant = agent.acquire(json!({"name": name, "ttl_ms": HOUR_MS}));
        agent.request(
            "check",
            json!({"hold": grant["id"], "extended_ttl_ms": HOUR_MS}),
        );
        (agent, grant)
    });

    server.kill();
    let (agent, grant) = &mut released;
    let response = agent.request("release", json!({"hold": grant["id"]}));
    assert!(response["warnings"].is_array(), "{response}");

    // A client that is still running must be free to move to another agent.
    agent.process.signal("TERM");
    agent.wait_until_closed();

    let processes = [released, abandoned].map(|(agent, _)| {
        agent.process.signal("TERM");
        agent.disconnect()
    });
    sleep(RECOVERY_DELAY);
    server.restart();
    for mut process in processes {
        process.wait();
    }

    let mut successor = Agent::start(&dir, &server.url());
    for name in ["released", "abandoned"] {
        successor.acquire(json!({"name": name, "wait_ms": 0}));
    }
}

#[test]
#[ignore = "run by `cargo xtask test --long`"]
fn only_agent_with_many_locks_gives_up_in_a_long_outage() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    let agents = [(1, 1), (10_000, 1), (200, 50)].map(|(pairs, set_size)| {
        let mut agent = Agent::start(&dir, &server.url());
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
