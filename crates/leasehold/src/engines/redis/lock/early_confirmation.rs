//! Confirms the claim for a free lock while that claim is still on its way, to save a round trip.
//!
//! The *early confirmation* is a renewal that is sent right after the claim, on the connection that
//! waits for the replicas. A renewal never acquires a lock, so it is harmless in any order. If it
//! overtakes the claim, it proves nothing, and the ordinary confirmation follows the grant.
//!
//! It is wasted then, and also if the lock is held. A wasted wait delays the next confirmation, and
//! may make it time out. So only `replicas=auto` sends one, and only while waits are short.

use super::locks::Locks;
use crate::engine::{Event, Parked, Request};
use crate::engines::redis::transport::confirmations::Interest;
use crate::error::Error;
use leasehold_core::Token;
use leasehold_wire::{RenewOutcome, Reply, renew};
use std::sync::Arc;
use tokio::sync::oneshot::{Receiver, Sender, channel};

type RenewalReply = Result<Reply, Error>;

/// Receives the reply to an early confirmation. Dropping it discards that reply.
pub(super) struct EarlyConfirmation {
    receiver: Receiver<RenewalReply>,
    _interest: Arc<()>,
}

impl EarlyConfirmation {
    async fn reply(self) -> Option<RenewalReply> {
        self.receiver.await.ok()
    }
}

impl Locks {
    /// Calls `send_claim`, and then sends the early confirmation if wasting it would cost little.
    pub(super) fn with_early_confirmation(
        self: &Arc<Locks>,
        request: Request,
        send_claim: impl FnOnce(Request, Option<EarlyConfirmation>),
    ) {
        if !request.waits_for_online_replica() || !self.confirms_promptly(&request) {
            return send_claim(request, None);
        }

        let (sender, receiver) = channel();
        let owner = Arc::new(());
        let interest = Interest::WhileAlive(Arc::downgrade(&owner));
        let early = EarlyConfirmation {
            receiver,
            _interest: owner,
        };

        send_claim(request.clone(), Some(early));
        self.confirm_early(request, interest, sender);
    }

    fn confirms_promptly(&self, request: &Request) -> bool {
        let node = self.servers.node_for(self.slot(&request.resource));
        node.is_ok_and(|node| node.confirmations.is_prompt())
    }

    fn confirm_early(
        self: &Arc<Locks>,
        request: Request,
        interest: Interest,
        sender: Sender<RenewalReply>,
    ) {
        // The claim sets the key and draws its token in two commands. The token that this renewal
        // draws shows whether it has followed both.
        let renewal = renew(self.keys(&request), request.claim, request.terms, 1);
        let renewal = self.prepare_confirmation(&request, renewal);
        let on_done = Box::new(|reply| drop(sender.send(reply)));
        self.send_confirmation(request, vec![renewal], interest, on_done);
    }

    /// Like [`Locks::when_durable`], for the grant of `token`.
    pub(super) fn when_grant_is_durable(
        self: &Arc<Locks>,
        request: Request,
        token: Token,
        early: Option<EarlyConfirmation>,
        on_done: impl FnOnce(Result<(), Error>) + Send + 'static,
    ) {
        let Some(early) = early else {
            return self.when_durable(request, on_done);
        };

        self.events
            .send(Event::Parked(request.claim, Parked::UntilDurable));
        let locks = Arc::clone(self);
        self.runtime.spawn(async move {
            match early.reply().await {
                Some(Ok(reply)) if follows_grant(&reply, token) => on_done(Ok(())),
                Some(Err(error)) => on_done(Err(error)),
                _ => locks.when_durable(request, on_done),
            }
        });
    }
}

/// True if the server that executed the renewal had the claim, and had counted its token.
fn follows_grant(reply: &Reply, token: Token) -> bool {
    matches!(
        RenewOutcome::read(reply),
        Ok(RenewOutcome::Renewed { tokens: (drawn, _), .. }) if drawn > token.counter()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_renewal_after_lock_and_token_confirms() {
        let token = Token::new(0, 7).unwrap();

        for (fields, confirms) in [
            (&[2, 8, 1][..], true),
            // It came between `SET` and `INCR`, found no counter, or overtook the claim.
            (&[2, 6, 1], false),
            (&[2, 0, 0], false),
            (&[1], false),
        ] {
            let reply = Reply::List(fields.iter().copied().map(Reply::Int).collect());

            assert_eq!(follows_grant(&reply, token), confirms, "{fields:?}");
        }
    }
}
