//! One server of a quorum.
//!
//! A server that has restarted may have forgotten its votes, and must not vote for a while. Its
//! *membership record* says whether it votes, and names the *run id*, which Redis draws anew at
//! each start, for which that was decided.

use crate::engines::redis::lock::locks::Locks;
use crate::engines::redis::transport::config::Target;
use crate::engines::redis::transport::connection::Connection;
use crate::engines::redis::transport::errors::CommandError;
use crate::engines::redis::transport::node::Node;
use crate::engines::redis::transport::script::{eval_cmd, single_reply};
use crate::error::{Error, ErrorCause};
use crate::runtime::Unpoisoned;
use leasehold_core::Instant;
use leasehold_wire::quorum::Membership;
use leasehold_wire::{Call, Reply};
use std::sync::{Arc, Mutex};

/// One server of a quorum: its connections, its client registry, and whether it votes.
pub(super) struct Member {
    pub(super) node: Arc<Node>,
    pub(super) locks: Arc<Locks>,
    /// Host and port, for errors and the quorum's list of names.
    pub(super) addr: String,
    /// The record under which the server votes, or why it does not vote.
    membership: Mutex<Result<Arc<Membership>, Error>>,
}

impl Member {
    pub(super) fn new(node: Arc<Node>, locks: Arc<Locks>) -> Member {
        let addr = addr_of(&node.target);
        let membership = Mutex::new(Err(Error::unavailable(format!(
            "{addr} did not answer in time"
        ))
        .with_cause(ErrorCause::ServerTimeout)));

        Member {
            node,
            locks,
            addr,
            membership,
        }
    }

    pub(super) fn set_membership(&self, membership: Result<Arc<Membership>, Error>) {
        *self.membership.locked() = membership;
    }

    /// Returns the connection for a request that counts towards a majority, and the membership
    /// record under which the server votes. The error explains why it does not vote.
    pub(super) fn voter(&self, awaited: bool) -> Result<(Arc<Connection>, Arc<Membership>), Error> {
        let conn = self
            .node
            .connection(awaited)
            .map_err(|error| self.with_addr(error))?;
        let membership = self.membership.locked().clone()?;

        // The cached record may be from before a restart. The connection cannot be, so its run id
        // is the current one.
        if conn.run_id() != Some(&membership.run) {
            return Err(Error::unavailable(format!("{} has restarted", self.addr)));
        }

        Ok((conn, membership))
    }

    /// Prefixes the error with the server's address, unless it already contains it.
    pub(super) fn with_addr(&self, error: Error) -> Error {
        let text = error.to_string();
        if text.contains(&self.addr) {
            return error;
        }

        let named =
            Error::new(error.kind(), format!("{}: {text}", self.addr)).with_causes_of([&error]);
        if error.outcome_unknown() {
            named.with_unknown_outcome()
        } else {
            named
        }
    }
}

pub(super) fn addr_of(target: &Target) -> String {
    format!("{:?}", target.address).replace(" (tls)", "")
}

/// Calls a script. The request is sent immediately, whether or not the future is polled.
pub(super) fn eval_on(
    member: &Arc<Member>,
    conn: &Arc<Connection>,
    call: Call,
    deadline: Instant,
) -> impl Future<Output = Result<Reply, CommandError>> + Send + use<> {
    let first = conn.request(&[eval_cmd(&call, false)], deadline);
    let member = Arc::clone(member);
    let conn = Arc::clone(conn);

    async move {
        match single_reply(first.await, call.script.name) {
            // The script was not cached, so the server did nothing. A resent vote request may
            // arrive after its claim's release, but the release has made the server reject that
            // request's ballot (round number).
            Err(error) if error.has_code("NOSCRIPT") => {
                member.locks.eval(&conn, &call, deadline).await
            }
            reply => reply,
        }
    }
}
