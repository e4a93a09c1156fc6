//! Writes lines to stderr on a thread of its own, so that no lock waits for the reader of a log.
//!
//! A write blocks once that reader stops reading. Stderr cannot be made non-blocking, because the
//! user's command shares it. A caller normally waits for its line, which keeps the messages in
//! order with the command's output, but it waits only briefly.

use crate::os::{files, signals};
use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::{Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// How long a caller waits for its line. After one timeout, none waits until the log has caught up.
const WRITE_TIMEOUT: Duration = Duration::from_millis(400);

/// How long the exit of the process waits for the remaining lines.
const EXIT_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a process without locks waits for a log that makes no progress.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);

const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Further lines are only counted, since an agent may run for months beside a stalled log.
const MAX_PENDING_LINES: usize = 10_000;

static QUEUE: Mutex<Queue> = Mutex::new(Queue {
    lines: VecDeque::new(),
    dropped_lines: 0,
    is_stalled: false,
});

/// Notified when the last line has been written.
static WRITTEN: Condvar = Condvar::new();

struct Queue {
    /// The first line stays here while it is being written. The thread runs only while there are
    /// lines, so that it does not count against a limit on processes when the command starts.
    lines: VecDeque<String>,
    dropped_lines: usize,
    is_stalled: bool,
}

/// Writes `line` after all earlier ones. Ignores write errors.
pub(super) fn write(line: String) {
    let mut queue = lock_queue();

    // At a limit on threads, this line may be the one that explains the shortage.
    if queue.lines.is_empty() && start_thread().is_err() {
        let _ = io::stderr().write_all(line.as_bytes());
        return;
    }

    if queue.lines.len() >= MAX_PENDING_LINES {
        queue.dropped_lines += 1;
        return;
    }
    queue.lines.push_back(line);

    if !queue.is_stalled {
        let mut queue = wait_until_written(queue, WRITE_TIMEOUT);
        queue.is_stalled = !queue.lines.is_empty();
    }
}

/// Gives the remaining lines a last chance before the process exits. Repeated calls share one timeout.
pub fn flush_before_exit() {
    static DEADLINE: OnceLock<Instant> = OnceLock::new();
    let deadline = DEADLINE.get_or_init(|| Instant::now() + EXIT_TIMEOUT);

    let timeout = deadline.saturating_duration_since(Instant::now());
    drop(wait_until_written(lock_queue(), timeout));
}

/// Waits for the remaining lines for as long as the log is being read. They may say why a job has
/// ended. Call it only once no lock depends on this process.
pub async fn drain() {
    // A pipe has room for a line only after a whole page of it has been read.
    let progress = || (lock_queue().lines.len(), files::unread_stderr_bytes());
    let mut last_progress = progress();
    let mut deadline = Instant::now() + STALL_TIMEOUT;

    while has_pending_lines() && Instant::now() < deadline {
        tokio::time::sleep(DRAIN_POLL_INTERVAL).await;

        let current = progress();
        if current != last_progress {
            last_progress = current;
            deadline = Instant::now() + STALL_TIMEOUT;
        }
    }
}

/// True if some lines are still to be written.
pub fn has_pending_lines() -> bool {
    !lock_queue().lines.is_empty()
}

fn lock_queue() -> MutexGuard<'static, Queue> {
    QUEUE.lock().unwrap_or_else(PoisonError::into_inner)
}

fn wait_until_written(queue: MutexGuard<'_, Queue>, timeout: Duration) -> MutexGuard<'_, Queue> {
    let waited = WRITTEN.wait_timeout_while(queue, timeout, |queue| !queue.lines.is_empty());
    waited.unwrap_or_else(PoisonError::into_inner).0
}

fn start_thread() -> io::Result<()> {
    // A signal that the process reads from a file must be blocked in each of its threads.
    let builder = thread::Builder::new().name("leasehold-log".into());
    signals::with_all_blocked(|| builder.spawn(write_lines))?.map(drop)
}

fn write_lines() {
    loop {
        let line = lock_queue().lines[0].clone();
        let _ = io::stderr().write_all(line.as_bytes());

        let mut queue = lock_queue();
        queue.lines.pop_front();
        if queue.dropped_lines > 0 {
            let count = std::mem::take(&mut queue.dropped_lines);
            let note = format!("leasehold: dropped {count} messages, since the log was not read\n");
            queue.lines.push_back(note);
        }

        if queue.lines.is_empty() {
            queue.is_stalled = false;
            WRITTEN.notify_all();
            return;
        }
    }
}
