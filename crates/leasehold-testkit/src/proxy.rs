//! A TCP proxy that can reset connections, and delay or drop their data.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

const GLANCE: Duration = Duration::from_millis(5);

/// Relays bytes between its clients and one server, and injects faults on demand.
pub struct Proxy {
    port: u16,
    shared: Arc<Shared>,
}

struct Shared {
    server: Mutex<SocketAddr>,
    over: AtomicBool,
    hole: AtomicBool,
    mute: AtomicBool,
    closed: AtomicBool,
    delay_ms: AtomicU64,
    /// The bytes that identify the request whose reply is to be lost.
    lose: Mutex<Option<Vec<u8>>>,
    /// The bytes that identify a request, and the reply that each of its commands gets.
    answer: Mutex<Option<(Vec<u8>, String)>>,
    /// The bytes in front of which a request is split.
    split: Mutex<Option<Vec<u8>>>,
    /// True while the rest of the split request is held back.
    halt: AtomicBool,
    connections: Mutex<Vec<(TcpStream, TcpStream, Arc<Flow>)>>,
    trips: AtomicU64,
    /// True if the last bytes came from a client. A change to true counts as a round trip.
    asking: AtomicBool,
}

#[derive(Default)]
struct Flow {
    /// True once the client has closed the connection.
    closed: AtomicBool,
    mute: AtomicBool,
    forgotten: AtomicBool,
}

impl Proxy {
    /// Starts a proxy for the server on this port.
    pub fn to(server_port: u16) -> Proxy {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let shared = Arc::new(Shared {
            server: Mutex::new(SocketAddr::from(([127, 0, 0, 1], server_port))),
            over: AtomicBool::new(false),
            hole: AtomicBool::new(false),
            mute: AtomicBool::new(false),
            closed: AtomicBool::new(false),
            delay_ms: AtomicU64::new(0),
            lose: Mutex::default(),
            answer: Mutex::default(),
            split: Mutex::default(),
            halt: AtomicBool::new(false),
            connections: Mutex::default(),
            trips: AtomicU64::new(0),
            asking: AtomicBool::new(false),
        });
        let port = listener.local_addr().unwrap().port();
        listener.set_nonblocking(true).unwrap();
        let accepting = shared.clone();
        thread::spawn(move || accepting.accept(&listener));
        Proxy { port, shared }
    }

    /// The port for clients.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The URL for Leasehold.
    pub fn url(&self) -> String {
        format!("redis://127.0.0.1:{}", self.port)
    }

    /// Sends new connections to another server, as if a host name had changed its address.
    pub fn lead_to(&self, server_port: u16) {
        self.shared.server.lock().unwrap().set_port(server_port);
    }

    /// Resets all current connections.
    pub fn cut(&self) {
        self.shared.cut();
    }

    /// Holds back all data while enabled, without closing any connection.
    pub fn black_hole(&self, yes: bool) {
        self.shared.hole.store(yes, Ordering::SeqCst);
    }

    /// Silently drops the traffic of all current connections, as load balancers do. New ones work.
    pub fn forget_connections(&self) {
        for (.., flow) in self.shared.connections.lock().unwrap().iter() {
            flow.forgotten.store(true, Ordering::SeqCst);
        }
    }

    /// Forwards requests but drops their replies. Disabling this resets all connections.
    pub fn lose_replies(&self, yes: bool) {
        self.shared.mute.store(yes, Ordering::SeqCst);
        if !yes {
            self.shared.cut();
        }
    }

    /// The number of connections since the last reset.
    pub fn connections(&self) -> usize {
        self.shared.connections.lock().unwrap().len()
    }

    /// The number of connections that are open.
    pub fn open_connections(&self) -> usize {
        let all = self.shared.connections.lock().unwrap();
        all.iter().filter(|(.., flow)| !flow.closed.load(Ordering::SeqCst)).count()
    }

    /// The number of round trips so far.
    pub fn trips(&self) -> u64 {
        self.shared.trips.load(Ordering::SeqCst)
    }

    /// Adds latency in each direction.
    pub fn delay(&self, time: Duration) {
        self.shared.delay_ms.store(time.as_millis().try_into().unwrap(), Ordering::SeqCst);
    }

    /// Closes new connections immediately while enabled.
    pub fn refuse(&self, yes: bool) {
        self.shared.closed.store(yes, Ordering::SeqCst);
    }

    /// Forwards the next request that contains `bytes`, and resets its connection before the reply.
    pub fn lose_answer_to(&self, bytes: &[u8]) {
        *self.shared.lose.lock().unwrap() = Some(bytes.to_vec());
    }

    /// Replies to the next request that contains `bytes` without forwarding it, like a provider's
    /// proxy that cannot reach the server.
    pub fn answer_instead(&self, bytes: &[u8], reply: &str) {
        *self.shared.answer.lock().unwrap() = Some((bytes.to_vec(), reply.to_owned()));
    }

    /// True once the reply of [`Proxy::fake_reply_to`] has been sent.
    pub fn has_answered(&self) -> bool {
        self.shared.answer.lock().unwrap().is_none()
    }

    /// Holds back the next request from `bytes` onwards, until [`Proxy::resume_request`].
    pub fn hold_back_from(&self, bytes: &[u8]) {
        self.shared.halt.store(true, Ordering::SeqCst);
        *self.shared.split.lock().unwrap() = Some(bytes.to_vec());
    }

    /// Sends the rest of a request that was held back.
    pub fn let_go(&self) {
        self.shared.halt.store(false, Ordering::SeqCst);
    }

    /// True once a request has matched [`Proxy::lose_reply_to`].
    pub fn has_lost_it(&self) -> bool {
        self.shared.lose.lock().unwrap().is_none()
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.shared.over.store(true, Ordering::SeqCst);
        self.shared.cut();
    }
}

impl Shared {
    fn accept(self: &Arc<Shared>, listener: &TcpListener) {
        while !self.over.load(Ordering::SeqCst) {
            match listener.accept() {
                Ok((client, _)) if !self.closed.load(Ordering::SeqCst) => self.join(client),
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => thread::sleep(GLANCE),
                Err(_) => return,
            }
        }
    }

    fn join(self: &Arc<Shared>, client: TcpStream) {
        let Ok(server) = TcpStream::connect(*self.server.lock().unwrap()) else { return };
        for socket in [&client, &server] {
            socket.set_nonblocking(false).unwrap();
            socket.set_nodelay(true).unwrap();
        }
        let flow = Arc::new(Flow::default());
        let ends = || (client.try_clone().unwrap(), server.try_clone().unwrap());
        self.connections.lock().unwrap().push((ends().0, ends().1, flow.clone()));
        if self.over.load(Ordering::SeqCst) {
            return self.cut();
        }
        // A client accepted just before rejection was enabled would miss the reset that follows.
        if self.closed.load(Ordering::SeqCst) {
            flow.closed.store(true, Ordering::SeqCst);
            return drop([&client, &server].map(|socket| socket.shutdown(Shutdown::Both)));
        }
        let ((from_client, to_server), (to_client, from_server)) = (ends(), ends());
        let (there, back, flow_back) = (self.clone(), self.clone(), flow.clone());
        thread::spawn(move || {
            there.pump(from_client, to_server, &flow, true);
            flow.closed.store(true, Ordering::SeqCst);
        });
        thread::spawn(move || back.pump(from_server, to_client, &flow_back, false));
    }

    fn pump(&self, mut from: TcpStream, mut to: TcpStream, flow: &Flow, request: bool) {
        let mut buffer = [0; 65536];
        loop {
            let read = match from.read(&mut buffer) {
                Ok(0) => break,
                Ok(read) => read,
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(_) => break,
            };
            if !self.asking.swap(request, Ordering::SeqCst) && request {
                self.trips.fetch_add(1, Ordering::SeqCst);
            }
            thread::sleep(Duration::from_millis(self.delay_ms.load(Ordering::SeqCst)));
            let is_silent =
                || self.hole.load(Ordering::SeqCst) || flow.forgotten.load(Ordering::SeqCst);
            while is_silent() && !self.over.load(Ordering::SeqCst) {
                thread::sleep(GLANCE);
            }
            if request && self.answers(&buffer[..read], &mut from) {
                continue;
            }
            if request && find(&self.lose, &buffer[..read]).is_some() {
                flow.mute.store(true, Ordering::SeqCst);
            }
            if !request && flow.mute.load(Ordering::SeqCst) {
                break;
            }
            if !request && self.mute.load(Ordering::SeqCst) {
                continue;
            }
            let mut rest = &buffer[..read];
            if request && let Some(at) = find(&self.split, rest) {
                let _ = to.write_all(&rest[..at]);
                rest = &rest[at..];
                while self.halt.load(Ordering::SeqCst) && !self.over.load(Ordering::SeqCst) {
                    thread::sleep(GLANCE);
                }
            }
            if to.write_all(rest).is_err() {
                break;
            }
        }
        // The first thread to exit closes both directions, so these calls fail in the second.
        let _ = from.shutdown(Shutdown::Both);
        let _ = to.shutdown(Shutdown::Both);
    }

    /// Returns true if the request matched, and must not be forwarded.
    fn answers(&self, request: &[u8], client: &mut TcpStream) -> bool {
        let mut answer = self.answer.lock().unwrap();
        let is_wanted = |(bytes, _): &mut (Vec<u8>, String)| {
            request.windows(bytes.len()).any(|window| window == bytes)
        };
        let Some((_, reply)) = answer.take_if(is_wanted) else { return false };
        // Each command is a RESP array, and none of our arguments starts like one.
        let commands = request.split(|byte| *byte == b'\n').filter(|line| line.starts_with(b"*"));
        let replies = format!("{reply}\r\n").repeat(commands.count());
        let _ = client.write_all(replies.as_bytes());
        true
    }

    fn cut(&self) {
        for (client, server, _) in self.connections.lock().unwrap().drain(..) {
            let _ = client.shutdown(Shutdown::Both);
            let _ = server.shutdown(Shutdown::Both);
        }
    }
}

/// Returns the offset of the pattern in `request`, and clears the pattern if it is found.
fn find(wanted: &Mutex<Option<Vec<u8>>>, request: &[u8]) -> Option<usize> {
    let mut wanted = wanted.lock().unwrap();
    let at = wanted
        .as_ref()
        .and_then(|bytes| request.windows(bytes.len()).position(|window| window == bytes))?;
    *wanted = None;
    Some(at)
}
