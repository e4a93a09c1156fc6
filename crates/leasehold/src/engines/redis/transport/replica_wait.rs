//! The confirmation of `replicas=auto`, which waits for one replica while a survey finds a candidate.
//!
//! One `WAIT` covers the whole batch. It cannot be split into shorter ones, since older servers
//! would then wait for the writes of other clients too. So a timer beside it fails each claim whose
//! time is up, and the connection is closed once no claim needs the reply.

use super::config::Address;
use super::confirmations::{
    BatchResults, MAX_REPLICA_LAG, MAX_REPLY_DELAY, OnConfirmed, Unconfirmed, wait_cmd,
    write_commands,
};
use super::connection::Connection;
use super::errors::CommandError;
use super::node::Node;
use super::replica_survey::Verdict;
use super::script::single_reply;
use crate::error::Error;
use leasehold_core::{Confirmation, Instant};
use leasehold_wire::Reply;
use std::pin::pin;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl Node {
    /// True if `replicas=auto` has nothing to wait for.
    pub(crate) fn waives_replica_wait(&self) -> bool {
        self.replicas.waives_wait(self.target.names_replicas)
    }

    /// Takes the callback of each claim that fails before the others.
    pub(super) async fn wait_for_online_replica(
        &self,
        conn: &Connection,
        batch: &[Unconfirmed],
        callbacks: &mut [Option<OnConfirmed>],
    ) -> Result<BatchResults, Error> {
        let sent_at = self.runtime.now();
        let write_deadline = sent_at + MAX_REPLICA_LAG + MAX_REPLY_DELAY;
        let written = conn.request(&write_commands(batch), write_deadline);

        let ends = batch.iter().map(|item| self.end_of_wait(item, sent_at));
        let timeout = ends.max().unwrap_or(sent_at).since(sent_at);
        let wait = wait_cmd("WAIT", &[1], timeout);
        let mut reply = pin!(conn.request(&[wait], write_deadline + timeout));
        let (written, []) = self.split_replies(conn, batch, written.await)?;

        let began_at = self.runtime.now();
        let values = loop {
            let check_at = self.runtime.now() + CHECK_INTERVAL;
            if let Some(values) = self.runtime.timeout_at(check_at, &mut reply).await {
                break values;
            }

            // In both cases, the pending `WAIT` would block the next one.
            if self.waives_replica_wait() {
                conn.close();
                return Ok(written);
            }
            let error = self.fail_overdue(batch, callbacks, began_at);
            let ends_soon = began_at + timeout <= check_at + CHECK_INTERVAL;
            if callbacks.iter().all(Option::is_none) && !ends_soon {
                conn.close();
                return Err(error);
            }
        };

        match single_reply(values, "WAIT") {
            Ok(Reply::Int(1..)) => Ok(written),
            Ok(_) if self.waives_replica_wait() => Ok(written),
            Ok(_) => Err(self.fail_overdue(batch, callbacks, began_at)),
            Err(error) => self.on_wait_error(error).await.map(|()| written),
        }
    }

    /// Returns true if there is nothing to wait for.
    pub(super) fn check_verdict(&self) -> Result<bool, Error> {
        match self.replicas.verdict() {
            _ if self.waives_replica_wait() => Ok(true),
            Some(Verdict::Unsupported(error)) => Err(error),
            _ => Ok(false),
        }
    }

    /// When a claim gives up, if the wait has begun at `began_at`.
    ///
    /// An unconfirmed grant blocks the clients that need no replica. So it outlasts the usual lag
    /// only while a task waits for it, and a replica shows signs of life.
    fn end_of_wait(&self, item: &Unconfirmed, began_at: Instant) -> Instant {
        let is_silent = matches!(self.replicas.verdict(), Some(Verdict::Wait(replicas)) if !replicas.is_responding);
        if (item.is_patient)() && !is_silent {
            return item.deadline;
        }
        item.deadline
            .min(began_at.max(item.queued_at) + MAX_REPLICA_LAG)
    }

    /// Fails the claims whose time is up, also those of later batches. Returns their error.
    fn fail_overdue(
        &self,
        batch: &[Unconfirmed],
        callbacks: &mut [Option<OnConfirmed>],
        began_at: Instant,
    ) -> Error {
        self.replicas.request();
        let now = self.runtime.now();
        let error = self.lag_error(now.since(began_at));
        if !batch.iter().all(Unconfirmed::is_discarded) {
            self.confirmations.record_delay(now, &error);
        }

        let is_overdue = |item: &Unconfirmed| now >= self.end_of_wait(item, began_at);
        let mut overdue = self.confirmations.take_overdue(is_overdue);

        // A lock with its own durability confirms its renewals here, and must not be held up.
        let must_yield = now.since(began_at) >= MAX_REPLICA_LAG && self.confirmations.has_strict();
        for (item, callback) in batch.iter().zip(callbacks) {
            if must_yield || is_overdue(item) {
                overdue.extend(callback.take());
            }
        }

        // A waiter claims again at once, and must then be held back.
        if !overdue.is_empty() && !batch.iter().all(Unconfirmed::is_discarded) {
            self.confirmations.record_failure(now, &error);
        }
        for callback in overdue {
            callback(Err(error.clone().with_unknown_outcome()));
        }
        error
    }

    fn lag_error(&self, waited: Duration) -> Error {
        let reason = match self.replicas.verdict() {
            Some(Verdict::Wait(replicas)) if replicas.is_responding => format!(
                "the lag of {} is above {} ms",
                replicas.online.join(" and "),
                waited.as_millis()
            ),
            Some(Verdict::Wait(replicas)) => self.describe_silence(&replicas.online),
            _ => self.describe_silence(&[]),
        };

        Error::unavailable(format!(
            "no replica of {:?} confirmed the lock in time: {reason}",
            self.target.address
        ))
    }

    /// Explains why no lock is granted, if the replicas are silent. Also requests the next survey.
    pub(crate) fn replica_stall(&self) -> Option<String> {
        if self.target.replicas != Confirmation::OnlineReplica {
            return None;
        }

        self.replicas.request();
        let Verdict::Wait(replicas) = self.replicas.verdict()? else {
            return None;
        };

        (!replicas.is_responding).then(|| {
            let reason = self.describe_silence(&replicas.online);
            format!("no replica of {:?} responds: {reason}", self.target.address)
        })
    }

    fn describe_silence(&self, online: &[String]) -> String {
        let replica = match online {
            [] => "one".to_owned(),
            _ => online.join(" or "),
        };
        let remedy = match self.target.address {
            Address::Sentinel(_) => {
                "the sentinels report it as down, for which they need their quorum"
            }
            _ if self.target.in_cluster => "the cluster reports it as failed",
            _ => "the primary drops it after repl-timeout",
        };
        format!("no lock is granted until {replica} responds, or {remedy}")
    }

    /// Succeeds if the command was taken from this user, and the URL does not insist on it.
    async fn on_wait_error(&self, error: CommandError) -> Result<(), Error> {
        if !matches!(error, CommandError::Rejected { .. }) {
            return Err(error.into_error(&self.target.space));
        }

        self.replicas.discard_verdict();
        self.replicas.request();
        let deadline = self.runtime.now() + MAX_REPLICA_LAG;
        self.replicas
            .wait_for_verdict(&self.runtime, deadline)
            .await;

        if self.check_verdict()? {
            return Ok(());
        }
        let error = error.into_error(&self.target.space);
        Err(Error::unavailable(error.to_string()).with_causes_of([&error]))
    }
}
