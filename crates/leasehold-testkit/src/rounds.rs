//! Repeats a fault test with different TTLs and at different moments of the lease.

use std::thread;
use std::time::Duration;

/// Each run has its own processes and a short TTL. With many more at once, a slow machine uses up
/// each lease before the run has reached its fault.
const MAX_CONCURRENT_RUNS: usize = 14;

/// How often each fault is tested. The default covers each of the seven moments of a lease once.
pub fn run_count() -> u64 {
    std::env::var("LEASEHOLD_FAULT_RUNS")
        .ok()
        .and_then(|text| text.parse().ok())
        .unwrap_or(7)
}

/// Returns a TTL between two and three seconds, depending on the run number.
pub fn ttl(run: u64) -> Duration {
    Duration::from_millis(2_000 + run * 1_000 / run_count().max(1))
}

/// Calls `fault` with each run number, concurrently.
pub fn run_concurrently(fault: impl Fn(u64) + Copy + Send + 'static) {
    let mut failed = 0;
    for first in (0..run_count()).step_by(MAX_CONCURRENT_RUNS) {
        let batch = first..run_count().min(first + MAX_CONCURRENT_RUNS as u64);
        let running: Vec<_> = batch.map(|run| thread::spawn(move || fault(run))).collect();
        failed += running
            .into_iter()
            .map(thread::JoinHandle::join)
            .filter(Result::is_err)
            .count();
    }
    assert_eq!(failed, 0, "{failed} of {} runs failed", run_count());
}
