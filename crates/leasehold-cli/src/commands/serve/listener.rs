//! Limits the number of connections and their time, so that no client keeps others out.

use crate::os::service::file_limit;
use axum::extract::connect_info::Connected;
use axum::serve::{IncomingStream, Listener};
use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio::time::{Instant, Sleep, sleep};

/// The number of open connections, if the process may have twice as many files.
const ROOM: u64 = 256;

/// How long a request and its answer may take together, and how long a connection may be idle. An
/// inspection takes less, and Prometheus does not wait as long.
const PATIENCE: Duration = Duration::from_secs(15);

/// Accepts connections. Limits their number and their time.
pub struct LimitedListener {
    listener: TcpListener,
    room: usize,
    /// The open connections, the oldest first. Dropping an entry closes its connection.
    inside: VecDeque<oneshot::Sender<()>>,
}

impl LimitedListener {
    /// Accepts the connections of a listener.
    pub fn new(listener: TcpListener) -> LimitedListener {
        let files = file_limit().unwrap_or(u64::MAX);
        let room = (files / 2).clamp(1, ROOM) as usize;
        LimitedListener { listener, room, inside: VecDeque::new() }
    }
}

impl Listener for LimitedListener {
    type Io = LimitedConnection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (LimitedConnection, SocketAddr) {
        let (stream, address) = Listener::accept(&mut self.listener).await;
        self.inside.retain(|visitor| !visitor.is_closed());
        if self.inside.len() >= self.room {
            // The oldest connection had the most time. If new ones had to wait instead, clients
            // that never end would keep all others out.
            self.inside.pop_front();
        }
        let (stays, is_out) = oneshot::channel();
        self.inside.push_back(stays);
        let (end, peer) = (Box::pin(sleep(PATIENCE)), Peer::new(address));
        (
            LimitedConnection { stream, end, is_out, is_over: false, was_answered: false, peer },
            address,
        )
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// The client of a connection.
#[derive(Clone, Debug)]
pub struct Peer {
    /// Its address.
    pub address: SocketAddr,
    /// True if the connection has no timeout.
    is_endless: Arc<AtomicBool>,
}

impl Peer {
    /// A client whose connection has a timeout.
    pub fn new(address: SocketAddr) -> Peer {
        Peer { address, is_endless: Arc::default() }
    }

    /// Ends the timeout of the connection, for an answer that goes on and on.
    pub fn lift_limit(&self) {
        self.is_endless.store(true, Ordering::Relaxed);
    }
}

impl Connected<IncomingStream<'_, LimitedListener>> for Peer {
    fn connect_info(stream: IncomingStream<'_, LimitedListener>) -> Peer {
        stream.io().peer.clone()
    }
}

/// A connection that ends after a timeout, even if its client does not close it.
pub struct LimitedConnection {
    stream: TcpStream,
    end: Pin<Box<Sleep>>,
    /// True if the next bytes begin another request.
    was_answered: bool,
    /// Ends when another connection needs the place.
    is_out: oneshot::Receiver<()>,
    is_over: bool,
    peer: Peer,
}

impl LimitedConnection {
    /// Returns an error once the time is over. Until then, the task is woken at that time.
    fn in_time(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.peer.is_endless.load(Ordering::Relaxed) {
            self.end.as_mut().reset(Instant::now() + PATIENCE);
        }
        // A future that has completed must not be polled again.
        self.is_over = self.is_over
            || self.end.as_mut().poll(cx).is_ready()
            || Pin::new(&mut self.is_out).poll(cx).is_ready();
        if self.is_over { Err(ErrorKind::TimedOut.into()) } else { Ok(()) }
    }
}

impl AsyncRead for LimitedConnection {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buffer.filled().len();
        let read = Pin::new(&mut this.stream).poll_read(cx, buffer);
        // Only the first bytes of a request extend its time. A client that sends the rest slowly
        // gains nothing.
        if read.is_ready()
            && buffer.filled().len() > before
            && std::mem::take(&mut this.was_answered)
        {
            this.end.as_mut().reset(Instant::now() + PATIENCE);
        }
        this.in_time(cx)?;
        read
    }
}

impl AsyncWrite for LimitedConnection {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        this.in_time(cx)?;
        this.was_answered = true;
        Pin::new(&mut this.stream).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.in_time(cx)?;
        Pin::new(&mut this.stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}
