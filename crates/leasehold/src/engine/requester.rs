//! Matches replies to requests that no claim's state machine sent, such as an operator's.

use super::{Engine, Reply, Request};
use crate::error::Error;
use crate::world::Unpoisoned;
use leasehold_core::{ClaimId, ClaimReply, ReleaseReply, RenewReply, ReqNo, RequestError};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering};
use tokio::sync::oneshot;

/// The futures that await a reply. Pass it every [`Event::Reply`](super::Event::Reply) that is not
/// for a claim's state machine.
#[derive(Debug, Default)]
pub(crate) struct PendingReplies {
    waiting: Mutex<Vec<Waiting>>,
    sent: AtomicU32,
}

#[derive(Debug)]
struct Waiting {
    claim: ClaimId,
    number: ReqNo,
    reply: oneshot::Sender<Reply>,
}

/// A claim's state machine only uses request numbers below this one.
const FIRST_NUMBER: u32 = 1 << 31;

impl PendingReplies {
    /// Sends a claim immediately. Dropping the returned future does not cancel the request.
    pub(crate) fn claim(
        &self,
        engine: &dyn Engine,
        request: Request,
    ) -> impl Future<Output = Result<ClaimReply, Error>> + Send + use<> {
        let reply = self.send(engine, request);
        async { if let Reply::Claim(reply) = reply.await { reply } else { Err(wrong_kind()) } }
    }

    /// Sends a renewal immediately, with a fresh request number.
    pub(crate) fn renew(
        &self,
        engine: &dyn Engine,
        request: Request,
    ) -> impl Future<Output = Result<RenewReply, Error>> + Send + use<> {
        let reply = self.send(engine, self.numbered(request));
        async { if let Reply::Renew(reply) = reply.await { reply } else { Err(wrong_kind()) } }
    }

    /// Sends a release immediately, with a fresh request number.
    pub(crate) fn release(
        &self,
        engine: &dyn Engine,
        request: Request,
    ) -> impl Future<Output = Result<ReleaseReply, Error>> + Send + use<> {
        let reply = self.send(engine, self.numbered(request));
        async { if let Reply::Release(reply) = reply.await { reply } else { Err(wrong_kind()) } }
    }

    fn numbered(&self, request: Request) -> Request {
        Request {
            number: ReqNo(FIRST_NUMBER + self.sent.fetch_add(1, Ordering::Relaxed) % FIRST_NUMBER),
            ..request
        }
    }

    fn send(
        &self,
        engine: &dyn Engine,
        request: Request,
    ) -> impl Future<Output = Reply> + Send + use<> {
        let (reply, answered) = oneshot::channel();
        let (claim, number) = (request.claim, request.number);
        let unanswered = request.refuse(Error::unanswered());
        // Register first: the reply may arrive on another thread before `send` returns.
        self.waiting.locked().push(Waiting { claim, number, reply });
        if let Some(reply) = engine.send(request) {
            self.deliver(claim, number, reply);
        }
        async { answered.await.unwrap_or(unanswered) }
    }

    /// True if this request number was assigned here, and not by a claim's state machine.
    pub(crate) fn is_own(number: ReqNo) -> bool {
        number.0 >= FIRST_NUMBER
    }

    /// Hands a reply to the oldest future that awaits it, if there is one.
    pub(crate) fn deliver(&self, claim: ClaimId, number: ReqNo, reply: Reply) {
        let mut waiting = self.waiting.locked();
        waiting.retain(|waiting| !waiting.reply.is_closed());
        let at =
            waiting.iter().position(|waiting| (waiting.claim, waiting.number) == (claim, number));
        let found = at.map(|at| waiting.remove(at));
        drop(waiting);
        if let Some(found) = found {
            // Its future may have been dropped just now.
            let _ = found.reply.send(reply);
        }
    }
}

fn wrong_kind() -> Error {
    Error::unsupported("the engine's reply does not match the request")
}
