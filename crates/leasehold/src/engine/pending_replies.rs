//! Matches replies to requests that no claim's state machine sent, such as an operator's.
//!
//! An engine delivers all replies as events with a claim id and a request number. Renewals and
//! releases that are sent from here get numbers from 2^31 up, so the driver can tell by the number
//! whether a reply belongs here or to the claim's state machine.

use super::{Engine, Reply, Request};
use crate::error::Error;
use crate::runtime::Unpoisoned;
use leasehold_core::{ClaimId, ClaimReply, ReleaseReply, RenewReply, ReqNo, RequestError};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::sync::oneshot;

/// The futures that await a reply. Pass it every [`Event::Reply`](super::Event::Reply) that is not
/// for a claim's state machine.
#[derive(Debug, Default)]
pub(crate) struct PendingReplies {
    entries: Mutex<Vec<PendingReply>>,
    sent_count: AtomicU32,
}

#[derive(Debug)]
struct PendingReply {
    claim: ClaimId,
    number: ReqNo,
    sender: oneshot::Sender<Reply>,
}

/// A claim's state machine only uses request numbers below this one.
const FIRST_REQUEST_NUMBER: u32 = 1 << 31;

impl PendingReplies {
    /// Sends a claim immediately. Dropping the returned future does not cancel the request.
    ///
    /// Unlike a renewal or a release, a claim keeps the caller's request number, since the store
    /// records that number in the queue entry.
    pub(crate) fn claim(
        &self,
        engine: &dyn Engine,
        request: Request,
    ) -> impl Future<Output = Result<ClaimReply, Error>> + Send + use<> {
        let reply = self.send(engine, request);
        async {
            if let Reply::Claim(reply) = reply.await {
                reply
            } else {
                Err(mismatched_reply())
            }
        }
    }

    /// Sends a renewal immediately, with a fresh request number.
    pub(crate) fn renew(
        &self,
        engine: &dyn Engine,
        request: Request,
    ) -> impl Future<Output = Result<RenewReply, Error>> + Send + use<> {
        let reply = self.send(engine, self.assign_number(request));
        async {
            if let Reply::Renew(reply) = reply.await {
                reply
            } else {
                Err(mismatched_reply())
            }
        }
    }

    /// Sends a release immediately, with a fresh request number.
    pub(crate) fn release(
        &self,
        engine: &dyn Engine,
        request: Request,
    ) -> impl Future<Output = Result<ReleaseReply, Error>> + Send + use<> {
        let reply = self.send(engine, self.assign_number(request));
        async {
            if let Reply::Release(reply) = reply.await {
                reply
            } else {
                Err(mismatched_reply())
            }
        }
    }

    fn assign_number(&self, request: Request) -> Request {
        Request {
            number: ReqNo(
                FIRST_REQUEST_NUMBER
                    + self.sent_count.fetch_add(1, Ordering::Relaxed) % FIRST_REQUEST_NUMBER,
            ),
            ..request
        }
    }

    fn send(
        &self,
        engine: &dyn Engine,
        request: Request,
    ) -> impl Future<Output = Reply> + Send + use<> {
        let (sender, receiver) = oneshot::channel();
        let claim = request.claim;
        let number = request.number;
        let timeout_reply = request.refuse(Error::unanswered());

        // Register first: the reply may arrive on another thread before `send` returns.
        self.entries.locked().push(PendingReply {
            claim,
            number,
            sender,
        });

        if let Some(reply) = engine.send(request) {
            self.deliver(claim, number, reply);
        }
        async { receiver.await.unwrap_or(timeout_reply) }
    }

    /// True if this request number was assigned here, and not by a claim's state machine.
    pub(crate) fn owns_number(number: ReqNo) -> bool {
        number.0 >= FIRST_REQUEST_NUMBER
    }

    /// Hands a reply to the oldest future that awaits it, if there is one.
    pub(crate) fn deliver(&self, claim: ClaimId, number: ReqNo, reply: Reply) {
        let mut entries = self.entries.locked();
        entries.retain(|entry| !entry.sender.is_closed());
        let index = entries
            .iter()
            .position(|entry| (entry.claim, entry.number) == (claim, number));
        let found = index.map(|index| entries.remove(index));
        drop(entries);

        if let Some(found) = found {
            // Its future may have been dropped just now.
            let _ = found.sender.send(reply);
        }
    }
}

fn mismatched_reply() -> Error {
    Error::unsupported("the engine's reply does not match the request")
}
