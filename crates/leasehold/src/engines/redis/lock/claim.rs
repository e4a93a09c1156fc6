//! Claim requests: native commands for a free lock, and a script for all other cases.
//!
//! A first request tries the *native* path: a plain `SET NX` takes the lock, and an increment of
//! the counter in the same write draws the token. If the lock is held, the claim script follows and
//! queues the claim. A token that may have been issued before is never used: see `tokens.rs`.
//!
//! A *durable* claim's grant is reported only once the replicas or the disk have it. *Spare* tokens
//! are reserved after a grant's own, for hand-offs between the tasks of this client. The *registry*
//! is the hash in Redis that shows this client's claims to `list`.

use super::early_confirmation::EarlyConfirmation;
use super::locks::{Locks, Script, SendKind, to_blocker};
use super::registry;
use crate::engine::{Operation, Reply, Request};
use crate::engines::redis::transport::batch::FirstClaim;
use crate::engines::redis::transport::connection::{Connection, Values};
use crate::engines::redis::transport::errors::CommandError;
use crate::engines::redis::transport::script::to_replies;
use crate::error::Error;
use leasehold_core::{
    ClaimOptions, ClaimReply, Confirmation, Grant, LeaseSpan, ReleaseMode, ReqNo, RequestError,
    Token,
};
use leasehold_wire::{
    ClaimOutcome, HoldState, NativeOutcome, Reply as WireReply, claim, lock_value, raise_and_claim,
    release,
};
use std::sync::Arc;
use std::time::Duration;

impl Locks {
    pub(crate) fn claim(
        self: &Arc<Locks>,
        request: Request,
        options: ClaimOptions,
        conn: Arc<Connection>,
    ) {
        let now = self.runtime.now();
        let mut claims = self.claims();

        // While the replicas or the disk lag, a grant would block other clients and then fail its
        // confirmation. So a durable claim that no server knows yet is held back.
        if request.confirmation != Confirmation::None
            && self.is_lagging(&request.resource)
            && claims.try_defer(&request, now)
        {
            drop(claims);
            return self.claim_after_catch_up(request, options, conn);
        }

        // Record the connection before sending, so that a release can follow the claim on it.
        claims.on_send(&request, &conn, now);
        // A grant that is pushed later is valid only if its token exceeds all that were seen so
        // far.
        if options.first {
            claims.set_seen_token(request.claim, self.seen_token(&request.resource));
        }
        if options.spare > 0 {
            claims.mark_handing_off(request.claim);
        }
        let contended = request.is_probably_busy || claims.is_contended(&request.resource, now);
        drop(claims);

        // The counter is periodically raised to the server's clock, in case a failover has set it
        // back. A later request does that in its own script.
        if options.first {
            self.raise_if_due(&conn, now);
        }

        // `SET NX` does not extend its owner's lease, so only a first request can use it. On a
        // contended lock it would probably fail, and cost an extra round trip. And a server that
        // reorders a pipeline could draw the token before the `SET`.
        if options.first && !contended && conn.features().keeps_order {
            self.with_early_confirmation(request, |request, early| {
                if !self.keeps_copies(&request.resource) {
                    return self.claim_natively(request, conn, early);
                }
                let script = self.claim_script(request, options, conn);
                self.run(Script { early, ..script }, SendKind::First, false);
            });
        } else {
            self.claim_by_script(request, options, conn, SendKind::First);
        }
    }

    /// Claims once the replicas or the disk have caught up. Until then, others can get the lock.
    fn claim_after_catch_up(
        self: &Arc<Locks>,
        request: Request,
        options: ClaimOptions,
        conn: Arc<Connection>,
    ) {
        let locks = Arc::clone(self);

        self.when_caught_up(request.clone(), move |caught_up| {
            let may_send = caught_up.and_then(|()| {
                if locks.claims().try_resume(&request, &conn) {
                    Ok(())
                } else {
                    Err(Error::unavailable(
                        "superseded by a later request of the claim",
                    ))
                }
            });

            // Time has passed, so the claim may have been released. `Resend` sends it only if this
            // is still its latest request, so that it never follows its own release.
            match may_send {
                Ok(()) => locks.claim_by_script(request, options, conn, SendKind::Resend),
                Err(error) => locks.fail_claim(request, conn, error),
            }
        });
    }

    fn claim_natively(
        self: &Arc<Locks>,
        request: Request,
        conn: Arc<Connection>,
        early: Option<EarlyConfirmation>,
    ) {
        // On a Cluster, this raises the slot's counter before the connection first uses it.
        self.init_slot(&conn, &request.resource);

        let locks = Arc::clone(self);
        let sent_on = Arc::clone(&conn);
        let deadline = request.deadline;
        let seen = self.seen_token(&request.resource);
        let claim = FirstClaim {
            resource: request.resource.clone(),
            claim: request.claim,
            terms: request.terms,
            on_reply: Box::new(move |values, token_offset| {
                locks.on_native_reply(request, sent_on, values, token_offset, seen, early)
            }),
        };

        conn.send_claim(claim, deadline);
    }

    /// Handles the replies to `SET NX` and the increment. The claims of one write share an
    /// increment, and `token_offset` is this claim's position among them. `seen` is the largest
    /// token that the client had received before it sent the claim.
    fn on_native_reply(
        self: &Arc<Locks>,
        request: Request,
        conn: Arc<Connection>,
        values: Values,
        token_offset: u32,
        seen: u64,
        early: Option<EarlyConfirmation>,
    ) {
        let value = lock_value(request.claim, request.terms.lock_delay);
        let outcome =
            to_replies(values).and_then(|replies| Ok(NativeOutcome::read(&replies, &value)?));

        // The rejection may be a Cluster's redirect. The retry uses the script, which is also
        // correct if the `SET` has succeeded and only the `INCR` was rejected.
        if let Ok(NativeOutcome::Set(Err(rejection)) | NativeOutcome::Refused(rejection)) = &outcome
        {
            let error = CommandError::rejected(rejection.clone(), "SET");
            if let Some((cluster, redirect)) = self.servers.on_rejection(&conn, &error)
                && let Operation::Claim(options) = request.operation
            {
                let call = claim(self.keys(&request), request.claim, request.terms, options);
                let script = Script::new(request, conn, call, on_claim_reply);
                return self.redirect(script, cluster, redirect);
            }
        }

        match outcome {
            Ok(NativeOutcome::Set(Ok(lowest))) => {
                // Validate the batch's lowest token, not just this claim's. If the counter was too
                // low, no token of the batch can be trusted.
                let range = self.accept_tokens(&request.resource, lowest, token_offset + 1, seen);
                let token = range.and_then(|lowest| lowest.after(token_offset));
                self.on_granted(request, conn, token, 0, early)
            }
            Ok(NativeOutcome::Set(Err(rejection))) => self.recover_token(
                request,
                conn,
                Some(CommandError::rejected(rejection, "INCR")),
            ),
            Ok(NativeOutcome::Refused(rejection)) => {
                self.finish_claim(request, conn, Err(CommandError::rejected(rejection, "SET")))
            }
            Ok(NativeOutcome::Held) => {
                let Operation::Claim(options) = request.operation else {
                    return;
                };

                // `SET NX` neither names the holder nor queues the claim. The script does both.
                self.claims()
                    .set_contended(&request.resource, true, self.runtime.now());
                self.claim_by_script(request, options, conn, SendKind::Resend);
            }
            Err(error) => self.finish_claim(request, conn, Err(error)),
        }
    }

    fn claim_by_script(
        self: &Arc<Locks>,
        request: Request,
        options: ClaimOptions,
        conn: Arc<Connection>,
        kind: SendKind,
    ) {
        let by_source = false;
        self.run(self.claim_script(request, options, conn), kind, by_source);
    }

    fn claim_script(
        self: &Arc<Locks>,
        request: Request,
        options: ClaimOptions,
        conn: Arc<Connection>,
    ) -> Script {
        // A waiter must know whether the server will notify it, or whether it has to poll.
        if options.wait {
            self.probe_publish(&conn, &request.resource);
        }

        // This raise does not count for the connection's other claims: they would overtake it if
        // the server has to ask for the script's source.
        let keys = self.keys(&request);
        let mut call = if !options.first && self.may_have_proxy() {
            raise_and_claim(keys, request.claim, request.terms, options)
        } else {
            claim(keys, request.claim, request.terms, options)
        };
        if self.notifications.are_delivered() {
            call = call.skippable();
        }
        if let Some(restriction) = request.restriction_at(self.runtime.now()) {
            let harmless_len = restriction.harmless_len(conn.round_trip(), self.runtime.now());
            call =
                call.with_queue_limit(restriction.turn_limit(request.operation).max(harmless_len));
        }

        Script::new(request, conn, call, on_claim_reply)
    }

    /// Handles a grant. `token` is `None` if the store may have issued it before, because it has
    /// lost writes to its counter.
    fn on_granted(
        self: &Arc<Locks>,
        request: Request,
        conn: Arc<Connection>,
        token: Option<Token>,
        spare: u32,
        early: Option<EarlyConfirmation>,
    ) {
        let Some(token) = token else {
            return self.recover_token(request, conn, None);
        };

        let bound = LeaseSpan::FromSend(request.terms.ttl);
        let grant = Grant {
            claim: request.claim,
            token,
            spare,
            bound,
        };

        if request.confirmation == Confirmation::None {
            return self.finish_claim(request, conn, Ok(ClaimReply::Granted(grant)));
        }

        // Show the holder to other clients while the grant is being confirmed.
        if self.claims().set_state(
            request.claim,
            HoldState::Held,
            Some(token),
            self.runtime.now(),
        ) {
            self.registry_wake.notify_one();
        }

        let locks = Arc::clone(self);
        self.when_grant_is_durable(request.clone(), token, early, move |confirmed| {
            let waits = matches!(request.operation, Operation::Claim(options) if options.wait);
            let bound = match confirmed {
                Ok(()) => bound,
                // A waiter should not give up. So report the grant with a lease that has already
                // expired: the claim's state machine then releases it, and retries as a new claim.
                Err(error) if waits && !error.is_permanent() => LeaseSpan::FromSend(Duration::ZERO),
                Err(error) => return locks.fail_claim(request, conn, error),
            };

            locks.finish_claim(
                request,
                conn,
                Ok(ClaimReply::Granted(Grant { bound, ..grant })),
            );
        });
    }

    /// Handles a grant without a valid token: raises the counter to the server's clock and claims
    /// again, since the script gives a new token to a claim that already holds the lock. If that
    /// fails, or the server has rejected the increment (`incr_error`), releases the hold and fails
    /// the claim.
    fn recover_token(
        self: &Arc<Locks>,
        request: Request,
        conn: Arc<Connection>,
        incr_error: Option<CommandError>,
    ) {
        let locks = Arc::clone(self);

        self.runtime.spawn(async move {
            let raised = match incr_error {
                Some(error) => Err(error.into_error(&locks.space)),
                None => {
                    locks
                        .raise_counter(&conn, &request.resource, request.deadline)
                        .await
                }
            };

            match (raised, request.operation) {
                (Ok(()), Operation::Claim(options)) => {
                    locks.claim_by_script(request, options, conn, SendKind::Resend)
                }
                (raised, _) => {
                    // The store has granted the lock, but no task will get it. Without a release,
                    // it would block other clients until its lease expires.
                    let call = release(
                        locks.keys(&request),
                        request.claim,
                        ReleaseMode::Own {
                            keep: Duration::ZERO,
                        },
                    );
                    let call = locks.prepare(&request.resource, &call);
                    let released = locks.eval(&conn, &call, request.deadline).await;

                    let error = raised.err().unwrap_or_else(|| {
                        Error::unavailable("the store has no valid token for this claim")
                    });
                    let error = if released.is_ok() {
                        error
                    } else {
                        error.with_unknown_outcome()
                    };
                    locks.fail_claim(request, conn, error);
                }
            }
        });
    }

    /// Handles a claim script that has found a low counter, and so has done nothing.
    fn raise_and_resend(self: &Arc<Locks>, script: Script) {
        let locks = Arc::clone(self);

        self.runtime.spawn(async move {
            let Script { request, conn, .. } = &script;
            let raised = locks.raise_counter(conn, &request.resource, request.deadline);
            match raised.await {
                Ok(()) => locks.run(script, SendKind::Resend, false),
                Err(error) => locks.fail_claim(script.request, script.conn, error),
            }
        });
    }

    fn finish_claim(
        self: &Arc<Locks>,
        request: Request,
        conn: Arc<Connection>,
        reply: Result<ClaimReply, CommandError>,
    ) {
        let reply = match reply {
            Ok(reply) => reply,
            Err(error) => return self.fail_claim(request, conn, error.into_error(&self.space)),
        };

        let now = self.runtime.now();
        let mut claims = self.claims();
        claims.clear_in_flight(request.claim, &conn);
        let wake = match reply {
            ClaimReply::Granted(grant) => {
                claims.set_state(request.claim, HoldState::Held, Some(grant.token), now)
            }
            // The grant has overtaken this reply on another connection.
            ClaimReply::Queued(_) if claims.was_granted_after(&request) => false,
            ClaimReply::Queued(_) => claims.set_state(request.claim, HoldState::Waiting, None, now),
            ClaimReply::Busy(_) | ClaimReply::Stale => false,
        };

        // This decides whether the next claims and releases of this lock try the fast path.
        let is_first_request = request.number == ReqNo(1);
        match reply {
            ClaimReply::Queued(_) | ClaimReply::Busy(_) => {
                claims.set_contended(&request.resource, true, now)
            }
            ClaimReply::Granted(_) if is_first_request => {
                claims.set_contended(&request.resource, false, now)
            }
            _ => {}
        }

        let stale = claims.take_stale_entry(request.claim, now);
        drop(claims);

        if wake {
            self.registry_wake.notify_one();
        }

        let Some(change) = stale else {
            return self.reply(&request, Reply::Claim(Ok(reply)));
        };

        // The registry has an older token of this claim. Correct it before replying, so that no
        // client reads the old token once the new one is known.
        let locks = Arc::clone(self);
        self.runtime.spawn(async move {
            registry::write_entry(&locks, change, request.deadline).await;
            locks.reply(&request, Reply::Claim(Ok(reply)));
        });
    }

    fn fail_claim(&self, request: Request, conn: Arc<Connection>, error: Error) {
        self.claims().clear_in_flight(request.claim, &conn);
        self.reply(&request, request.refuse(error));
    }
}

fn on_claim_reply(locks: &Arc<Locks>, script: Script, reply: Result<WireReply, CommandError>) {
    let reply = match reply.and_then(|reply| Ok(ClaimOutcome::read(&reply)?)) {
        // The script removes a limited number of expired queue entries per call.
        Ok(ClaimOutcome::Again) => return locks.run(script, SendKind::Resend, false),
        Ok(ClaimOutcome::LowCounter) => return locks.raise_and_resend(script),
        Ok(ClaimOutcome::Granted { counter, spare }) => {
            let resource = &script.request.resource;
            let token = locks.accept_tokens(resource, counter, 1 + spare, script.seen_token);
            return locks.on_granted(script.request, script.conn, token, spare, script.early);
        }

        // A semaphore or a read-write lock is using this name.
        Ok(ClaimOutcome::Busy(holder)) if locks.is_record(&holder.record) => {
            return locks.join_record(script.request, &script.conn);
        }
        Ok(ClaimOutcome::Queued(holder)) => {
            // A grant that is pushed later must exceed the tokens seen before this request.
            locks
                .claims()
                .set_seen_token(script.request.claim, script.seen_token);
            locks.note_blocker(script.request.claim, &holder);
            locks.poll_unless_notified(&script.request, &holder);
            Ok(ClaimReply::Queued(to_blocker(&holder)))
        }
        Ok(ClaimOutcome::Busy(holder)) => Ok(ClaimReply::Busy(to_blocker(&holder))),
        Ok(ClaimOutcome::Stale) => Ok(ClaimReply::Stale),
        Err(error) => Err(error),
    };

    locks.finish_claim(script.request, script.conn, reply);
}
