//! The code that waits for a lock: what it holds, and where its warnings go.
//!
//! The library describes the tasks and threads of its own process. The agent and the CLI wait on
//! behalf of other code, and so give each lock a [`Caller`].

use super::outer_runs::OuterRuns;
use crate::driver::ActiveHold;
use crate::runtime::Unpoisoned;
use leasehold_core::ResourceName;
use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard};

/// The code on whose behalf one acquire waits. Clones share their state.
#[derive(Clone, Debug, Default)]
pub struct Caller(Arc<CallerState>);

#[derive(Debug, Default)]
struct CallerState {
    log: WarningLog,
    outer_runs: Option<Arc<OuterRuns>>,
    reports_timed_waits: bool,
    facts: Mutex<CallerFacts>,
    waits_for: Mutex<Option<ResourceName>>,
}

#[derive(Debug, Default)]
enum WarningLog {
    #[default]
    None,
    #[cfg(feature = "tracing")]
    Tracing,
    /// For [`Caller::with_warnings`].
    Collected(Mutex<Vec<String>>),
}

/// What a caller says about its wait. The default blocks nothing.
#[derive(Clone, Debug, Default)]
pub struct CallerFacts {
    /// True if the caller does not give up by itself.
    pub is_certain: bool,
    /// True if the caller's process does not exit before the wait ends.
    pub blocks_main_thread: bool,
    /// True if a long wait is normal, and needs no warning.
    pub is_standby: bool,
    /// The caller's holds, the innermost first.
    pub holds: Vec<HoldRef>,
}

impl CallerFacts {
    /// A wait posts at most this many of its holds, since each is a lock of its own.
    pub const MAX_HOLDS: usize = 64;
}

/// A hold of a waiting caller, from [`Guard::hold_ref`](crate::Guard::hold_ref). Unlike a guard, it
/// does not keep the lock held.
#[derive(Clone)]
pub struct HoldRef {
    pub(super) hold: Arc<ActiveHold>,
    /// True if it cannot be released before the wait ends.
    pub(super) is_certain: bool,
    /// True if it ends by itself, and so blocks no other wait for good.
    pub(super) is_limited: bool,
}

impl HoldRef {
    pub(crate) fn new(hold: Arc<ActiveHold>, is_certain: bool) -> HoldRef {
        HoldRef {
            is_limited: hold.is_limited(),
            hold,
            is_certain,
        }
    }

    /// Marks a hold that its owner ends after some time, if `is_limited` is true.
    #[must_use]
    pub fn limited(mut self, is_limited: bool) -> HoldRef {
        self.is_limited |= is_limited;
        self
    }
}

impl fmt::Debug for HoldRef {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.hold.resource().fmt(f)
    }
}

impl Caller {
    /// Creates a caller that gets warnings. The default one gets none.
    pub fn new(outer_runs: Option<Arc<OuterRuns>>) -> Caller {
        Caller(Arc::new(CallerState {
            log: WarningLog::Collected(Mutex::default()),
            outer_runs,
            ..CallerState::default()
        }))
    }

    /// Creates the caller of a command of the CLI, which is this process. Its timeout is often just
    /// a safeguard, so a cycle through its wait is reported all the same.
    pub fn command() -> Caller {
        Caller(Arc::new(CallerState {
            log: WarningLog::Collected(Mutex::default()),
            outer_runs: OuterRuns::of_this_process().cloned(),
            reports_timed_waits: true,
            ..CallerState::default()
        }))
    }

    pub(super) fn in_this_process(facts: CallerFacts) -> Caller {
        Caller(Arc::new(CallerState {
            #[cfg(feature = "tracing")]
            log: if tracing::enabled!(target: "leasehold", tracing::Level::WARN) {
                WarningLog::Tracing
            } else {
                WarningLog::None
            },
            outer_runs: OuterRuns::of_this_process().cloned(),
            facts: Mutex::new(facts),
            ..CallerState::default()
        }))
    }

    /// Replaces what is known about the wait. It may do so at any time.
    pub fn describe(&self, facts: CallerFacts) {
        *self.facts() = facts;
    }

    /// Returns the lock that the acquire waits for, or has waited for last.
    pub fn waits_for(&self) -> Option<ResourceName> {
        self.0.waits_for.locked().clone()
    }

    /// Awaits an acquire of this caller, and passes on each warning about it.
    ///
    /// # Cancel safety
    /// Dropping this future drops the acquire. No warning is lost.
    pub async fn with_warnings<F: Future>(&self, acquire: F, log: impl Fn(String)) -> F::Output {
        let mut acquire = pin!(acquire);

        // Warnings are added only while the acquire is polled.
        poll_fn(|context| {
            let result = acquire.as_mut().poll(context);
            if let WarningLog::Collected(warnings) = &self.0.log {
                let warnings = std::mem::take(&mut *warnings.locked());
                warnings.into_iter().for_each(&log);
            }
            result
        })
        .await
    }

    pub(crate) fn set_waits_for(&self, name: &ResourceName) {
        *self.0.waits_for.locked() = Some(name.clone());
    }

    pub(super) fn facts(&self) -> MutexGuard<'_, CallerFacts> {
        self.0.facts.locked()
    }

    pub(super) fn outer_runs(&self) -> Option<&Arc<OuterRuns>> {
        self.0.outer_runs.as_ref()
    }

    pub(super) fn reports_timed_waits(&self) -> bool {
        self.0.reports_timed_waits
    }

    pub(super) fn has_log(&self) -> bool {
        !matches!(self.0.log, WarningLog::None)
    }

    #[cfg_attr(
        not(feature = "tracing"),
        allow(unused_variables, reason = "the text names the lock too")
    )]
    pub(super) fn warn(&self, name: &ResourceName, text: String) {
        match &self.0.log {
            WarningLog::None => {}
            #[cfg(feature = "tracing")]
            WarningLog::Tracing => {
                tracing::warn!(target: "leasehold", resource = name.as_str(), "{text}");
            }
            WarningLog::Collected(warnings) => warnings.locked().push(text),
        }
    }
}
