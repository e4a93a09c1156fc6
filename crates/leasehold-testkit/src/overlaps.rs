//! A proxy for PostgreSQL's protocol, which counts the statements that overlap on a connection.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

/// The end of each reply comes this long after the rest, so that a hasty client overtakes it.
const REPLY_END_DELAY: Duration = Duration::from_millis(3);

/// Relays connections without TLS. It accepts them until the process ends.
pub struct OverlapCounter {
    port: u16,
    overlaps: Arc<AtomicUsize>,
}

impl OverlapCounter {
    /// Starts a proxy for the server or pooler on this port.
    pub fn for_port(server_port: u16) -> OverlapCounter {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let overlaps = Arc::new(AtomicUsize::new(0));

        let counter = Arc::clone(&overlaps);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                if let Ok(server) = TcpStream::connect(("127.0.0.1", server_port)) {
                    relay(client, server, Arc::clone(&counter));
                }
            }
        });
        OverlapCounter { port, overlaps }
    }

    /// The port for clients.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// How many statements were sent before the previous reply on their connection had ended.
    pub fn overlaps(&self) -> usize {
        self.overlaps.load(Ordering::SeqCst)
    }
}

fn relay(client: TcpStream, server: TcpStream, overlaps: Arc<AtomicUsize>) {
    client.set_nodelay(true).unwrap();
    server.set_nodelay(true).unwrap();
    let streams = Arc::new((client, server));

    // The login ends with a reply too.
    let unanswered = Arc::new(AtomicUsize::new(1));

    thread::spawn({
        let streams = Arc::clone(&streams);
        let unanswered = Arc::clone(&unanswered);
        move || {
            let (client, server) = &*streams;
            let _ = relay_requests(client, server, &unanswered, &overlaps);
            let _ = server.shutdown(Shutdown::Both);
        }
    });
    thread::spawn(move || {
        let (client, server) = &*streams;
        let _ = relay_replies(server, client, &unanswered);
        let _ = client.shutdown(Shutdown::Both);
    });
}

fn relay_requests(
    client: &TcpStream,
    mut server: &TcpStream,
    unanswered: &AtomicUsize,
    overlaps: &AtomicUsize,
) -> io::Result<()> {
    // Only the first message has no type.
    server.write_all(&read_message(client, 0)?)?;

    loop {
        let message = read_message(client, 1)?;
        let ends_request = matches!(message[0], b'S' | b'Q');
        if ends_request && unanswered.fetch_add(1, Ordering::SeqCst) > 0 {
            overlaps.fetch_add(1, Ordering::SeqCst);
        }
        server.write_all(&message)?;
    }
}

fn relay_replies(
    server: &TcpStream,
    mut client: &TcpStream,
    unanswered: &AtomicUsize,
) -> io::Result<()> {
    loop {
        let message = read_message(server, 1)?;
        let ends_reply = message[0] == b'Z';
        if ends_reply {
            thread::sleep(REPLY_END_DELAY);
            unanswered.fetch_sub(1, Ordering::SeqCst);
        }
        client.write_all(&message)?;
    }
}

/// Reads a type of `type_size` bytes, a length that includes its own four bytes, and a body.
fn read_message(mut stream: &TcpStream, type_size: usize) -> io::Result<Vec<u8>> {
    let mut message = vec![0; type_size + 4];
    stream.read_exact(&mut message)?;

    let length = u32::from_be_bytes(message[type_size..].try_into().unwrap());
    message.resize(type_size + length as usize, 0);
    stream.read_exact(&mut message[type_size + 4..])?;
    Ok(message)
}
