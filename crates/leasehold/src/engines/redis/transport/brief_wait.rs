//! The *brief wait* for a replica, which nothing fails for.
//!
//! It follows a write that no running process would restore. One `WAIT` runs at a time, and serves all
//! writes that preceded it. It has its own connection, so that it delays no durable lock.
//!
//! Without `replicas=auto`, only such a write starts a survey of the replicas.

use super::config::Target;
use super::confirmations::{MAX_REPLY_DELAY, wait_cmd};
use super::node::{ConnKind, Node};
use super::replica_survey::Verdict;
use super::script::{eval_cmd, single_reply};
use crate::runtime::Unpoisoned;
use leasehold_core::{Confirmation, Instant};
use leasehold_wire::{Call, Reply};
use std::mem;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::oneshot::{Receiver, Sender, channel};

pub(crate) const BRIEF_WAIT_TIMEOUT: Duration = Duration::from_secs(1);

/// For how long nothing waits after a wait in vain, so that a hung replica slows few requests down.
const SKIP_INTERVAL: Duration = Duration::from_secs(10);

const MAX_VERDICT_AGE: Duration = Duration::from_secs(1);

/// The brief waits on one server.
#[derive(Default)]
pub(crate) struct BriefWaits(Mutex<State>);

#[derive(Default)]
struct State {
    next_round: Option<Round>,
    is_running: bool,
    skip_until: Option<Instant>,
    surveyed_at: Option<Instant>,
}

/// The callers that share one `WAIT`.
struct Round {
    /// `WAIT` covers only the writes up to the last one of its own connection.
    write: Call,
    callers: Vec<Sender<()>>,
}

impl Target {
    /// False with `replicas=0`.
    pub(crate) fn has_brief_waits(&self) -> bool {
        let is_off = self.names_replicas && self.replicas == Confirmation::None;
        !is_off && !self.read_only
    }
}

impl Node {
    /// Call this as the write is sent, so that the survey costs no round trip of its own.
    pub(crate) fn prepare_brief_wait(&self) {
        let is_unsupported = matches!(self.replicas.verdict(), Some(Verdict::Unsupported(_)));
        if is_unsupported || self.target.replicas == Confirmation::OnlineReplica {
            return;
        }

        let now = self.runtime.now();
        let mut state = self.brief_waits.0.locked();
        let is_recent = |at| now.since(at) < MAX_VERDICT_AGE;
        if !state.surveyed_at.is_some_and(is_recent) {
            state.surveyed_at = Some(now);
            self.replicas.discard_verdict();
        }
        drop(state);

        // A new connection has no verdict either.
        if self.replicas.verdict().is_none() {
            self.replicas.request();
        }
    }

    /// Starts a wait for the writes so far, unless there is none to make. `write` is any harmless one.
    ///
    /// The receiver gets a value once a replica has them, or the server has said that none has. It
    /// gets an error if the server may have died.
    pub(crate) fn wait_briefly(self: &Arc<Node>, write: Call) -> Option<Receiver<()>> {
        let now = self.runtime.now();
        let mut state = self.brief_waits.0.locked();
        if self.has_no_replica() || state.skip_until.is_some_and(|until| now < until) {
            return None;
        }

        let (sender, receiver) = channel();
        let callers = Vec::new();
        let round = state.next_round.get_or_insert(Round { write, callers });
        round.callers.push(sender);

        if !mem::replace(&mut state.is_running, true) {
            self.runtime.spawn(Arc::clone(self).run_rounds());
        }
        Some(receiver)
    }

    /// True if the server is known to have no replica that this client could wait for.
    fn has_no_replica(&self) -> bool {
        let is_explicit = false;
        self.replicas.waives_wait(is_explicit)
    }

    async fn run_rounds(self: Arc<Node>) {
        while let Some(Round { write, mut callers }) = self.brief_waits.take_round() {
            let is_replicated = self.write_and_wait_briefly(&write).await;

            if is_replicated != Some(true) {
                let mut state = self.brief_waits.0.locked();
                state.skip_until = Some(self.runtime.now() + SKIP_INTERVAL);
                let next_round = state.next_round.take();
                callers.extend(next_round.into_iter().flat_map(|round| round.callers));
                self.replicas.request();
            }
            if is_replicated.is_some() {
                for caller in callers {
                    // The caller may have gone.
                    let _ = caller.send(());
                }
            }
        }
    }

    /// Returns false if the wait was in vain, and `None` if a request has failed.
    async fn write_and_wait_briefly(self: &Arc<Node>, write: &Call) -> Option<bool> {
        let runtime = &self.runtime;
        let survey_deadline = runtime.now() + BRIEF_WAIT_TIMEOUT;
        let verdict = self.replicas.wait_for_verdict(runtime, survey_deadline);
        verdict.await;
        if self.has_no_replica() {
            return Some(true);
        }

        let conn = self.lazy_conn(ConnKind::BriefWait).await.ok()?;
        let wait = wait_cmd("WAIT", &[1], BRIEF_WAIT_TIMEOUT);
        let deadline = runtime.now() + BRIEF_WAIT_TIMEOUT + MAX_REPLY_DELAY;
        let values = conn.request(&[eval_cmd(write, true), wait], deadline);

        let Ok(Reply::Int(replicas)) = single_reply(values.await, "WAIT") else {
            // The server may have become a replica.
            conn.close();
            return None;
        };
        Some(replicas > 0)
    }
}

impl BriefWaits {
    fn take_round(&self) -> Option<Round> {
        let mut state = self.0.locked();
        state.is_running = state.next_round.is_some();
        state.next_round.take()
    }
}
