//! The clock that all processes of a run share: `CLOCK_BOOTTIME`, in nanoseconds.

use rustix::time::{ClockId, clock_gettime};

/// Nanoseconds since boot.
pub fn now() -> u64 {
    read_nanos(ClockId::Boottime)
}

/// The CPU time of this process, in nanoseconds.
pub fn cpu_time() -> u64 {
    read_nanos(ClockId::ProcessCPUTime)
}

fn read_nanos(clock: ClockId) -> u64 {
    let time = clock_gettime(clock);
    let to_u64 = |value: i64| u64::try_from(value).expect("these clocks are not negative");
    to_u64(time.tv_sec) * 1_000_000_000 + to_u64(time.tv_nsec)
}
