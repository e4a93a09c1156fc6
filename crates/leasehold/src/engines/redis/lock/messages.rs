//! Messages that the servers publish to this client: grants, revocations, and hints to retry.
//!
//! Each client subscribes to a channel of its own. A release that hands the lock to a waiter
//! publishes the grant there, so that the waiter need not poll.

use super::locks::Locks;
use crate::engine::Event;
use crate::engines::redis::transport::node::IO_TIMEOUT;
use leasehold_core::{ClaimId, Grant, LeaseSpan, ResourceName};
use leasehold_wire::{HoldState, Push};
use std::sync::Arc;

impl Locks {
    pub(crate) fn handle_message(self: &Arc<Locks>, payload: &[u8]) {
        match Push::read(payload) {
            Some(Push::Revoked(claim)) => self.events.send(Event::Revoked(claim)),
            Some(Push::Lost(claim)) => self.events.send(Event::Lost(claim)),
            // A claim for a semaphore or a read-write lock waited behind a mutex, and now has its
            // turn. It holds its permits only once its next request has written the lock's record.
            Some(Push::Granted { claim, .. }) if self.has_permits(claim) => {
                self.events.send(Event::AskAgain(claim))
            }
            // A client that has missed the failover's start may still release on the old primary.
            Some(Push::Granted { claim, .. }) if self.current_failover().is_some() => {
                self.events.send(Event::AskAgain(claim))
            }
            Some(Push::Granted {
                claim,
                ask: request_no,
                counter,
                spare,
            }) => {
                // A finished claim needs no grant.
                let Some(resource) = self.claims().resource(claim) else {
                    return;
                };

                // `counter` is the grant's token, and `spare` more are reserved after it. They must
                // exceed the tokens that this client had seen before the grant.
                let seen = self.claims().seen_token(claim);
                match self.accept_tokens(&resource, counter, 1 + spare, seen) {
                    Some(token) => {
                        // The grant expires when the queue entry would have, so its lease counts
                        // from the request that last refreshed that entry.
                        let bound = LeaseSpan::FromClaim(request_no);
                        let now = self.runtime.now();
                        self.claims().record_pushed_grant(claim, request_no, now);
                        self.on_pushed_grant(Grant {
                            claim,
                            token,
                            spare,
                            bound,
                        });
                    }
                    // The store has lost writes to its counter, so this grant is invalid. The
                    // waiter claims again once the counter has been raised to the server's clock.
                    None => self.raise_and_retry(claim, resource),
                }
            }
            Some(Push::AskAgain(claim)) => self.events.send(Event::AskAgain(claim)),
            // A claim for permits has to write the lock's record after its grant in any case.
            Some(Push::NextInLine(claim)) if self.has_permits(claim) => {}
            Some(Push::NextInLine(claim)) => self.events.send(Event::NextInLine(claim)),
            // Semaphores and read-write locks have their own message format.
            None => self.handle_record_message(payload),
        }
    }

    fn on_pushed_grant(self: &Arc<Locks>, grant: Grant) {
        let claim = grant.claim;
        let now = self.runtime.now();
        let mut claims = self.claims();
        // Correcting a token in the registry would delay the reply that replaces it.
        let token = if claims.expects_new_token(claim) {
            None
        } else {
            Some(grant.token)
        };
        let wake = claims.set_state(claim, HoldState::Held, token, now);
        drop(claims);

        if wake {
            self.registry_wake.notify_one();
        }

        // A durable lock reaches no task before its first renewal, which confirms it.
        self.events.send(Event::Granted(grant));
    }

    pub(super) fn raise_and_retry(self: &Arc<Locks>, claim: ClaimId, resource: ResourceName) {
        let locks = Arc::clone(self);
        self.runtime.spawn(async move {
            let server = locks.servers.node_for(locks.slot(&resource));
            if let Ok(conn) = server.and_then(|server| server.driver_conn()) {
                // If this fails, the reply to the next request reports it.
                let _ = locks
                    .raise_counter(&conn, &resource, locks.runtime.now() + IO_TIMEOUT)
                    .await;
            }

            locks.events.send(Event::AskAgain(claim));
        });
    }
}
