//! Compatibility tests for the agent's messages that commit 3c8d29ff added, and for its tickets.
//!
//! A change that breaks them breaks users' programs. Never edit an assertion or a request.

use crate::support::TestDir;
use crate::support::agent::Agent;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

/// Long enough that no lease expires during a test.
const HOUR_MS: u64 = 3_600_000;

#[test]
fn hello_names_agent_process_and_offers_detach() {
    let dir = TestDir::new();

    let agent = Agent::start(&dir, &dir.url());

    assert_eq!(agent.hello["pid"], agent.process.pid());
    assert!(agent.hello["instance"].is_string());
    assert_eq!(agent.hello["detach"], true);
}

#[test]
fn ticket_has_format_1_and_is_resumed_by_another_agent() {
    let dir = TestDir::new();
    let mut sender = Agent::start(&dir, &dir.url());
    let mut worker = Agent::start(&dir, &dir.url());
    let grant = sender.acquire(json!({"name": "a", "ttl_ms": HOUR_MS}));

    let ticket = sender.detach(&grant, HOUR_MS);
    let ["lh1", body, checksum] = ticket.split('.').collect::<Vec<_>>()[..] else {
        panic!("{ticket}");
    };
    let body: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(body).unwrap()).unwrap();
    let token: u64 = grant["token"].as_str().unwrap().parse().unwrap();
    assert_eq!(body[0], json!([["a", grant["claim"], token]]));
    assert_eq!(body[1]["t"], HOUR_MS);
    assert_eq!(checksum.len(), 8);

    let resumed = worker.resume(&ticket);
    assert_eq!(resumed["token"], grant["token"]);
    assert_eq!(resumed["name"], "a");
    assert_eq!(resumed["ttl_ms"], HOUR_MS);
    assert!(worker.release(&resumed) && worker.is_free("a"));
    assert_eq!(sender.resume(&ticket)["error"], "lost");
    assert_eq!(sender.resume("no ticket")["error"], "config");
}

#[test]
fn set_of_dead_agent_is_freed_by_its_claims() {
    let dir = TestDir::new();
    let mut old = Agent::start(&dir, &dir.url());
    let mut new = Agent::start(&dir, &dir.url());
    let grant = old.acquire(json!({"names": ["a", "b"], "ttl_ms": HOUR_MS}));
    assert!(grant["tokens"]["a"].is_string() && grant["tokens"]["b"].is_string());

    old.process.signal("KILL");
    old.process.wait();

    assert!(new.free(&old.hello, grant["claims"].clone(), 0));
    assert!(new.is_free("a") && new.is_free("b"));
}
