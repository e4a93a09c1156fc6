//! Gives a call the time for a connection that has slept, or that is still being opened.
//!
//! A database that has scaled to zero may take longer to start than a request may take. And a lease
//! counts from when its request was sent, so the connection has to come first.

use super::{Driver, WaitLimit};
use crate::engine::EngineFuture;
use crate::error::Error;
use futures_util::future::{Either, select};
use leasehold_core::ResourceName;
use std::pin::pin;
use std::time::Duration;

/// After reconnecting, a wait keeps at least this much time, so that its first request can complete.
const MIN_WAIT_TIMEOUT: Duration = Duration::from_secs(1);

/// How long a call with a shorter timeout waits for the store's name. A lookup takes 5 s while the
/// first name server is down.
const MIN_LOOKUP_TIMEOUT: Duration = Duration::from_secs(7);

/// After its timeout, a call checks this often what it is waiting for.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// Ends an acquire at once, and as any other timeout does, so that observers learn of it.
const EXPIRED_TIMEOUT: Duration = Duration::from_millis(1);

enum Wakeup {
    Connected,
    Failed,
    /// The attempt continues, but still waits for the lookup that this describes.
    SlowLookup(String),
    /// The attempt continues, and is no reason to outlast the call's timeout.
    TimedOut,
}

impl Driver {
    /// Waits for one attempt to connect, if the engine needs one. If that fails, the request that
    /// follows reports the cause.
    ///
    /// # Errors
    /// Unavailable if the lookup of the store's name takes too long.
    pub(crate) async fn wake(&self, resource: Option<&ResourceName>) -> Result<(), Error> {
        let Some(attempt) = self.engine.wake(resource) else {
            return Ok(());
        };

        match self.await_wakeup(attempt, Duration::ZERO).await {
            Wakeup::Connected | Wakeup::Failed | Wakeup::TimedOut => Ok(()),
            Wakeup::SlowLookup(lookup) => Err(Error::slow_lookup(&lookup)),
        }
    }

    /// Like [`Driver::wake`], and returns what is left of `limit`.
    pub(super) async fn wake_within(&self, resource: &ResourceName, limit: WaitLimit) -> WaitLimit {
        let Some(attempt) = self.engine.wake_for_claim(resource) else {
            return limit;
        };
        let timeout = match limit {
            WaitLimit::Once => Duration::ZERO,
            WaitLimit::For(timeout) | WaitLimit::Probe(timeout) => timeout,
            WaitLimit::Forever => {
                let _ = attempt.await;
                return limit;
            }
        };

        let started = self.runtime.now();
        let min_timeout = match self.await_wakeup(attempt, timeout).await {
            Wakeup::Connected => MIN_WAIT_TIMEOUT,
            Wakeup::Failed => Duration::ZERO,
            Wakeup::SlowLookup(_) | Wakeup::TimedOut if matches!(limit, WaitLimit::Probe(_)) => {
                return WaitLimit::Probe(EXPIRED_TIMEOUT);
            }
            Wakeup::SlowLookup(_) | Wakeup::TimedOut => return WaitLimit::For(EXPIRED_TIMEOUT),
        };
        let elapsed = self.runtime.now().since(started);

        let rest = timeout
            .saturating_sub(elapsed)
            .max(timeout.min(min_timeout));
        match limit {
            WaitLimit::For(_) => WaitLimit::For(rest),
            WaitLimit::Probe(_) => WaitLimit::Probe(rest),
            WaitLimit::Once | WaitLimit::Forever => limit,
        }
    }

    /// The call's `timeout` does not limit the wait for a database that may be starting, but only
    /// that for its name. A non-blocking call has a timeout of zero, and always awaits the attempt.
    async fn await_wakeup(&self, mut attempt: EngineFuture<()>, timeout: Duration) -> Wakeup {
        let lookup_deadline = self.runtime.now() + timeout.max(MIN_LOOKUP_TIMEOUT);
        let mut delay = timeout;
        loop {
            match select(&mut attempt, pin!(self.runtime.sleep_anywhere(delay))).await {
                Either::Left((Ok(()), _)) => return Wakeup::Connected,
                Either::Left((Err(_), _)) => return Wakeup::Failed,
                Either::Right(_) => {}
            }

            if !timeout.is_zero() && !self.engine.may_be_starting() {
                return Wakeup::TimedOut;
            }
            if self.runtime.now() >= lookup_deadline
                && let Some(lookup) = self.runtime.lookups().describe_slow()
            {
                return Wakeup::SlowLookup(lookup);
            }
            delay = CHECK_INTERVAL;
        }
    }
}
