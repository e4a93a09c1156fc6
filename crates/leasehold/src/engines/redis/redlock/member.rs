//! One server of a quorum.

use crate::engines::redis::lock::locks::Locks;
use crate::engines::redis::transport::config::Target;
use crate::engines::redis::transport::connection::Connection;
use crate::engines::redis::transport::errors::CommandError;
use crate::engines::redis::transport::node::Node;
use crate::engines::redis::transport::script::{eval, only_reply};
use crate::error::Error;
use crate::world::Unpoisoned;
use leasehold_core::Instant;
use leasehold_wire::quorum::Membership;
use leasehold_wire::{Call, Reply};
use std::sync::{Arc, Mutex};

/// One server of a quorum: its connections, its registry of clients, and whether it votes.
pub(super) struct Member {
    pub(super) node: Arc<Node>,
    pub(super) locks: Arc<Locks>,
    /// Host and port, for errors and the server's record.
    pub(super) place: String,
    standing: Mutex<Result<Arc<Membership>, Error>>,
}

impl Member {
    pub(super) fn new(node: Arc<Node>, locks: Arc<Locks>) -> Member {
        let place = place_of(&node.target);
        let standing =
            Mutex::new(Err(Error::unavailable(format!("{place} did not answer in time"))));
        Member { node, locks, place, standing }
    }

    pub(super) fn set_standing(&self, standing: Result<Arc<Membership>, Error>) {
        *self.standing.locked() = standing;
    }

    /// The connection for a request that counts, and the record by which the server votes.
    ///
    /// # Errors
    /// Why it does not vote.
    pub(super) fn voting(
        &self,
        awaited: bool,
    ) -> Result<(Arc<Connection>, Arc<Membership>), Error> {
        let by = self.node.connection(awaited).map_err(|error| self.named(error))?;
        let membership = self.standing.locked().clone()?;
        // No connection survives a restart. The record may, so it counts only for the run for which
        // it was written.
        if by.run() != Some(&membership.run) {
            return Err(Error::unavailable(format!("{} has restarted", self.place)));
        }
        Ok((by, membership))
    }

    /// The error with the server's name, unless it has it already.
    pub(super) fn named(&self, error: Error) -> Error {
        let text = error.to_string();
        if text.contains(&self.place) {
            return error;
        }
        let named = Error::new(error.kind(), format!("{}: {text}", self.place));
        if error.outcome_unknown() { named.maybe_done() } else { named }
    }
}

/// The host and the port of a server.
pub(super) fn place_of(target: &Target) -> String {
    format!("{:?}", target.address).replace(" (tls)", "")
}

/// Calls a script: the request leaves at once, whether the future is polled or not.
pub(super) fn ask(
    member: &Arc<Member>,
    by: &Arc<Connection>,
    call: Call,
    deadline: Instant,
) -> impl Future<Output = Result<Reply, CommandError>> + Send + use<> {
    let first = by.request(&[eval(&call, false)], deadline);
    let (member, by) = (Arc::clone(member), Arc::clone(by));
    async move {
        match only_reply(first.await, call.script.name) {
            // The server has forgotten the script, so it has done nothing. A vote that is late by
            // now is refused by its ballot.
            Err(error) if error.says("NOSCRIPT") => member.locks.ask(&by, &call, deadline).await,
            reply => reply,
        }
    }
}
