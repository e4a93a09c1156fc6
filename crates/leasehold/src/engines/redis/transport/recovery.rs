//! Shares one server's [`Participant`] between its connections, and wakes those who wait for it.
//!
//! Handshakes, raises, pings and roll calls *pause* this client's claims on the server. Only
//! `lock/recovery` resumes them, once the server has said that no recovery is open.

use super::counter_raises::CounterBounds;
use super::errors::CommandError;
use super::shards;
use crate::error::{Error, ErrorCause};
use crate::runtime::Unpoisoned;
use leasehold_core::fnv1a;
use leasehold_core::recovery::{Check, Participant};
use leasehold_wire::recovery::{self, Evidence, Phase, Status};
use leasehold_wire::{Call, RecoveryKeys, Reply};
use std::mem;
use std::pin::pin;
use std::sync::Mutex;
use std::sync::atomic::Ordering;
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(crate) struct RecoveryTracker {
    /// The bounds of the counter in `keys`.
    pub(crate) counter: CounterBounds,
    /// Wakes the task that takes the participant's steps.
    pub(crate) wake: Notify,
    /// The number of the latest check, and its result. Locked during a check.
    pub(crate) last_check: tokio::sync::Mutex<Option<(u64, Result<(), Error>)>>,
    state: Mutex<State>,
    /// Notified when a pause ends, or a check fails.
    settled: Notify,
}

/// A hash of the ID that a server draws at each start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Run(u64);

impl Run {
    fn new(id: &str) -> Run {
        Run(fnv1a(id.bytes()))
    }
}

#[derive(Debug, Default)]
struct State {
    participant: Participant,
    /// `None` on a Cluster node whose slots are not known yet.
    keys: Option<RecoveryKeys>,
    /// The run that the server has reported since the last new connection.
    run: String,
    /// See [`Status::source`].
    source: Option<Run>,
    has_task: bool,
    /// How many checks have begun.
    checks: u64,
    /// Why the last check has failed.
    error: Option<Error>,
}

impl RecoveryTracker {
    /// Reads or advances the state machine, and wakes those whom a change concerns.
    pub(crate) fn with<T>(&self, call: impl FnOnce(&mut Participant) -> T) -> T {
        let participant = &mut self.state.locked().participant;
        let was_paused = participant.is_paused();
        let result = call(participant);

        if participant.is_paused() != was_paused {
            self.wake.notify_one();
            if was_paused {
                self.settled.notify_waiters();
            }
        }
        result
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.state.locked().participant.is_paused()
    }

    /// True if the server rejects the scripts or their keys. The client then locks without them.
    pub(crate) fn is_denied(&self) -> bool {
        self.state.locked().participant.is_denied()
    }

    /// Returns true on the first call. The caller must then spawn the server's task.
    pub(crate) fn needs_task(&self) -> bool {
        !mem::replace(&mut self.state.locked().has_task, true)
    }

    pub(crate) fn set_keys(&self, keys: RecoveryKeys) {
        let mut state = self.state.locked();
        let old_keys = state.keys.replace(keys.clone());
        if old_keys.as_ref() == Some(&keys) {
            return;
        }

        // What this client has seen of another counter is no evidence, and the old keys may have
        // been rejected only because their slot was moving.
        self.counter.floor.store(0, Ordering::Release);
        state.participant.allow();
        self.wake.notify_one();
    }

    pub(crate) fn keys(&self) -> Option<RecoveryKeys> {
        self.state.locked().keys.clone()
    }

    /// Records that a main connection is being opened, which may lead to another server.
    pub(super) fn forget_server(&self) {
        let mut state = self.state.locked();
        state.run.clear();
        state.error = None;
        state.participant.allow();
    }

    /// True if the last check has reached this run of the server.
    pub(super) fn knows_run(&self, run_id: &str) -> bool {
        self.state.locked().run == run_id
    }

    /// `None` between a new connection and its first check.
    pub(crate) fn run(&self) -> Option<Run> {
        let state = self.state.locked();
        (!state.run.is_empty()).then(|| Run::new(&state.run))
    }

    /// The run that has written all the data of the open recovery, if that is known.
    pub(crate) fn source(&self) -> Option<Run> {
        self.state.locked().source
    }

    pub(super) fn on_roll_call(&self, id: u64) {
        self.with(|participant| participant.on_roll_call(id));
        self.wake.notify_one();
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
        let open = if state.participant.can_listen() {
            recovery::open
        } else {
            recovery::open_without_roll_call
        };
        Some(open(state.keys.as_ref()?, self.evidence(), &state.run))
    }

    /// Reads the reply to [`RecoveryTracker::open_call`], and pauses if a recovery is open.
    pub(crate) fn on_open_reply(&self, reply: &Reply) -> Result<Phase, CommandError> {
        let Status { phase, run, source } = Status::read(reply)?;
        let mut state = self.state.locked();
        state.run = run;
        state.source = source.as_deref().map(Run::new);
        drop(state);

        if let Phase::Open(id) = phase {
            self.with(|participant| participant.on_open(id));
        }
        Ok(phase)
    }

    /// Ends the pause, unless an alarm has followed the start of `check`.
    pub(crate) fn try_resume(&self, check: Check) -> bool {
        self.with(|participant| participant.on_closed(check))
    }

    /// How many checks have begun.
    pub(crate) fn checks(&self) -> u64 {
        self.state.locked().checks
    }

    /// Counts a check, and returns its number.
    pub(crate) fn count_check(&self) -> u64 {
        let mut state = self.state.locked();
        state.checks += 1;
        state.checks
    }

    /// Records whether a check has failed for another reason than an open recovery.
    pub(crate) fn end_check(&self, result: &Result<(), Error>) {
        let mut state = self.state.locked();
        let error = result.as_ref().err();
        let error = error.filter(|error| state.participant.is_paused() && !is_pause(error));

        state.error = error.cloned();
        if error.is_some() {
            self.settled.notify_waiters();
        }
    }

    /// Returns why claims are paused.
    pub(crate) fn error(&self) -> Error {
        let error = self.state.locked().error.clone();
        error.unwrap_or_else(pause_error)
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
