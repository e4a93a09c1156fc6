//! What a client knows about the failovers of its SQL database, and whether it is paused.
//!
//! Each new connection compares its server with the [`ServerRow`], and opens a *recovery* if they
//! differ. A client is paused from when it sees that row's pause until a read shows its end.

use super::Claims;
use crate::engine::{Context, FirstPause};
use crate::engines::record::store::Stored;
use crate::engines::record::store::server_row::{MIN_PAUSE_LEFT, PAUSE, ServerRow};
use crate::error::{Error, ErrorCause};
use crate::runtime::Unpoisoned;
use leasehold_core::Instant;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(crate) struct Recovery {
    /// False if the store has no recoveries, or this client takes no part in them.
    pub(crate) is_enabled: bool,
    state: Mutex<State>,
    /// Notified when an epoch begins.
    pub(crate) began: Notify,
    /// Notified when a hold was restored.
    pub(crate) restored: Notify,
    /// Notified when there is a new reason to read the server row: a hold or a pause.
    pub(crate) needs_checks: Notify,
    /// Notified when the open connections may lead to an old server.
    pub(crate) moved: Notify,
    resumed: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// `None` while the server hides its identity.
    epoch: Option<Epoch>,
    /// How many epochs this client has seen.
    generation: u64,
    /// When the pause ends by this client's clock, unless it is extended.
    pause_end: Option<Instant>,
}

#[derive(Clone, Debug)]
pub(crate) struct Epoch {
    /// The row with the longest pause that this client has read.
    pub(crate) row: ServerRow,
    /// When the epoch began, by this client's clock.
    pub(crate) began_at: Instant,
}

impl Recovery {
    pub(crate) fn epoch(&self) -> Option<Epoch> {
        self.state.locked().epoch.clone()
    }

    pub(crate) fn has_epoch(&self) -> bool {
        self.state.locked().epoch.is_some()
    }

    /// Changes with the epoch, so that a reply from an earlier one can be recognized.
    pub(crate) fn generation(&self) -> u64 {
        self.state.locked().generation
    }

    /// When to check whether the pause has ended. `None` if this client is not paused.
    pub(crate) fn pause_end(&self) -> Option<Instant> {
        self.state.locked().pause_end
    }

    pub(crate) fn is_paused(&self) -> bool {
        self.is_enabled && self.pause_end().is_some()
    }

    /// Returns the text with which a connection to the server `identity` must replace the server
    /// row, if any.
    pub(crate) fn replacement(&self, identity: &str, stored: &Stored) -> Option<String> {
        let pause = match ServerRow::parse(stored) {
            Some(row) if row.identity == identity && !self.shows_loss(stored) => return None,
            // The table is new or was emptied, or only earlier versions have used it.
            None if !self.is_other_server(identity) => Duration::ZERO,
            _ => PAUSE,
        };
        Some(ServerRow::first_text(identity, pause))
    }

    /// True if this client has known a server with another identity.
    pub(crate) fn is_other_server(&self, identity: &str) -> bool {
        self.epoch()
            .is_some_and(|known| known.row.identity != identity)
    }

    /// True if the server has lost the row that this client knows, and no recovery is open yet.
    pub(crate) fn shows_loss(&self, stored: &Stored) -> bool {
        let state = self.state.locked();
        let Some(known) = &state.epoch else {
            return false;
        };

        ServerRow::parse(stored)
            .is_none_or(|row| row.epoch < known.row.epoch && row.pause_left(stored.now).is_zero())
    }

    /// Gives up on recoveries until the next connection.
    pub(crate) fn on_hidden_identity(&self) {
        let mut state = self.state.locked();
        state.epoch = None;
        state.pause_end = None;
        self.resumed.notify_waiters();
    }
}

impl Claims {
    /// Like [`Claims::new`], for a store with recoveries. `is_wanted` is the URL's option.
    pub(crate) fn with_recovery(context: &Context, is_wanted: bool) -> Claims {
        let recovery = Recovery {
            is_enabled: is_wanted && !context.is_in_fallback && !context.events.is_read_only(),
            ..Recovery::default()
        };
        Claims {
            recovery: recovery.into(),
            ..Claims::new(context.events.clone(), &context.runtime)
        }
    }

    /// Takes in the server row as a new connection has left it.
    ///
    /// # Errors
    /// The row still needs to be replaced.
    pub(crate) fn on_connect(&self, identity: &str, stored: &Stored) -> Result<(), Error> {
        let recovery = &self.recovery;
        if recovery.replacement(identity, stored).is_some() {
            return Err(Error::unavailable(
                "the server has not stored the row that identifies it",
            ));
        }

        let had_epoch = recovery.has_epoch();
        let generation = recovery.generation();
        self.on_server_row(stored);
        if had_epoch && recovery.generation() != generation {
            recovery.moved.notify_waiters();
        }
        Ok(())
    }

    /// Begins an epoch, and starts, extends or ends the pause, as the server row says.
    pub(crate) fn on_server_row(&self, stored: &Stored) {
        let Some(mut row) = ServerRow::parse(stored) else {
            return;
        };
        let recovery = &self.recovery;
        let now = self.runtime.now();

        let mut state = recovery.state.locked();
        let known = (state.epoch.as_ref()).filter(|known| known.row.is_same_epoch(&row));
        let is_new = known.is_none();
        // A read on one connection may have preceded an extension that another has reported.
        if let Some(known) = known {
            row.pause = row.pause.max(known.row.pause);
        }

        let pause_left = row.pause_left(stored.now);
        let is_paused = !pause_left.is_zero();
        let began_at = now.before(stored.now.since(row.began_at));
        let was_paused = state.pause_end.is_some();
        *state = State {
            epoch: Some(Epoch { row, began_at }),
            generation: state.generation + u64::from(is_new),
            pause_end: is_paused.then(|| now + pause_left),
        };
        drop(state);

        if is_new {
            self.forget_records();
            recovery.began.notify_one();
        }
        if is_paused {
            recovery.needs_checks.notify_one();
        } else if was_paused {
            recovery.resumed.notify_waiters();
            self.on_reconnect();
        }
    }

    /// The versions of the old server may mean other records on the new one.
    fn forget_records(&self) {
        let mut claims = self.open();
        let mut locks = self.locks();
        for open in claims.values_mut() {
            open.forget_record();
            locks.forget_record(&open.name);
        }
    }

    /// Waits for a recovery that was open on connecting, so that a first lock with a short timeout
    /// does not fail. If the server stops responding meanwhile, the claims report that.
    pub(crate) async fn await_first_pause(&self, first_pause: &FirstPause) {
        if !self.recovery.is_paused() || first_pause.is_skipped() {
            return;
        }

        // The caller's runtime may have no timers.
        let (claims, first_pause) = (self.clone(), first_pause.clone());
        let waiting = self.runtime.spawn_with_output(async move {
            let Claims {
                recovery, runtime, ..
            } = &claims;
            loop {
                let resumed = recovery.resumed.notified();
                let deadline = recovery.pause_end().map(|end| end + MIN_PAUSE_LEFT);
                let Some(deadline) = deadline.filter(|deadline| runtime.now() < *deadline) else {
                    return first_pause.set_end(runtime.now());
                };

                first_pause.set_end(deadline);
                runtime.timeout_at(deadline, resumed).await;
            }
        });
        waiting.await;
    }
}

pub(crate) fn pause_error() -> Error {
    Error::unavailable(
        "the database may have lost data, and grants no lock while holders restore theirs",
    )
    .with_cause(ErrorCause::Recovering)
}
