//! The options, routes and metrics of `serve`, and the options of `top`.

use crate::compatibility::{assert_keys, split_args, stdout_json};
use crate::support::metrics::ServeProcess;
use crate::support::{STEP_TIMEOUT, TestDir, code, err, wait_for};
use serde_json::Value;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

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

const HOST: &str = "Host: locks.test";

const TOKEN: &str = "Authorization: Bearer 0123456789abcdef";

/// Starts `leasehold serve` with all its options.
fn start_serve(place: &TestDir) -> ServeProcess {
    std::fs::write(place.path("token"), "0123456789abcdef\n").unwrap();
    let mut line = split_args("serve --token-file token --allow-release --history history");
    line.extend(split_args("--page-host other.test --page-host locks.test"));
    ServeProcess::start(place, place.leasehold(&line))
}

/// Returns the stream's first event that contains `text`.
fn first_event(served: &ServeProcess, path: &str, text: &str) -> Value {
    let mut socket = TcpStream::connect(served.address).unwrap();
    socket.set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
    // HTTP/1.0 has no chunked encoding.
    write!(socket, "GET {path} HTTP/1.0\r\n{HOST}\r\n{TOKEN}\r\n\r\n").unwrap();
    let mut lines = BufReader::new(socket).lines();
    wait_for("an event", || {
        let line = lines.next().unwrap().unwrap();
        let data = line
            .strip_prefix("data: ")
            .filter(|data| data.contains(text))?;
        Some(serde_json::from_str::<Value>(data).unwrap())
    })
}

#[test]
fn dashboard_routes_and_data_are_served() {
    let place = TestDir::new();
    let held = stdout_json(&place.output(&split_args("acquire a --ttl 1h --json")));
    let claim = held["claim"].as_str().unwrap();
    let mut served = start_serve(&place);
    let get = |path: &str| served.send("GET", path, &[HOST, TOKEN]);

    for path in split_args("/ /page.css /page.js /release.js /show.js /stream.js /timeline.js") {
        assert_eq!(get(path).status, 200, "{path}");
    }
    assert_eq!(served.send("GET", "/", &["Host: unknown.test"]).status, 403);
    assert_eq!(served.send("GET", "/doctor", &[HOST]).status, 401);
    let doctor: Value = serde_json::from_str(&get("/doctor").body).unwrap();
    assert_keys(&doctor, "title findings error");
    assert_eq!(doctor["allows_release"], true);

    let all = first_event(&served, "/events?search=a&sort=name&rows=5", claim);
    assert_keys(&all["store"], "now seen took round_trip down_since why");
    assert_keys(
        &all["view"],
        "locks held waiting hand_offs lost troubles more_troubles matching",
    );
    let row = &all["view"]["rows"][0];
    assert_keys(
        row,
        "name held waiters waiting hand_offs lost permits trouble",
    );
    assert_keys(
        &row["holders"][0],
        "role from to state claim token permits host pid program",
    );
    let one = first_event(&served, "/events?lock=a", claim);
    assert_keys(
        &one["view"],
        "name holders waiters past holds waits hand_offs lost troubles release",
    );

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

#[test]
fn release_route_revokes_lock() {
    let place = TestDir::new();
    let held = stdout_json(&place.output(&split_args("acquire a --ttl 1h --json")));
    let claim = held["claim"].as_str().unwrap();
    let mut served = start_serve(&place);
    first_event(&served, "/events?lock=a", claim);
    let post = |query: &str| {
        let path = format!("/release?name=a&{query}");
        served.send("POST", path.as_str(), &[HOST, TOKEN]).status
    };

    assert_eq!(
        served.send("POST", "/release?name=a&by=me", &[HOST]).status,
        401
    );
    assert_eq!((post("by="), post("by=me&holders=other")), (400, 409));
    assert_eq!(post(&format!("by=me&holders={claim}")), 200);
    assert_eq!(place.inspect("a")["holders"][0]["state"], "revoked");
    assert_eq!(post("by=me&now=true"), 200);
    assert_eq!(place.inspect("a")["holders"], serde_json::json!([]));
    served.stop("INT");
}
