//! Gives the first call of an idle client the time to reconnect to its store.
//!
//! A database that has scaled to zero may take longer to start than a request may take. And a lease
//! counts from when its request was sent, so the connection has to come first.

use super::{Driver, WaitLimit};
use std::time::Duration;

/// After reconnecting, a wait keeps at least this much time, so that its first request can complete.
const MIN_WAIT_TIMEOUT: Duration = Duration::from_secs(1);

impl Driver {
    /// Waits for one attempt to connect, if the engine has let its connection sleep. The request
    /// that follows reports a failure.
    pub(crate) async fn wake(&self) {
        if let Some(attempt) = self.engine.wake() {
            let _ = attempt.await;
        }
    }

    /// Like [`Driver::wake`], and returns what is left of `limit`.
    pub(super) async fn wake_within(&self, limit: WaitLimit) -> WaitLimit {
        let Some(attempt) = self.engine.wake() else {
            return limit;
        };

        let started = self.runtime.now();
        let min_timeout = match attempt.await {
            Ok(()) => MIN_WAIT_TIMEOUT,
            Err(_) => Duration::ZERO,
        };
        let elapsed = self.runtime.now().since(started);

        let rest = |timeout: Duration| {
            timeout
                .saturating_sub(elapsed)
                .max(timeout.min(min_timeout))
        };
        match limit {
            WaitLimit::For(timeout) => WaitLimit::For(rest(timeout)),
            WaitLimit::Probe(timeout) => WaitLimit::Probe(rest(timeout)),
            WaitLimit::Once | WaitLimit::Forever => limit,
        }
    }
}
