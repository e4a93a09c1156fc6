//! Locks that move between agents: `detach`, `resume` and `free`.

use crate::support::agent::Agent;
use crate::support::{Place, until};
use serde_json::{Value, json};

/// Long enough that no lease expires during a test.
const HOUR_MS: u64 = 3_600_000;

fn two_agents(place: &Place) -> [Agent; 2] {
    [(); 2].map(|()| Agent::start(place, &place.url()))
}

fn message(answer: &Value) -> &str {
    answer["message"].as_str().unwrap_or_default()
}

fn every_kind_changes_hands(place: &Place, url: &str) {
    let [mut first, mut second] = [(); 2].map(|()| Agent::start(place, url));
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
        assert!(holder["lease_left_ms"].as_u64().unwrap() > HOUR_MS / 2, "{holder}");

        let resumed = second.resume(&ticket);

        for field in ["token", "claim", "tokens", "claims"] {
            assert_eq!(resumed[field], grant[field], "{request}: {resumed}");
        }
        for field in ["names", "permits", "shared"] {
            assert_eq!(resumed[field], request[field], "{resumed}");
        }
        assert_eq!(second.holders("a")[0]["permits"], holder["permits"], "{request}");
        if request["shared"] == false || request["permits"].is_array() {
            let left = second.ask("downgrade", json!({"hold": resumed["id"]}));
            assert!(left["for_ms"].as_u64().is_some_and(|left| left > 0), "{request}: {left}");
            assert_eq!(second.holders("a")[0]["permits"], 1, "{request}");
        }
        assert!(second.release(&resumed) && first.is_free("a") && first.is_free("b"), "{request}");
    }
}

#[test]
fn every_kind_of_lock_is_resumed_with_its_token_and_released() {
    let place = Place::new();
    every_kind_changes_hands(&place, &place.url());
}

#[cfg(feature = "_servers")]
#[test]
fn every_kind_of_lock_is_resumed_on_redis() {
    let place = Place::new();
    every_kind_changes_hands(&place, &crate::support::server::Server::start(&place, &[]).url());
}

#[cfg(feature = "_servers")]
#[test]
fn a_resumed_lock_leaves_nothing_in_the_registry_of_its_first_process() {
    let place = Place::new();
    let server = crate::support::server::Server::start(&place, &[]);
    let [mut first, mut second] = [(); 2].map(|()| Agent::start(&place, &server.url()));
    let registries = || {
        let read = "return redis.call('HVALS', redis.call('KEYS', '*client:*')[1] or '')";
        server.query(&format!("EVAL \"{read}\" 0"))
    };
    for request in [json!({"name": "job"}), json!({"name": "job", "permits": [1, 2]})] {
        for is_same_process in [true, false] {
            let grant = first.acquire(request.clone());
            let ticket = first.detach(&grant, HOUR_MS);
            assert!(registries().contains(" job"), "{}", registries());
            let worker = if is_same_process { &mut first } else { &mut second };

            let resumed = worker.resume(&ticket);
            assert!(worker.release(&resumed));

            until("an empty registry", || (!registries().contains(" job")).then_some(()));
        }
    }
}

#[test]
fn a_resumed_lock_keeps_its_options_and_ends_with_its_connection() {
    let place = Place::new();
    let [mut first, second] = two_agents(&place);
    let options = json!({"name": "a", "ttl_ms": 60_000, "min_hold_ms": HOUR_MS});
    let grant = first.acquire(options);
    let ticket = first.detach(&grant, HOUR_MS);
    let mut worker = second.connect(json!({}));

    let resumed = worker.resume(&ticket);
    assert_eq!(worker.resume(&ticket)["error"], "config");
    drop(worker);

    assert!(resumed["name"] == "a" && resumed["ttl_ms"] == 60_000, "{resumed}");
    assert!((HOUR_MS / 2..=HOUR_MS).contains(&resumed["min_hold_ms"].as_u64().unwrap()));
    until("the cooldown", || (first.holders("a")[0]["state"] == "cooldown").then_some(()));
    assert_eq!(first.resume(&ticket)["error"], "lost");
}

#[test]
fn a_ticket_from_a_local_queue_has_its_own_token_and_never_affects_the_next_holder() {
    let place = Place::new();
    let [mut first, mut second] = two_agents(&place);
    let earlier = first.acquire(json!({"name": "a"}));
    let [next, last] = [(); 2].map(|()| first.send("acquire", json!({"name": "a"})));
    first.holders("a");
    first.release(&earlier);
    let grant = first.answer(next);
    assert_eq!(grant["claim"], earlier["claim"], "the hand-off happened inside the agent");

    let ticket = first.detach(&grant, HOUR_MS);
    let resumed = second.resume(&ticket);
    assert!(resumed["token"] == grant["token"] && second.release(&resumed), "{resumed}");
    let later = first.answer(last);

    assert_eq!(second.resume(&ticket)["error"], "lost");
    assert!(first.release(&later));
}

#[test]
fn the_rest_of_a_set_is_released_if_one_of_its_locks_is_lost() {
    let place = Place::new();
    let mut agent = Agent::start(&place, &place.url());
    let grant = agent.acquire(json!({"names": ["a", "b"]}));
    let ticket = agent.detach(&grant, HOUR_MS);
    agent.ask("revoke", json!({"name": "b"}));

    assert_eq!(agent.resume(&ticket)["error"], "lost");

    until("the release", || agent.is_free("a").then_some(()));
}

#[test]
fn a_ticket_of_another_store_is_lost_there_with_a_hint() {
    let place = Place::new();
    let mut agent = Agent::start(&place, &place.url());
    let grant = agent.acquire(json!({"name": "a"}));
    let ticket = agent.detach(&grant, HOUR_MS);

    let answer = agent.connect(json!({"url": "memory:"})).resume(&ticket);

    assert!(answer["error"] == "lost" && message(&answer).contains("another store"), "{answer}");
    assert_eq!(agent.resume(&ticket)["token"], grant["token"]);
}

#[test]
fn a_detach_that_fails_releases_the_locks() {
    let place = Place::new();
    let mut agent = Agent::start(&place, "memory:");
    let names: Vec<String> = (0..=100).map(|number| number.to_string()).collect();

    for (request, ttl_ms, cause) in [
        (json!({"name": "0"}), 1, "ttl must be"),
        (json!({"names": names}), HOUR_MS, "at most 100"),
    ] {
        let grant = agent.acquire(request);
        let answer = agent.ask("detach", json!({"hold": grant["id"], "ttl_ms": ttl_ms}));

        assert!(answer["error"] == "config" && message(&answer).contains(cause), "{answer}");
        until("the release", || agent.is_free("0").then_some(()));
        let again = agent.ask("detach", json!({"hold": grant["id"], "ttl_ms": HOUR_MS}));
        assert_eq!(again["error"], "lost");
    }
}

#[test]
fn a_release_undoes_a_detach_before_or_after_its_answer() {
    let place = Place::new();
    let mut agent = Agent::start(&place, &place.url());

    for is_answered in [false, true] {
        let grant = agent.acquire(json!({"names": ["a", "b"]}));
        let detach = agent.send("detach", json!({"hold": grant["id"], "ttl_ms": HOUR_MS}));
        if is_answered {
            assert!(agent.answer(detach)["ticket"].is_string());
        }
        agent.release(&grant);

        until("the release", || (agent.is_free("a") && agent.is_free("b")).then_some(()));
    }
}

#[test]
fn a_detach_cancels_a_resume_and_keeps_its_ticket() {
    let place = Place::new();
    let [mut first, mut second] = two_agents(&place);
    let grant = first.acquire(json!({"name": "a"}));
    let ticket = first.detach(&grant, HOUR_MS);

    for is_answered in [false, true] {
        let resume = second.send("resume", json!({"ticket": ticket}));
        if is_answered {
            assert_eq!(second.answer(resume)["token"], grant["token"]);
        }
        second.ask("detach", json!({"hold": resume, "ttl_ms": 400}));

        assert_eq!(second.ask("check", json!({"hold": resume}))["for_ms"], 0);
        assert!(first.holders("a")[0]["lease_left_ms"].as_u64().unwrap() > HOUR_MS / 2);
    }
    assert_eq!(first.resume(&ticket)["token"], grant["token"]);
}

#[cfg(feature = "_servers")]
#[test]
fn the_release_of_a_resumed_lock_outlasts_an_outage_longer_than_its_ttl() {
    let place = Place::new();
    let server = crate::support::server::Server::start(&place, &[]);
    let proxy = leasehold_testkit::proxy::Proxy::for_port(server.port());
    let mut first = Agent::start(&place, &server.url());
    let mut worker = Agent::start(&place, &proxy.url());
    let grant = first.acquire(json!({"name": "a", "ttl_ms": 3000}));
    let resumed = worker.resume(&first.detach(&grant, HOUR_MS));
    proxy.reject_connections(true);
    proxy.reset_connections();

    worker.release(&resumed);
    std::thread::sleep(std::time::Duration::from_secs(4));
    assert!(!first.is_free("a"));
    proxy.reject_connections(false);

    until("the release", || first.is_free("a").then_some(()));
}

#[cfg(feature = "_servers")]
#[test]
fn a_fallback_rules_out_detaching() {
    let place = Place::new();
    let server = crate::support::server::Server::start(&place, &[]);
    let mut agent = Agent::start(&place, &server.url());
    let grant = agent.acquire(json!({"name": "a"}));
    let ticket = agent.detach(&grant, HOUR_MS);

    let mut other = agent.connect(json!({"fallback": "local-unsafe"}));

    assert!(agent.hello["detach"] == true && other.hello["detach"].is_null(), "{}", other.hello);
    assert_eq!(other.resume(&ticket)["error"], "unsupported");
}

#[test]
fn locks_are_freed_only_once_their_agent_has_exited() {
    let place = Place::new();
    let [mut old, mut new] = two_agents(&place);
    let set = old.acquire(json!({"names": ["a", "b"], "ttl_ms": HOUR_MS}));
    let job = old.acquire(json!({"name": "job", "ttl_ms": HOUR_MS}));
    let hello = old.hello.clone();
    assert!(!old.free(&hello, set["claims"].clone(), 0), "the agent itself");
    assert!(!new.free(&hello, set["claims"].clone(), 0), "another agent");

    old.process.signal("KILL");
    old.process.end();

    let elsewhere = json!({"instance": format!("{}:another", hello["pid"])});
    assert!(!new.free(&elsewhere, set["claims"].clone(), 0) && !new.is_free("a"));
    assert!(new.free(&hello, set["claims"].clone(), 0) && new.is_free("a") && new.is_free("b"));
    assert!(new.free(&hello, json!({"job": job["claim"]}), HOUR_MS));
    assert_eq!(new.holders("job")[0]["state"], "cooldown");
}

#[test]
fn the_claim_of_a_broken_connection_never_passes_to_another_hold() {
    let place = Place::new();
    let [mut old, mut new] = two_agents(&place);
    let mut broken = old.connect(json!({}));
    let lost = broken.acquire(json!({"name": "a", "ttl_ms": HOUR_MS}));
    let waiter = old.send("acquire", json!({"name": "a", "ttl_ms": HOUR_MS}));
    old.holders("a");

    drop(broken);
    let next = old.answer(waiter);
    old.process.signal("KILL");
    old.process.end();

    assert!(!new.free(&old.hello, json!({"a": lost["claim"]}), 0));
    assert_eq!(new.holders("a")[0]["claim"], next["claim"]);
}

#[cfg(feature = "_servers")]
#[test]
fn a_release_that_the_store_does_not_confirm_has_a_warning() {
    let place = Place::new();
    let mut server = crate::support::server::Server::start(&place, &[]);
    let mut agent = Agent::start(&place, &server.url());
    let grant = agent.acquire(json!({"name": "a"}));
    server.kill();

    let answer = agent.ask("release", json!({"hold": grant["id"]}));

    assert!(answer["warnings"][0].as_str().unwrap().contains("the release of a"), "{answer}");
}
