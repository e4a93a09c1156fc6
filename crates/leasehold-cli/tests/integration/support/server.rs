//! A `redis-server` for one test, queried with inline commands.

use super::Place;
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
    pub fn start(place: &Place, options: &[&str]) -> Server {
        Server(RedisServer::start_in(&place.path(""), options))
    }

    /// Returns the URL of a proxy that drops all requests after one of them has set a lock.
    pub fn url_that_falls_silent(&self) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (own, port) = (listener.local_addr().unwrap(), self.port());
        let has_lock = Arc::new(AtomicBool::new(false));
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let server = TcpStream::connect(("127.0.0.1", port)).unwrap();
                let (mut from, mut to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
                thread::spawn(move || io::copy(&mut from, &mut to));
                let has_lock = Arc::clone(&has_lock);
                thread::spawn(move || pass_on(client, server, &has_lock));
            }
        });
        format!("redis://{own}")
    }

    /// Returns the raw reply to an inline command.
    pub fn query(&self, words: &str) -> String {
        self.ask(words)
    }

    /// Like `query`, but authenticates first.
    pub fn query_as(&self, password: &str, words: &str) -> String {
        self.ask(&format!("AUTH {password}\r\n{words}"))
    }

    fn ask(&self, words: &str) -> String {
        let answer = self.send_inline(words).unwrap();
        assert!(!answer.starts_with('-'), "{words}: {answer}");
        answer
    }

    pub fn keys(&self) -> Vec<String> {
        let answer = self.query("KEYS *");
        answer.lines().skip(1).filter(|line| !line.starts_with('$')).map(str::to_owned).collect()
    }
}

fn pass_on(mut client: TcpStream, mut server: TcpStream, has_lock: &AtomicBool) {
    let mut bytes = [0; 1 << 16];
    while let Ok(count @ 1..) = client.read(&mut bytes) {
        let request = &bytes[..count];
        if !has_lock.load(Ordering::Relaxed) && server.write_all(request).is_ok() {
            let sets_lock = request.windows(6).any(|part| part == b"\r\nNX\r\n");
            has_lock.fetch_or(sets_lock, Ordering::Relaxed);
        }
    }
}
