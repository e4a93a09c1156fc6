//! A ticket has one worker at a time, whatever happens to that worker or to the store.

use crate::support::agent::Agent;
use crate::support::server::Server;
use crate::support::{TestDir, wait_for};
use leasehold_testkit::proxy::Proxy;
use serde_json::{Value, json};
use std::thread::sleep;
use std::time::Duration;

const HOUR_MS: u64 = 3_600_000;

/// A queued job with the lock `job`, and an agent that no test disturbs.
struct Job {
    ticket: String,
    healthy: Agent,
    server: Server,
    dir: TestDir,
}

impl Job {
    fn queue(mut options: Value) -> Job {
        let dir = TestDir::new();
        let server = Server::start(&dir, &[]);
        let mut healthy = Agent::start(&dir, &server.url());

        options["name"] = json!("job");
        let grant = healthy.acquire(options);
        Job {
            ticket: healthy.detach(&grant, HOUR_MS),
            healthy,
            server,
            dir,
        }
    }

    fn worker(&self) -> Agent {
        Agent::start(&self.dir, &self.server.url())
    }

    fn retry(&mut self) -> Value {
        let grant = self.healthy.resume_job(&self.ticket);
        assert!(grant["token"].is_string(), "{grant}");
        grant
    }

    /// Has the effect of a failover to a replica that has only the older reservation.
    fn lose_mutex(&self) {
        let script = "return redis.call('DEL', unpack(redis.call('KEYS', '*ticket:*')))";
        self.server.query(&format!("EVAL \"{script}\" 0"));
    }

    /// Kills an agent, and frees its hold as its client would.
    fn kill_and_free(&mut self, agent: &mut Agent, grant: &Value) {
        agent.process.signal("KILL");
        agent.process.wait();

        let claims = json!({"job": grant["claim"]});
        assert!(
            !self.healthy.free(&agent.hello, claims.clone(), 0),
            "a resumed hold is not freed without its worker"
        );

        let free = json!({"instance": agent.hello["instance"], "claims": claims, "worker": grant["worker"]});
        let response = self.healthy.request("free", free);
        assert!(response["freed"].is_boolean(), "{response}");
    }
}

fn wait_for_loss(agent: &mut Agent, grant: &Value) {
    let check = json!({"hold": grant["id"]});
    wait_for("the loss", || {
        (agent.request("check", check.clone())["for_ms"] == 0).then_some(())
    });
}

#[test]
fn worker_without_mutex_never_releases_reservation() {
    for ending in [
        "release",
        "late release",
        "undo",
        "bad detach",
        "max_hold",
        "exit",
        "free",
    ] {
        let mut job = Job::queue(json!({"ttl_ms": 6000}));
        let mut stale = job.worker();
        let grant = stale.resume(&job.ticket);
        let hold = &grant["id"];
        job.lose_mutex();
        let retry = job.retry();

        match ending {
            "release" => assert!(!stale.release(&grant)),
            "late release" => {
                wait_for_loss(&mut stale, &grant);
                assert!(!stale.release(&grant));
            }
            "undo" | "bad detach" => {
                let ttl_ms = if ending == "undo" { HOUR_MS } else { 1 };
                stale.request("detach", json!({"hold": hold, "ttl_ms": ttl_ms}));
                stale.release(&grant);
            }
            "max_hold" => {
                stale.request("check", json!({"hold": hold, "max_hold_ms": 0}));
                sleep(Duration::from_secs(6));
            }
            "exit" => *stale = stale.connect(json!({})),
            _ => job.kill_and_free(&mut stale, &grant),
        }
        sleep(Duration::from_millis(500));

        assert!(job.healthy.finish_job(&retry), "{ending}");
    }
}

#[test]
fn release_after_outage_waits_for_next_worker() {
    let mut job = Job::queue(json!({"ttl_ms": 4000}));
    let proxy = Proxy::for_port(job.server.port());
    let mut cut_off = Agent::start(&job.dir, &proxy.url());
    let grant = cut_off.resume(&job.ticket);
    proxy.reject_connections(true);
    proxy.reset_connections();
    cut_off.release(&grant);

    let retry = job.retry();
    proxy.reject_connections(false);
    sleep(Duration::from_secs(3));

    assert!(job.healthy.finish_job(&retry));
}

#[test]
fn attempt_lost_in_outage_leaves_reservation_to_later_workers() {
    for ending in ["max_hold", "exit"] {
        let mut job = Job::queue(json!({"ttl_ms": 4000}));
        let proxy = Proxy::for_port(job.server.port());
        let mut cut_off = Agent::start(&job.dir, &proxy.url());
        let grant = cut_off.resume(&job.ticket);
        proxy.reject_connections(true);
        proxy.reset_connections();

        if ending == "exit" {
            *cut_off = cut_off.connect(json!({}));
        } else {
            cut_off.request("check", json!({"hold": grant["id"], "max_hold_ms": 0}));
            assert!(!cut_off.release(&grant));
        }

        let failing = job.retry();
        assert!(job.healthy.release(&failing));
        proxy.reject_connections(false);
        sleep(Duration::from_secs(3));

        let retry = job.retry();
        assert!(job.healthy.finish_job(&retry), "{ending}");
    }
}

#[test]
fn only_a_timeout_carries_resume_through_outage() {
    let job = Job::queue(json!({}));
    let proxy = Proxy::for_port(job.server.port());
    let mut worker = Agent::start(&job.dir, &proxy.url());
    worker.holders("job");
    proxy.reject_connections(true);
    proxy.reset_connections();

    let patient = worker.send("resume", json!({"ticket": job.ticket, "wait_ms": u64::MAX}));
    let response = worker.resume(&job.ticket);
    assert_eq!(response["error"], "unavailable", "{response}");
    assert!(!response.to_string().contains("notice"), "{response}");

    proxy.reject_connections(false);
    assert!(worker.response(patient)["token"].is_string());
}

#[test]
fn dead_agents_reservation_stays_only_with_keep_on_failure() {
    let mut job = Job::queue(json!({"ttl_ms": HOUR_MS}));

    for keep_on_failure in [true, false] {
        let mut worker = job.worker();
        let resume = json!({"ticket": job.ticket, "keep_on_failure": keep_on_failure});
        let grant = worker.request("resume", resume);
        assert!(grant["token"].is_string(), "{grant}");

        job.kill_and_free(&mut worker, &grant);

        assert_eq!(job.healthy.is_free("job"), !keep_on_failure);
    }
}

#[test]
fn retry_waits_for_lock_delay_only_after_a_death() {
    let mut job = Job::queue(json!({"lock_delay_ms": 60_000}));
    let failing = job.retry();
    assert!(job.healthy.release(&failing));

    let mut dying = job.healthy.connect(json!({}));
    assert!(dying.resume_job(&job.ticket)["token"].is_string());
    drop(dying);

    let retry = job
        .healthy
        .request("resume", json!({"ticket": job.ticket, "wait_ms": 3000}));
    assert_eq!(retry["busy"], true, "{retry}");
}

#[test]
fn revoked_reservation_is_not_kept() {
    let mut job = Job::queue(json!({"ttl_ms": 6000}));
    let grant = job.retry();
    job.healthy.request("revoke", json!({"name": "job"}));
    wait_for_loss(&mut job.healthy, &grant);

    assert!(!job.healthy.release(&grant));

    assert!(job.healthy.is_free("job"));
}

#[test]
fn denied_mutex_causes_one_warning() {
    let mut job = Job::queue(json!({}));
    job.server
        .query("ACL SETUSER app on >secret ~leasehold:job* ~leasehold:?[^{]* &* +@all");
    let url = job.server.url().replace("://", "://app:secret@");
    let mut worker = Agent::start(&job.dir, &url);

    let failing = worker.resume_job(&job.ticket);
    assert!(
        failing["warnings"].to_string().contains("delivered twice"),
        "{failing}"
    );
    assert!(worker.release(&failing));

    let retry = worker.resume(&job.ticket);
    assert!(
        retry["token"].is_string() && retry["warnings"].is_null(),
        "{retry}"
    );
    assert!(worker.release(&retry) && job.healthy.is_free("job"));
}
