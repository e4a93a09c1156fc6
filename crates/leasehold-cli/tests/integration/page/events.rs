//! Events keep their causes, counts and times.

use super::{TestEnv, open_dashboard, seconds_ago, terminate};
use crate::support::wait_for;
use serde_json::{Value, json};

fn expiry(name: &str, at: u64, times: u32) -> Value {
    let text = "the lease expired without a release; holder: earlier";
    json!({"kind": "lost", "name": name, "from": at, "to": at, "times": times, "is_now": false, "text": text})
}

#[test]
fn new_loss_keeps_earlier_events_and_their_counts() {
    let env = TestEnv::new();
    let mut events = Vec::from_iter((0..6).map(|i| {
        expiry(
            &format!("order:{i}"),
            seconds_ago(3000),
            1 + u32::from(i > 0),
        )
    }));
    let mut flushed = expiry("report", seconds_ago(700), 1);
    flushed["text"] = "the store lost its data; holder: earlier".into();
    events.extend([flushed, expiry("report", seconds_ago(10), 1)]);
    let serve = env.serve_with_history(json!({}), events.into());
    let mut browser = open_dashboard(&env, &serve);
    let _holder = env.run("latest", "report");
    browser.expect_in("#locks", &["latest"]);

    env.redis.query("FLUSHALL");

    for event in [
        ["Lost report", "lost its data; holder: sh pid"],
        ["Lost report", "lost its data; holder: earlier"],
        ["Lost report", "expired without a release; holder: earlier"],
        ["Lost 6 locks", "expired without a release"],
    ] {
        browser.expect_in("#events .event", &event);
    }
}

#[test]
fn signal_and_max_runtime_are_named_as_causes() {
    let env = TestEnv::new();
    let serve = env.serve(&[]);
    let mut browser = open_dashboard(&env, &serve);
    let holder = env.run("job", "stopped");
    env.wait_until_held("job");
    browser.expect_in("#locks", &["stopped"]);

    terminate(holder);
    // A hold that no poll has seen has no event.
    wait_for("a hold that a poll sees", || {
        let args = ["run", "slow", "--max-runtime", "2s", "--", "sleep", "300"];
        assert_eq!(env.start("slow", &args).wait().code(), Some(124));
        serve
            .metrics()
            .find("leasehold_store_hand_offs_total", None)
            .filter(|holds| *holds > 1.0)
    });

    browser.expect_in(
        "#events .event",
        &["Terminated stopped", "signal terminated the holder"],
    );
    browser.expect_in("#events .event", &["Lost slow", "reached --max-runtime"]);
    browser.open(&format!("http://{}/#lock=stopped", serve.address));
    browser.expect(&["Released (on a signal)", "Lost or revoked 0"]);
}

#[test]
fn long_timeline_is_last_and_rounds_bounds_up() {
    let env = TestEnv::new();
    let to = seconds_ago(10);
    let bar = |claim: u32| json!({"role": "holds", "from": to - 1800, "to": to, "end": "released", "state": "live", "claim": claim.to_string()});
    let bars = Vec::from_iter((0..60).map(bar));
    let serve = env.serve_with_history(json!({"a": bars}), json!([expiry("a", to, 1)]));
    let mut browser = open_dashboard(&env, &serve);

    browser.open(&format!("http://{}/#lock=a", serve.address));

    browser.expect_in("#past tr", &["Released", "≤ 2s"]);
    browser.expect(&["Median hold ≤ 2s"]);
    let in_view = "['claims', 'own-events', 'past'].map((id) => document.getElementById(id).getBoundingClientRect().bottom < innerHeight)";
    assert_eq!(browser.evaluate(in_view), json!([true, true, false]));
}
