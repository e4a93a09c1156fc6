//! Messages that the servers publish to this client: grants, revocations, and hints to retry.

use super::locks::Locks;
use crate::engine::Event;
use crate::engines::redis::transport::node::CONNECT;
use leasehold_core::{ClaimId, Grant, LeaseSpan, ResourceName};
use leasehold_wire::{HoldState, Push};
use std::sync::Arc;

impl Locks {
    pub(crate) fn message(self: &Arc<Locks>, payload: &[u8]) {
        match Push::read(payload) {
            Some(Push::Revoked(claim)) => self.events.send(Event::Revoked(claim)),
            // A claim for permits waited in the mutex queue. Its next request writes the record.
            Some(Push::Granted { claim, .. }) if self.has_permits(claim) => {
                self.events.send(Event::AskAgain(claim))
            }
            Some(Push::Granted { claim, ask, counter, spare }) => {
                // A finished claim needs no grant.
                let Some(resource) = self.claims().resource(claim) else { return };
                match self.token(&resource, counter) {
                    Some(token) => {
                        let bound = LeaseSpan::FromClaim(ask);
                        self.granted_by_message(Grant { claim, token, spare, bound });
                    }
                    // The store has lost its counter, so this grant is invalid. The waiter claims
                    // again once the counter has been raised.
                    None => self.raise_and_ask_again(claim, resource),
                }
            }
            Some(Push::AskAgain(claim)) => self.events.send(Event::AskAgain(claim)),
            None => self.message_for_permits(payload),
        }
    }

    fn granted_by_message(self: &Arc<Locks>, grant: Grant) {
        let (claim, now) = (grant.claim, self.world.now());
        let mut claims = self.claims();
        let wake = claims.stands(claim, HoldState::Held, Some(grant.token), now);
        let durable = claims.durable(claim);
        drop(claims);
        if wake {
            self.registry.notify_one();
        }
        let Some(mut request) = durable else { return self.events.send(Event::Granted(grant)) };
        request.deadline = now + request.terms.place_margin;
        let events = self.events.clone();
        self.once_durable(request, move |confirmed| {
            // On failure, the reply to the next request reports the cause.
            events.send(match confirmed {
                Ok(()) => Event::Granted(grant),
                Err(_) => Event::AskAgain(claim),
            });
        });
    }

    fn raise_and_ask_again(self: &Arc<Locks>, claim: ClaimId, resource: ResourceName) {
        let locks = Arc::clone(self);
        self.world.spawn(async move {
            let server = locks.servers.of(locks.slot(&resource));
            if let Ok(by) = server.and_then(|server| server.driver()) {
                // If this fails, the reply to the next request reports it.
                let _ = locks.raise(&by, &resource, locks.world.now() + CONNECT).await;
            }
            locks.events.send(Event::AskAgain(claim));
        });
    }
}
