//! Limits the number and the duration of connections, so that no client can starve others.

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

const ROOM: u64 = 256;

/// Bounds a request with its response, and the idle time of a connection. Longer than both an
/// inspection and the scrape timeout of Prometheus.
const PATIENCE: Duration = Duration::from_secs(15);

/// A listener that limits the number of connections and gives each a timeout.
pub struct LimitedListener {
    listener: TcpListener,
    room: usize,
    /// The open connections, the oldest first. Dropping an entry closes its connection.
    inside: VecDeque<oneshot::Sender<()>>,
}

impl LimitedListener {
    /// Wraps a listener. Its connections use at most half of the process's file limit.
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
            // Evict the oldest. If new connections waited instead, stalled ones could block them
            // all.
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
    is_endless: Arc<AtomicBool>,
}

impl Peer {
    /// A client whose connection has a timeout.
    pub fn new(address: SocketAddr) -> Peer {
        Peer { address, is_endless: Arc::default() }
    }

    /// Disables the timeout of the connection, for a streamed or slow response.
    pub fn lift_limit(&self) {
        self.is_endless.store(true, Ordering::Relaxed);
    }
}

impl Connected<IncomingStream<'_, LimitedListener>> for Peer {
    fn connect_info(stream: IncomingStream<'_, LimitedListener>) -> Peer {
        stream.io().peer.clone()
    }
}

/// A connection that is closed after a timeout, even if its client keeps it open.
pub struct LimitedConnection {
    stream: TcpStream,
    end: Pin<Box<Sleep>>,
    /// True if a response was written, so the next bytes begin a new request.
    was_answered: bool,
    /// Completes when the listener evicts this connection to make room for another.
    is_out: oneshot::Receiver<()>,
    is_over: bool,
    peer: Peer,
}

impl LimitedConnection {
    /// Fails after the timeout or an eviction. Otherwise registers the task to be woken by either.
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
        // Only a request's first bytes reset the timer, so sending slowly does not extend it.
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
