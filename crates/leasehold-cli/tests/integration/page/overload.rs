//! The dashboard, the metrics and the CLI show an overload whose waiters the store does not list.

use crate::support::agent::Agent;
use crate::support::browser::Browser;
use crate::support::metrics::ServeProcess;
use crate::support::server::Server;
use crate::support::{TestDir, err, out, wait_for};
use leasehold_testkit::proxy::Proxy;
use serde_json::{Value, json};
use std::time::Duration;

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn full_queue_is_shown_as_a_lower_bound() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    let url = server.url();
    let serve = ServeProcess::start(&dir, dir.leasehold(&["serve", "--url", &url]));
    let proxy = Proxy::for_port(server.port());
    proxy.set_delay(Duration::from_millis(100));
    let mut agent = Agent::start(&dir, &proxy.url());

    for (name, callers) in [("quiet", 3), ("busy", 340)] {
        for _ in 0..callers {
            agent.send("acquire", json!({"name": name, "permits": [1, 2]}));
        }
    }

    let overloaded = |name| {
        serve
            .metrics()
            .for_lock("leasehold_resource_overloaded", name)
    };
    wait_for("the overload", || overloaded("busy"));
    assert_eq!(overloaded("quiet"), None);

    let mut browser = Browser::start(&dir, (1280, 800));
    browser.open(&format!("http://{}/", serve.address));
    browser.expect(&["Long queue", "in queues; more may be outside"]);

    // Scripts parse this column.
    let listed = out(&dir.output(&["list", "--url", &url]));
    assert!(listed.contains("busy") && !listed.contains('≥'), "{listed}");
}

#[test]
#[cfg_attr(not(feature = "_servers"), ignore = "needs a server")]
fn timeouts_behind_a_shared_claim_are_an_overload() {
    let dir = TestDir::new();
    let server = Server::start(&dir, &[]);
    let url = server.url();
    let serve = ServeProcess::start(&dir, dir.leasehold(&["serve", "--url", &url]));
    let mut agent = Agent::start(&dir, &url);
    for name in ["standby", "one-timeout", "non-blocking", "busy"] {
        agent.acquire(json!({"name": name}));
        if name != "standby" {
            agent.send("acquire", json!({"name": name}));
        }
    }
    let mut leader = Agent::start(&dir, &url);
    leader.acquire(json!({"name": "two-standbys"}));
    agent.send("acquire", json!({"name": "two-standbys"}));
    let mut give_up = |name: &str, wait_ms: u32| {
        agent.request("acquire", json!({"name": name, "wait_ms": wait_ms}));
    };
    let run = |args: &[&str]| dir.output(&[args, &["--url", &url]].concat());

    give_up("one-timeout", 20);
    for _ in 0..10 {
        give_up("standby", 20);
        give_up("two-standbys", 20);
        give_up("non-blocking", 0);
    }
    wait_for("the overload", || {
        give_up("busy", 20);
        let metrics = serve.metrics();
        metrics.for_lock("leasehold_resource_overloaded", "busy")
    });

    let locks: Vec<Value> = serde_json::from_str(&out(&run(&["list", "--json"]))).unwrap();
    assert_eq!(locks.len(), 5);
    for lock in locks {
        assert_eq!(lock["overloaded"] == true, lock["name"] == "busy", "{lock}");
    }
    for args in [&["list"][..], &["inspect", "busy"]] {
        give_up("busy", 20);
        let output = run(args);
        assert!(err(&output).contains("busy is overloaded"), "{output:?}");
        assert!(!out(&output).contains("overloaded"), "{output:?}");
    }
}
