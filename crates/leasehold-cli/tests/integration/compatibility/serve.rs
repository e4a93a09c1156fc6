//! The options, routes and metrics of `serve`, and the options of `top`.

use crate::compatibility::split_args;
use crate::support::metrics::ServeProcess;
use crate::support::{TestDir, code, err, wait_for};

#[test]
fn serve_and_top_keep_their_interface() {
    let place = TestDir::new();
    place.output(&["acquire", "a:1", "--ttl", "1h"]);
    place.output(&["acquire", "b:1", "--ttl", "1h"]);
    let mut served = ServeProcess::start(&place, place.leasehold(&["serve", "a:*", "--max", "10"]));

    let held = || served.metrics().for_lock("leasehold_resource_held", "a:1");
    assert_eq!(wait_for("the lock", held), 1.0);
    let seen = served.metrics();
    for name in ["lease_left_seconds", "hold_seconds", "waiters"] {
        assert!(
            seen.for_lock(&format!("leasehold_resource_{name}"), "a:1")
                .is_some(),
            "{name}"
        );
    }
    let totals = ["up", "resources", "holders", "waiters"];
    let total = |name: &str| seen.get(&format!("leasehold_store_{name}"));
    assert_eq!(totals.map(total), [1.0, 1.0, 1.0, 0.0]);
    assert_eq!(served.request("GET", "/healthz").status, 200);
    served.stop("TERM");

    let top = place.output(&["top", "--every", "1s"]);
    assert!(
        code(&top) == 64 && err(&top).contains("terminal"),
        "{top:?}"
    );
}

#[test]
fn serve_accepts_the_options_of_the_dashboard() {
    let place = TestDir::new();
    place.output(&split_args("acquire a --ttl 1h"));
    std::fs::write(place.path("token"), "0123456789abcdef\n").unwrap();
    let mut line = split_args("serve --token-file token --allow-release --history history");
    line.extend(split_args("--page-host other.test --page-host locks.test"));

    let mut served = ServeProcess::start(&place, place.leasehold(&line));

    assert_eq!(served.send("GET", "/", &["Host: locks.test"]).status, 200);
    assert_eq!(served.send("GET", "/", &["Host: unknown.test"]).status, 403);
    wait_for("the lock", || {
        served.metrics().for_lock("leasehold_resource_held", "a")
    });
    let metrics = served.metrics();
    for name in ["hand_offs_total", "ran_out_total"] {
        assert_eq!(
            metrics.for_lock(&format!("leasehold_resource_{name}"), "a"),
            Some(0.0)
        );
        assert_eq!(
            metrics.find(&format!("leasehold_store_{name}"), None),
            Some(0.0)
        );
    }
    served.stop("TERM");
    assert!(place.path("history").exists());
}
