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

const MAX_CONNECTIONS: u64 = 256;

/// Bounds a request with its response, and the idle time of a connection. Longer than both an
/// inspection and the scrape timeout of Prometheus.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

/// A listener that limits the number of connections and gives each a timeout.
pub struct LimitedListener {
    listener: TcpListener,
    capacity: usize,
    /// The open connections, the oldest first. Dropping an entry closes its connection.
    connections: VecDeque<oneshot::Sender<()>>,
}

impl LimitedListener {
    /// Wraps a listener. Its connections use at most half of the process's file limit.
    pub fn new(listener: TcpListener) -> LimitedListener {
        let max_files = file_limit().unwrap_or(u64::MAX);
        let capacity = (max_files / 2).clamp(1, MAX_CONNECTIONS) as usize;
        LimitedListener {
            listener,
            capacity,
            connections: VecDeque::new(),
        }
    }
}

impl Listener for LimitedListener {
    type Io = LimitedConnection;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (LimitedConnection, SocketAddr) {
        let (stream, address) = Listener::accept(&mut self.listener).await;

        self.connections.retain(|sender| !sender.is_closed());
        if self.connections.len() >= self.capacity {
            // Evict the oldest. If new connections waited instead, stalled ones could block them
            // all.
            self.connections.pop_front();
        }

        let (sender, evicted) = oneshot::channel();
        self.connections.push_back(sender);
        let timer = Box::pin(sleep(REQUEST_TIMEOUT));
        let peer = Peer::new(address);
        (
            LimitedConnection {
                stream,
                timer,
                evicted,
                is_closed: false,
                responded: false,
                peer,
            },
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
    is_unlimited: Arc<AtomicBool>,
}

impl Peer {
    /// A client whose connection has a timeout.
    pub fn new(address: SocketAddr) -> Peer {
        Peer {
            address,
            is_unlimited: Arc::default(),
        }
    }

    /// Disables the timeout of the connection, for a streamed or slow response.
    pub fn disable_timeout(&self) {
        self.is_unlimited.store(true, Ordering::Relaxed);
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
    timer: Pin<Box<Sleep>>,
    /// True if a response was written, so the next bytes begin a new request.
    responded: bool,
    /// Completes when the listener evicts this connection to make room for another.
    evicted: oneshot::Receiver<()>,
    is_closed: bool,
    peer: Peer,
}

impl LimitedConnection {
    /// Fails after the timeout or an eviction. Otherwise registers the task to be woken by either.
    fn check_timeout(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        if self.peer.is_unlimited.load(Ordering::Relaxed) {
            self.timer.as_mut().reset(Instant::now() + REQUEST_TIMEOUT);
        }

        // A future that has completed must not be polled again.
        self.is_closed = self.is_closed
            || self.timer.as_mut().poll(cx).is_ready()
            || Pin::new(&mut self.evicted).poll(cx).is_ready();
        if self.is_closed {
            Err(ErrorKind::TimedOut.into())
        } else {
            Ok(())
        }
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
        if read.is_ready() && buffer.filled().len() > before && std::mem::take(&mut this.responded)
        {
            this.timer.as_mut().reset(Instant::now() + REQUEST_TIMEOUT);
        }

        this.check_timeout(cx)?;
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
        this.check_timeout(cx)?;
        this.responded = true;
        Pin::new(&mut this.stream).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.check_timeout(cx)?;
        Pin::new(&mut this.stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}
