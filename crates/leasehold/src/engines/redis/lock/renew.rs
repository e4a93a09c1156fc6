//! Renewals, which share a script unless they need more than a longer lease.
//!
//! A *plain* renewal only extends the lease, and the connection batches it with others. The full
//! script also reports whether other claims wait, and draws the spare tokens with which the holder
//! passes the lock between its client's tasks.
//!
//! The renewal that gives a durable lock to a task is its own confirmation, which saves a round
//! trip. Other durable renewals are confirmed afterwards, so that a holder learns of a loss even
//! while the replicas or the disk lag.

use super::locks::{Locks, Script, SendKind};
use crate::engine::{Operation, Reply, Request};
use crate::engines::redis::transport::batch::PlainRenewal;
use crate::engines::redis::transport::connection::{Connection, Values};
use crate::engines::redis::transport::errors::CommandError;
use crate::engines::redis::transport::node::IO_TIMEOUT;
use crate::error::Error;
use leasehold_core::{ClaimId, Confirmation, LeaseSpan, ReleaseMode, RenewReply, Renewed};
use leasehold_wire::{RenewOutcome, Reply as WireReply, release, renew};
use redis::Value;
use std::sync::Arc;
use std::time::Duration;

impl Locks {
    /// Sends a renewal. `tokens` is the number of spare tokens that `request` asks for.
    pub(crate) fn renew(self: &Arc<Locks>, request: Request, tokens: u32, conn: Arc<Connection>) {
        let mut claims = self.claims();
        // `on_follow_up` makes this the claim's latest request, so that no earlier one is resent.
        // It returns the connections on which a claim request still awaits its reply.
        let has_claim_in_flight = !claims.on_follow_up(&request).is_empty();
        if tokens > 0 {
            claims.mark_handing_off(request.claim);
        }

        // A plain renewal does not report waiters, which only a claim with several tasks needs to
        // know. It may overtake other requests, so the claim must have none in flight. Detached
        // holds, lock delays and durable locks all need more than a new expiry.
        let is_detached = matches!(request.operation, Operation::Renew { detached: true, .. });
        let is_durable = request.confirmation != Confirmation::None;
        let is_plain = claims.has_single_task(request.claim)
            && !has_claim_in_flight
            && !is_detached
            && request.terms.lock_delay.is_zero()
            && !is_durable;

        // `replicas=auto` confirms a renewal of a live claim only if a task waits for it.
        let precedes_task = claims.has_unconfirmed_grant(request.claim)
            || (request.waits_for_online_replica() && claims.is_open(request.claim));
        drop(claims);

        if is_durable && precedes_task && !is_detached {
            return self.renew_durably(request, tokens);
        }
        if is_plain && conn.features().may_batch && !self.keeps_copies(&request.resource) {
            return self.send_plain_renewal(request, conn);
        }
        // `false` is `by_source`: Redis gets the script's hash, and its source only after
        // `NOSCRIPT`.
        self.run(
            self.renew_script(request, tokens, conn),
            SendKind::First,
            false,
        );
    }

    /// Renews on the connection that waits for the replicas or the disk. So the server that
    /// confirms the lease and the tokens is the one that has issued them.
    fn renew_durably(self: &Arc<Locks>, request: Request, tokens: u32) {
        let call = renew(self.keys(&request), request.claim, request.terms, tokens);
        let seen = self.seen_token(&request.resource);
        let locks = Arc::clone(self);

        self.call_durably(
            request.clone(),
            call,
            Box::new(move |reply| {
                let reply =
                    reply.and_then(|reply| locks.on_durable_renewal(&request, &reply, seen));
                locks.reply(&request, Reply::Renew(reply));
            }),
        );
    }

    fn on_durable_renewal(
        &self,
        request: &Request,
        reply: &WireReply,
        seen: u64,
    ) -> Result<RenewReply, Error> {
        let outcome = RenewOutcome::read(reply)
            .map_err(|malformed| CommandError::from(malformed).into_error(&self.space))?;
        let RenewOutcome::Renewed {
            others_wait,
            tokens: (last_token, token_count),
        } = outcome
        else {
            // The claim's release follows, and passes a free lock to the next waiter.
            return Ok(RenewReply::Lost);
        };

        self.claims().mark_confirmed(request.claim);
        Ok(RenewReply::Renewed(Renewed {
            bound: LeaseSpan::FromSend(request.terms.ttl),
            block: self.accept_block(&request.resource, last_token, token_count, seen),
            others_wait,
        }))
    }

    fn renew_script(&self, request: Request, tokens: u32, conn: Arc<Connection>) -> Script {
        let call = renew(self.keys(&request), request.claim, request.terms, tokens);
        Script::new(request, conn, self.declare_keys(call), on_renew_reply)
    }

    fn send_plain_renewal(self: &Arc<Locks>, request: Request, conn: Arc<Connection>) {
        let locks = Arc::clone(self);
        let sent_on = Arc::clone(&conn);
        let deadline = request.deadline;
        let renewal = PlainRenewal {
            resource: request.resource.clone(),
            claim: request.claim,
            terms: request.terms,
            on_reply: Box::new(move |values| locks.on_plain_renewal(request, sent_on, values)),
        };

        conn.send_renewal(renewal, deadline);
    }

    fn on_plain_renewal(
        self: &Arc<Locks>,
        request: Request,
        conn: Arc<Connection>,
        values: Values,
    ) {
        if let Ok([Value::Int(1)]) = values.as_deref() {
            let renewed = Renewed::plain(LeaseSpan::FromSend(request.terms.ttl));
            return self.reply(&request, Reply::Renew(Ok(RenewReply::Renewed(renewed))));
        }

        let script = self.renew_script(request, 0, conn);
        // In both calls, `false` is `by_source`: the full script is tried by its hash first.
        match values.as_deref() {
            // The lock is lost or revoked, or the batch was rejected.
            Ok([Value::Nil]) => self.run(script, SendKind::Resend, false),
            _ => self.on_script_reply(script, values, false),
        }
    }

    /// Grants a free lock to the next waiter. The release script does that whichever claim it is
    /// given, so this releases one that never existed.
    fn grant_next(self: &Arc<Locks>, mut request: Request, conn: Arc<Connection>) {
        // The renewal's deadline may have passed, and sending an overdue request would close the
        // connection.
        request.deadline = request.deadline.max(self.runtime.now() + IO_TIMEOUT);

        let dummy = ClaimId::new(self.client, self.runtime.random());
        let call = release(
            self.keys(&request),
            dummy,
            ReleaseMode::Own {
                keep: Duration::ZERO,
            },
        );

        let handler = |_: &Arc<Locks>, _: Script, _: Result<WireReply, CommandError>| {};
        // `false` is `by_source`, as in `renew`.
        self.run(
            Script::new(request, conn, call, handler),
            SendKind::First,
            false,
        );
    }
}

fn on_renew_reply(locks: &Arc<Locks>, script: Script, reply: Result<WireReply, CommandError>) {
    let Script {
        request,
        conn,
        seen_token,
        ..
    } = script;
    let (others_wait, (last_token, token_count)) =
        match reply.and_then(|reply| Ok(RenewOutcome::read(&reply)?)) {
            Ok(RenewOutcome::Renewed {
                others_wait,
                tokens,
            }) => (others_wait, tokens),
            Ok(RenewOutcome::Lost) => {
                // The script knows only mutexes. A semaphore or a read-write lock keeps its holders
                // in a *record*, which the engine in `permits` serves. This client's own claims in
                // a record go there directly. But a detached hold of another client is renewed by
                // its id, which does not show the kind of lock, so that engine must try too.
                let may_have_permits = locks.permits.get().is_some()
                    && locks.claims().resource(request.claim).is_none();
                let reply = if may_have_permits {
                    locks.send_to_permits(request.clone())
                } else {
                    Some(Reply::Renew(Ok(RenewReply::Lost)))
                };

                // `None` means that the other engine delivers its reply later, as an event.
                return reply
                    .into_iter()
                    .for_each(|reply| locks.reply(&request, reply));
            }
            Ok(RenewOutcome::Free) => {
                // The renewal script never grants, so the next waiter needs a separate request.
                locks.reply(&request, Reply::Renew(Ok(RenewReply::Lost)));
                return locks.grant_next(request, conn);
            }
            Err(error) => {
                return locks.reply(&request, request.refuse(error.into_error(&locks.space)));
            }
        };

    // `wanted` is how many spare tokens were requested. The script drew `token_count`, which may be
    // fewer.
    let Operation::Renew {
        detached,
        tokens: wanted,
    } = request.operation
    else {
        return;
    };

    // The spare tokens, or `None` if none were drawn, or if they may have been issued before.
    let block = locks.accept_block(&request.resource, last_token, token_count, seen_token);
    let renewed = Renewed {
        bound: LeaseSpan::FromSend(request.terms.ttl),
        block,
        others_wait,
    };

    let durable = request.confirmation != Confirmation::None;
    let has_wanted_tokens = block.is_some() || wanted == 0;
    if !detached && !durable && has_wanted_tokens {
        return locks.reply(&request, Reply::Renew(Ok(RenewReply::Renewed(renewed))));
    }

    // The remaining cases need further round trips before the reply.
    let locks = Arc::clone(locks);
    locks.runtime.clone().spawn(async move {
        // The counter is missing or too low, as after a loss of data.
        if block.is_none() && wanted > 0 {
            // If this fails, the next renewal that requests tokens retries.
            let _ = locks
                .raise_counter(&conn, &request.resource, request.deadline)
                .await;
        }

        let life = request.terms.ttl + request.terms.lock_delay;
        let stored = if detached {
            locks.register_detached(&request, life).await
        } else {
            Ok(())
        };
        if let Err(error) = stored {
            return locks.reply(&request, request.refuse(error.into_error(&locks.space)));
        }

        let replier = Arc::clone(&locks);
        locks.when_durable(request.clone(), move |confirmed| {
            let reply = confirmed.map(|()| RenewReply::Renewed(renewed));
            replier.reply(&request, Reply::Renew(reply));
        });
    });
}
