//! The part of the handshake that raises the token counter.
//!
//! To *raise* the counter is to set it to at least the server's time in microseconds. Doing so on
//! connecting keeps fencing tokens increasing after the server has lost data, or opens a recovery.

use super::connection::Connection;
use super::errors::CommandError;
use super::recovery::{RecoveryTracker, is_denial};
use super::script::{eval_cmd, to_replies};
use super::shards;
use leasehold_core::Instant;
use leasehold_core::recovery::Participant;
use leasehold_wire::recovery::{MIN_COUNTER, Phase};
use leasehold_wire::{Call, Reply, Space, counter, probe, raise};
use std::ops::Range;
use std::slice;

pub(super) struct FirstRaise<'a> {
    pub(super) space: &'a Space,
    pub(super) connection: &'a Connection,
    /// `None` if this client takes no part in recoveries.
    pub(super) tracker: Option<&'a RecoveryTracker>,
    pub(super) deadline: Instant,
}

impl FirstRaise<'_> {
    /// Raises the token counter, and checks in the same round trip that all keys are on its server.
    ///
    /// Each *probe* is a script that reads the counter back, with a different first key. A proxy
    /// with several shards routes some of them to a shard that lacks the raised value.
    ///
    /// Returns the counter, or `None` during a recovery.
    pub(super) async fn run(&self) -> Result<Option<u64>, CommandError> {
        let probes: Vec<Call> = probe::shards(self.space).collect();
        let control = probe::own_shard(self.space);

        for _ in 0..shards::MAX_PROBE_ROUNDS {
            let (phase, replies) = self.raise_before(&probes).await?;
            let expected = counter_range(phase);

            // A proxy may reorder a pipeline, so retry the probes now that the counter is written.
            let is_unsharded = shards::check_probes(replies, &expected).is_ok() || {
                let calls = [&probes, slice::from_ref(&control)].concat();
                shards::check_with_control(self.eval_all(&calls).await?, &expected)?
            };
            if is_unsharded {
                return Ok(match phase {
                    Phase::Closed(counter) => Some(counter),
                    Phase::Open(_) => None,
                });
            }
        }
        Err(CommandError::CounterVanishes)
    }

    /// Raises the counter or opens a recovery, and returns the replies to `probes`, which follow.
    async fn raise_before(&self, probes: &[Call]) -> Result<(Phase, Vec<Reply>), CommandError> {
        let eval = async |first: Call| {
            let name = first.script.name;
            let mut replies = self.eval_all(&[&[first], probes].concat()).await?;
            match replies.remove(0) {
                rejection @ Reply::Error(..) => Err(CommandError::rejected(rejection, name)),
                reply => Ok((reply, replies)),
            }
        };

        if let Some(tracker) = self.tracker
            && !tracker.is_denied()
            && let Some(call) = tracker.open_call()
        {
            match eval(call).await {
                Ok((reply, replies)) => return Ok((tracker.on_open_reply(&reply)?, replies)),
                Err(error) if is_denial(&error) => tracker.with(Participant::deny),
                Err(error) => return Err(error),
            }
        }

        let (reply, replies) = eval(raise(self.space.counter())).await?;
        Ok((Phase::Closed(counter(reply)?), replies))
    }

    /// Calls scripts in one round trip, or in two if the server has not loaded them.
    async fn eval_all(&self, calls: &[Call]) -> Result<Vec<Reply>, CommandError> {
        let eval = async |by_source| {
            let commands = Vec::from_iter(calls.iter().map(|call| eval_cmd(call, by_source)));
            to_replies(self.connection.request(&commands, self.deadline).await)
        };

        let results = eval(false).await?;
        let is_unknown =
            |reply: &Reply| matches!(reply, Reply::Error(code, _) if code == "NOSCRIPT");
        if results.iter().any(is_unknown) {
            eval(true).await
        } else {
            Ok(results)
        }
    }
}

/// The values that the counter can have for now.
fn counter_range(phase: Phase) -> Range<u64> {
    match phase {
        Phase::Open(_) => 1..MIN_COUNTER,
        Phase::Closed(counter) => counter..u64::MAX,
    }
}
