//! The three ways to reach an agent, and the messages of its protocol.

use crate::compatibility::{CLAIM_KEYS, HOUR_MS, assert_keys, closed_port, split_args};
use crate::support::agent::Agent;
use crate::support::{Process, STEP_TIMEOUT, TestDir, wait_for};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::Stdio;

/// A client's connection to an agent.
struct Session {
    socket: BufReader<UnixStream>,
    unread: Vec<Value>,
    last_id: u64,
}

impl Session {
    fn new(socket: UnixStream) -> Session {
        socket.set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
        Session {
            socket: BufReader::new(socket),
            unread: Vec::new(),
            last_id: 0,
        }
    }

    /// Starts an agent on its standard input and output.
    fn start(place: &TestDir) -> (Session, Process) {
        let (ours, theirs) = UnixStream::pair().unwrap();
        let mut command = place.leasehold(&["agent"]);
        command
            .stdin(OwnedFd::from(theirs.try_clone().unwrap()))
            .stdout(OwnedFd::from(theirs));
        (Session::new(ours), Process(command.spawn().unwrap()))
    }

    /// Sends `hello` with these additional fields.
    fn hello(&mut self, mut request: Value) {
        request["version"] = json!(2);
        let answer = self.request("hello", request);
        assert!(
            answer["version"] == 2 && answer["agent"].is_string(),
            "{answer}"
        );
    }

    fn send(&mut self, verb: &str, mut request: Value) -> u64 {
        self.last_id += 1;
        request["id"] = json!(self.last_id);
        request["do"] = json!(verb);
        self.write(&request.to_string());
        self.last_id
    }

    fn write(&mut self, line: &str) {
        self.socket
            .get_mut()
            .write_all(format!("{line}\n").as_bytes())
            .unwrap();
    }

    fn request(&mut self, verb: &str, request: Value) -> Value {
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
    fn remaining_ms(&mut self, verb: &str, grant: &Value) -> u64 {
        self.request(verb, json!({"hold": grant["id"]}))["for_ms"]
            .as_u64()
            .unwrap()
    }
}

#[test]
fn hello_names_agent_process_and_offers_detach() {
    let dir = TestDir::new();

    let agent = Agent::start(&dir, &dir.url());

    assert_eq!(agent.hello["pid"], agent.process.pid());
    assert!(agent.hello["instance"].is_string());
    assert_eq!(agent.hello["detach"], true);
}

#[test]
fn hello_agrees_on_version_2_with_a_newer_client() {
    let dir = TestDir::new();
    let (mut session, _agent) = Session::start(&dir);

    let response = session.request("hello", json!({"version": 3}));

    assert_eq!(response["version"], 2, "{response}");
    assert_keys(&session.request("acquire", json!({"name": "a"})), "token");
}

#[test]
fn hello_below_version_2_is_rejected() {
    let dir = TestDir::new();

    for hello in [json!({"version": 1}), json!({"version": 0}), json!({})] {
        let (mut session, mut agent) = Session::start(&dir);

        let response = session.request("hello", hello);

        assert_eq!(response["error"], "unsupported", "{response}");
        let message = response["message"].as_str().unwrap();
        assert!(message.contains("upgrade the client"), "{message}");
        agent.wait();
    }
}

#[test]
fn acquire_accepts_all_options() {
    let place = TestDir::new();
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

    let grant = session.request("acquire", request);

    assert!(grant["for_ms"].as_u64().unwrap() > HOUR_MS / 2, "{grant}");
    let seen = session.request("inspect", json!({"name": "a"}));
    let holder = &seen["lock"]["holders"][0];
    assert_keys(holder, CLAIM_KEYS);
    assert_eq!(
        grant["token"].as_str().unwrap(),
        holder["token"].to_string()
    );
    assert_eq!(grant["claim"], holder["claim"]);
    assert!(
        holder["label"] == "mine" && holder["program"] == "shop",
        "{holder}"
    );
    assert_eq!(holder["pid"], std::process::id());
    assert_keys(
        &session.request("list", json!({}))["locks"][0],
        "name holders waiters permits",
    );
    assert_eq!(
        session.request("acquire", json!({"name": "a", "wait_ms": 0}))["busy"],
        true
    );
    let waiter = session.send("acquire", json!({"name": "a"}));
    session.send("release", json!({"hold": waiter}));
    assert_eq!(
        session.receive(|message| message["id"] == waiter)["busy"],
        true
    );

    for change in [
        json!({"hold": grant["id"], "keep_when_stopped": true}),
        json!({"hold": grant["id"], "extended_ttl_ms": HOUR_MS}),
    ] {
        let response = session.request("check", change);
        assert!(response["for_ms"].as_u64().unwrap() > 0, "{response}");
    }

    let shorter = session.request(
        "check",
        json!({"hold": grant["id"], "max_hold_ms": HOUR_MS / 4}),
    );
    assert!(
        (1..=HOUR_MS / 4).contains(&shorter["for_ms"].as_u64().unwrap()),
        "{shorter}"
    );
    assert!(session.remaining_ms("release", &grant) > 0);
    assert_eq!(session.remaining_ms("check", &grant), 0);
    wait_for("min_hold", || {
        (place.inspect("a")["holders"][0]["state"] == "cooldown").then_some(())
    });
}

#[test]
fn permits_readers_and_lock_sets_work() {
    let place = TestDir::new();
    let (mut session, _agent) = Session::start(&place);
    session.hello(json!({"url": "memory:"}));

    let writer = session.request(
        "acquire",
        json!({"name": "a", "shared": false, "ttl_ms": HOUR_MS}),
    );
    let reader = json!({"name": "a", "shared": true, "wait_ms": 0});
    assert_eq!(session.request("acquire", reader.clone())["busy"], true);
    assert!(session.remaining_ms("downgrade", &writer) > 0);
    assert_keys(&session.request("acquire", reader), "token claim for_ms");

    assert!(session.request("resize", json!({"name": "b", "permits": 4}))["before"].is_null());
    assert_keys(
        &session.request("acquire", json!({"name": "b", "permits": [2, 3]})),
        "token",
    );
    assert_eq!(
        session.request("resize", json!({"name": "b", "permits": 4}))["before"],
        3
    );
    let capacities = wait_for("the number in use", || {
        let other = json!({"name": "b", "permits": [1, 5], "wait_ms": 0});
        session.request("acquire", other).get("capacities").cloned()
    });
    assert_eq!(capacities, json!([{"name": "b", "in_use": 4, "wanted": 5}]));

    let both = session.request("acquire", json!({"names": ["d", "c"]}));
    assert!(
        both["tokens"]["c"].is_string() && both["token"].is_string(),
        "{both}"
    );
    assert_eq!(both["tokens"]["d"], both["token"]);
}

#[test]
fn events_and_errors_keep_their_format() {
    let place = TestDir::new();
    let (mut session, _agent) = Session::start(&place);
    session.hello(json!({"url": "memory:"}));
    let watch = session.request("watch", json!({"name": "a"}));
    assert_eq!(watch["lock"]["holders"], json!([]));

    let grant = session.request("acquire", json!({"name": "a"}));

    let change = session.receive(|message| message["watch"] == watch["id"]);
    assert_eq!(change["lock"]["holders"][0]["claim"], grant["claim"]);
    assert_keys(
        &session.request("release", json!({"hold": watch["id"]})),
        "for_ms",
    );
    assert_eq!(
        session.request("revoke", json!({"name": "a"}))["revoked"],
        1
    );
    let loss = session.receive(|message| message["lost"] == grant["id"]);
    assert!(
        loss["why"].is_string() && loss["reason"] == "revoked",
        "{loss}"
    );
    assert_eq!(session.remaining_ms("release", &grant), 0);

    for (request, kind) in [
        (json!({"name": ""}), "config"),
        (json!({"name": "b", "of_a_later_client": 1}), "config"),
        (json!({"name": "b", "replicas": 1}), "unsupported"),
    ] {
        let answer = session.request("acquire", request);
        assert!(
            answer["error"] == kind && answer["message"].is_string(),
            "{answer}"
        );
    }
    session.write("no JSON");
    let refusal = session.receive(|message| message["error"] == "config");
    assert!(refusal.get("id").is_none(), "{refusal}");
}

#[test]
fn unreachable_store_fails_acquire_without_fallback() {
    let place = TestDir::new();
    let (address, _socket) = closed_port();
    let url = format!("redis://{address}");
    let (mut plain, _agent) = Session::start(&place);
    let (mut alone, _other) = Session::start(&place);

    plain.hello(json!({"url": url}));
    assert_eq!(
        plain.request("acquire", json!({"name": "a", "wait_ms": 0}))["error"],
        "unavailable"
    );
    alone.hello(json!({"url": url, "fallback": "local-unsafe"}));
    assert_keys(&alone.request("acquire", json!({"name": "a"})), "token");
}

#[test]
fn agent_exits_with_its_client_and_releases_locks() {
    let place = TestDir::new();
    let (mut session, mut agent) = Session::start(&place);
    session.hello(json!({}));
    assert_keys(
        &session.request("acquire", json!({"name": "a", "ttl_ms": HOUR_MS})),
        "token",
    );
    assert_eq!(place.inspect("a")["holders"][0]["state"], "live");

    drop(session);

    assert_eq!(agent.wait().code(), Some(0));
    assert_eq!(place.inspect("a")["holders"], json!([]));
}

#[test]
fn set_of_dead_agent_is_freed_by_its_claims() {
    let dir = TestDir::new();
    let mut old = Agent::start(&dir, &dir.url());
    let mut new = Agent::start(&dir, &dir.url());
    let grant = old.acquire(json!({"names": ["a", "b"], "ttl_ms": HOUR_MS}));
    assert!(grant["tokens"]["a"].is_string() && grant["tokens"]["b"].is_string());

    old.process.signal("KILL");
    old.process.wait();

    assert!(new.free(&old.hello, grant["claims"].clone(), 0));
    assert!(new.is_free("a") && new.is_free("b"));
}

#[test]
fn agent_listens_on_socket_path() {
    let place = TestDir::new();
    let path = place.path("agent.sock");
    let mut agent = place.start(
        "agent",
        &split_args("agent --socket agent.sock --mode 660 --quiet"),
    );

    let socket = wait_for("the agent", || UnixStream::connect(&path).ok());
    let mut session = Session::new(socket);
    session.hello(json!({}));

    assert_eq!(session.request("list", json!({}))["locks"], json!([]));
    assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o660);
    drop(session);
    agent.signal("TERM");
    assert_eq!(agent.wait().code(), Some(0));
}

#[test]
fn detached_agent_serves_inherited_socket() {
    let place = TestDir::new();
    let path = place.path("agent.sock");
    let listener = OwnedFd::from(UnixListener::bind(&path).unwrap());
    let socket = UnixStream::connect(&path).unwrap();

    let mut command = place.leasehold(&["agent", "--detach"]);
    assert!(
        command
            .stdin(listener)
            .stdout(Stdio::null())
            .status()
            .unwrap()
            .success()
    );
    drop(command);

    let mut session = Session::new(socket);
    session.hello(json!({"url": "memory:"}));
    assert_keys(&session.request("acquire", json!({"name": "a"})), "token");
    drop(session);
    wait_for("the end of the agent", || UnixStream::connect(&path).err());
}

#[test]
fn acquire_can_turn_the_local_queue_off() {
    let dir = TestDir::new();
    let mut agent = Agent::start(&dir, &dir.url());

    let grant = agent.acquire(json!({"name": "a", "local_queue": false}));

    assert!(agent.release(&grant));
}
