//! Slows down and ends the repeats of a write that is rejected although no other client has written.

use crate::error::Error;
use crate::runtime::Runtime;
use std::time::Duration;

/// The delay after each repeated rejection. The first repeat has none: a store may reject a write
/// because of a concurrent one, and still return the record from before that.
const DELAYS: [Duration; 4] = [
    Duration::ZERO,
    Duration::from_millis(10),
    Duration::from_millis(40),
    Duration::from_millis(160),
];

/// The rejections that one loop of conditional writes has met.
pub(crate) struct Rejections {
    likely_cause: &'static str,
    /// The record's version at the last rejection.
    version: Option<u64>,
    /// How many rejections have found that version again.
    repeats: usize,
}

impl Rejections {
    /// See [`StoreProperties::rejection_cause`](super::StoreProperties::rejection_cause).
    pub(crate) fn new(likely_cause: &'static str) -> Rejections {
        Rejections {
            likely_cause,
            version: None,
            repeats: 0,
        }
    }

    /// Counts a rejection after which the record has `version`, and waits until the write may be
    /// repeated.
    ///
    /// # Errors
    /// The store keeps rejecting writes of the same version.
    pub(crate) async fn back_off(&mut self, version: u64, runtime: &Runtime) -> Result<(), Error> {
        if self.version.replace(version) != Some(version) {
            self.repeats = 0;
            return Ok(());
        }

        let Some(&delay) = DELAYS.get(self.repeats) else {
            return Err(Error::unavailable(format!(
                "the store keeps rejecting a write, although no other client has written: {}",
                self.likely_cause
            )));
        };
        self.repeats += 1;

        if !delay.is_zero() {
            runtime.sleep(delay).await;
        }
        Ok(())
    }
}
