//! The three ways to reach an agent, and the messages of protocol 1.

use crate::released_bebb3f0::{CLAIM, closed_port, has, words};
use crate::support::{LONG, Place, Running, until};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::Stdio;

/// Long enough that no lease expires during a test.
const HOUR_MS: u64 = 3_600_000;

/// A client's connection to an agent.
struct Session {
    socket: BufReader<UnixStream>,
    unread: Vec<Value>,
    last_id: u64,
}

impl Session {
    fn new(socket: UnixStream) -> Session {
        socket.set_read_timeout(Some(LONG)).unwrap();
        Session { socket: BufReader::new(socket), unread: Vec::new(), last_id: 0 }
    }

    /// Starts an agent on its standard input and output.
    fn start(place: &Place) -> (Session, Running) {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let mut command = place.leasehold(&["agent"]);
        command.stdin(OwnedFd::from(theirs.try_clone().unwrap())).stdout(OwnedFd::from(theirs));
        (Session::new(ours), Running(command.spawn().unwrap()))
    }

    /// Sends `hello` with these additional fields.
    fn hello(&mut self, mut request: Value) {
        request["version"] = json!(1);
        let answer = self.ask("hello", request);
        assert!(answer["version"] == 1 && answer["agent"].is_string(), "{answer}");
    }

    fn send(&mut self, verb: &str, mut request: Value) -> u64 {
        self.last_id += 1;
        request["id"] = json!(self.last_id);
        request["do"] = json!(verb);
        self.write(&request.to_string());
        self.last_id
    }

    fn write(&mut self, line: &str) {
        self.socket.get_mut().write_all(format!("{line}\n").as_bytes()).unwrap();
    }

    fn ask(&mut self, verb: &str, request: Value) -> Value {
        let id = self.send(verb, request);
        self.receive(|message| message["id"] == id)
    }

    /// Returns the first unread message that matches.
    fn receive(&mut self, is_wanted: impl Fn(&Value) -> bool) -> Value {
        loop {
            if let Some(index) = self.unread.iter().position(&is_wanted) {
                return self.unread.remove(index);
            }
            let mut line = String::new();
            self.socket.read_line(&mut line).unwrap();
            self.unread.push(serde_json::from_str(&line).unwrap());
        }
    }

    /// Returns the `for_ms` of a request about a hold.
    fn left(&mut self, verb: &str, grant: &Value) -> u64 {
        self.ask(verb, json!({"hold": grant["id"]}))["for_ms"].as_u64().unwrap()
    }
}

#[test]
fn a_lock_with_all_its_options() {
    let place = Place::new();
    let hello = json!({
        "url": place.url(), "no_fallback": true, "label": "mine", "program": "shop",
        "pid": std::process::id(), "of_a_later_client": 1
    });
    let (mut session, _agent) = Session::start(&place);
    session.hello(hello);
    let request = json!({
        "name": "a", "wait_ms": 30_000, "ttl_ms": HOUR_MS, "max_hold_ms": HOUR_MS,
        "min_hold_ms": HOUR_MS, "lock_delay_ms": 1, "silence_ms": HOUR_MS, "replicas": 0,
        "fsync": false
    });

    let grant = session.ask("acquire", request);

    assert!(grant["for_ms"].as_u64().unwrap() > HOUR_MS / 2, "{grant}");
    let seen = session.ask("inspect", json!({"name": "a"}));
    let holder = &seen["lock"]["holders"][0];
    has(holder, CLAIM);
    assert_eq!(grant["token"].as_str().unwrap(), holder["token"].to_string());
    assert_eq!(grant["claim"], holder["claim"]);
    assert!(holder["label"] == "mine" && holder["program"] == "shop", "{holder}");
    assert_eq!(holder["pid"], std::process::id());
    has(&session.ask("list", json!({}))["locks"][0], "name holders waiters permits");
    assert_eq!(session.ask("acquire", json!({"name": "a", "wait_ms": 0}))["busy"], true);
    let waiter = session.send("acquire", json!({"name": "a"}));
    session.send("release", json!({"hold": waiter}));
    assert_eq!(session.receive(|message| message["id"] == waiter)["busy"], true);

    let shorter = session.ask("check", json!({"hold": grant["id"], "max_hold_ms": HOUR_MS / 4}));
    assert!((1..=HOUR_MS / 4).contains(&shorter["for_ms"].as_u64().unwrap()), "{shorter}");
    assert!(session.left("release", &grant) > 0);
    assert_eq!(session.left("check", &grant), 0);
    until("min_hold", || (place.inspect("a")["holders"][0]["state"] == "cooldown").then_some(()));
}

#[test]
fn permits_readers_and_several_names() {
    let place = Place::new();
    let (mut session, _agent) = Session::start(&place);
    session.hello(json!({"url": "memory:"}));

    let writer = session.ask("acquire", json!({"name": "a", "shared": false, "ttl_ms": HOUR_MS}));
    let reader = json!({"name": "a", "shared": true, "wait_ms": 0});
    assert_eq!(session.ask("acquire", reader.clone())["busy"], true);
    assert!(session.left("downgrade", &writer) > 0);
    has(&session.ask("acquire", reader), "token claim for_ms");

    assert!(session.ask("resize", json!({"name": "b", "permits": 4}))["before"].is_null());
    has(&session.ask("acquire", json!({"name": "b", "permits": [2, 3]})), "token");
    assert_eq!(session.ask("resize", json!({"name": "b", "permits": 4}))["before"], 3);
    let capacities = until("the number in use", || {
        let other = json!({"name": "b", "permits": [1, 5], "wait_ms": 0});
        session.ask("acquire", other).get("capacities").cloned()
    });
    assert_eq!(capacities, json!([{"name": "b", "in_use": 4, "wanted": 5}]));

    let both = session.ask("acquire", json!({"names": ["d", "c"]}));
    assert!(both["tokens"]["c"].is_string() && both["token"].is_string(), "{both}");
    assert_eq!(both["tokens"]["d"], both["token"]);
}

#[test]
fn events_and_errors() {
    let place = Place::new();
    let (mut session, _agent) = Session::start(&place);
    session.hello(json!({"url": "memory:"}));
    let watch = session.ask("watch", json!({"name": "a"}));
    assert_eq!(watch["lock"]["holders"], json!([]));

    let grant = session.ask("acquire", json!({"name": "a"}));

    let change = session.receive(|message| message["watch"] == watch["id"]);
    assert_eq!(change["lock"]["holders"][0]["claim"], grant["claim"]);
    has(&session.ask("release", json!({"hold": watch["id"]})), "for_ms");
    assert_eq!(session.ask("revoke", json!({"name": "a"}))["revoked"], 1);
    assert!(session.receive(|message| message["lost"] == grant["id"])["why"].is_string());
    assert_eq!(session.left("release", &grant), 0);

    for (request, kind) in [
        (json!({"name": ""}), "config"),
        (json!({"name": "b", "of_a_later_client": 1}), "config"),
        (json!({"name": "b", "replicas": 1}), "unsupported"),
    ] {
        let answer = session.ask("acquire", request);
        assert!(answer["error"] == kind && answer["message"].is_string(), "{answer}");
    }
    session.write("no JSON");
    let refusal = session.receive(|message| message["error"] == "config");
    assert!(refusal.get("id").is_none(), "{refusal}");
}

#[test]
fn a_store_that_is_down() {
    let place = Place::new();
    let (address, _socket) = closed_port();
    let url = format!("redis://{address}");
    let (mut plain, _agent) = Session::start(&place);
    let (mut alone, _other) = Session::start(&place);

    assert_eq!(plain.ask("hello", json!({"version": 1, "url": url}))["error"], "unavailable");
    alone.hello(json!({"url": url, "fallback": "local-unsafe"}));
    has(&alone.ask("acquire", json!({"name": "a"})), "token");
}

#[test]
fn an_agent_ends_with_its_client_and_releases_its_locks() {
    let place = Place::new();
    let (mut session, mut agent) = Session::start(&place);
    session.hello(json!({}));
    has(&session.ask("acquire", json!({"name": "a", "ttl_ms": HOUR_MS})), "token");
    assert_eq!(place.inspect("a")["holders"][0]["state"], "live");

    drop(session);

    assert_eq!(agent.end().code(), Some(0));
    assert_eq!(place.inspect("a")["holders"], json!([]));
}

#[test]
fn an_agent_at_a_path() {
    let place = Place::new();
    let path = place.path("agent.sock");
    let mut agent = place.start("agent", &words("agent --socket agent.sock --mode 660 --quiet"));

    let socket = until("the agent", || UnixStream::connect(&path).ok());
    let mut session = Session::new(socket);
    session.hello(json!({}));

    assert_eq!(session.ask("list", json!({}))["locks"], json!([]));
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o660);
    drop(session);
    agent.signal("TERM");
    assert_eq!(agent.end().code(), Some(0));
}

#[test]
fn an_agent_in_the_background() {
    let place = Place::new();
    let path = place.path("agent.sock");
    let listener = OwnedFd::from(UnixListener::bind(&path).unwrap());
    let socket = UnixStream::connect(&path).unwrap();

    let mut command = place.leasehold(&["agent", "--detach"]);
    assert!(command.stdin(listener).stdout(Stdio::null()).status().unwrap().success());
    drop(command);

    let mut session = Session::new(socket);
    session.hello(json!({"url": "memory:"}));
    has(&session.ask("acquire", json!({"name": "a"})), "token");
    drop(session);
    until("the end of the agent", || UnixStream::connect(&path).err());
}
