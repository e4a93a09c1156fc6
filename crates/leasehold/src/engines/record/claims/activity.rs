//! Tracks whether a client has work, so that an idle one lets its database sleep.
//!
//! A database that scales to zero closes its connections, and starts again at the next one. So a
//! connection that an idle client has lost is *asleep*: it is reopened only at the next call. So is
//! an open one that has long been unused, which the next call checks first.

use crate::runtime::{Runtime, Unpoisoned};
use leasehold_core::Instant;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

/// A client counts as idle after this time without work. A watch reads more often than that.
pub(crate) const IDLE_DELAY: Duration = Duration::from_secs(5);

/// The work of one client besides its claims.
#[derive(Debug)]
pub(crate) struct Activity {
    runtime: Runtime,
    state: Mutex<State>,
    used: Notify,
}

#[derive(Debug)]
struct State {
    used_at: Instant,
    /// When the access lease of a fallback ends.
    access_until: Instant,
    /// The connections that are asleep, or in their first attempt since.
    sleepers: usize,
    /// Those of them that are still open, and only need a check.
    open_sleepers: usize,
    /// The connections that are up.
    connections: usize,
    has_connected: bool,
    /// The calls that wait for those attempts, in arrival order. Each learns whether one succeeded.
    callers: Vec<oneshot::Sender<bool>>,
}

impl Activity {
    pub(super) fn new(runtime: &Runtime) -> Activity {
        let now = runtime.now();
        Activity {
            runtime: runtime.clone(),
            state: Mutex::new(State {
                used_at: now,
                access_until: now,
                sleepers: 0,
                open_sleepers: 0,
                connections: 0,
                has_connected: false,
                callers: Vec::new(),
            }),
            used: Notify::new(),
        }
    }

    /// Records a use of the store, which wakes the connections.
    pub(crate) fn record_use(&self) {
        let mut state = self.state.locked();
        state.used_at = self.runtime.now();
        let has_sleepers = state.sleepers > 0;
        drop(state);

        if has_sleepers {
            self.used.notify_waiters();
        }
    }

    /// Counts the next `duration` as work, and replaces the previous period.
    pub(crate) fn set_access_lease(&self, duration: Duration) {
        self.state.locked().access_until = self.runtime.now() + duration;
    }

    /// Wakes the connections. The future yields true once one is up, or false once each has failed.
    /// `None` if none is asleep, or another one can carry the call.
    pub(crate) fn wake(&self) -> Option<impl Future<Output = bool> + use<>> {
        self.record_use();

        let mut state = self.state.locked();
        if state.sleepers == 0 || state.connections > 0 {
            return None;
        }

        let (sender, attempted) = oneshot::channel();
        state.callers.push(sender);
        Some(async { attempted.await.unwrap_or(false) })
    }

    pub(super) fn idle_time(&self) -> Duration {
        let state = self.state.locked();
        if !state.callers.is_empty() {
            return Duration::ZERO;
        }

        let worked_until = state.used_at.max(state.access_until);
        self.runtime.now().since(worked_until)
    }

    /// Records that a connection has come up, or has ended.
    pub(crate) fn set_connected(&self, is_connected: bool) {
        let mut state = self.state.locked();
        if is_connected {
            state.connections += 1;
            state.has_connected = true;
        } else {
            state.connections -= 1;
        }
    }

    /// True if any connection has ever been up.
    pub(crate) fn has_connected(&self) -> bool {
        self.state.locked().has_connected
    }

    /// Counts a connection as asleep until the result is dropped.
    pub(crate) fn add_sleeper(&self) -> Sleeper<'_> {
        self.state.locked().sleepers += 1;
        Sleeper(self)
    }

    /// Counts a sleeper as open until the result is dropped.
    pub(crate) fn add_open_sleeper(&self) -> OpenSleeper<'_> {
        self.state.locked().open_sleepers += 1;
        OpenSleeper(self)
    }

    /// True if the database has not closed a connection that is asleep, so it has not scaled to zero.
    pub(crate) fn has_open_sleeper(&self) -> bool {
        self.state.locked().open_sleepers > 0
    }
}

/// An open connection that is asleep, or in its check.
pub(crate) struct OpenSleeper<'a>(&'a Activity);

impl Drop for OpenSleeper<'_> {
    fn drop(&mut self) {
        self.0.state.locked().open_sleepers -= 1;
    }
}

/// A connection that is asleep, or in its first attempt since.
pub(crate) struct Sleeper<'a>(&'a Activity);

impl Sleeper<'_> {
    /// Waits for the next use of the store, for as long as `is_idle` holds.
    pub(crate) async fn sleep_while(&self, is_idle: impl Fn() -> bool) {
        loop {
            // Register before the check, so that a use between the two is not lost.
            let used = self.0.used.notified();
            if !is_idle() {
                return;
            }
            used.await;
        }
    }
}

impl Drop for Sleeper<'_> {
    fn drop(&mut self) {
        let mut state = self.0.state.locked();
        state.sleepers -= 1;
        let is_connected = state.connections > 0;
        if state.sleepers > 0 && !is_connected {
            return;
        }

        // The attempt may have been slow, and the callers' requests are still to come.
        state.used_at = self.0.runtime.now();
        let callers = std::mem::take(&mut state.callers);
        drop(state);

        for caller in callers {
            // The call may have been cancelled.
            let _ = caller.send(is_connected);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn call_waits_only_for_the_first_connection() {
        let runtime = Runtime::with_thread("activity").unwrap();
        let activity = Activity::new(&runtime);
        let [first, _second] = [(); 2].map(|()| activity.add_sleeper());
        let mut call = Box::pin(activity.wake().unwrap());
        assert_eq!(call.as_mut().now_or_never(), None);

        activity.set_connected(true);
        drop(first);

        assert_eq!(call.now_or_never(), Some(true));
        assert!(activity.wake().is_none());
        runtime.stop();
    }

    #[test]
    fn call_learns_that_every_attempt_has_failed() {
        let runtime = Runtime::with_thread("activity").unwrap();
        let activity = Activity::new(&runtime);
        let [first, second] = [(); 2].map(|()| activity.add_sleeper());
        let mut call = Box::pin(activity.wake().unwrap());

        drop(first);
        assert_eq!(call.as_mut().now_or_never(), None);
        drop(second);

        assert_eq!(call.now_or_never(), Some(false));
        runtime.stop();
    }
}
