//! A redis-server for one test, with requests in plain text.

use super::{Place, Running, until};
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

/// A redis-server that is killed when this is dropped.
pub struct Server {
    process: Running,
    port: u16,
    options: Vec<String>,
}

impl Server {
    /// Starts a server with its files in `place`, and with more options as on its command line.
    pub fn start(place: &Place, options: &[&str]) -> Server {
        // Another process may take the free port before the server does.
        for _ in 0..5 {
            let port = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
            let options: Vec<String> = options.iter().map(|option| (*option).to_owned()).collect();
            let mut server = Server { process: spawn(place, port, &options), port, options };
            if server.is_up() {
                return server;
            }
        }
        panic!("server did not start: redis-server: {}", place.read("server.out"));
    }

    /// Starts the server again on its port, with its data on disk.
    pub fn restart(&mut self, place: &Place) {
        self.process = spawn(place, self.port, &self.options);
        assert!(
            self.is_up(),
            "server did not start: redis-server, again: {}",
            place.read("server.out")
        );
    }

    /// Kills the server, as a crash would.
    pub fn kill(&mut self) {
        self.process.signal("KILL");
        self.process.end();
    }

    pub fn signal(&self, signal: &str) {
        self.process.signal(signal);
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    /// Returns a URL of this server that falls silent once a request through it has set a lock.
    pub fn url_that_falls_silent(&self) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let (own, port) = (listener.local_addr().unwrap(), self.port);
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

    /// Returns the raw answer to one command of plain words.
    pub fn query(&self, words: &str) -> String {
        self.ask(words)
    }

    /// Does the same on a server with a password.
    pub fn query_as(&self, password: &str, words: &str) -> String {
        self.ask(&format!("AUTH {password}\r\n{words}"))
    }

    fn ask(&self, words: &str) -> String {
        let mut socket = TcpStream::connect(("127.0.0.1", self.port)).unwrap();
        socket.write_all(format!("{words}\r\nQUIT\r\n").as_bytes()).unwrap();
        let mut answer = String::new();
        socket.read_to_string(&mut answer).unwrap();
        let answer = answer.strip_suffix("+OK\r\n").unwrap_or(&answer).to_owned();
        assert!(!answer.starts_with('-'), "{words}: {answer}");
        answer
    }

    /// Returns all keys.
    pub fn keys(&self) -> Vec<String> {
        let answer = self.query("KEYS *");
        answer.lines().skip(1).filter(|line| !line.starts_with('$')).map(str::to_owned).collect()
    }

    fn is_up(&mut self) -> bool {
        until("the server", || match self.process.0.try_wait().unwrap() {
            Some(_) => Some(false),
            None => self.answers().then_some(true),
        })
    }

    /// Returns true if the answer comes from this process, not from another one that took the port
    /// first.
    fn answers(&self) -> bool {
        let Ok(mut socket) = TcpStream::connect(("127.0.0.1", self.port)) else { return false };
        let mut answer = String::new();
        let asked = socket
            .write_all(b"INFO server\r\nQUIT\r\n")
            .and_then(|()| socket.read_to_string(&mut answer));
        // A server that requires a password is up as well.
        asked.is_ok()
            && (answer.starts_with("-NOAUTH")
                || answer.contains(&format!("process_id:{}\r\n", self.process.pid())))
    }
}

/// Passes requests on until one of them sets a lock.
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

fn spawn(place: &Place, port: u16, options: &[String]) -> Running {
    let mut server = Command::new("redis-server");
    server
        .args(["--port", &port.to_string(), "--bind", "127.0.0.1", "--save", "", "--dir"])
        .arg(place.path(""))
        .args(options);
    place.start_command("server", server)
}
