//! One connection to a Redis server, shared by many tasks.
//!
//! `send` adds a request to a buffer and returns. The connection's task writes all buffered
//! requests at once, reads replies, and gives each reply to the oldest request that has none.
//!
//! A request's deadline is not a timer. Instead, a task in `node.rs` periodically calls
//! `is_stalled`, and closes a connection that has an overdue request and receives no data. That
//! fails all of its pending requests. On a connection that is only slow, replies are delivered
//! late.

use super::batch::{Batch, Delivery, FirstClaim, PlainRelease, PlainRenewal};
use super::counter_raises::CounterRaises;
use super::features::ServerFeatures;
use super::request_queue::{RequestQueue, Timing};
use super::round_trip::MinRoundTrip;
use super::socket::Socket;
use crate::engine::changes::{NextChange, Subscribers};
use crate::error::Error;
use crate::runtime::{Runtime, Unpoisoned};
use leasehold_core::Instant;
use leasehold_wire::Space;
use redis::{Cmd, Parser, PushInfo, PushKind, Value};
use std::collections::VecDeque;
use std::fmt;
use std::future::{Future, poll_fn};
use std::io::{self, ErrorKind, Read};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{Notify, oneshot};
use tokio_util::sync::CancellationToken;

/// How long reads may pause while a reply is overdue, if data has arrived since its request.
const MAX_READ_GAP: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoReply {
    NotSent,
    /// The connection closed first. The server may or may not have executed the request.
    Unknown,
}

/// One value for each command of the request. An error from Redis is a `Value::ServerError`.
pub(crate) type Values = Result<Vec<Value>, NoReply>;

/// Receives the reply to a request, exactly once.
pub(crate) type OnReply = Box<dyn FnOnce(Values) + Send>;

/// Receives what the server sends without a request, such as a message that announces a grant.
pub(crate) type OnPush = Arc<dyn Fn(PushInfo) + Send + Sync>;

/// Wakes the task that checks request deadlines.
#[derive(Debug)]
pub(crate) struct DeadlineWatch {
    pub(crate) runtime: Runtime,
    /// True while that task is checking deadlines.
    pub(crate) is_active: AtomicBool,
    pub(crate) wake: Notify,
}

impl DeadlineWatch {
    pub(crate) fn new(runtime: Runtime) -> Arc<DeadlineWatch> {
        Arc::new(DeadlineWatch {
            runtime,
            is_active: AtomicBool::new(false),
            wake: Notify::new(),
        })
    }

    fn start(&self) {
        if !self.is_active.load(Ordering::Relaxed) && !self.is_active.swap(true, Ordering::AcqRel) {
            self.wake.notify_one();
        }
    }
}

/// A connection. It lasts until either side closes it, or it is dropped.
pub(crate) struct Connection(Arc<Shared>);

/// Lock order: `io` before `queue`. Callbacks run without locks.
struct Shared {
    /// `None` once the connection is closed.
    io: Mutex<Option<Io>>,
    queue: Mutex<RequestQueue>,
    /// The number of reads that returned data.
    reads: AtomicU64,
    /// The value of `reads` at the last stall check, and since when it has been unchanged.
    last_reads: Mutex<(u64, Instant)>,
    closed: CancellationToken,
    watch: Arc<DeadlineWatch>,
    /// How late a reply may be before the connection counts as stalled.
    tolerance_us: AtomicU64,
    round_trip: Mutex<MinRoundTrip>,
    /// True if the server sent data that is not valid RESP.
    garbled: AtomicBool,
    run_id: OnceLock<String>,
    features: OnceLock<ServerFeatures>,
    close_reason: OnceLock<Error>,
    counter_raises: CounterRaises,
    /// The tasks that wait for a key to change, by key. The server reports a change with an
    /// *invalidation* message (client tracking).
    trackers: Subscribers,
}

struct Io {
    socket: Box<dyn Socket>,
    parser: Parser,
    outgoing: Vec<u8>,
    /// True if the socket was too full for `outgoing`.
    is_congested: bool,
}

impl Connection {
    /// Starts the connection's task on the current runtime.
    ///
    /// Callbacks run on that task, or where the connection is closed. They must not block.
    pub(crate) fn new(
        socket: Box<dyn Socket>,
        watch: Arc<DeadlineWatch>,
        on_push: OnPush,
    ) -> Arc<Connection> {
        let io = Mutex::new(Some(Io {
            socket,
            parser: Parser::new(),
            outgoing: Vec::new(),
            is_congested: false,
        }));
        let shared = Arc::new(Shared {
            io,
            queue: Mutex::default(),
            reads: AtomicU64::new(0),
            last_reads: Mutex::new((0, watch.runtime.now())),
            counter_raises: CounterRaises::new(watch.runtime.now()),
            round_trip: Mutex::new(MinRoundTrip::new(watch.runtime.now())),
            closed: CancellationToken::new(),
            watch,
            tolerance_us: AtomicU64::new(0),
            garbled: AtomicBool::new(false),
            run_id: OnceLock::new(),
            features: OnceLock::new(),
            close_reason: OnceLock::new(),
            trackers: Subscribers::default(),
        });

        let task = ConnectionTask {
            shared: Arc::clone(&shared),
            on_push,
            completed: VecDeque::new(),
            yielded: false,
        };
        Runtime::spawn_on_current(task.run());

        Arc::new(Connection(shared))
    }

    /// Sends a request of one or more commands, and returns immediately. Requests reach the server
    /// in the order of these calls. If the connection is closed or its buffer is full, returns
    /// `on_reply` without calling it.
    pub(crate) fn send(
        &self,
        commands: &[Cmd],
        deadline: Instant,
        on_reply: OnReply,
    ) -> Result<(), OnReply> {
        self.enqueue(on_reply, deadline, |queue, on_reply, timing| {
            queue.push(commands, timing, on_reply)
        })
    }

    /// Sends a claim, which may share its commands with the others in the same write.
    pub(crate) fn send_claim(&self, claim: FirstClaim, deadline: Instant) {
        let sent = self.enqueue(claim, deadline, |queue, claim, timing| {
            queue.push_to_batch(timing, |batch| batch.claims.push(claim));
        });

        if let Err(claim) = sent {
            (claim.on_reply)(Err(NoReply::NotSent), 0);
        }
    }

    /// Sends a renewal, which may share its script with the others in the same write.
    pub(crate) fn send_renewal(&self, renewal: PlainRenewal, deadline: Instant) {
        let sent = self.enqueue(renewal, deadline, |queue, renewal, timing| {
            queue.push_renewal(timing, renewal);
        });

        if let Err(renewal) = sent {
            (renewal.on_reply)(Err(NoReply::NotSent));
        }
    }

    /// Sends a release, which may share its script with the others in the same write.
    pub(crate) fn send_release(&self, release: PlainRelease, deadline: Instant) {
        let sent = self.enqueue(release, deadline, |queue, release, timing| {
            queue.push_to_batch(timing, |batch| batch.releases.push(release));
        });

        if let Err(release) = sent {
            (release.on_reply)(Err(NoReply::NotSent));
        }
    }

    /// Adds a request with `push`, and has it written. Returns it if the queue rejects it.
    fn enqueue<R>(
        &self,
        request: R,
        deadline: Instant,
        push: impl FnOnce(&mut RequestQueue, R, Timing),
    ) -> Result<(), R> {
        let mut queue = self.0.queue.locked();
        if !queue.accepts_requests() {
            return Err(request);
        }

        let reads = self.0.reads.load(Ordering::Relaxed);
        push(&mut queue, request, Timing { deadline, reads });

        // A lone request is written at once, on this thread. If others are pending, the
        // connection's task is woken instead, and combines the requests into one write. Taking the
        // waker keeps the following requests from waking the task again.
        let write_now = queue.has_lone_request();
        let waker = if write_now {
            queue.waker.clone()
        } else {
            queue.waker.take()
        };
        drop(queue);

        self.0.watch.start();

        // Without a waker, the task is running or about to run, and will find the request.
        let Some(waker) = waker else { return Ok(()) };
        if !(write_now && self.try_write_inline(&waker)) {
            waker.wake();
        }

        Ok(())
    }

    /// Writes a lone request on the calling thread, which saves a task switch. Returns false if the
    /// connection's task must do it.
    fn try_write_inline(&self, waker: &Waker) -> bool {
        let Ok(mut io) = self.0.io.try_lock() else {
            return false;
        };
        let Some(io) = &mut *io else { return false };

        matches!(
            io.poll_write(&self.0, &mut Context::from_waker(waker)),
            Poll::Ready(Ok(()))
        )
    }

    /// Writes the buffered requests on the calling thread, for when the runtime of the connection's
    /// task may shut down before that task runs again.
    pub(crate) fn flush(&self) {
        // If the socket is full, the connection's task has been woken and continues.
        self.try_write_inline(Waker::noop());
    }

    /// Sends a request and waits for its reply. Dropping the future does not cancel the request.
    pub(crate) fn request(
        &self,
        commands: &[Cmd],
        deadline: Instant,
    ) -> impl Future<Output = Values> + Send + use<> {
        let (sender, receiver) = oneshot::channel();
        let sent = self.send(
            commands,
            deadline,
            Box::new(|reply| drop(sender.send(reply))),
        );

        // A rejected callback is returned in `sent`. Dropping it drops `sender`, which ends the
        // wait below with `error`.
        let error = if sent.is_ok() {
            NoReply::Unknown
        } else {
            NoReply::NotSent
        };
        drop(sent);
        async move { receiver.await.unwrap_or(Err(error)) }
    }

    /// The earliest time at which the connection counts as stalled; `None` if nothing is pending.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let earliest = self
            .0
            .queue
            .locked()
            .timings()
            .map(|pending| pending.deadline)
            .min()?;
        Some(earliest + self.tolerance())
    }

    /// True if a request is overdue, and no data has arrived since it was sent, or for a while.
    pub(crate) fn is_stalled(&self, now: Instant) -> bool {
        let reads = self.0.reads.load(Ordering::Relaxed);
        let tolerance = self.tolerance();

        let mut last = self.0.last_reads.locked();
        if last.0 != reads {
            *last = (reads, now);
        }
        let is_idle = now.since(last.1) >= MAX_READ_GAP;

        let queue = self.0.queue.locked();
        queue.timings().any(|pending| {
            let is_overdue = pending.deadline + tolerance <= now;
            is_overdue && (is_idle || pending.reads == reads)
        })
    }

    /// True if no data has arrived for `duration`, as of the last [`Connection::is_stalled`] call.
    pub(crate) fn is_idle(&self, now: Instant, duration: Duration) -> bool {
        now.since(self.0.last_reads.locked().1) >= duration
    }

    /// Extra time for each reply. A lock with a short TTL can have a deadline shorter than a round
    /// trip, and all locks share this connection.
    fn tolerance(&self) -> Duration {
        Duration::from_micros(self.0.tolerance_us.load(Ordering::Relaxed))
    }

    /// The shortest recent round trip.
    pub(crate) fn round_trip(&self) -> Duration {
        self.0.round_trip.locked().value()
    }

    pub(crate) fn record_round_trip(&self, round_trip: Duration) {
        let now = self.0.watch.runtime.now();
        self.0.round_trip.locked().add(round_trip, now);
    }

    /// Sets the tolerance to four times `round_trip`, for which the handshake times its login.
    pub(crate) fn set_round_trip(&self, round_trip: Duration) {
        self.record_round_trip(round_trip);
        self.0.tolerance_us.store(
            4 * u64::try_from(round_trip.as_micros()).unwrap_or(0),
            Ordering::Relaxed,
        );
    }

    /// Completes the handshake, which calls this once.
    pub(crate) fn prepare_for_locks(&self, space: Space, features: ServerFeatures) {
        let _ = self.0.features.set(features);
        self.0.queue.locked().batch = Some(Batch::new(space, features));
    }

    pub(crate) fn features(&self) -> ServerFeatures {
        self.0.features.get().copied().unwrap_or_default()
    }

    /// Completes when the server reports a change to a tracked key, or the connection closes.
    pub(crate) fn next_invalidation(&self, key: &str) -> NextChange {
        self.0.trackers.subscribe(key)
    }

    pub(crate) fn counter_raises(&self) -> &CounterRaises {
        &self.0.counter_raises
    }

    pub(crate) fn set_run_id(&self, run_id: String) {
        // The handshake sets it once.
        let _ = self.0.run_id.set(run_id);
    }

    /// The server's run id, which changes with each restart; `None` if it does not report one.
    pub(crate) fn run_id(&self) -> Option<&str> {
        self.0.run_id.get().map(String::as_str)
    }

    /// True if the server sent data that is not valid RESP.
    pub(crate) fn is_garbled(&self) -> bool {
        self.0.garbled.load(Ordering::Relaxed)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.0.closed.is_cancelled()
    }

    pub(crate) async fn closed(&self) {
        self.0.closed.cancelled().await;
    }

    /// Closes a stalled connection, and discards undelivered data. An undelivered claim must not
    /// arrive later, when its caller is gone.
    pub(crate) fn abort(&self) {
        if let Some(io) = &*self.0.io.locked() {
            io.socket.discard_on_close();
        }
        self.close();
    }

    /// Closes the connection. Errors report `reason` until there is a new connection.
    pub(crate) fn close_with_reason(&self, reason: Error) {
        // The first reason wins.
        let _ = self.0.close_reason.set(reason);
        self.close();
    }

    pub(crate) fn close_reason(&self) -> Option<Error> {
        self.0.close_reason.get().cloned()
    }

    /// Closes the socket, from any thread. Nothing is sent afterwards, and pending requests fail.
    pub(crate) fn close(&self) {
        self.0.close();
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.0.close();
    }
}

impl Shared {
    fn on_invalidation(&self, message: &[Value]) {
        // A flush names no keys.
        let [Value::Array(keys)] = message else {
            return self.trackers.notify_all();
        };

        for key in keys {
            if let Value::BulkString(key) = key {
                self.trackers.notify(&String::from_utf8_lossy(key));
            }
        }
    }

    fn close(&self) {
        drop(self.io.locked().take());
        let queue = self.queue.locked().close();

        self.closed.cancel();
        self.trackers.notify_all();
        queue.fail();
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection")
            .field("closed", &self.is_closed())
            .finish_non_exhaustive()
    }
}

impl Io {
    /// Writes until all requests are sent or the socket is full.
    fn poll_write(&mut self, shared: &Shared, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            if self.outgoing.is_empty() {
                let now = || shared.watch.runtime.now();
                let mut queue = shared.queue.locked();
                // `take_unsent` fails the connection if a request has missed its deadline unsent.
                // Requests that only waited for a full socket are exempt from that.
                if std::mem::take(&mut self.is_congested) {
                    queue.exempt_unsent_from_deadline();
                }
                queue.take_unsent(&mut self.outgoing, now)?;
            }

            let socket = Pin::new(&mut self.socket);
            if self.outgoing.is_empty() {
                // TLS may hold bytes back until it is flushed.
                return socket.poll_flush(cx);
            }

            let written = socket.poll_write(cx, &self.outgoing);
            self.is_congested |= written.is_pending();
            match ready!(written)? {
                0 => return Poll::Ready(Err(ErrorKind::WriteZero.into())),
                count => drop(self.outgoing.drain(..count)),
            }
        }
    }

    /// Reads one value. The parser keeps the first part of a value until the rest arrives.
    fn poll_read(&mut self, shared: &Shared, cx: &mut Context<'_>) -> Poll<io::Result<Value>> {
        let mut reader = Reader {
            socket: &mut self.socket,
            reads: &shared.reads,
            cx,
            would_block: false,
        };

        match self.parser.parse_value(&mut reader) {
            Err(_) if reader.would_block => Poll::Pending,
            Err(error) => {
                shared
                    .garbled
                    .fetch_or(!error.is_io_error(), Ordering::Relaxed);
                Poll::Ready(Err(io::Error::other(error)))
            }
            Ok(value) => Poll::Ready(Ok(value)),
        }
    }
}

/// Gives the parser the bytes that have arrived.
struct Reader<'a, 'b> {
    socket: &'a mut Box<dyn Socket>,
    reads: &'a AtomicU64,
    cx: &'a mut Context<'b>,
    would_block: bool,
}

impl Read for Reader<'_, '_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut buffer = ReadBuf::new(buffer);
        self.would_block = Pin::new(&mut *self.socket)
            .poll_read(self.cx, &mut buffer)?
            .is_pending();

        match buffer.filled().len() {
            0 if self.would_block => Err(ErrorKind::WouldBlock.into()),
            0 => Err(ErrorKind::UnexpectedEof.into()),
            count => {
                self.reads.fetch_add(1, Ordering::Relaxed);
                Ok(count)
            }
        }
    }
}

/// The fewest replies that are delivered before the next write, if that many are ready. The woken
/// tasks often send their next request at once, so a lower number would make batches small.
const MIN_DELIVERIES_PER_WRITE: usize = 8;

/// Writes requests and delivers replies until the connection closes.
struct ConnectionTask {
    shared: Arc<Shared>,
    on_push: OnPush,
    /// Requests whose replies are complete but not delivered yet.
    completed: VecDeque<Delivery>,
    yielded: bool,
}

impl Drop for ConnectionTask {
    // Also runs when a callback panics or the runtime shuts down.
    fn drop(&mut self) {
        self.deliver(usize::MAX);
        self.shared.close();
    }
}

impl ConnectionTask {
    async fn run(mut self) {
        while let Ok(pushes) = poll_fn(|cx| self.poll_io(cx)).await {
            if !pushes.is_empty() {
                // Handle pushes first: a grant then wakes the next holder before the releaser gets
                // its reply.
                pushes.into_iter().for_each(&*self.on_push);
                poll_fn(|cx| poll_yield(&mut self.yielded, cx)).await;
            }

            // Waking many tasks at once makes Tokio start an idle worker for each. So wake one task
            // and yield. Then wake half of the rest, and write their next requests in the loop's
            // next pass, so that the server has work while the other half runs.
            self.deliver(1);
            if self.completed.len() > 1 {
                poll_fn(|cx| poll_yield(&mut self.yielded, cx)).await;
            }
            self.deliver(
                self.completed
                    .len()
                    .div_ceil(2)
                    .max(MIN_DELIVERIES_PER_WRITE),
            );
        }
    }

    fn deliver(&mut self, max: usize) {
        for _ in 0..max {
            let Some(delivery) = self.completed.pop_front() else {
                return;
            };
            delivery.run();
        }
    }

    /// Writes requests and reads replies. Ready once there is something to deliver; returns pushes.
    fn poll_io(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Vec<PushInfo>>> {
        let shared = &*self.shared;
        let mut queue = shared.queue.locked();
        if queue.has_unsent() && !queue.has_lone_request() {
            // Let other tasks add their requests, so that all are sent in one write.
            ready!(poll_yield(&mut self.yielded, cx));
        }
        queue.waker = Some(cx.waker().clone());
        drop(queue);

        // Replies are read even if the socket is too full for the write to finish.
        let mut io = shared.io.locked();
        let io = io.as_mut().ok_or(ErrorKind::ConnectionAborted)?;
        let _: Poll<()> = io.poll_write(shared, cx)?;

        let mut pushes = Vec::new();
        let end = loop {
            match io.poll_read(shared, cx) {
                Poll::Ready(Ok(Value::Push {
                    kind: PushKind::Invalidate,
                    data,
                })) => shared.on_invalidation(&data),
                Poll::Ready(Ok(Value::Push { kind, data })) if !is_reply(&kind) => {
                    pushes.push(PushInfo { kind, data })
                }
                Poll::Ready(Ok(value)) => {
                    shared.queue.locked().on_value(value, &mut self.completed)?;
                }
                end => break end,
            }
        };

        // What has arrived is delivered before a read error is reported. The next read returns the
        // error again.
        if pushes.is_empty() && self.completed.is_empty() {
            return end.map_ok(|_| pushes);
        }

        // This task polls again after the deliveries, so new requests need not wake it.
        shared.queue.locked().waker = None;
        Poll::Ready(Ok(pushes))
    }
}

/// Returns `Pending` once, so that other ready tasks can run.
fn poll_yield(yielded: &mut bool, cx: &mut Context<'_>) -> Poll<()> {
    *yielded = !*yielded;
    if !*yielded {
        return Poll::Ready(());
    }

    cx.waker().wake_by_ref();
    Poll::Pending
}

/// True for the pushes with which RESP3 answers `SUBSCRIBE` and its relatives. Each completes a
/// request, like an ordinary reply.
fn is_reply(kind: &PushKind) -> bool {
    use PushKind::{PSubscribe, PUnsubscribe, SSubscribe, SUnsubscribe, Subscribe, Unsubscribe};
    matches!(
        kind,
        Subscribe | Unsubscribe | PSubscribe | PUnsubscribe | SSubscribe | SUnsubscribe
    )
}

#[cfg(test)]
mod tests {
    use super::super::request_queue::MAX_UNSENT_BYTES;
    use super::*;
    use std::assert_matches;
    use std::sync::mpsc;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex};

    fn get(key: &str) -> [Cmd; 1] {
        let mut get = redis::cmd("GET");
        get.arg(key);
        [get]
    }

    fn open(socket: Box<dyn Socket>) -> (Arc<Connection>, Runtime) {
        let runtime = Runtime::with_thread("connection").unwrap();
        (
            Connection::new(
                socket,
                DeadlineWatch::new(runtime.clone()),
                Arc::new(|_| {}),
            ),
            runtime,
        )
    }

    fn pair() -> (Arc<Connection>, DuplexStream) {
        let (client, server) = duplex(64);
        (open(Box::new(client)).0, server)
    }

    async fn receive(server: &mut DuplexStream, keys: &[&str]) {
        for key in keys {
            let expected = get(key)[0].get_packed_command();
            let mut bytes = vec![0; expected.len()];
            server.read_exact(&mut bytes).await.unwrap();
            assert_eq!(bytes, expected);
        }
    }

    #[tokio::test]
    async fn fragmented_replies_match_requests_in_order() {
        let (connection, mut server) = pair();
        let first = connection.request(&get("a"), Instant::FAR);
        let second = connection.request(&[get("b"), get("c")].concat(), Instant::FAR);
        receive(&mut server, &["a", "b", "c"]).await;
        for piece in ["$1\r\n", "1\r\n:", "2\r\n-ERR", " no\r\n"] {
            server.write_all(piece.as_bytes()).await.unwrap();
            tokio::task::yield_now().await;
        }
        assert_eq!(first.await.unwrap(), [Value::BulkString(b"1".to_vec())]);
        assert_matches!(
            second.await.unwrap()[..],
            [Value::Int(2), Value::ServerError(_)]
        );
    }

    #[tokio::test]
    async fn dropped_request_is_sent_and_its_reply_discarded() {
        let (connection, mut server) = pair();
        drop(connection.request(&get("a"), Instant::FAR));
        let second = connection.request(&get("b"), Instant::FAR);
        receive(&mut server, &["a", "b"]).await;
        server.write_all(b":1\r\n:2\r\n").await.unwrap();
        assert_eq!(second.await, Ok(vec![Value::Int(2)]));
    }

    #[tokio::test]
    async fn request_larger_than_socket_buffer_arrives_intact() {
        let (connection, mut server) = pair();
        let large = "x".repeat(100_000);
        let reply = connection.request(&get(&large), Instant::FAR);
        receive(&mut server, &[&large]).await;
        server.write_all(b":1\r\n").await.unwrap();
        assert_eq!(reply.await, Ok(vec![Value::Int(1)]));
    }

    #[tokio::test]
    async fn full_send_buffer_rejects_requests() {
        let (client, mut server) = duplex(1 << 20);
        let (connection, _) = open(Box::new(client));
        let large = "x".repeat(MAX_UNSENT_BYTES / 4);
        let replies = [0; 8].map(|_| Box::pin(connection.request(&get(&large), Instant::FAR)));
        let [.., last] = replies;
        assert_eq!(last.await, Err(NoReply::NotSent));
        receive(&mut server, &[&large]).await;
    }

    #[tokio::test]
    async fn stall_is_distinguished_from_slow_reply() {
        let (connection, mut server) = pair();
        let soon = connection.0.watch.runtime.now() + Duration::from_hours(1);
        let later = soon + Duration::from_secs(1);

        let replies = [
            connection.request(&get("a"), Instant::FAR),
            connection.request(&get("b"), Instant::FAR),
        ];
        assert!(!connection.is_stalled(later), "no request is overdue");

        receive(&mut server, &["a", "b"]).await;
        let overdue = connection.request(&get("c"), soon);
        assert!(connection.is_stalled(later) && connection.next_deadline() == Some(soon));

        server.write_all(b":1\r\n").await.unwrap();
        let [first, _second] = replies;
        first.await.unwrap();
        assert!(!connection.is_stalled(later), "data has arrived since");
        assert!(
            connection.is_stalled(later + MAX_READ_GAP),
            "and then nothing more"
        );

        connection.close();
        assert_eq!(overdue.await, Err(NoReply::Unknown));
    }

    #[tokio::test]
    async fn overdue_unsent_request_is_never_sent() {
        let (client, mut server) = duplex(1024);
        // Nothing is written before the connection's task has run, which needs an await.
        let (connection, runtime) = open(Box::new(client));
        let deadline = runtime.now() + Duration::from_millis(20);
        let reply = connection.request(&get("a"), deadline);
        while runtime.now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
        }
        assert_eq!(reply.await, Err(NoReply::Unknown));
        assert_eq!(server.read_to_end(&mut Vec::new()).await.unwrap(), 0);
    }

    #[tokio::test]
    async fn eof_delivers_received_replies_and_fails_the_rest() {
        let (connection, mut server) = pair();
        let replies = ["a", "b"].map(|key| connection.request(&get(key), Instant::FAR));
        receive(&mut server, &["a", "b"]).await;
        server.write_all(b":1\r\n").await.unwrap();
        drop(server);
        let [first, second] = replies;
        assert_eq!(
            (first.await, second.await),
            (Ok(vec![Value::Int(1)]), Err(NoReply::Unknown))
        );
        connection.closed().await;
        assert_eq!(
            connection.request(&get("c"), Instant::FAR).await,
            Err(NoReply::NotSent)
        );
    }

    #[tokio::test]
    async fn message_goes_to_callback_but_subscribe_is_reply() {
        let (client, mut server) = duplex(1024);
        let (sender, messages) = mpsc::channel();
        let runtime = Runtime::with_thread("connection").unwrap();
        let on_push = Arc::new(move |push: PushInfo| sender.send(push.data).unwrap());
        let connection = Connection::new(Box::new(client), DeadlineWatch::new(runtime), on_push);
        let reply = connection.request(&get("a"), Instant::FAR);
        let text = b">3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$1\r\nm\r\n>3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n";
        server.write_all(text).await.unwrap();
        assert_matches!(reply.await.unwrap()[..], [Value::Push { .. }]);
        assert_eq!(messages.try_iter().count(), 1);
    }

    /// Returns the server's read result after `close`, which shows how the socket was closed.
    #[cfg(unix)]
    async fn read_after(close: fn(&Connection)) -> io::Result<usize> {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = tokio::net::TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let (mut server, _) = listener.accept().await.unwrap();
        close(&open(Box::new(client)).0);
        server.read(&mut [0]).await
    }

    // Wine closes a socket without a reset.
    #[cfg(unix)]
    #[tokio::test]
    async fn abort_discards_undelivered_data() {
        // The system sends a reset if it discards unsent data.
        assert_eq!(
            read_after(Connection::abort).await.unwrap_err().kind(),
            ErrorKind::ConnectionReset
        );
        assert_eq!(
            read_after(Connection::close).await.unwrap(),
            0,
            "a release must be delivered"
        );
    }

    #[cfg(unix)]
    #[tokio::test]
    async fn other_thread_can_close_while_runtime_is_blocked() {
        let (client, mut server) = std::os::unix::net::UnixStream::pair().unwrap();
        client.set_nonblocking(true).unwrap();
        let (connection, _) = open(Box::new(tokio::net::UnixStream::from_std(client).unwrap()));
        let (sender, outcome) = mpsc::channel();
        let on_reply = Box::new(move |reply| sender.send(reply).unwrap());
        assert!(connection.send(&get("a"), Instant::FAR, on_reply).is_ok());
        // This blocks the only thread of the runtime.
        std::thread::spawn(move || connection.close())
            .join()
            .unwrap();
        assert_eq!(outcome.try_recv().unwrap(), Err(NoReply::Unknown));
        std::io::Read::read_to_end(&mut server, &mut Vec::new()).unwrap();
    }
}
