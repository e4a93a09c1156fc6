//! One session on a ZooKeeper server: requests with in-order replies, and watch events.

use super::messages::{Message, Reader, Stat, code, opcode};
use crate::engine::changes::{NextChange, Subscribers};
use crate::error::{Error, ErrorCause};
use crate::runtime::{Runtime, Unpoisoned};
use futures_util::future::select;
use std::collections::VecDeque;
use std::io;
use std::pin::pin;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::sync::{Notify, mpsc, oneshot};

const SESSION_TIMEOUT: Duration = Duration::from_secs(10);

/// Each message has an *XID*, which is the number of its request. These mark the other messages.
const WATCH_EVENT_XID: i32 = -1;
const PING_XID: i32 = -2;

const MAX_MESSAGE_SIZE: usize = 64 << 20;

/// How much memory is allocated ahead of the bytes that have arrived.
const READ_CHUNK_SIZE: usize = 64 << 10;

/// Why a request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ZooKeeperError {
    /// The server rejected it with this code, and executed nothing.
    Rejected(i32),
    /// It may have been executed.
    ConnectionLost,
}

type RawReply = Result<Vec<u8>, ZooKeeperError>;

/// Sends requests. The session lasts as long as its I/O future.
#[derive(Clone, Debug)]
pub(super) struct Session {
    requests: mpsc::UnboundedSender<(i32, Message, oneshot::Sender<RawReply>)>,
    /// Keyed by path.
    subscribers: Arc<Subscribers>,
}

type Requests = mpsc::UnboundedReceiver<(i32, Message, oneshot::Sender<RawReply>)>;

struct SessionIo {
    /// Requests that await their reply, oldest first.
    pending: Mutex<VecDeque<oneshot::Sender<RawReply>>>,
    last_zxid: Arc<AtomicI64>,
    changed: Arc<Notify>,
    subscribers: Arc<Subscribers>,
    runtime: Runtime,
}

impl Drop for SessionIo {
    fn drop(&mut self) {
        // Watches end with their session.
        self.subscribers.notify_all();
    }
}

impl Session {
    /// Opens a session. The returned future drives its I/O until the connection is lost.
    /// `last_zxid` is the newest transaction that this client has seen on any connection: a server
    /// that lacks it rejects the session. `changed` is notified when a watched node has changed.
    pub(super) async fn open<S>(
        mut stream: S,
        last_zxid: Arc<AtomicI64>,
        changed: Arc<Notify>,
        runtime: Runtime,
    ) -> io::Result<(Session, impl Future<Output = ()> + Send)>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let timeout_ms = i32::try_from(SESSION_TIMEOUT.as_millis()).unwrap_or(i32::MAX);

        // The connect request: protocol version, last transaction seen, timeout, no session to
        // resume (ID 0 and a blank password), and no read-only mode.
        let hello = Message::default()
            .int(0)
            .long(last_zxid.load(Ordering::Relaxed))
            .int(timeout_ms)
            .long(0)
            .bytes([0; 16])
            .flag(false);
        write_message(&mut stream, &hello).await?;

        let reply = read_message(&mut stream).await?;
        let mut reader = Reader(&reply);
        let _protocol_version = reader.int();
        let timeout = Duration::from_millis(u64::try_from(reader.int()).unwrap_or(0).max(1));

        let (requests, queue) = mpsc::unbounded_channel();
        let subscribers = Arc::<Subscribers>::default();
        let session = Session {
            requests,
            subscribers: Arc::clone(&subscribers),
        };

        let work = async move {
            let (mut input, mut output) = split(stream);
            let session_io = SessionIo {
                pending: Mutex::default(),
                last_zxid,
                changed,
                subscribers,
                runtime,
            };

            // An idle session pings after a third of the timeout that the server has granted. So a
            // server that is silent for two thirds of it is dead.
            let receiving = session_io.receive(&mut input, timeout * 2 / 3);
            select(
                pin!(receiving),
                pin!(session_io.transmit(&mut output, queue, timeout / 3)),
            )
            .await;
        };

        Ok((session, work))
    }

    /// Queues the request immediately. The future only waits for the reply.
    pub(super) fn send(
        &self,
        op: i32,
        message: Message,
    ) -> impl Future<Output = RawReply> + Send + use<> {
        let (sender, reply) = oneshot::channel();
        // If the session is closed, the sender is dropped, which fails the future.
        let _ = self.requests.send((op, message, sender));
        async move { reply.await.unwrap_or(Err(ZooKeeperError::ConnectionLost)) }
    }

    /// Creates a node. `flags` is 0 for a persistent node, and 1 for an ephemeral one.
    pub(super) fn create(
        &self,
        path: &str,
        data: &str,
        acl: &Message,
        flags: i32,
    ) -> impl Future<Output = Result<Stat, ZooKeeperError>> + Send + use<> {
        let created = self.send(
            opcode::CREATE,
            Message::default()
                .bytes(path)
                .bytes(data)
                .append(acl)
                .int(flags),
        );

        async move {
            let reply = created.await?;
            let mut reader = Reader(&reply);
            let _path = reader.bytes();
            Ok(reader.stat())
        }
    }

    /// Reads a node. With `watch`, the server reports its next change.
    pub(super) fn read(
        &self,
        path: &str,
        watch: bool,
    ) -> impl Future<Output = Result<(String, Stat), ZooKeeperError>> + Send + use<> {
        let read = self.send(opcode::READ, Message::default().bytes(path).flag(watch));
        async move {
            let reply = read.await?;
            let mut reader = Reader(&reply);
            Ok((reader.text(), reader.stat()))
        }
    }

    /// Subscribes to the next change of a node, which need not exist yet.
    pub(super) async fn watch(&self, path: &str) -> Result<NextChange, ZooKeeperError> {
        let change = self.subscribers.subscribe(path);
        match self
            .send(opcode::EXISTS, Message::default().bytes(path).flag(true))
            .await
        {
            Ok(_) | Err(ZooKeeperError::Rejected(code::NO_NODE)) => Ok(change),
            Err(error) => Err(error),
        }
    }

    /// Replaces a node's data if it still has this version; -1 stands for any.
    pub(super) async fn write(
        &self,
        path: &str,
        data: &str,
        version: i32,
    ) -> Result<Stat, ZooKeeperError> {
        let reply = self
            .send(
                opcode::WRITE,
                Message::default().bytes(path).bytes(data).int(version),
            )
            .await?;
        Ok(Reader(&reply).stat())
    }

    /// Atomically replaces the data of several nodes, and returns the last one's `Stat`. An error
    /// includes the index of the rejected write.
    pub(super) fn write_all(
        &self,
        writes: &[(String, String, i32)],
    ) -> impl Future<Output = Result<Stat, (usize, ZooKeeperError)>> + Send + use<> {
        // Each operation has a header: its opcode, whether it ends the list, and an error code (-1
        // in a request). A header with the opcode -1 and the flag set ends the list.
        let mut message = Message::default();
        for (path, data, version) in writes {
            message = message
                .int(opcode::WRITE)
                .flag(false)
                .int(-1)
                .bytes(path)
                .bytes(data)
                .int(*version);
        }
        let written = self.send(opcode::MULTI, message.int(-1).flag(true).int(-1));
        let count = writes.len();

        async move {
            let reply = written.await.map_err(|error| (0, error))?;
            let mut reader = Reader(&reply);
            let mut last = Err((0, ZooKeeperError::ConnectionLost));

            for index in 0..count {
                let op = reader.int();
                let _is_last = reader.flag();
                let _error = reader.int();
                if op == opcode::WRITE {
                    last = Ok(reader.stat());
                    continue;
                }

                // Writes before the rejected one have the code 0.
                let code = reader.int();
                if code != 0 {
                    return Err((index, ZooKeeperError::Rejected(code)));
                }
            }

            last
        }
    }
}

impl SessionIo {
    /// Writes requests as they arrive, and a ping after each `interval` without one.
    async fn transmit(
        &self,
        output: &mut (impl AsyncWrite + Unpin),
        mut requests: Requests,
        interval: Duration,
    ) {
        let mut xid = 0;
        loop {
            let written = match self
                .runtime
                .timeout_at(self.runtime.now() + interval, requests.recv())
                .await
            {
                Some(Some((op, message, reply))) => {
                    self.pending.locked().push_back(reply);
                    xid = (xid + 1) & i32::MAX;
                    write_message(
                        output,
                        &Message::default().int(xid).int(op).append(&message),
                    )
                    .await
                }
                Some(None) => return,
                None => {
                    write_message(output, &Message::default().int(PING_XID).int(opcode::PING)).await
                }
            };

            if written.is_err() {
                return;
            }
        }
    }

    /// Dispatches incoming messages until none arrives within `timeout`.
    async fn receive(&self, input: &mut (impl AsyncRead + Unpin), timeout: Duration) {
        while let Some(Ok(message)) = self
            .runtime
            .timeout_at(self.runtime.now() + timeout, read_message(input))
            .await
        {
            let mut reader = Reader(&message);
            let xid = reader.int();
            let zxid = reader.long();
            let error = reader.int();

            match xid {
                WATCH_EVENT_XID => {
                    let _kind = reader.int();
                    let _state = reader.int();
                    let path = reader.text();
                    // A watch without a subscriber was set by `read`, and its event goes to
                    // `changed`.
                    if !self.subscribers.notify(&path) {
                        self.changed.notify_one();
                    }
                }
                PING_XID => {}
                _ => {
                    self.last_zxid.fetch_max(zxid, Ordering::Relaxed);
                    let reply = if error == 0 {
                        Ok(reader.0.to_vec())
                    } else {
                        Err(ZooKeeperError::Rejected(error))
                    };

                    // The server replies in the order of the requests, so the XID need not be
                    // compared.
                    if let Some(request) = self.pending.locked().pop_front() {
                        // The request may have been cancelled.
                        let _ = request.send(reply);
                    }
                }
            }
        }
    }
}

async fn write_message(
    output: &mut (impl AsyncWrite + Unpin),
    message: &Message,
) -> io::Result<()> {
    output
        .write_all(&Message::default().bytes(&message.0).0)
        .await
}

pub(super) async fn read_message(input: &mut (impl AsyncRead + Unpin)) -> io::Result<Vec<u8>> {
    let length = usize::try_from(input.read_i32().await?).unwrap_or(usize::MAX);
    if length > MAX_MESSAGE_SIZE {
        return Err(io::ErrorKind::InvalidData.into());
    }

    let mut message = Vec::new();
    while message.len() < length {
        // Grow only as bytes arrive: a server that is not ZooKeeper may send any length.
        let start = message.len();
        message.resize(length.min(start + READ_CHUNK_SIZE), 0);
        input.read_exact(&mut message[start..]).await?;
    }

    Ok(message)
}

pub(super) fn to_error(failure: ZooKeeperError) -> Error {
    match failure {
        ZooKeeperError::ConnectionLost => Error::unavailable("the connection was lost")
            .with_cause(ErrorCause::Disconnected)
            .with_unknown_outcome(),
        ZooKeeperError::Rejected(code::NO_AUTH) => Error::permission(
            "the user lacks the permissions cdrw on the node leasehold, or its password is wrong",
        ),
        ZooKeeperError::Rejected(code::AUTH_FAILED) => {
            Error::permission("the server refuses this user or password")
        }
        ZooKeeperError::Rejected(code::LOGIN_REQUIRED) => Error::permission(
            "the server requires a login: put a digest user and password into the URL, since SASL is not supported",
        ),
        ZooKeeperError::Rejected(code::QUOTA) => {
            Error::unavailable("the quota of the node leasehold is used up")
        }
        ZooKeeperError::Rejected(code::THROTTLED) => {
            Error::unavailable("the server has too many requests")
        }
        ZooKeeperError::Rejected(code::NO_NODE | code::BAD_VERSION | code::NODE_EXISTS) => {
            Error::unavailable("another client changed the node leasehold")
        }
        ZooKeeperError::Rejected(code) => {
            Error::unavailable(format!("the server returned error {code}")).with_unknown_outcome()
        }
    }
}
