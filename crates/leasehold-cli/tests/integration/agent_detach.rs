//! Locks that move between agents: `detach`, `resume` and `free`.

use crate::support::agent::{Agent, token_of};
use crate::support::{TestDir, wait_for};
use leasehold_testkit::redis::RedisServer;
use serde_json::{Value, json};

/// Long enough that no lease expires during a test.
const HOUR_MS: u64 = 3_600_000;

fn two_agents(dir: &TestDir) -> [Agent; 2] {
    [(); 2].map(|()| Agent::start(dir, &dir.url()))
}

fn message(response: &Value) -> &str {
    response["message"].as_str().unwrap_or_default()
}

fn check_resume_of_all_kinds(dir: &TestDir, url: &str) {
    let [mut first, mut second] = [(); 2].map(|()| Agent::start(dir, url));
    for request in [
        json!({"name": "a"}),
        json!({"name": "a", "permits": [2, 5], "lock_delay_ms": 1000}),
        json!({"name": "a", "shared": true}),
        json!({"name": "a", "shared": false}),
        json!({"names": ["a"]}),
        json!({"names": ["b", "a"], "shared": false}),
    ] {
        let grant = first.acquire(request.clone());
        let ticket = first.detach(&grant, HOUR_MS);
        let holder = second.holders("a").remove(0);
        assert_eq!(holder["state"], "detached", "{request}");
        assert!(
            holder["lease_left_ms"].as_u64().unwrap() > HOUR_MS / 2,
            "{holder}"
        );

        let resumed = second.resume(&ticket);

        assert!(token_of(&resumed) > token_of(&grant), "{resumed}");
        for (name, token) in grant["tokens"].as_object().into_iter().flatten() {
            let [old, new] = [token, &resumed["tokens"][name]]
                .map(|token| token.as_str().unwrap().parse::<u64>().unwrap());
            assert!(new > old, "{resumed}");
        }
        assert_eq!(second.holders("a")[0]["token"], holder["token"]);
        for field in ["claim", "claims"] {
            assert_eq!(resumed[field], grant[field], "{request}: {resumed}");
        }
        for field in ["names", "permits", "shared"] {
            assert_eq!(resumed[field], request[field], "{resumed}");
        }
        assert_eq!(
            second.holders("a")[0]["permits"],
            holder["permits"],
            "{request}"
        );
        if request["shared"] == false || request["permits"].is_array() {
            let response = second.request("downgrade", json!({"hold": resumed["id"]}));
            assert!(
                response["for_ms"].as_u64().is_some_and(|ms| ms > 0),
                "{request}: {response}"
            );
            assert_eq!(second.holders("a")[0]["permits"], 1, "{request}");
        }
        assert!(
            second.release(&resumed) && first.is_free("a") && first.is_free("b"),
            "{request}"
        );
    }
}

#[test]
fn every_lock_kind_is_resumed_with_a_larger_token() {
    let dir = TestDir::new();
    check_resume_of_all_kinds(&dir, &dir.url());
}

#[cfg(feature = "_servers")]
#[test]
fn every_lock_kind_is_resumed_on_redis() {
    let dir = TestDir::new();
    check_resume_of_all_kinds(
        &dir,
        &crate::support::server::Server::start(&dir, &[]).url(),
    );
}

#[cfg(feature = "_servers")]
#[test]
fn resumed_lock_leaves_no_entry_in_original_registry() {
    let dir = TestDir::new();
    let server = crate::support::server::Server::start(&dir, &[]);
    let [mut first, mut second] = [(); 2].map(|()| Agent::start(&dir, &server.url()));
    // Each agent has a registry of its own.
    let registries = || {
        let keys = server
            .keys()
            .into_iter()
            .filter(|key| key.contains("client:"));
        keys.map(|key| server.query(&format!("HVALS {key}")))
            .collect::<String>()
    };
    for request in [
        json!({"name": "job"}),
        json!({"name": "job", "permits": [1, 2]}),
    ] {
        for is_same_process in [true, false] {
            let grant = first.acquire(request.clone());
            let ticket = first.detach(&grant, HOUR_MS);
            assert!(registries().contains(" job"), "{}", registries());
            let worker = if is_same_process {
                &mut first
            } else {
                &mut second
            };

            let resumed = worker.resume(&ticket);
            assert!(worker.release(&resumed));

            wait_for("an empty registry", || {
                (!registries().contains(" job")).then_some(())
            });
        }
    }
}

#[test]
fn resumed_lock_keeps_options_and_is_released_on_disconnect() {
    let dir = TestDir::new();
    let [mut first, second] = two_agents(&dir);
    let options = json!({"name": "a", "ttl_ms": 60_000, "min_hold_ms": HOUR_MS});
    let grant = first.acquire(options);
    let ticket = first.detach(&grant, HOUR_MS);
    let mut worker = second.connect(json!({}));

    let resumed = worker.resume(&ticket);
    assert_eq!(worker.resume(&ticket)["busy"], true);
    drop(worker);

    assert!(
        resumed["name"] == "a" && resumed["ttl_ms"] == 60_000,
        "{resumed}"
    );
    assert!((HOUR_MS / 2..=HOUR_MS).contains(&resumed["min_hold_ms"].as_u64().unwrap()));
    wait_for("the cooldown", || {
        (first.holders("a")[0]["state"] == "cooldown").then_some(())
    });
    assert_eq!(first.resume_job(&ticket)["error"], "lost");
}

#[test]
fn ticket_from_local_queue_never_affects_next_holder() {
    let dir = TestDir::new();
    let [mut first, mut second] = two_agents(&dir);
    let (grant, last) = wait_for("a hand-off inside the agent", || {
        let earlier = first.acquire(json!({"name": "a"}));
        let [next, last] = [(); 2].map(|()| first.send("acquire", json!({"name": "a"})));
        first.holders("a");
        first.release(&earlier);
        let grant = first.response(next);
        if grant["claim"] == earlier["claim"] {
            return Some((grant, last));
        }

        // The tenure of 50 ms ended before the release, so the lock went through the store.
        assert!(first.release(&grant));
        let later = first.response(last);
        assert!(first.release(&later));
        None
    });

    let ticket = first.detach(&grant, HOUR_MS);
    let resumed = second.resume(&ticket);
    assert!(
        token_of(&resumed) > token_of(&grant) && second.release(&resumed),
        "{resumed}"
    );
    let later = first.response(last);

    assert_eq!(second.resume(&ticket)["error"], "lost");
    assert!(first.release(&later));
}

#[test]
fn resume_releases_rest_of_set_if_one_lock_is_lost() {
    let dir = TestDir::new();
    let mut agent = Agent::start(&dir, &dir.url());
    let grant = agent.acquire(json!({"names": ["a", "b"]}));
    let ticket = agent.detach(&grant, HOUR_MS);
    agent.request("revoke", json!({"name": "b"}));

    assert_eq!(agent.resume(&ticket)["error"], "lost");

    wait_for("the release", || agent.is_free("a").then_some(()));
}

#[test]
fn ticket_of_another_store_is_reported_lost_with_hint() {
    let dir = TestDir::new();
    let mut agent = Agent::start(&dir, &dir.url());
    let grant = agent.acquire(json!({"name": "a"}));
    let ticket = agent.detach(&grant, HOUR_MS);

    let response = agent.connect(json!({"url": "memory:"})).resume(&ticket);

    assert!(
        response["error"] == "lost" && message(&response).contains("another store"),
        "{response}"
    );
    assert_eq!(agent.resume(&ticket)["claim"], grant["claim"]);
}

#[test]
fn failed_detach_releases_locks() {
    let dir = TestDir::new();
    let mut agent = Agent::start(&dir, "memory:");
    let names: Vec<String> = (0..=100).map(|number| number.to_string()).collect();

    for (request, ttl_ms, cause) in [
        (json!({"name": "0"}), 1, "ttl must be"),
        (json!({"names": names}), HOUR_MS, "at most 100"),
    ] {
        let grant = agent.acquire(request);
        let response = agent.request("detach", json!({"hold": grant["id"], "ttl_ms": ttl_ms}));

        assert!(
            response["error"] == "config" && message(&response).contains(cause),
            "{response}"
        );
        wait_for("the release", || agent.is_free("0").then_some(()));
        let again = agent.request("detach", json!({"hold": grant["id"], "ttl_ms": HOUR_MS}));
        assert_eq!(again["error"], "lost");
    }
}

#[test]
fn release_undoes_detach_before_or_after_its_response() {
    let dir = TestDir::new();
    let mut agent = Agent::start(&dir, &dir.url());

    for await_response in [false, true] {
        let grant = agent.acquire(json!({"names": ["a", "b"]}));
        let detach = agent.send("detach", json!({"hold": grant["id"], "ttl_ms": HOUR_MS}));
        if await_response {
            assert!(agent.response(detach)["ticket"].is_string());
        }
        agent.release(&grant);

        wait_for("the release", || {
            (agent.is_free("a") && agent.is_free("b")).then_some(())
        });
    }
}

#[test]
fn detach_cancels_resume_and_keeps_ticket_valid() {
    let dir = TestDir::new();
    let [mut first, mut second] = two_agents(&dir);
    let grant = first.acquire(json!({"name": "a"}));
    let ticket = first.detach(&grant, HOUR_MS);

    for await_response in [false, true] {
        let resume = second.send("resume", json!({"ticket": ticket}));
        if await_response {
            assert_eq!(second.response(resume)["claim"], grant["claim"]);
        }
        second.request("detach", json!({"hold": resume, "ttl_ms": 400}));

        assert_eq!(
            second.request("check", json!({"hold": resume}))["for_ms"],
            0
        );
        assert!(first.holders("a")[0]["lease_left_ms"].as_u64().unwrap() > HOUR_MS / 2);
    }
    assert_eq!(first.resume(&ticket)["claim"], grant["claim"]);
}

#[cfg(feature = "_servers")]
#[test]
fn release_of_resumed_lock_survives_outage_longer_than_ttl() {
    let dir = TestDir::new();
    let server = crate::support::server::Server::start(&dir, &[]);
    let proxy = leasehold_testkit::proxy::Proxy::for_port(server.port());
    let mut first = Agent::start(&dir, &server.url());
    let mut worker = Agent::start(&dir, &proxy.url());
    let grant = first.acquire(json!({"name": "a", "ttl_ms": 3000}));
    let resumed = worker.resume(&first.detach(&grant, HOUR_MS));
    proxy.reject_connections(true);
    proxy.reset_connections();

    worker.release(&resumed);
    std::thread::sleep(std::time::Duration::from_secs(4));
    assert!(!first.is_free("a"));
    proxy.reject_connections(false);

    wait_for("the release", || first.is_free("a").then_some(()));
}

#[cfg(feature = "_servers")]
#[test]
fn detach_is_unsupported_with_fallback() {
    let dir = TestDir::new();
    let server = crate::support::server::Server::start(&dir, &[]);
    let mut agent = Agent::start(&dir, &server.url());
    let grant = agent.acquire(json!({"name": "a"}));
    let ticket = agent.detach(&grant, HOUR_MS);

    let mut other = agent.connect(json!({"fallback": "local-unsafe"}));

    assert!(
        agent.hello["detach"] == true && other.hello["detach"].is_null(),
        "{}",
        other.hello
    );
    assert_eq!(other.resume(&ticket)["error"], "unsupported");
}

#[test]
fn locks_are_freed_only_after_their_agent_exits() {
    let dir = TestDir::new();
    let [mut old, mut new] = two_agents(&dir);
    let set = old.acquire(json!({"names": ["a", "b"], "ttl_ms": HOUR_MS}));
    let job = old.acquire(json!({"name": "job", "ttl_ms": HOUR_MS}));
    let hello = old.hello.clone();
    assert!(
        !old.free(&hello, set["claims"].clone(), 0),
        "the agent itself"
    );
    assert!(!new.free(&hello, set["claims"].clone(), 0), "another agent");

    old.process.signal("KILL");
    old.process.wait();

    let other_host = json!({"instance": format!("{}:another", hello["pid"])});
    assert!(!new.free(&other_host, set["claims"].clone(), 0) && !new.is_free("a"));
    assert!(new.free(&hello, set["claims"].clone(), 0) && new.is_free("a") && new.is_free("b"));
    assert!(new.free(&hello, json!({"job": job["claim"]}), HOUR_MS));
    assert_eq!(new.holders("job")[0]["state"], "cooldown");
}

#[test]
fn claim_of_broken_connection_never_passes_to_another_hold() {
    let dir = TestDir::new();
    let [mut old, mut new] = two_agents(&dir);
    let mut broken = old.connect(json!({}));
    let lost = broken.acquire(json!({"name": "a", "ttl_ms": HOUR_MS}));
    let waiter = old.send("acquire", json!({"name": "a", "ttl_ms": HOUR_MS}));
    old.holders("a");

    drop(broken);
    let next = old.response(waiter);
    old.process.signal("KILL");
    old.process.wait();

    assert!(!new.free(&old.hello, json!({"a": lost["claim"]}), 0));
    assert_eq!(new.holders("a")[0]["claim"], next["claim"]);
}

#[cfg(feature = "_servers")]
#[test]
fn unconfirmed_release_returns_warning() {
    let dir = TestDir::new();
    let mut server = crate::support::server::Server::start(&dir, &[]);
    let mut agent = Agent::start(&dir, &server.url());
    let grant = agent.acquire(json!({"name": "a"}));
    server.kill();

    let response = agent.request("release", json!({"hold": grant["id"]}));

    assert!(
        response["warnings"][0]
            .as_str()
            .unwrap()
            .contains("the release of a"),
        "{response}"
    );
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn unconfirmed_detach_names_the_hung_replica() {
    let dir = TestDir::new();
    let primary = RedisServer::start_with(&["--repl-diskless-sync-delay", "0"]);
    let port = primary.port().to_string();
    let replica = RedisServer::start_with(&["--replicaof", "127.0.0.1", &port]);
    wait_for("the replica", || {
        let info = primary.send_inline("INFO replication").unwrap();
        info.contains("state=online").then_some(())
    });
    let mut agent = Agent::start(&dir, &format!("{}?replicas=auto", primary.plain_url()));
    let grant = agent.acquire(json!({"name": "a"}));
    replica.freeze();

    let response = agent.request("detach", json!({"hold": grant["id"], "ttl_ms": HOUR_MS}));

    let address = format!(":{}", replica.port());
    assert!(message(&response).contains(&address), "{response}");
    assert!(message(&response).contains("repl-timeout"), "{response}");
}
