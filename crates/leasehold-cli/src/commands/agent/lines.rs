//! Line framing for one connection: reads requests up to a size limit, and buffers responses.

use super::requests::{self, AgentRequest, ParseError};
use super::responses::{AgentResponse, ErrorResponse};
use serde::Serialize;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use tokio::io::{AsyncBufReadExt, AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::sync::Notify;

/// The size limit of a request, including its newline.
const MAX_LINE_BYTES: usize = 1 << 20;

/// How many bytes of responses are buffered for a client that does not read them.
const MAX_UNREAD_BYTES: usize = 8 << 20;

/// The capacity that a buffer keeps after a long line.
const RETAINED_CAPACITY: usize = 64 << 10;

/// Reads the requests of a connection.
pub struct RequestReader<R> {
    input: BufReader<R>,
    line: Vec<u8>,
    /// True while the rest of an oversized line is being discarded.
    is_skipping: bool,
}

impl<R: AsyncRead + Unpin> RequestReader<R> {
    /// Reads from `input`.
    pub fn new(input: R) -> RequestReader<R> {
        RequestReader {
            input: BufReader::new(input),
            line: Vec::new(),
            is_skipping: false,
        }
    }

    /// Returns the next request and its id, or `None` once the client has closed the connection.
    pub async fn next(&mut self) -> Option<Result<(u64, AgentRequest), ParseError>> {
        loop {
            self.line.clear();
            self.line.shrink_to(RETAINED_CAPACITY);
            let mut limited = (&mut self.input).take(MAX_LINE_BYTES as u64);
            limited.read_until(b'\n', &mut self.line).await.ok()?;

            // A line that has no newline and is below the limit was cut off by the end of the
            // stream.
            let is_complete = self.line.ends_with(b"\n");
            if !is_complete && self.line.len() < MAX_LINE_BYTES {
                return None;
            }

            // An oversized line arrives in several pieces, and only the first is reported.
            let was_skipping = std::mem::replace(&mut self.is_skipping, !is_complete);
            match (was_skipping, is_complete) {
                (true, _) => {}
                (false, true) => return Some(requests::parse(&self.line)),
                (false, false) => {
                    let message = "the request is longer than 1 MiB (1048576 bytes): \
                                   use shorter names, or fewer at once";
                    let id = requests::parse_id(&self.line);
                    return Some(Err(ParseError {
                        id,
                        message: message.into(),
                        code: None,
                    }));
                }
            }
        }
    }
}

/// Buffers the responses and notifications of a connection until they are written.
pub struct Outbox(Rc<WriteBuffer>);

#[derive(Default)]
struct WriteBuffer {
    lines: RefCell<Vec<u8>>,
    is_closed: Cell<bool>,
    has_lines: Notify,
    drained: Notify,
}

impl Outbox {
    /// Returns an outbox, and a future that writes its lines until the outbox is dropped.
    pub fn new(output: impl AsyncWrite + Unpin) -> (Outbox, impl Future<Output = ()>) {
        let buffer = Rc::<WriteBuffer>::default();
        (Outbox(Rc::clone(&buffer)), buffer.write(output))
    }

    /// Sends the response to a request.
    pub fn respond(&self, id: u64, body: impl Serialize) {
        self.send(&AgentResponse { id: Some(id), body });
    }

    /// Sends the response to a failed request.
    pub fn fail(&self, id: u64, error: leasehold::Error) {
        self.respond(id, ErrorResponse::from(error));
    }

    /// Sends the response to a line that is not a valid request.
    pub fn reject(&self, ParseError { id, message, code }: ParseError) {
        self.send(&AgentResponse {
            id,
            body: ErrorResponse::invalid(message, code),
        });
    }

    /// Sends a message as one line of JSON.
    pub fn send(&self, message: &impl Serialize) {
        let mut lines = self.0.lines.borrow_mut();

        // If there are lines already, the writer was notified of the first one.
        if lines.is_empty() {
            self.0.has_lines.notify_one();
        }

        serde_json::to_writer(&mut *lines, message).expect("all messages have a JSON form");
        lines.push(b'\n');
    }

    /// Waits until at most [`MAX_UNREAD_BYTES`] are buffered.
    pub async fn writable(&self) {
        while self.0.lines.borrow().len() > MAX_UNREAD_BYTES {
            self.0.drained.notified().await;
        }
    }
}

impl Drop for Outbox {
    fn drop(&mut self) {
        self.0.is_closed.set(true);
        self.0.has_lines.notify_one();
    }
}

impl WriteBuffer {
    /// Writes lines until the outbox is dropped. Discards them once the client has disconnected.
    async fn write(self: Rc<Self>, mut output: impl AsyncWrite + Unpin) {
        let mut lines = Vec::new();
        loop {
            // The lines are moved out, so that `send` can append while the write is in progress.
            std::mem::swap(&mut lines, &mut self.lines.borrow_mut());
            self.drained.notify_waiters();

            if !lines.is_empty() {
                let _ = output.write_all(&lines).await;
                let _ = output.flush().await;
                lines.clear();
                lines.shrink_to(RETAINED_CAPACITY);
            } else if self.is_closed.get() {
                return;
            } else {
                self.has_lines.notified().await;
            }
        }
    }
}
