//! A TCP proxy that can reset connections, and delay or drop their data.
//!
//! Each connection has two threads that run `pump`, one per direction. The methods of `Proxy` set
//! flags, which these threads apply to each chunk that they read. A pattern is found only if it
//! lies within one chunk.

use crate::throttle::Throttle;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Relays bytes between its clients and one server, and injects faults on demand.
pub struct Proxy {
    port: u16,
    shared: Arc<Shared>,
}

struct Shared {
    server: Mutex<SocketAddr>,
    stopped: AtomicBool,
    black_hole: AtomicBool,
    drop_replies: AtomicBool,
    rejecting: AtomicBool,
    delay_ms: AtomicU64,
    throttle: Throttle,
    /// The bytes that identify the request whose reply is to be lost.
    lose_reply_to: Mutex<Option<Vec<u8>>>,
    /// The bytes that identify a request, and the reply that each of its commands gets.
    fake_reply: Mutex<Option<(Vec<u8>, String)>>,
    /// The bytes in front of which a request is split.
    split_before: Mutex<Option<Vec<u8>>>,
    /// True while the rest of the split request is held back.
    hold_rest: AtomicBool,
    connections: Mutex<Vec<(TcpStream, TcpStream, Arc<ConnState>)>>,
    round_trips: AtomicU64,
    /// True if the last bytes came from a client. A change to true counts as a round trip.
    last_was_request: AtomicBool,
}

#[derive(Default)]
struct ConnState {
    /// True once the client has closed the connection.
    closed: AtomicBool,
    lose_reply: AtomicBool,
    black_hole: AtomicBool,
}

impl Proxy {
    /// Starts a proxy for the server on this port.
    pub fn for_port(server_port: u16) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let shared = Arc::new(Shared {
            server: Mutex::new(SocketAddr::from(([127, 0, 0, 1], server_port))),
            stopped: AtomicBool::new(false),
            black_hole: AtomicBool::new(false),
            drop_replies: AtomicBool::new(false),
            rejecting: AtomicBool::new(false),
            delay_ms: AtomicU64::new(0),
            throttle: Throttle::default(),
            lose_reply_to: Mutex::default(),
            fake_reply: Mutex::default(),
            split_before: Mutex::default(),
            hold_rest: AtomicBool::new(false),
            connections: Mutex::default(),
            round_trips: AtomicU64::new(0),
            last_was_request: AtomicBool::new(false),
        });
        let port = listener.local_addr().unwrap().port();
        listener.set_nonblocking(true).unwrap();
        let acceptor = shared.clone();
        thread::spawn(move || acceptor.accept(&listener));
        Proxy { port, shared }
    }

    /// The limit on the bytes that the server receives.
    pub fn throttle(&self) -> &Throttle {
        &self.shared.throttle
    }

    /// The port for clients.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The URL for tests that are not about a loss of data, which need no pause on a new server.
    pub fn url(&self) -> String {
        self.plain_url() + "?recovery=off"
    }

    /// The URL without options.
    pub fn plain_url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    /// Sends new connections to another server, as if a host name had changed its address.
    pub fn redirect_to(&self, server_port: u16) {
        self.shared.server.lock().unwrap().set_port(server_port);
    }

    /// Resets all current connections.
    pub fn reset_connections(&self) {
        self.shared.reset_connections();
    }

    /// Holds back all data while enabled, without closing any connection.
    pub fn black_hole(&self, enabled: bool) {
        self.shared.black_hole.store(enabled, Ordering::SeqCst);
    }

    /// Silently drops the traffic of all current connections, as load balancers do. New ones work.
    pub fn forget_connections(&self) {
        for (.., state) in self.shared.connections.lock().unwrap().iter() {
            state.black_hole.store(true, Ordering::SeqCst);
        }
    }

    /// Forwards requests but drops their replies. Disabling this resets all connections.
    pub fn lose_replies(&self, enabled: bool) {
        self.shared.drop_replies.store(enabled, Ordering::SeqCst);
        if !enabled {
            self.shared.reset_connections();
        }
    }

    /// The number of connections since the last reset.
    pub fn connection_count(&self) -> usize {
        self.shared.connections.lock().unwrap().len()
    }

    /// The number of connections that are open.
    pub fn open_connections(&self) -> usize {
        let all = self.shared.connections.lock().unwrap();
        all.iter()
            .filter(|(.., state)| !state.closed.load(Ordering::SeqCst))
            .count()
    }

    /// The number of round trips so far.
    pub fn round_trips(&self) -> u64 {
        self.shared.round_trips.load(Ordering::SeqCst)
    }

    /// Adds latency in each direction.
    pub fn set_delay(&self, delay: Duration) {
        self.shared
            .delay_ms
            .store(delay.as_millis().try_into().unwrap(), Ordering::SeqCst);
    }

    /// Closes new connections immediately while enabled.
    pub fn reject_connections(&self, enabled: bool) {
        self.shared.rejecting.store(enabled, Ordering::SeqCst);
    }

    /// Forwards the next request that contains `bytes`, and resets its connection before the reply.
    pub fn lose_reply_to(&self, bytes: &[u8]) {
        *self.shared.lose_reply_to.lock().unwrap() = Some(bytes.to_vec());
    }

    /// Replies to the next request that contains `bytes` without forwarding it, like a provider's
    /// proxy that cannot reach the server.
    pub fn fake_reply_to(&self, bytes: &[u8], reply: &str) {
        *self.shared.fake_reply.lock().unwrap() = Some((bytes.to_vec(), reply.to_owned()));
    }

    /// True once the reply of [`Proxy::fake_reply_to`] has been sent.
    pub fn has_faked_reply(&self) -> bool {
        self.shared.fake_reply.lock().unwrap().is_none()
    }

    /// Holds back the next request from `bytes` onwards, until [`Proxy::resume_request`].
    pub fn hold_back_from(&self, bytes: &[u8]) {
        self.shared.hold_rest.store(true, Ordering::SeqCst);
        *self.shared.split_before.lock().unwrap() = Some(bytes.to_vec());
    }

    /// True once a request has matched [`Proxy::hold_back_from`].
    pub fn has_held_back(&self) -> bool {
        self.shared.split_before.lock().unwrap().is_none()
    }

    /// Sends the rest of a request that was held back.
    pub fn resume_request(&self) {
        self.shared.hold_rest.store(false, Ordering::SeqCst);
    }

    /// True once a request has matched [`Proxy::lose_reply_to`].
    pub fn has_lost_reply(&self) -> bool {
        self.shared.lose_reply_to.lock().unwrap().is_none()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.stopped.store(true, Ordering::SeqCst);
        self.shared.reset_connections();
    }
}

impl Shared {
    fn accept(self: &Arc<Shared>, listener: &TcpListener) {
        while !self.stopped.load(Ordering::SeqCst) {
            match listener.accept() {
                Ok((client, _)) if !self.rejecting.load(Ordering::SeqCst) => self.relay(client),
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => thread::sleep(POLL_INTERVAL),
                Err(_) => return,
            }
        }
    }

    fn relay(self: &Arc<Shared>, client: TcpStream) {
        let Ok(server) = TcpStream::connect(*self.server.lock().unwrap()) else {
            return;
        };
        for socket in [&client, &server] {
            socket.set_nonblocking(false).unwrap();
            socket.set_nodelay(true).unwrap();
        }
        let state = Arc::new(ConnState::default());
        let sockets = || (client.try_clone().unwrap(), server.try_clone().unwrap());
        self.connections
            .lock()
            .unwrap()
            .push((sockets().0, sockets().1, state.clone()));
        if self.stopped.load(Ordering::SeqCst) {
            return self.reset_connections();
        }
        // A client accepted just before rejection was enabled would miss the reset that follows.
        if self.rejecting.load(Ordering::SeqCst) {
            state.closed.store(true, Ordering::SeqCst);
            return drop([&client, &server].map(|socket| socket.shutdown(Shutdown::Both)));
        }
        let (from_client, to_server) = sockets();
        let (to_client, from_server) = sockets();
        let upstream = self.clone();
        let downstream = self.clone();
        let state_copy = state.clone();
        thread::spawn(move || {
            upstream.pump(from_client, to_server, &state, true);
            state.closed.store(true, Ordering::SeqCst);
        });
        thread::spawn(move || downstream.pump(from_server, to_client, &state_copy, false));
    }

    /// Copies one direction of a connection, and applies the faults. `is_request` is true for the
    /// direction from the client to the server.
    fn pump(&self, mut from: TcpStream, mut to: TcpStream, state: &ConnState, is_request: bool) {
        let mut buffer = [0; 65536];
        loop {
            let read = match from.read(&mut buffer) {
                Ok(0) => break,
                Ok(read) => read,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(_) => break,
            };
            if !self.last_was_request.swap(is_request, Ordering::SeqCst) && is_request {
                self.round_trips.fetch_add(1, Ordering::SeqCst);
            }
            thread::sleep(Duration::from_millis(self.delay_ms.load(Ordering::SeqCst)));
            let is_silent = || {
                self.black_hole.load(Ordering::SeqCst) || state.black_hole.load(Ordering::SeqCst)
            };
            while is_silent() && !self.stopped.load(Ordering::SeqCst) {
                thread::sleep(POLL_INTERVAL);
            }
            if is_request && self.send_fake_reply(&buffer[..read], &mut from) {
                continue;
            }
            if is_request && take_match(&self.lose_reply_to, &buffer[..read]).is_some() {
                state.lose_reply.store(true, Ordering::SeqCst);
            }
            if !is_request && state.lose_reply.load(Ordering::SeqCst) {
                break;
            }
            if !is_request && self.drop_replies.load(Ordering::SeqCst) {
                continue;
            }
            let mut rest = &buffer[..read];
            if is_request && let Some(offset) = take_match(&self.split_before, rest) {
                let _ = to.write_all(&rest[..offset]);
                rest = &rest[offset..];
                while self.hold_rest.load(Ordering::SeqCst) && !self.stopped.load(Ordering::SeqCst)
                {
                    thread::sleep(POLL_INTERVAL);
                }
            }
            let written = if is_request {
                self.throttle.write(&mut to, rest)
            } else {
                to.write_all(rest)
            };
            if written.is_err() {
                break;
            }
        }
        // The first thread to exit closes both directions, so these calls fail in the second.
        let _ = from.shutdown(Shutdown::Both);
        let _ = to.shutdown(Shutdown::Both);
    }

    /// Returns true if the request matched, and must not be forwarded.
    fn send_fake_reply(&self, request: &[u8], client: &mut TcpStream) -> bool {
        let mut fake_reply = self.fake_reply.lock().unwrap();
        let is_match = |(bytes, _): &mut (Vec<u8>, String)| {
            request.windows(bytes.len()).any(|window| window == bytes)
        };
        let Some((_, reply)) = fake_reply.take_if(is_match) else {
            return false;
        };
        // Each command is a RESP array, and none of our arguments starts like one.
        let commands = request
            .split(|byte| *byte == b'\n')
            .filter(|line| line.starts_with(b"*"));
        let replies = format!("{reply}\r\n").repeat(commands.count());
        let _ = client.write_all(replies.as_bytes());
        true
    }

    fn reset_connections(&self) {
        for (client, server, _) in self.connections.lock().unwrap().drain(..) {
            let _ = client.shutdown(Shutdown::Both);
            let _ = server.shutdown(Shutdown::Both);
        }
    }
}

/// Returns the offset of the pattern in `request`, and clears the pattern if it is found.
fn take_match(pattern: &Mutex<Option<Vec<u8>>>, request: &[u8]) -> Option<usize> {
    let mut pattern = pattern.lock().unwrap();
    let offset = pattern.as_ref().and_then(|bytes| {
        request
            .windows(bytes.len())
            .position(|window| window == bytes)
    })?;
    *pattern = None;
    Some(offset)
}
