//! Interrupts a batch of claims between `SET` and `INCRBY`, as when it arrives in two TCP segments.
//!
//! A client takes several free locks with one `SET` each, and then one `INCRBY` for all their
//! tokens. In the gap, this file force-releases the first lock and lets other clients run. With the
//! deliberate bug `EarlyToken`, it executes the `INCRBY` first and pauses before the `SET`s.

use super::resp::Resp;
use super::{Deployment, with};
use crate::controls::Control;
use crate::executor::{now, sleep};
use crate::fault::{Fault, FaultKind};
use crate::history::{self, InterventionRecord};
use crate::scenario::{Intervention, OperatorAction, lock_index};
use leasehold_core::{ReleaseMode, ResourceName};
use leasehold_wire::{Record, Space, release};
use std::time::Duration;

/// The plan for one batch.
pub(super) struct Interruption {
    session: u64,
    host: usize,
    length: Duration,
    /// The positions of the batch's first `SET` and of its `INCRBY` among the received commands.
    first_set: usize,
    increment: usize,
    control: Option<Control>,
    /// The reply to an `INCRBY` that was executed ahead of its turn.
    early_reply: Option<Resp>,
}

pub(crate) fn disarm() {
    with(|redis| redis.batch_interruption = None);
}

impl Interruption {
    /// Returns `None` unless the commands contain the batch that the scenario interrupts.
    pub(super) fn plan(
        session: u64,
        host: usize,
        commands: &[Vec<String>],
    ) -> Option<Interruption> {
        let increment = commands.iter().position(|args| args[0] == "INCRBY")?;
        // The amount of the `INCRBY` is the number of `SET`s before it.
        let first_set = increment.checked_sub(commands[increment][2].parse().ok()?)?;

        with(|redis| {
            let length = redis.batch_interruption.take()?;
            let control = redis.control;
            Some(Interruption {
                session,
                host,
                length,
                first_set,
                increment,
                control,
                early_reply: None,
            })
        })
    }

    /// Runs before each command. Returns the command's reply if it was already executed.
    pub(super) async fn before(
        &mut self,
        position: usize,
        commands: &[Vec<String>],
    ) -> Option<Resp> {
        if self.control == Some(Control::EarlyToken) && position == self.first_set {
            self.early_reply = self.execute(&commands[self.increment]);
            self.pause().await;
        }
        if position != self.increment {
            return None;
        }

        if self.early_reply.is_none() {
            self.force_release(&commands[self.first_set]);
            self.pause().await;
        }
        self.early_reply.take()
    }

    /// Does what `release --force --now` would do to the claim of a `SET`.
    fn force_release(&self, set: &[String]) {
        let (prefix, name) = set[1].split_at(set[1].rfind(':').expect("keys have a prefix") + 1);
        let claim = Record::read(set[2].as_bytes())
            .claim()
            .expect("a claim sets its ID");
        let space = Space::new(prefix).expect("the client uses this prefix");
        let mut keys = space.keys(&ResourceName::new(name).expect("the client uses this name"));
        if self.control == Some(Control::SilentRevocation) {
            // The deliberate bug: without channels, the script cannot notify the holder.
            keys.channels.clear();
        }

        let call = release(keys, claim, ReleaseMode::RevokeNow);
        let call = call.to_call(None);
        let head = [
            "EVAL".into(),
            call.script.source.into(),
            call.keys().len().to_string(),
        ];
        self.execute(&[&head, call.keys(), call.args()].concat());

        // Record it as an operator's request, which excuses the loss of this lock. It does not
        // count as succeeded: that means that all holds were revoked, and this one names a single
        // claim.
        let intervention = Intervention {
            host: self.host,
            at: now(),
            lock: lock_index(name),
            action: OperatorAction::Revoke,
        };
        let record = InterventionRecord {
            intervention,
            period: now()..now(),
            has_succeeded: false,
        };
        history::with(|history| history.interventions.push(record));
        history::log(
            self.host,
            format!("its batch is interrupted by a force-release of {name}"),
        );
    }

    /// Lets other clients reach the server. The pause is recorded as a fault, so that the checkers
    /// excuse this client's delay.
    async fn pause(&self) {
        let delay = Fault::new(FaultKind::DelayRequests, now(), self.length);
        history::with(|history| {
            history.faults.push(Fault {
                host: Some(self.host),
                ..delay
            })
        });

        with(Deployment::flush_replies);
        sleep(self.length).await;
    }

    /// Returns `None` if the connection is closed.
    fn execute(&self, args: &[String]) -> Option<Resp> {
        with(|redis| {
            redis
                .sessions
                .contains_key(&self.session)
                .then(|| redis.execute(self.session, args))
        })
    }
}
