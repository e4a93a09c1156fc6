//! A stopwatch that omits the time during which the test's process did not run.

use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

const TICK_INTERVAL: Duration = Duration::from_millis(10);

/// A longer gap between two ticks is a stall.
const MAX_TICK_INTERVAL: Duration = Duration::from_millis(100);

/// Measures an upper bound whose violation a test cannot make slow, such as a fixed timeout of the
/// library. A lower bound needs the real clock.
pub struct Stopwatch(Arc<Mutex<Reading>>);

impl Stopwatch {
    pub fn start() -> Stopwatch {
        let reading = Reading {
            last_tick: Instant::now(),
            elapsed: Duration::ZERO,
        };
        let reading = Arc::new(Mutex::new(reading));

        let weak = Arc::downgrade(&reading);
        thread::spawn(move || {
            while let Some(reading) = weak.upgrade() {
                reading.lock().unwrap().tick();
                thread::sleep(TICK_INTERVAL);
            }
        });

        Stopwatch(reading)
    }

    pub fn elapsed(&self) -> Duration {
        self.0.lock().unwrap().tick().elapsed
    }
}

struct Reading {
    last_tick: Instant,
    elapsed: Duration,
}

impl Reading {
    fn tick(&mut self) -> &Reading {
        let now = Instant::now();
        let gap = now - self.last_tick;

        self.last_tick = now;
        self.elapsed += gap.min(MAX_TICK_INTERVAL);
        self
    }
}
