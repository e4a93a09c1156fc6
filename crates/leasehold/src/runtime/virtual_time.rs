//! A clock that jumps to the next timer, for tests of the in-memory store.
//!
//! Only builds with the feature `_virtual_time` have it. It affects only the calling thread, so it
//! suits code that spawns nothing on a driver thread. The simulator covers the whole client.

use super::system;
use leasehold_core::Instant;
use std::cell::Cell;
use tokio::runtime::Builder;

/// The same moment on our clock and on Tokio's paused one.
#[derive(Clone, Copy)]
struct Origin {
    ours: Instant,
    tokio: tokio::time::Instant,
}

thread_local! {
    static ORIGIN: Cell<Option<Origin>> = const { Cell::new(None) };
}

/// Runs `future` to completion on the calling thread. Time passes only while it sleeps.
///
/// # Panics
/// If the calling thread belongs to a Tokio runtime.
pub fn block_on<F: Future>(future: F) -> F::Output {
    let runtime = Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime without I/O needs nothing from the operating system");

    runtime.block_on(async {
        ORIGIN.set(Some(Origin {
            ours: system::now(),
            tokio: tokio::time::Instant::now(),
        }));
        let _reset = ResetOnDrop;
        future.await
    })
}

/// Returns `None` outside of [`block_on`].
pub(super) fn now() -> Option<Instant> {
    let origin = ORIGIN.get()?;
    Some(origin.ours + origin.tokio.elapsed())
}

/// Returns the thread to the real clock, even if the future panics.
struct ResetOnDrop;

impl Drop for ResetOnDrop {
    fn drop(&mut self) {
        ORIGIN.set(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::boottime;
    use std::time::Duration;

    #[test]
    fn clock_jumps_only_inside_block_on() {
        let day = Duration::from_hours(24);
        let started = boottime();

        let slept = block_on(async {
            let before = boottime();
            tokio::time::sleep(day).await;
            boottime().since(before)
        });

        assert_eq!(slept.as_secs(), day.as_secs());
        assert!(boottime().since(started) < day / 2);
    }
}
