//! Sizes a sweep's writes, so that a renewal never waits long behind them.
//!
//! The smallest chunk of records shows the store's latency. Chunks grow until they take about twice
//! as long. So they are large in a distant store, and small in one that is short of capacity.

use std::time::Duration;

pub(super) const MIN_CHUNK_SIZE: usize = 16;

/// Keeps jitter from shrinking the chunks of a nearby store.
const TOLERANCE: Duration = Duration::from_millis(25);

/// A sweep takes other clients' sweeps for latency. Without this limit, they would all keep growing.
const MAX_CHUNK_TIME: Duration = Duration::from_secs(1);

pub(super) struct Pace {
    size: usize,
    max_size: usize,
    latency: Duration,
}

impl Pace {
    pub(super) fn up_to(max_size: usize) -> Pace {
        Pace {
            size: MIN_CHUNK_SIZE,
            max_size,
            latency: Duration::ZERO,
        }
    }

    /// Takes the next chunk from `records`. `None` if they are empty.
    pub(super) fn next_chunk<'a, T>(&self, records: &mut &'a [T]) -> Option<&'a [T]> {
        let (chunk, rest) = records.split_at(self.size.min(records.len()));
        *records = rest;
        (!chunk.is_empty()).then_some(chunk)
    }

    pub(super) fn on_written(&mut self, records: usize, duration: Duration) {
        if self.size == MIN_CHUNK_SIZE || duration < self.latency {
            self.latency = duration;
        }

        let target = (self.latency * 2 + TOLERANCE).min(MAX_CHUNK_TIME);
        // The short rest of a page does not show that a larger chunk would be fast enough.
        if records < self.size && duration <= target {
            return;
        }

        let growth = target.div_duration_f64(duration).min(2.0);
        self.size = ((records as f64 * growth) as usize).clamp(MIN_CHUNK_SIZE, self.max_size);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    fn settle(pace: &mut Pace, latency: Duration, time_per_record: Duration) -> usize {
        for _ in 0..20 {
            pace.on_written(pace.size, latency + time_per_record * pace.size as u32);
        }
        pace.size
    }

    #[test]
    fn chunks_shrink_with_capacity_but_not_with_distance() {
        let mut pace = Pace::up_to(1024);

        assert_eq!(settle(&mut pace, MS, MS / 100), 1024);
        assert_eq!(settle(&mut pace, MS * 200, MS / 100), 1024);
        assert!(settle(&mut pace, MS, MS * 5) < 100);
        assert_eq!(settle(&mut pace, MS, MS * 100), MIN_CHUNK_SIZE);
        assert_eq!(settle(&mut pace, MS, MS / 100), 1024);
    }
}
