//! A pool has the state, the holders and the losses of its members.

use super::{TestEnv, open_dashboard, search, terminate};
use crate::support::{Process, wait_for};
use serde_json::Value;
use std::thread::sleep;
use std::time::Duration;

fn start_job(env: &TestEnv, label: &str, members: &str) -> Process {
    let pool = [
        "run", "gpu", "--any", members, "--ttl", "5m", "--label", label,
    ];
    let command = ["--", "sh", "-c", "echo held; exec sleep 300"];
    env.start(label, &[&pool[..], &command].concat())
}

#[test]
fn pool_shows_its_waiters_and_its_members() {
    let env = TestEnv::new();
    let serve = env.serve(&[]);
    let holder = env.run("holder", "gpu:0");
    env.wait_until_held("holder");
    let any = ["run", "gpu", "--any", "0..0", "--label", "training"];
    let _waiter = env.start("waiter", &[&any[..], &["--", "true"]].concat());

    let mut browser = open_dashboard(&env, &serve);
    browser.expect(&["gpu Pool of 1 1 taken Held holder"]);
    browser.open(&format!("http://{}/#lock=gpu", serve.address));

    browser.expect_in("#claims", &["Waiting #1", "training"]);
    browser.expect_in("#members", &["gpu:0", "Held"]);
    let blocked = (serve.metrics()).for_lock("leasehold_resource_blocked_waiters", "gpu");
    assert_eq!(blocked, Some(1.0));
    assert_eq!(browser.errors, Vec::<String>::new());
    terminate(holder);
}

#[test]
fn drained_pool_has_the_holders_and_losses_of_its_members() {
    let env = TestEnv::new();
    let serve = env.serve(&[]);
    let mut browser = open_dashboard(&env, &serve);
    let mut jobs = Vec::from_iter((0..4).map(|n| {
        let label = format!("training-{n}");
        let job = start_job(&env, &label, "0..3");
        env.wait_until_held(&label);
        job
    }));
    browser.open(&format!("http://{}/#lock=gpu", serve.address));
    browser.expect(&["gpu Held Pool", "Holders 4 right now"]);
    jobs.push(start_job(&env, "next", "0..3"));
    browser.expect_in("#claims", &["Waiting #1", "next"]);

    let mut crashed = jobs.remove(0);
    crashed.signal("KILL");
    crashed.wait();

    browser.expect_in("#past tr", &["next", "Granted"]);
    browser.expect(&[
        "gpu Held Pool of 4 4 taken",
        "Holders 4 right now",
        "Lost or revoked 1",
        "No client waits for a member right now",
    ]);
    browser.expect_in("#own-events .event", &["Lost gpu:", "training-0"]);
    browser.evaluate("location.hash = ''");
    search(&mut browser, "gpu");
    browser.expect_in("#locks tr", &["gpu Pool of 4 4 taken Held"]);
    assert_eq!(browser.errors, Vec::<String>::new());
    jobs.into_iter().for_each(terminate);
}

#[test]
fn lock_with_holds_of_its_own_is_not_a_pool() {
    let env = TestEnv::new();
    let serve = env.serve(&[]);
    let mut browser = open_dashboard(&env, &serve);
    let [own, other] = ["order", "order:1"].map(|name| env.run(name, name));
    browser.expect(&["Held 2"]);

    terminate(own);

    browser.open(&format!("http://{}/#lock=order", serve.address));
    browser.expect(&["order Free", "Holders 0", "if this is a pool"]);
    terminate(other);
}

#[test]
fn new_first_waiter_keeps_its_whole_wait() {
    const WAIT_MS: u64 = 3000;

    let env = TestEnv::new();
    let serve = env.serve(&[]);
    let mut browser = open_dashboard(&env, &serve);
    browser.open(&format!("http://{}/#lock=gpu", serve.address));
    let holder = start_job(&env, "holder", "0..0");
    env.wait_until_held("holder");
    let [first, second] = ["first", "second"].map(|label| {
        let job = start_job(&env, label, "0..0");
        browser.expect_in("#claims", &[label]);
        job
    });
    let view = || serve.event("lock=gpu")["view"].take();
    let began = view()["waiters"][1]["from"].as_u64().unwrap();
    sleep(Duration::from_millis(WAIT_MS));

    terminate(holder);

    browser.expect_in("#past tr", &["first", "Granted"]);
    browser.expect_in("#claims tr", &["Waiting #1", "second"]);
    let since = "Number(document.querySelector('#claims [data-since]').dataset.since)";
    assert!(browser.evaluate(since).as_u64() <= Some(began));

    terminate(first);
    let waits = wait_for("the second grant", || {
        let view = view();
        let is_second = |bar: &&Value| bar["role"] == "waits" && bar["label"] == "second";
        let wait = view["past"].as_array()?.iter().find(is_second)?.clone();
        (wait["end"] == "granted").then_some((wait, view["waits"].clone()))
    });
    assert!(waits.0["from"].as_u64() <= Some(began), "{waits:?}");
    assert!(waits.1["median"].as_u64() >= Some(WAIT_MS), "{waits:?}");
    terminate(second);
}
