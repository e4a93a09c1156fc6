//! A private Redis server.

use crate::process::{free_port, read_text};
use crate::tool::Tool;
#[cfg(feature = "redis-client")]
use redis::{Connection, FromRedisValue, RedisResult};
use rustix::process::{Pid, Signal, kill_process};
use std::fs::File;
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};
use tempfile::TempDir;

const LOG_FILE: &str = "server.out";

/// A `redis-server`, or the program in `LEASEHOLD_REDIS_SERVER`, that is killed on drop.
pub struct RedisServer {
    process: Child,
    port: u16,
    dir: PathBuf,
    options: Vec<String>,
    temp_dir: Option<TempDir>,
}

impl RedisServer {
    /// Starts a server that keeps nothing on disk.
    pub fn start() -> RedisServer {
        RedisServer::start_with(&[])
    }

    /// Starts a server with extra command-line options, such as `["--maxmemory", "1mb"]`.
    pub fn start_with(options: &[&str]) -> RedisServer {
        let dir = tempfile::tempdir().unwrap();
        let mut server = RedisServer::start_in(dir.path(), options);
        server.temp_dir = Some(dir);
        server
    }

    /// Starts a server with its files in `dir`.
    pub fn start_in(dir: &Path, options: &[&str]) -> RedisServer {
        Tool::Redis.require();
        // Another process may take the free port before the server does.
        for _ in 0..5 {
            let port = free_port();
            let options: Vec<String> = options.iter().map(|option| (*option).to_owned()).collect();
            let process = spawn(port, dir, &options);
            let mut server = RedisServer {
                process,
                port,
                dir: dir.to_owned(),
                options,
                temp_dir: None,
            };
            if server.wait_until_up() {
                return server;
            }
        }
        panic!(
            "server did not start: Redis with {options:?}: {}",
            read_text(&dir.join(LOG_FILE))
        );
    }

    /// Kills the server, as a crash would.
    pub fn kill(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }

    /// Restarts a killed server on the same port, with its data on disk.
    pub fn restart(&mut self) {
        self.process = spawn(self.port, &self.dir, &self.options);
        let log = self.dir.join(LOG_FILE);
        assert!(
            self.wait_until_up(),
            "server did not start: Redis restart: {}",
            read_text(&log)
        );
    }

    /// The server's port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The server's process id.
    pub fn pid(&self) -> u32 {
        self.process.id()
    }

    /// The URL for tests that are not about a loss of data, which need no pause on a new server.
    pub fn url(&self) -> String {
        self.plain_url() + "?recovery=off"
    }

    /// The URL without options.
    pub fn plain_url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    /// Sends inline commands on a new connection, and returns the raw replies.
    ///
    /// # Errors
    /// Fails if the connection does.
    pub fn send_inline(&self, commands: &str) -> io::Result<String> {
        let mut socket = TcpStream::connect(("127.0.0.1", self.port))?;
        socket.write_all(format!("{commands}\r\nQUIT\r\n").as_bytes())?;
        let mut replies = String::new();
        socket.read_to_string(&mut replies)?;
        Ok(replies
            .strip_suffix("+OK\r\n")
            .unwrap_or(&replies)
            .to_owned())
    }

    /// Pauses the server without closing its connections.
    pub fn freeze(&self) {
        self.signal(Signal::STOP);
    }

    /// Resumes a frozen server.
    pub fn thaw(&self) {
        self.signal(Signal::CONT);
    }

    /// Resumes the server if it is frozen. Does nothing if it has exited.
    pub fn thaw_if_frozen(&mut self) {
        if self.process.try_wait().unwrap().is_none() {
            self.thaw();
        }
    }

    /// Sends a signal to the server.
    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.process), signal).unwrap();
    }

    fn wait_until_up(&mut self) -> bool {
        let deadline = Instant::now() + Duration::from_secs(30);
        while Instant::now() < deadline && self.process.try_wait().unwrap().is_none() {
            if self.responds() {
                return true;
            }
            sleep(Duration::from_millis(5));
        }
        false
    }

    /// True if this server responds on the port, and not another process that took the port first.
    fn responds(&self) -> bool {
        self.send_inline("INFO server").is_ok_and(|reply| {
            // A server that requires a password or still loads its data is up as well.
            let is_rejected = ["-NOAUTH", "-LOADING"]
                .iter()
                .any(|code| reply.starts_with(code));
            is_rejected || reply.contains(&format!("process_id:{}\r\n", self.pid()))
        })
    }
}

#[cfg(feature = "redis-client")]
impl RedisServer {
    /// Opens a connection.
    pub fn connection(&self) -> Connection {
        redis::Client::open(self.plain_url())
            .unwrap()
            .get_connection()
            .unwrap()
    }

    /// Sends one command on a new connection.
    pub fn query<T: FromRedisValue>(&self, args: &[&str]) -> T {
        self.try_query(args)
            .unwrap_or_else(|error| panic!("{args:?}: {error}"))
    }

    /// Sends one command on a new connection.
    ///
    /// # Errors
    /// Fails on an error reply or a closed connection, as when the server changes its role.
    pub fn try_query<T: FromRedisValue>(&self, args: &[&str]) -> RedisResult<T> {
        let mut connection = redis::Client::open(self.plain_url())?.get_connection()?;
        redis::cmd(args[0]).arg(&args[1..]).query(&mut connection)
    }

    /// All keys, sorted.
    pub fn keys(&self) -> Vec<String> {
        let mut keys: Vec<String> = self.query(&["KEYS", "*"]);
        keys.sort();
        keys
    }

    /// Waits until a restarted server has loaded its data.
    pub fn wait_until_loaded(&self) {
        while !self
            .query::<String>(&["INFO", "persistence"])
            .contains("\nloading:0\r\n")
        {
            sleep(Duration::from_millis(5));
        }
    }
}

impl Drop for RedisServer {
    fn drop(&mut self) {
        // The test may have killed it.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

fn spawn(port: u16, dir: &Path, options: &[String]) -> Child {
    let program = std::env::var("LEASEHOLD_REDIS_SERVER").unwrap_or_else(|_| "redis-server".into());
    let log = File::options()
        .create(true)
        .append(true)
        .open(dir.join(LOG_FILE))
        .unwrap();
    Command::new(&program)
        .args([
            "--port",
            &port.to_string(),
            "--bind",
            "127.0.0.1",
            "--save",
            "",
            "--dir",
        ])
        .arg(dir)
        .args(options)
        .stdin(Stdio::null())
        .stdout(log.try_clone().unwrap())
        .stderr(log)
        .spawn()
        .unwrap_or_else(|error| panic!("cannot run {program}: {error}"))
}
