//! The options, routes and metrics of `serve`.

use crate::released_bebb3f0::{has, printed, words};
use crate::support::metrics::Served;
use crate::support::{LONG, Place, until};
use serde_json::Value;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

const HOST: &str = "Host: locks.test";
const TOKEN: &str = "Authorization: Bearer 0123456789abcdef";

/// Starts `leasehold serve` with all its options.
fn start(place: &Place) -> Served {
    std::fs::write(place.path("token"), "0123456789abcdef\n").unwrap();
    let mut line = words("serve --token-file token --allow-release --history history");
    line.extend(words("--page-host other.test --page-host locks.test"));
    Served::start(place, place.leasehold(&line))
}

/// Returns the stream's first event that contains `text`.
fn event(served: &Served, path: &str, text: &str) -> Value {
    let mut socket = TcpStream::connect(served.address).unwrap();
    socket.set_read_timeout(Some(LONG)).unwrap();
    // HTTP/1.0 has no chunked encoding.
    write!(socket, "GET {path} HTTP/1.0\r\n{HOST}\r\n{TOKEN}\r\n\r\n").unwrap();
    let mut lines = BufReader::new(socket).lines();
    until("an event", || {
        let line = lines.next().unwrap().unwrap();
        let data = line.strip_prefix("data: ").filter(|data| data.contains(text))?;
        Some(serde_json::from_str::<Value>(data).unwrap())
    })
}

#[test]
fn the_page_and_its_data() {
    let place = Place::new();
    let held = printed(&place.output(&words("acquire a --ttl 1h --json")));
    let claim = held["claim"].as_str().unwrap();
    let mut served = start(&place);
    let get = |path: &str| served.send(("GET", path), &[HOST, TOKEN]);

    for path in words("/ /page.css /page.js /release.js /show.js /stream.js /timeline.js") {
        assert_eq!(get(path).status, 200, "{path}");
    }
    assert_eq!(served.send(("GET", "/"), &["Host: unknown.test"]).status, 403);
    assert_eq!(served.send(("GET", "/doctor"), &[HOST]).status, 401);
    let doctor: Value = serde_json::from_str(&get("/doctor").body).unwrap();
    has(&doctor, "title findings error");
    assert_eq!(doctor["allows_release"], true);

    let all = event(&served, "/events?search=a&sort=name&rows=5", claim);
    has(&all["store"], "now seen took round_trip down_since why");
    has(&all["view"], "locks held waiting hand_offs lost troubles more_troubles matching");
    let row = &all["view"]["rows"][0];
    has(row, "name held waiters waiting hand_offs lost permits trouble");
    has(&row["holders"][0], "role from to state claim token permits host pid program");
    let one = event(&served, "/events?lock=a", claim);
    has(&one["view"], "name holders waiters past holds waits hand_offs lost troubles release");

    let metrics = served.metrics();
    for name in ["hand_offs_total", "ran_out_total"] {
        assert_eq!(metrics.of(&format!("leasehold_resource_{name}"), "a"), Some(0.0));
        assert_eq!(metrics.find(&format!("leasehold_store_{name}"), None), Some(0.0));
    }
    served.end("TERM");
    assert!(place.path("history").exists());
}

#[test]
fn a_lock_is_taken_away() {
    let place = Place::new();
    let held = printed(&place.output(&words("acquire a --ttl 1h --json")));
    let claim = held["claim"].as_str().unwrap();
    let mut served = start(&place);
    event(&served, "/events?lock=a", claim);
    let post = |query: &str| {
        let path = format!("/release?name=a&{query}");
        served.send(("POST", path.as_str()), &[HOST, TOKEN]).status
    };

    assert_eq!(served.send(("POST", "/release?name=a&by=me"), &[HOST]).status, 401);
    assert_eq!((post("by="), post("by=me&holders=other")), (400, 409));
    assert_eq!(post(&format!("by=me&holders={claim}")), 200);
    assert_eq!(place.inspect("a")["holders"][0]["state"], "revoked");
    assert_eq!(post("by=me&now=true"), 200);
    assert_eq!(place.inspect("a")["holders"], serde_json::json!([]));
    served.end("INT");
}
