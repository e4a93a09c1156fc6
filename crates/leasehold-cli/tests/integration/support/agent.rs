//! An agent, and a client's connection to it.

use super::{Process, STEP_TIMEOUT, TestDir, wait_for};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::ops::{Deref, DerefMut};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};

/// An agent that listens on a socket. Dereferences to its first connection.
pub struct Agent {
    pub process: Process,
    socket: PathBuf,
    first: Connection,
}

pub struct Connection {
    /// The agent's response to `hello`.
    pub hello: Value,
    stream: BufReader<UnixStream>,
    unread: Vec<Value>,
    last_id: u64,
}

impl Agent {
    pub fn start(dir: &TestDir, url: &str) -> Agent {
        Agent::start_program(env!("CARGO_BIN_EXE_leasehold"), dir, url)
    }

    /// Starts the agent of another binary, such as the last release.
    pub fn start_program(program: &str, dir: &TestDir, url: &str) -> Agent {
        static COUNT: AtomicU32 = AtomicU32::new(0);
        let name = format!("agent{}", COUNT.fetch_add(1, Ordering::Relaxed));
        let command = dir.command(program, &["agent", "--socket", &name, "--url", url]);
        let process = dir.start_command(&name, command);

        let socket = dir.path(&name);
        let stream = wait_for("the agent", || UnixStream::connect(&socket).ok());
        Agent {
            process,
            socket,
            first: Connection::open(stream, json!({})),
        }
    }

    /// Closes the first connection, and returns the process.
    pub fn disconnect(self) -> Process {
        self.process
    }

    /// Opens another connection, with these fields in its `hello`.
    pub fn connect(&self, hello: Value) -> Connection {
        Connection::open(UnixStream::connect(&self.socket).unwrap(), hello)
    }
}

/// Starts an agent that serves one connection on stdin and stdout.
pub fn start_on_stdio(dir: &TestDir, url: &str) -> (Process, Connection) {
    let (ours, theirs) = UnixStream::pair().unwrap();
    let child = dir
        .leasehold(&["agent", "--url", url])
        .stdin(OwnedFd::from(theirs.try_clone().unwrap()))
        .stdout(OwnedFd::from(theirs))
        .spawn();
    (Process(child.unwrap()), Connection::open(ours, json!({})))
}

impl Deref for Agent {
    type Target = Connection;

    fn deref(&self) -> &Connection {
        &self.first
    }
}

impl DerefMut for Agent {
    fn deref_mut(&mut self) -> &mut Connection {
        &mut self.first
    }
}

impl Connection {
    fn open(stream: UnixStream, mut hello: Value) -> Connection {
        stream.set_read_timeout(Some(STEP_TIMEOUT)).unwrap();
        let stream = BufReader::new(stream);
        let mut connection = Connection {
            hello: Value::Null,
            stream,
            unread: Vec::new(),
            last_id: 0,
        };
        hello["version"] = json!(2);
        connection.hello = connection.request("hello", hello);
        connection
    }

    pub fn send(&mut self, verb: &str, mut request: Value) -> u64 {
        self.last_id += 1;
        request["id"] = json!(self.last_id);
        request["do"] = json!(verb);
        self.stream
            .get_mut()
            .write_all(format!("{request}\n").as_bytes())
            .unwrap();
        self.last_id
    }

    pub fn response(&mut self, id: u64) -> Value {
        self.next_message(|message| message["id"] == id)
    }

    /// Waits for the notification of a warning, and returns its text.
    pub fn warning(&mut self) -> String {
        let message = self.next_message(|message| message["warning"].is_string());
        message["warning"].as_str().unwrap().to_owned()
    }

    /// Returns the messages that have arrived, and that the test has not asked for.
    pub fn unread(&mut self) -> &[Value] {
        self.request("check", json!({"hold": 0}));
        &self.unread
    }

    fn next_message(&mut self, is_wanted: impl Fn(&Value) -> bool) -> Value {
        loop {
            if let Some(index) = self.unread.iter().position(&is_wanted) {
                return self.unread.remove(index);
            }
            let mut line = String::new();
            self.stream.read_line(&mut line).unwrap();
            self.unread.push(serde_json::from_str(&line).unwrap());
        }
    }

    pub fn request(&mut self, verb: &str, request: Value) -> Value {
        let id = self.send(verb, request);
        self.response(id)
    }

    /// Returns the grant.
    pub fn acquire(&mut self, request: Value) -> Value {
        let grant = self.request("acquire", request);
        assert!(grant["token"].is_string(), "{grant}");
        grant
    }

    /// Returns whether the hold was still held.
    pub fn release(&mut self, grant: &Value) -> bool {
        self.request("release", json!({"hold": grant["id"]}))["for_ms"] != 0
    }

    /// Returns the ticket.
    pub fn detach(&mut self, grant: &Value, ttl_ms: u64) -> String {
        let response = self.request("detach", json!({"hold": grant["id"], "ttl_ms": ttl_ms}));
        response["ticket"]
            .as_str()
            .unwrap_or_else(|| panic!("{response}"))
            .to_owned()
    }

    pub fn resume(&mut self, ticket: &str) -> Value {
        self.request("resume", json!({"ticket": ticket}))
    }

    /// Resumes as a job with retries does: it waits, and keeps the reservation after a failure.
    pub fn resume_job(&mut self, ticket: &str) -> Value {
        let wait_ms = STEP_TIMEOUT.as_millis() - 2000;
        self.request(
            "resume",
            json!({"ticket": ticket, "wait_ms": wait_ms, "keep_on_failure": true}),
        )
    }

    /// Releases a hold whose job is done. Returns whether it was still held.
    pub fn finish_job(&mut self, grant: &Value) -> bool {
        self.request("release", json!({"hold": grant["id"], "done": true}))["for_ms"] != 0
    }

    /// Frees claims of the agent that sent this `hello` response.
    pub fn free(&mut self, hello: &Value, claims: Value, min_hold_ms: u64) -> bool {
        let mut request = json!({"instance": hello["instance"], "min_hold_ms": min_hold_ms});
        request["claims"] = claims;
        let response = self.request("free", request);
        response["freed"]
            .as_bool()
            .unwrap_or_else(|| panic!("{response}"))
    }

    pub fn holders(&mut self, name: &str) -> Vec<Value> {
        let response = self.request("inspect", json!({"name": name}));
        response["lock"]["holders"]
            .as_array()
            .unwrap_or_else(|| panic!("{response}"))
            .clone()
    }

    pub fn is_free(&mut self, name: &str) -> bool {
        self.holders(name).is_empty()
    }
}

/// Returns the token of a grant.
pub fn token_of(grant: &Value) -> u64 {
    let token = grant["token"].as_str().unwrap_or_else(|| panic!("{grant}"));
    token.parse().unwrap()
}
