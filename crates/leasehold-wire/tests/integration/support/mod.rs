//! A dedicated Redis server for a test, and a minimal RESP connection to it.

use leasehold_testkit::process::free_port;
use leasehold_testkit::redis::RedisServer;
use leasehold_wire::{Call, LockCall, Reply};
use std::borrow::Cow;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// How long a test waits for an expected reply or message.
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// A server that is killed when this is dropped.
pub struct Server {
    _process: RedisServer,
    pub port: u16,
    bus_port: u16,
}

impl Server {
    /// A server of the installed version.
    pub fn start() -> Server {
        Server::start_with(&[])
    }

    /// A node that has all slots of a Cluster.
    pub fn start_cluster() -> Server {
        let server = Server::start_node();
        let mut connection = server.connect();
        assert_eq!(
            connection.send(&["CLUSTER", "ADDSLOTSRANGE", "0", "16383"]),
            Reply::Ok
        );
        connection.wait_for(&["CLUSTER", "INFO"], "cluster_state:ok");
        server
    }

    /// Another node of the same Cluster, without slots.
    pub fn start_second_node(&self) -> Server {
        let second = Server::start_node();
        let [port, bus_port] = [self.port, self.bus_port].map(|port| port.to_string());
        let mut connection = second.connect();
        assert_eq!(
            connection.send(&["CLUSTER", "MEET", "127.0.0.1", &port, &bus_port]),
            Reply::Ok
        );
        connection.wait_for(&["CLUSTER", "INFO"], "cluster_state:ok");
        self.connect()
            .wait_for(&["CLUSTER", "INFO"], "cluster_known_nodes:2");
        second
    }

    fn start_node() -> Server {
        let bus_port = free_port();
        let options = [
            "--cluster-enabled",
            "yes",
            "--cluster-port",
            &bus_port.to_string(),
        ];
        Server {
            bus_port,
            ..Server::start_with(&options)
        }
    }

    fn start_with(options: &[&str]) -> Server {
        let process = RedisServer::start_with(options);
        Server {
            port: process.port(),
            _process: process,
            bus_port: 0,
        }
    }

    pub fn connect(&self) -> Connection {
        let stream = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        stream.set_read_timeout(Some(WAIT_TIMEOUT / 4)).unwrap();
        Connection {
            stream: BufReader::new(stream),
        }
    }
}

pub struct Connection {
    stream: BufReader<TcpStream>,
}

impl Connection {
    /// Calls a script, which must succeed.
    pub fn call(&mut self, call: &impl ToCall) -> Reply {
        match self.try_call(call) {
            Reply::Error(code, detail) => {
                let call = call.to_plain_call();
                panic!(
                    "{code} {detail}: {} {:?} {:?}",
                    call.script.name,
                    call.keys(),
                    call.args()
                )
            }
            reply => reply,
        }
    }

    /// Calls a script.
    pub fn try_call(&mut self, call: &impl ToCall) -> Reply {
        let call = call.to_plain_call();
        let count = call.keys().len().to_string();
        let params = call.keys().iter().chain(call.args()).map(String::as_str);

        // `cargo xtask mutants` sets these.
        let source = match ["LEASEHOLD_LUA_ORIGINAL", "LEASEHOLD_LUA_MUTANT"].map(std::env::var) {
            [Ok(original), Ok(mutant)] => call.script.source.replace(&original, &mutant),
            _ => call.script.source.to_owned(),
        };

        let args: Vec<&str> = ["EVAL", &source, &count]
            .into_iter()
            .chain(params)
            .collect();
        self.send(&args)
    }

    /// Sends a command, and returns its reply as [`to_text`] does.
    pub fn text(&mut self, args: &[&str]) -> String {
        to_text(&self.send(args))
    }

    /// Returns a key's TTL to the nearest hour, so that a slow machine changes nothing.
    pub fn hours_left(&mut self, key: &str) -> i64 {
        (self.text(&["TTL", key]).parse::<i64>().unwrap() + 1800) / 3600
    }

    /// Sends a command until its reply contains `text`.
    fn wait_for(&mut self, args: &[&str], text: &str) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while !matches!(self.send(args), Reply::Bytes(reply) if String::from_utf8_lossy(&reply).contains(text))
        {
            assert!(
                Instant::now() < deadline,
                "timed out waiting for {text} from {args:?}"
            );
            sleep(Duration::from_millis(10));
        }
    }

    /// Sends a command and reads its reply.
    pub fn send(&mut self, args: &[&str]) -> Reply {
        let mut request = format!("*{}\r\n", args.len());
        for arg in args {
            request += &format!("${}\r\n{arg}\r\n", arg.len());
        }
        self.stream.get_mut().write_all(request.as_bytes()).unwrap();
        self.receive()
    }

    /// Reads the next reply or message.
    pub fn receive(&mut self) -> Reply {
        let mut line = String::new();
        self.stream.read_line(&mut line).unwrap();
        let (kind, rest) = line.trim_end().split_at(1);
        match (kind, rest) {
            ("+", "OK") => Reply::Ok,
            ("+", text) => Reply::Bytes(text.into()),
            ("-", error) => {
                let (code, detail) = error.split_once(' ').unwrap_or((error, ""));
                Reply::error(code, detail)
            }
            (":", number) => Reply::Int(number.parse().unwrap()),
            ("$" | "*", "-1") => Reply::Nil,
            ("$", length) => {
                let mut bytes = vec![0; length.parse::<usize>().unwrap() + 2];
                self.stream.read_exact(&mut bytes).unwrap();
                bytes.truncate(bytes.len() - 2);
                Reply::Bytes(bytes)
            }
            ("*", count) => Reply::List(
                (0..count.parse().unwrap())
                    .map(|_| self.receive())
                    .collect(),
            ),
            _ => panic!("invalid RESP: {line:?}"),
        }
    }
}

/// A script call of either type.
pub trait ToCall {
    /// Returns the call for a server that keeps no copies.
    fn to_plain_call(&self) -> Cow<'_, Call>;
}

impl ToCall for Call {
    fn to_plain_call(&self) -> Cow<'_, Call> {
        Cow::Borrowed(self)
    }
}

impl ToCall for LockCall {
    fn to_plain_call(&self) -> Cow<'_, Call> {
        self.to_call(None)
    }
}

/// Joins the items of a list with spaces. Of an error, only its code is left.
pub fn to_text(reply: &Reply) -> String {
    match reply {
        Reply::Int(number) => number.to_string(),
        Reply::Bytes(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::List(items) => items.iter().map(to_text).collect::<Vec<_>>().join(" "),
        Reply::Error(code, _) => code.to_string(),
        _ => String::new(),
    }
}
