//! A `redis-server` for one test, queried with inline commands.

use super::TestDir;
use leasehold_testkit::redis::RedisServer;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::ops::{Deref, DerefMut};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

/// A Redis server with its files in a [`TestDir`].
pub struct Server(RedisServer);

impl Deref for Server {
    type Target = RedisServer;

    fn deref(&self) -> &RedisServer {
        &self.0
    }
}

impl DerefMut for Server {
    fn deref_mut(&mut self) -> &mut RedisServer {
        &mut self.0
    }
}

impl Server {
    pub fn start(dir: &TestDir, options: &[&str]) -> Server {
        Server(RedisServer::start_in(&dir.path(""), options))
    }

    /// Returns the URL of a proxy that drops all requests after one of them has set a lock.
    pub fn url_stalling_after_grant(&self) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let port = self.port();
        let has_lock = Arc::new(AtomicBool::new(false));
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let server = TcpStream::connect(("127.0.0.1", port)).unwrap();
                let mut from = server.try_clone().unwrap();
                let mut to = client.try_clone().unwrap();
                thread::spawn(move || io::copy(&mut from, &mut to));
                let has_lock = Arc::clone(&has_lock);
                thread::spawn(move || forward_until_lock(client, server, &has_lock));
            }
        });
        format!("redis://{address}")
    }

    /// Returns the raw reply to an inline command.
    pub fn query(&self, command: &str) -> String {
        self.execute(command)
    }

    /// Like `query`, but authenticates first.
    pub fn query_as(&self, password: &str, command: &str) -> String {
        self.execute(&format!("AUTH {password}\r\n{command}"))
    }

    fn execute(&self, command: &str) -> String {
        let reply = self.send_inline(command).unwrap();
        assert!(!reply.starts_with('-'), "{command}: {reply}");
        reply
    }

    pub fn keys(&self) -> Vec<String> {
        let reply = self.query("KEYS *");
        reply
            .lines()
            .skip(1)
            .filter(|line| !line.starts_with('$'))
            .map(str::to_owned)
            .collect()
    }
}

fn forward_until_lock(mut client: TcpStream, mut server: TcpStream, has_lock: &AtomicBool) {
    let mut bytes = [0; 1 << 16];
    while let Ok(count @ 1..) = client.read(&mut bytes) {
        let request = &bytes[..count];
        let sets_lock = request.windows(6).any(|part| part == b"\r\nNX\r\n");

        // The flag is set before the request is forwarded. Otherwise the client could get its grant
        // and pass a request on another connection while this thread is descheduled.
        let is_stalled = has_lock.fetch_or(sets_lock, Ordering::SeqCst);
        if !is_stalled && server.write_all(request).is_err() {
            return;
        }
    }
}
