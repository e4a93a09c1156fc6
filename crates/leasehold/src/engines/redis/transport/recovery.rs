//! Tracks whether one server may be recovering from a loss of data.
//!
//! Handshakes, raises and roll calls *pause* this client's claims on the server. Only
//! `lock/recovery` resumes them, once the server has said that no recovery is open.

use super::counter_raises::CounterBounds;
use super::errors::CommandError;
use super::shards;
use crate::error::{Error, ErrorCause};
use crate::runtime::Unpoisoned;
use leasehold_wire::recovery::{self, Evidence, Phase, Status};
use leasehold_wire::{Call, RecoveryKeys, Reply};
use std::pin::pin;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(crate) struct RecoveryTracker {
    /// The bounds of the counter in `keys`.
    pub(crate) counter: CounterBounds,
    /// Wakes the task that takes part in this server's recoveries.
    pub(crate) wake: Notify,
    /// True once that task has been spawned.
    pub(crate) has_task: AtomicBool,
    /// The number of the latest check, and its result. Locked during a check.
    pub(crate) last_check: tokio::sync::Mutex<Option<(u64, Result<(), Error>)>>,
    /// Written only under the mutex of `state`, like `is_denied`.
    is_paused: AtomicBool,
    /// True if the server rejects the scripts or their keys. The client then locks without them.
    is_denied: AtomicBool,
    state: Mutex<State>,
    /// Notified when a pause ends, or a check fails.
    settled: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// `None` on a Cluster node whose slots are not known yet.
    keys: Option<RecoveryKeys>,
    /// The run that the server has reported since the last new connection.
    run: String,
    /// The ID in the last roll call.
    roll_call: u64,
    /// Counts the reasons to pause, so that an older reply does not end a newer pause.
    alarms: u64,
    checks: u64,
    /// Why the last check has failed.
    error: Option<Error>,
}

impl RecoveryTracker {
    pub(crate) fn set_keys(&self, keys: RecoveryKeys) {
        let old_keys = self.state.locked().keys.replace(keys.clone());
        // What this client has seen of another counter is no evidence.
        if old_keys.is_some_and(|old_keys| old_keys != keys) {
            self.counter.floor.store(0, Ordering::Release);
        }

        if self.is_paused() {
            self.wake.notify_one();
        }
    }

    pub(crate) fn keys(&self) -> Option<RecoveryKeys> {
        self.state.locked().keys.clone()
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.is_paused.load(Ordering::Acquire)
    }

    pub(crate) fn is_denied(&self) -> bool {
        self.is_denied.load(Ordering::Acquire)
    }

    /// Records that a main connection is being opened, which may lead to another server.
    pub(super) fn on_connect(&self) {
        let mut state = self.state.locked();
        state.run.clear();
        state.error = None;
        self.is_denied.store(false, Ordering::Release);
    }

    /// True if the last check has reached this run of the server.
    pub(super) fn knows_run(&self, run_id: &str) -> bool {
        self.state.locked().run == run_id
    }

    pub(super) fn on_roll_call(&self, id: u64) {
        self.state.locked().roll_call = id;
        self.pause();
        self.wake.notify_one();
    }

    /// True if the recovery `id` has counted this client as a listener.
    pub(crate) fn has_heard(&self, id: u64) -> bool {
        self.state.locked().roll_call == id
    }

    pub(crate) fn evidence(&self) -> Evidence {
        Evidence {
            seen: self.counter.seen.load(Ordering::Acquire),
            floor: self.counter.floor.load(Ordering::Acquire),
        }
    }

    /// Returns the call that raises the counter, or opens a recovery.
    pub(crate) fn open_call(&self) -> Option<Call> {
        let state = self.state.locked();
        let keys = state.keys.as_ref()?;
        Some(recovery::open(keys, self.evidence(), &state.run))
    }

    /// Reads the reply to [`RecoveryTracker::open_call`], and pauses if a recovery is open.
    pub(crate) fn on_open_reply(&self, reply: &Reply) -> Result<Phase, CommandError> {
        let Status { phase, run } = Status::read(reply)?;
        self.state.locked().run = run;
        if matches!(phase, Phase::Open(_)) {
            self.pause();
        }
        Ok(phase)
    }

    pub(super) fn pause(&self) {
        let mut state = self.state.locked();
        state.alarms += 1;
        if !self.is_denied() && !self.is_paused.swap(true, Ordering::AcqRel) {
            self.wake.notify_one();
        }
    }

    pub(crate) fn alarms(&self) -> u64 {
        self.state.locked().alarms
    }

    /// Ends the pause, unless there was a new reason for it since [`RecoveryTracker::alarms`].
    pub(crate) fn try_resume(&self, alarms: u64) -> bool {
        let state = self.state.locked();
        if state.alarms != alarms {
            return false;
        }

        self.is_paused.store(false, Ordering::Release);
        self.settled.notify_waiters();
        true
    }

    /// Gives up on recoveries until the next connection.
    pub(crate) fn deny(&self) {
        let _state = self.state.locked();
        self.is_denied.store(true, Ordering::Release);
        self.is_paused.store(false, Ordering::Release);
        self.settled.notify_waiters();
    }

    /// How many checks have begun.
    pub(crate) fn checks(&self) -> u64 {
        self.state.locked().checks
    }

    /// Counts a check, and returns its number.
    pub(crate) fn begin_check(&self) -> u64 {
        let mut state = self.state.locked();
        state.checks += 1;
        state.checks
    }

    /// Records whether a check has failed for another reason than an open recovery.
    pub(crate) fn end_check(&self, result: &Result<(), Error>) {
        let error = result.as_ref().err();
        let error = error.filter(|error| self.is_paused() && !is_pause(error));

        self.state.locked().error = error.cloned();
        if error.is_some() {
            self.settled.notify_waiters();
        }
    }

    /// Returns why claims are paused.
    pub(crate) fn error(&self) -> Error {
        self.state
            .locked()
            .error
            .clone()
            .unwrap_or_else(pause_error)
    }

    /// Completes once the pause has ended, or a check has failed.
    pub(crate) async fn settle(&self) {
        let mut settled = pin!(self.settled.notified());
        settled.as_mut().enable();
        if self.is_paused() && self.state.locked().error.is_none() {
            settled.await;
        }
    }
}

pub(crate) fn pause_error() -> Error {
    Error::unavailable(
        "the server is new or may have lost data, and grants no lock while holders restore theirs",
    )
    .with_cause(ErrorCause::Recovering)
}

pub(crate) fn is_pause(error: &Error) -> bool {
    error.has_cause(ErrorCause::Recovering)
}

/// True if an ACL or a proxy has rejected a script of the recovery, which no retry would change.
pub(crate) fn is_denial(error: &CommandError) -> bool {
    let CommandError::Rejected { code, detail, .. } = error else {
        return false;
    };
    ["NOPERM", "ERR", "WRONGTYPE"].contains(&code.as_str()) || shards::is_cross_slot(code, detail)
}
