//! The agent's tickets, with which a worker resumes a detached hold.

use crate::compatibility::HOUR_MS;
use crate::support::TestDir;
use crate::support::agent::{Agent, token_of};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde_json::{Value, json};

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
    let token = token_of(&grant);
    assert_eq!(body[0], json!([["a", grant["claim"], token]]));
    assert_eq!(body[1]["t"], HOUR_MS);
    assert_eq!(checksum.len(), 8);

    let resumed = worker.resume(&ticket);
    assert!(token_of(&resumed) > token);
    assert_eq!(resumed["name"], "a");
    assert_eq!(resumed["ttl_ms"], HOUR_MS);
    assert!(worker.release(&resumed) && worker.is_free("a"));
    assert_eq!(sender.resume(&ticket)["error"], "lost");
    assert_eq!(sender.resume("no ticket")["error"], "config");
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
    assert_eq!(response.get("error"), None);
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
    assert!(token_of(&retried) > token_of(&failed));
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

fn queue_job(agent: &mut Agent) -> String {
    let grant = agent.acquire(json!({"name": "job", "ttl_ms": HOUR_MS}));
    agent.detach(&grant, HOUR_MS)
}
