//! An agent keeps very many locks on Redis, with the default options.

use crate::support::agent::Agent;
use crate::support::{TestDir, wait_for};
use leasehold_testkit::redis::RedisServer;
use serde_json::{Value, json};
use std::thread::sleep;
use std::time::Duration;

const LOCKS: usize = 100_000;
const THIRD_OF_THE_TIME: Duration = Duration::from_secs(100);

/// Sends a few hundred requests at a time, so that neither side's socket buffer fills up.
fn request_all(agent: &mut Agent, verb: &str, requests: &[Value]) -> Vec<Value> {
    let mut responses = Vec::new();
    for chunk in requests.chunks(200) {
        let send = |request: &Value| agent.send(verb, request.clone());
        let ids: Vec<u64> = chunk.iter().map(send).collect();
        responses.extend(ids.into_iter().map(|id| agent.response(id)));
    }
    responses
}

#[test]
#[ignore = "run by `cargo xtask test --long`"]
fn agent_keeps_100_000_locks_for_five_minutes() {
    let dir = TestDir::new();
    let server = RedisServer::start();
    // A debug build needs nearly a whole core for this many renewals.
    let program = std::env::var("LEASEHOLD_SHIPPED_PROGRAM");
    let program = program.expect("`cargo xtask test --long` sets it");
    let mut agent = Agent::start_program(&program, &dir, &server.url());
    let acquire = |number| json!({"name": format!("order:{number}")});
    let acquires: Vec<Value> = (0..LOCKS).map(acquire).collect();
    let grants = request_all(&mut agent, "acquire", &acquires);

    sleep(THIRD_OF_THE_TIME);
    server.query::<()>(&["SCRIPT", "FLUSH"]);
    sleep(THIRD_OF_THE_TIME);
    for kind in ["normal", "pubsub"] {
        server.query::<()>(&["CLIENT", "KILL", "TYPE", kind]);
    }
    sleep(THIRD_OF_THE_TIME);

    let check = |grant: &Value| json!({"hold": grant["id"]});
    let checks: Vec<Value> = grants.iter().map(check).collect();
    let responses = request_all(&mut agent, "check", &checks);
    let is_held = |response: &&Value| response["for_ms"].as_u64() > Some(0);
    assert_eq!(responses.iter().filter(is_held).count(), LOCKS);

    let mut process = agent.disconnect();
    process.signal("TERM");
    wait_for("the agent's exit", || process.has_exited().then_some(()));
    let locks = server
        .keys()
        .into_iter()
        .filter(|key| key.contains("order:"));
    assert_eq!(locks.count(), 0);

    // The notices that report abandoned locks to monitors last for 30 s, and the client's registry
    // lasts a little longer.
    sleep(Duration::from_secs(45));
    let has_only_counter = || server.keys() == ["leasehold:\u{1}token"];
    wait_for("the other keys' expiry", || {
        has_only_counter().then_some(())
    });
}
