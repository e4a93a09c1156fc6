//! Compatibility tests for the agent's messages that commit b395537d added for a ticket's worker.
//!
//! A change that breaks them breaks users' programs. Never edit an assertion or a request.

use crate::support::TestDir;
use crate::support::agent::Agent;
use serde_json::json;

/// Long enough that no lease expires during a test.
const HOUR_MS: u64 = 3_600_000;

fn queue_job(agent: &mut Agent) -> String {
    let grant = agent.acquire(json!({"name": "job", "ttl_ms": HOUR_MS}));
    agent.detach(&grant, HOUR_MS)
}

#[test]
fn ticket_in_use_is_busy() {
    let dir = TestDir::new();
    let mut first = Agent::start(&dir, &dir.url());
    let mut second = Agent::start(&dir, &dir.url());
    let ticket = queue_job(&mut first);
    assert!(first.resume(&ticket)["worker"].is_string());

    let response = second.request("resume", json!({"ticket": ticket, "wait_ms": 10}));

    assert_eq!(response["busy"], true);
    assert_eq!(response["error"], "unavailable");
}

#[test]
fn ticket_is_kept_until_its_job_is_done() {
    let dir = TestDir::new();
    let mut agent = Agent::start(&dir, &dir.url());
    let ticket = queue_job(&mut agent);
    let resume = json!({"ticket": ticket, "wait_ms": 20_000, "keep_on_failure": true});

    let failed = agent.request("resume", resume.clone());
    agent.request("release", json!({"hold": failed["id"]}));
    assert!(!agent.is_free("job"));

    let retried = agent.request("resume", resume);
    agent.request("release", json!({"hold": retried["id"], "done": true}));
    assert_eq!(retried["token"], failed["token"]);
    assert!(agent.is_free("job"));
}

#[test]
fn job_of_dead_agent_is_freed_with_its_worker() {
    let dir = TestDir::new();
    let mut old = Agent::start(&dir, &dir.url());
    let mut new = Agent::start(&dir, &dir.url());
    let ticket = queue_job(&mut new);
    let grant = old.resume(&ticket);

    old.process.signal("KILL");
    old.process.wait();
    let claims = json!({"job": grant["claim"]});
    let free =
        json!({"instance": old.hello["instance"], "claims": claims, "worker": grant["worker"]});

    assert_eq!(new.request("free", free)["freed"], true);
    assert!(new.is_free("job"));
}
