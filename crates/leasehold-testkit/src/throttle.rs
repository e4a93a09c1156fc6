//! Gives a server a finite capacity, by limiting the bytes per second that reach it.

use std::io::{self, Write};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// How often per second the connections take turns.
const TURNS_PER_SECOND: u64 = 100;

/// How much unused time a throttle may make up for, since a busy machine oversleeps.
const CATCH_UP_LIMIT: Duration = Duration::from_millis(100);

/// A capacity that all connections to one server share. It is unlimited at first.
#[derive(Default)]
pub struct Throttle {
    /// Zero for no limit.
    bytes_per_second: AtomicU64,
    total_bytes: AtomicU64,
    busy_until: Mutex<Option<Instant>>,
}

impl Throttle {
    /// Sets the capacity.
    pub fn set_rate(&self, bytes_per_second: u64) {
        self.bytes_per_second
            .store(bytes_per_second, Ordering::SeqCst);
    }

    /// How many bytes the clients have sent.
    pub fn total_bytes(&self) -> u64 {
        self.total_bytes.load(Ordering::SeqCst)
    }

    pub(crate) fn write(&self, server: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
        self.total_bytes
            .fetch_add(bytes.len() as u64, Ordering::SeqCst);
        let rate = self.bytes_per_second.load(Ordering::SeqCst);
        if rate == 0 {
            return server.write_all(bytes);
        }

        for chunk in bytes.chunks(rate.div_ceil(TURNS_PER_SECOND) as usize) {
            let due = self.reserve(Duration::from_secs_f64(chunk.len() as f64 / rate as f64));
            thread::sleep(due.saturating_duration_since(Instant::now()));
            server.write_all(chunk)?;
        }
        Ok(())
    }

    fn reserve(&self, duration: Duration) -> Instant {
        let mut busy_until = self.busy_until.lock().unwrap();
        let earliest = Instant::now() - CATCH_UP_LIMIT;
        let start = busy_until.map_or(earliest, |until| until.max(earliest));
        *busy_until.insert(start + duration)
    }
}
