//! The second after which a wait counts as long.
//!
//! Nearly every acquire waits briefly, and the caller's runtime may have no timers. A timer on the
//! driver thread for each would slow all locks, so the waits that begin together share one.

use crate::runtime::{Runtime, Unpoisoned};
use leasehold_core::Instant;
use std::sync::Mutex;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

const LONG_WAIT_DELAY: Duration = Duration::from_secs(1);

/// How long a timer accepts further waits.
const SHARING_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Default)]
pub(super) struct SharedDelay {
    latest: Mutex<Option<SharedTimer>>,
}

struct SharedTimer {
    accepts_until: Instant,
    expired: CancellationToken,
}

impl SharedDelay {
    pub(super) async fn wait(&self, runtime: &Runtime, now: Instant) {
        self.timer(runtime, now).cancelled_owned().await;
    }

    fn timer(&self, runtime: &Runtime, now: Instant) -> CancellationToken {
        let mut latest = self.latest.locked();
        if let Some(timer) = latest.as_ref().filter(|timer| now < timer.accepts_until) {
            return timer.expired.clone();
        }

        let accepts_until = now + SHARING_INTERVAL;
        let expired = CancellationToken::new();
        *latest = Some(SharedTimer {
            accepts_until,
            expired: expired.clone(),
        });

        let clock = runtime.clone();
        let token = expired.clone();
        runtime.spawn(async move {
            clock.sleep_until(accepts_until + LONG_WAIT_DELAY).await;
            token.cancel();
        });
        expired
    }
}
