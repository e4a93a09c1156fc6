//! Claim requests: native commands for a free lock, and a script for all other cases.

use super::locks::{Locks, Script, When, blocker, word};
use super::registry;
use crate::engine::{Operation, Reply, Request};
use crate::engines::redis::transport::connection::{Connection, Values};
use crate::engines::redis::transport::errors::CommandError;
use crate::engines::redis::transport::script::replies;
use crate::error::Error;
use leasehold_core::{
    ClaimOptions, ClaimReply, Durability, Grant, Instant, LeaseSpan, ReleaseMode, ReqNo,
    RequestError, ResourceName, Token,
};
use leasehold_wire::{
    ClaimOutcome, HoldState, NativeClaim, NativeOutcome, Reply as WireReply, claim, counter, raise,
    release,
};
use redis::Cmd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

impl Locks {
    pub(crate) fn claim(
        self: &Arc<Locks>,
        request: Request,
        ask: ClaimOptions,
        by: Arc<Connection>,
    ) {
        let now = self.world.now();
        let mut claims = self.claims();
        if request.durability != Durability::Server
            && self.lags(&request.resource)
            && claims.prepares(&request, now)
        {
            drop(claims);
            return self.claim_once_durable((request, ask), by);
        }
        claims.claims(&request, &by, now);
        let contended = claims.is_contended(&request.resource, now);
        drop(claims);
        if ask.first && !contended {
            self.claim_natively(request, by);
        } else {
            self.claim_by_script((request, ask), by, When::First);
        }
    }

    /// Claims once the replicas or the disk have caught up. Until then, others can get the lock.
    fn claim_once_durable(
        self: &Arc<Locks>,
        (request, ask): (Request, ClaimOptions),
        by: Arc<Connection>,
    ) {
        let locks = Arc::clone(self);
        self.once_following(request.clone(), move |followed| {
            let leaves = followed.and_then(|()| match locks.claims().leaves(&request, &by) {
                true => Ok(()),
                false => Err(Error::unavailable("superseded by a later request of the claim")),
            });
            match leaves {
                Ok(()) => locks.claim_by_script((request, ask), by, When::Again),
                Err(error) => locks.claim_failed(request, by, error),
            }
        });
    }

    fn claim_natively(self: &Arc<Locks>, request: Request, by: Arc<Connection>) {
        let keys = self.keys(&request);
        let native = NativeClaim::new(&keys, request.claim, request.terms);
        let mut set = Cmd::with_capacity(6, 32 + native.lock.len() + native.value.len());
        set.arg("SET").arg(&native.lock).arg(&native.value).arg("NX").arg("PX").arg(native.px_ms);
        let mut commands = vec![set, word("INCR", native.counter)];
        if !by.is_subscribed() {
            // Without a subscription, no message would report a revocation between these commands.
            commands.push(word("GET", &native.lock));
        }
        let (locks, value, deadline) = (Arc::clone(self), native.value, request.deadline);
        let carrier = Arc::clone(&by);
        self.raise_first(&by, &request.resource);
        let on_reply =
            Box::new(move |values| locks.natively_claimed(request, by, (&value, values)));
        self.post(&carrier, &commands, deadline, on_reply);
    }

    fn natively_claimed(
        self: &Arc<Locks>,
        request: Request,
        by: Arc<Connection>,
        (value, values): (&str, Values),
    ) {
        let outcome = replies(values).and_then(|replies| Ok(NativeOutcome::read(&replies, value)?));
        if let Ok(NativeOutcome::Set(Err(refusal)) | NativeOutcome::Refused(refusal)) = &outcome {
            let error = CommandError::refused(refusal.clone(), "SET");
            if let Some(redirect) = self.servers.refused(&by, &error)
                && let Operation::Claim(ask) = request.operation
            {
                let call = claim(self.keys(&request), request.claim, request.terms, ask);
                return self.redirect(Script::new(request, by, call, claimed_by_script), redirect);
            }
        }
        match outcome {
            Ok(NativeOutcome::Set(Ok(counter))) => self.granted(request, by, (counter, 0)),
            Ok(NativeOutcome::Set(Err(refusal))) => {
                self.mend_token(request, by, Some(CommandError::refused(refusal, "INCR")))
            }
            Ok(NativeOutcome::Refused(refusal)) => {
                self.claimed(request, by, Err(CommandError::refused(refusal, "SET")))
            }
            Ok(NativeOutcome::Held) => {
                let Operation::Claim(ask) = request.operation else { return };
                self.claims().met(&request.resource, true, self.world.now());
                self.claim_by_script((request, ask), by, When::Again);
            }
            Err(error) => self.claimed(request, by, Err(error)),
        }
    }

    fn claim_by_script(
        self: &Arc<Locks>,
        (request, ask): (Request, ClaimOptions),
        by: Arc<Connection>,
        when: When,
    ) {
        if ask.wait {
            self.probe_publish(&by, &request.resource);
        }
        let call = claim(self.keys(&request), request.claim, request.terms, ask);
        self.run(Script::new(request, by, call, claimed_by_script), when, false);
    }

    /// Handles a grant. The counter is its token, unless the store has lost its data.
    fn granted(
        self: &Arc<Locks>,
        request: Request,
        by: Arc<Connection>,
        (counter, spare): (u64, u32),
    ) {
        let Some(token) = self.token(&request.resource, counter) else {
            return self.mend_token(request, by, None);
        };
        let bound = LeaseSpan::FromSend(request.terms.ttl);
        let grant = Grant { claim: request.claim, token, spare, bound };
        if request.durability == Durability::Server {
            return self.claimed(request, by, Ok(ClaimReply::Granted(grant)));
        }
        // Show the holder to other clients while the grant is being confirmed.
        if self.claims().stands(request.claim, HoldState::Held, Some(token), self.world.now()) {
            self.registry.notify_one();
        }
        let locks = Arc::clone(self);
        self.once_durable(request.clone(), move |confirmed| {
            let waits = matches!(request.operation, Operation::Claim(ask) if ask.wait);
            let bound = match confirmed {
                Ok(()) => bound,
                // A waiter releases a grant whose lease is empty, and retries as a new claim.
                Err(error) if waits && !error.is_permanent() => LeaseSpan::FromSend(Duration::ZERO),
                Err(error) => return locks.claim_failed(request, by, error),
            };
            locks.claimed(request, by, Ok(ClaimReply::Granted(Grant { bound, ..grant })));
        });
    }

    pub(crate) fn token(&self, resource: &ResourceName, counter: u64) -> Option<Token> {
        let floor = self.floor(resource).load(Ordering::Acquire);
        Token::new(0, counter).filter(|token| floor > 0 && token.counter() >= floor)
    }

    /// Handles a grant without a valid token: raises the counter to the server's clock and claims
    /// again. If the counter cannot be raised, releases the hold.
    fn mend_token(
        self: &Arc<Locks>,
        request: Request,
        by: Arc<Connection>,
        why: Option<CommandError>,
    ) {
        let locks = Arc::clone(self);
        self.world.spawn(async move {
            let raised = match why {
                Some(error) => Err(error.into_error(&locks.space)),
                None => locks.raise(&by, &request.resource, request.deadline).await,
            };
            match (raised, request.operation) {
                (Ok(()), Operation::Claim(ask)) => {
                    locks.claim_by_script((request, ask), by, When::Again)
                }
                (raised, _) => {
                    let back = release(
                        locks.keys(&request),
                        request.claim,
                        ReleaseMode::Own { keep: Duration::ZERO },
                    );
                    let given_back = locks.ask(&by, &back, request.deadline).await;
                    let error = raised.err().unwrap_or_else(|| {
                        Error::unavailable("the store has no valid token for this claim")
                    });
                    let error = if given_back.is_ok() { error } else { error.maybe_done() };
                    locks.claim_failed(request, by, error);
                }
            }
        });
    }

    /// Raises the token counter to the server's clock, and the token floor to the counter. Fails if
    /// the server's clock is behind the tokens that it granted earlier.
    pub(crate) async fn raise(
        &self,
        by: &Arc<Connection>,
        resource: &ResourceName,
        deadline: Instant,
    ) -> Result<(), Error> {
        let answer = self.ask(by, &raise(&self.space.keys(resource).counter), deadline).await;
        let counter = answer
            .and_then(|answer| Ok(counter(answer)?))
            .map_err(|error| error.into_error(&self.space))?;
        let floor = self.floor(resource).fetch_max(counter, Ordering::AcqRel);
        if counter < floor {
            let behind = Duration::from_micros(floor - counter);
            return Err(Error::unavailable(format!(
                "the store's clock went back by {behind:?}, so fencing tokens would decrease"
            )));
        }
        Ok(())
    }

    fn claimed(
        self: &Arc<Locks>,
        request: Request,
        by: Arc<Connection>,
        reply: Result<ClaimReply, CommandError>,
    ) {
        let reply = match reply {
            Ok(reply) => reply,
            Err(error) => return self.claim_failed(request, by, error.into_error(&self.space)),
        };
        let now = self.world.now();
        let mut claims = self.claims();
        claims.answered(request.claim, &by);
        let wake = match reply {
            ClaimReply::Granted(grant) => {
                claims.stands(request.claim, HoldState::Held, Some(grant.token), now)
            }
            ClaimReply::Queued(_) => claims.stands(request.claim, HoldState::Waiting, None, now),
            ClaimReply::Busy(_) | ClaimReply::Stale => false,
        };
        match reply {
            ClaimReply::Queued(_) | ClaimReply::Busy(_) => claims.met(&request.resource, true, now),
            ClaimReply::Granted(_) if request.number == ReqNo(1) => {
                claims.met(&request.resource, false, now)
            }
            _ => {}
        }
        let outdated = claims.outdated(request.claim, now);
        drop(claims);
        if wake {
            self.registry.notify_one();
        }
        let Some(change) = outdated else { return self.answer(&request, Reply::Claim(Ok(reply))) };
        // The registry has an older token of this claim. Correct it before replying, so that no
        // client reads the old token once the new one is known.
        let locks = Arc::clone(self);
        self.world.spawn(async move {
            registry::correct(&locks, change, request.deadline).await;
            locks.answer(&request, Reply::Claim(Ok(reply)));
        });
    }

    fn claim_failed(&self, request: Request, by: Arc<Connection>, error: Error) {
        self.claims().answered(request.claim, &by);
        self.answer(&request, request.refuse(error));
    }
}

fn claimed_by_script(locks: &Arc<Locks>, script: Script, reply: Result<WireReply, CommandError>) {
    let reply = match reply.and_then(|reply| Ok(ClaimOutcome::read(&reply)?)) {
        Ok(ClaimOutcome::Again) => return locks.run(script, When::Again, false),
        Ok(ClaimOutcome::Granted { counter, spare }) => {
            return locks.granted(script.request, script.by, (counter, spare));
        }
        Ok(ClaimOutcome::Busy(by)) if locks.is_record(&by.record) => {
            return locks.join_record(script.request, &script.by);
        }
        Ok(ClaimOutcome::Queued(by)) => {
            locks.poll_unless_notified(&script.request, &by);
            Ok(ClaimReply::Queued(blocker(&by)))
        }
        Ok(ClaimOutcome::Busy(by)) => Ok(ClaimReply::Busy(blocker(&by))),
        Ok(ClaimOutcome::Stale) => Ok(ClaimReply::Stale),
        Err(error) => Err(error),
    };
    locks.claimed(script.request, script.by, reply);
}
