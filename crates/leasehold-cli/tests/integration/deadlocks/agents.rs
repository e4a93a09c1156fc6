//! Deadlocks between clients of the agent, and correct programs that resemble them.

use super::*;
use crate::support::{TestDir, wait_for};
use std::time::Duration;

/// Longer than a certain cycle lasts.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(6);

fn start_agent(dir: &TestDir) -> Agent {
    Agent::start(dir, &dir.url())
}

#[test]
fn each_kind_of_cycle_has_one_victim() {
    check_each_kind(&start_agent(&TestDir::new()));
}

#[test]
fn error_names_each_lock_and_holder() {
    let dir = TestDir::new();
    let pairs = [("a", "b"), ("b", "c"), ("c", "a")].map(|(one, other)| (mutex(one), mutex(other)));

    let victims = play_ring(&start_agent(&dir), &["one", "two", "three"], &pairs);

    let [message] = &victims[..] else {
        panic!("{victims:?}")
    };
    let pid = format!("pid {} on ", std::process::id());
    for part in [
        "\"a\"",
        "\"b\"",
        "\"c\"",
        "\"one\"",
        "\"two\"",
        "\"three\"",
        &pid,
    ] {
        assert!(message.contains(part), "{part}: {message}");
    }
}

#[test]
fn ring_of_twelve_clients_has_one_victim() {
    let dir = TestDir::new();
    let agent = start_agent(&dir);
    let name = |index: usize| (index % 12).to_string();
    let mut actors = Vec::from_iter((0..12).map(|index| Actor::new(&agent, &name(index))));
    for (index, actor) in actors.iter_mut().enumerate() {
        actor.hold(&mutex(&name(index)));
    }

    let mut ids = Vec::new();
    for (index, actor) in actors.iter_mut().enumerate() {
        // By then, the others only poll their neighbours.
        if index == 11 {
            thread::sleep(Duration::from_secs(3));
        }
        ids.push(actor.wait_for(&mutex(&name(index + 1)), true));
    }

    let victims = thread::scope(|scope| {
        let waits = actors.iter_mut().zip(ids);
        let ends = Vec::from_iter(waits.map(|(actor, id)| scope.spawn(move || actor.finish(id))));
        ends.into_iter()
            .filter_map(|end| end.join().unwrap())
            .count()
    });
    assert_eq!(victims, 1);
}

#[test]
fn tasks_of_one_client_have_one_victim() {
    let dir = TestDir::new();

    let victims = play_ring(&start_agent(&dir), &["one"], &crossed("a", "b"));

    assert_eq!(victims.len(), 1, "{victims:?}");
}

#[test]
fn waiting_set_blocks_the_locks_that_it_has() {
    let dir = TestDir::new();
    let agent = start_agent(&dir);
    let [mut single, mut set] = ["single", "set"].map(|label| Actor::new(&agent, label));
    single.hold(&mutex("b"));
    let set_id = set.wait_for(&json!({"names": ["a", "b"]}), true);
    wait_until_queued(&mut single, "b", 1);

    let single_id = single.wait_for(&mutex("a"), true);

    let ends = thread::scope(|scope| {
        let other = scope.spawn(|| set.finish(set_id));
        [single.finish(single_id), other.join().unwrap()]
    });
    assert_eq!(ends.iter().flatten().count(), 1, "{ends:?}");
}

#[test]
fn hold_may_belong_to_another_connection_of_the_process() {
    let dir = TestDir::new();
    let agent = start_agent(&dir);
    let [mut outer, mut inner] = ["outer", "inner"].map(|label| Actor::new(&agent, label));
    outer.hold(&mutex("a"));
    inner.holds = outer.holds.clone();

    let id = inner.wait_for(&mutex("a"), true);

    assert!(inner.finish(id).is_some());
}

#[test]
fn waiter_behind_one_for_the_whole_pool_is_a_victim() {
    let dir = TestDir::new();
    let agent = start_agent(&dir);
    let [mut nested, mut large] = ["nested", "large"].map(|label| Actor::new(&agent, label));
    nested.hold(&pool("gpu", 4));
    let large_id = large.wait_for(&with(pool("gpu", 4), "count", 4), true);
    wait_for("the first waiter", || {
        let list = nested.connection.request("list", json!({}));
        (list["locks"][0]["pool_size"] == 4).then_some(())
    });

    let id = nested.wait_for(&pool("gpu", 4), true);

    assert!(nested.finish(id).is_some());
    assert_eq!(large.finish(large_id), None);
}

/// One actor holds `held` and waits for `wanted`. The other closes the cycle through two mutexes,
/// until it gives up after the time of a detection.
fn check_no_victim(agent: &Agent, name: &str, held: fn(&str) -> Value, wanted: fn(&str) -> Value) {
    let [first, second] = [1, 2].map(|number| format!("{name}:{number}"));
    let [mut one, mut other] = ["one", "other"].map(|label| Actor::new(agent, label));
    one.hold(&held(&first));
    other.hold(&mutex(&second));
    let id = one.wait_for(&wanted(&second), true);
    let other_id = other.wait_for(&mutex(&first), true);

    thread::sleep(DETECTION_TIMEOUT);
    other.connection.send("release", json!({"hold": other_id}));

    assert_eq!((other.finish(other_id), one.finish(id)), (None, None));
}

#[test]
fn wait_or_hold_that_ends_by_itself_is_no_edge() {
    let dir = TestDir::new();
    let agent = &start_agent(&dir);
    let timed = |name: &str| with(mutex(name), "wait_ms", 600_000);
    let limited = |name: &str| with(mutex(name), "max_hold_ms", 600_000);
    let watched = |name: &str| with(mutex(name), "silence_ms", 600_000);

    thread::scope(|scope| {
        scope.spawn(|| check_no_victim(agent, "timeout", mutex, timed));
        scope.spawn(|| check_no_victim(agent, "max_hold", limited, mutex));
        scope.spawn(|| check_no_victim(agent, "silence", watched, mutex));
    });
}

#[test]
fn permit_that_will_come_free_prevents_a_victim() {
    let dir = TestDir::new();
    let agent = start_agent(&dir);
    let [mut working, mut nested] = ["working", "nested"].map(|label| Actor::new(&agent, label));
    // The semaphore is larger than the nested client thinks.
    working.hold(&permits("s", 2, 4));
    nested.hold(&permits("s", 1, 2));
    nested.hold(&permits("s", 1, 2));
    let id = nested.wait_for(&permits("s", 1, 2), true);

    thread::sleep(DETECTION_TIMEOUT);
    working.release_all();

    assert_eq!(nested.finish(id), None);
}

#[test]
fn reader_behind_a_writer_with_a_timeout_is_no_victim() {
    let dir = TestDir::new();
    let agent = start_agent(&dir);
    let [mut nested, mut other] = ["nested", "writer"].map(|label| Actor::new(&agent, label));
    nested.hold(&reader("r"));
    let writer_id = other.wait_for(&with(writer("r"), "wait_ms", 600_000), true);
    wait_until_queued(&mut nested, "r", 1);
    let id = nested.wait_for(&reader("r"), true);

    thread::sleep(DETECTION_TIMEOUT);
    other.connection.send("release", json!({"hold": writer_id}));

    assert_eq!(nested.finish(id), None);
}

#[test]
fn likely_cycle_warns_each_member_until_it_is_certain() {
    let dir = TestDir::new();
    let agent = start_agent(&dir);
    let [mut one, mut other] = ["one", "other"].map(|label| Actor::new(&agent, label));
    one.hold(&mutex("a"));
    other.hold(&mutex("b"));
    let id = one.wait_for(&mutex("b"), false);
    let other_id = other.wait_for(&mutex("a"), true);

    let warnings = [&mut one, &mut other].map(|actor| actor.connection.warning());

    assert!(warnings[0].starts_with("likely deadlock: this call waits for \"b\""));
    assert!(warnings[1].starts_with("likely deadlock: this call waits for \"a\""));
    assert!(one.connection.unread().is_empty() && other.connection.unread().is_empty());

    let certain = json!({"wait": id, "certain": true, "holds": one.holds});
    one.connection.request("waiting", certain);

    let ends = thread::scope(|scope| {
        let other = scope.spawn(|| other.finish(other_id));
        [one.finish(id), other.join().unwrap()]
    });
    assert_eq!(ends.iter().flatten().count(), 1, "{ends:?}");
}

#[test]
fn busy_names_the_lock_of_a_set_and_its_holder() {
    let dir = TestDir::new();
    let [agent, other_agent] = [0; 2].map(|_| start_agent(&dir));
    let mut job = Actor::new(&other_agent, "hung-job");
    let mut transfer = Actor::new(&agent, "transfer");
    job.hold(&mutex("account:9"));
    transfer.hold(&mutex("own"));
    let set = json!({"names": ["account:1", "account:9"], "wait_ms": 1000});

    // A stall can keep one lookup from ending in time.
    let busy = wait_for("the holder", || {
        Some(transfer.connection.request("acquire", set.clone()))
            .filter(|busy| busy["why"].is_string())
    });
    let own = transfer
        .connection
        .request("acquire", with(mutex("own"), "wait_ms", 0));

    assert_eq!(busy["name"], "account:9");
    assert!(busy["why"].as_str().unwrap().contains("hung-job"), "{busy}");
    assert_eq!(busy["holders"][0]["label"], "hung-job");
    assert_eq!(own["why"], "held by this process");
}

#[test]
fn report_about_an_unknown_wait_or_hold_is_ignored() {
    let dir = TestDir::new();
    let agent = start_agent(&dir);
    let mut actor = Actor::new(&agent, "one");
    actor.hold(&mutex("a"));
    let holds = json!([{"name": "", "token": "1"}, {"name": "a", "token": "x"}]);

    let response = (actor.connection).request("waiting", json!({"wait": 99, "holds": holds}));

    assert_eq!(response.get("error"), None);
    actor.release_all();
}
