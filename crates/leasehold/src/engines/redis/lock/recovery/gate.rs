//! The gate between the driver and the engine, which all requests and events pass.
//!
//! While a server is paused, the gate holds claims back. It discards each grant that the restored
//! holds do not include, and repeats a renewal or a release that has found no lock once the lock
//! has had its chance to be restored.

use super::TrackedNode;
use crate::engine::{DeferEvents, Event, Operation, Reply, Request, map_error};
use crate::engines::redis::lock::NAME;
use crate::engines::redis::lock::locks::Locks;
use crate::engines::redis::lock::restorable::{
    Pending, Progress, Recovery, RestorableClaim, is_own_release,
};
use crate::engines::redis::transport::node::IO_TIMEOUT;
use crate::engines::redis::transport::recovery::{is_pause, pause_error};
use crate::error::Error;
use crate::runtime::Unpoisoned;
use futures_util::future::select;
use leasehold_core::{ClaimId, ClaimReply, Grant, LeaseSpan, ReleaseReply, RenewReply, ReqNo};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// How long a claim's first request waits for a recovery. That of a flush usually takes a few round
/// trips. Later requests fail at once, so that a timeout in a pause does not count as "busy".
const MAX_CLAIM_DELAY: Duration = Duration::from_millis(500);

const EVICTION_HINT: &str =
    "eviction can cause this: give the server more memory, or a volatile-* maxmemory-policy";

impl Recovery {
    /// See [`Engine::send`](crate::engine::Engine::send).
    pub(crate) fn send(&self, locks: &Arc<Locks>, mut request: Request) -> Option<Reply> {
        let mut claims = self.claims.locked();
        let claim = claims.claim_of(&request);

        // The renewal of another client's claim may resume its hold.
        let may_lead_to_hold = match request.operation {
            Operation::Claim(_) => true,
            Operation::Renew { .. } => claim.is_none(),
            Operation::Release(_) => false,
        };
        let server = may_lead_to_hold.then(|| locks.tracked_node(&request.resource));
        let server = server.flatten();
        if server.as_ref().is_some_and(|server| server.listen(locks)) {
            request.awaited = false;
        }

        if let Some(claim) = claim {
            claim.on_request(&request);

            // A discarded grant may be in the way of a restore. With this reply, the driver releases
            // the grant, and makes a new claim.
            if matches!(request.operation, Operation::Claim(_)) && claim.has_discarded_grant {
                return Some(Reply::Claim(Ok(ClaimReply::Stale)));
            }
            // Without a connection, the engine knows the reason better.
            if let Some(server) = server
                && server.tracker.is_paused()
                && server.node.driver_conn().is_ok()
            {
                delay_claim(locks, claim, request);
                return None;
            }
            record_send(locks, claim, &mut request, false);
        }
        drop(claims);

        let id = request.claim;
        let number = request.number;
        self.on_reply(locks, id, number, locks.send(request)?)
    }

    /// Passes an event of the engine on to the driver.
    pub(crate) fn on_event(&self, locks: &Arc<Locks>, event: Event) {
        let mark_lost = |id| {
            let mut claims = self.claims.locked();
            claims.get_mut(id).is_some_and(RestorableClaim::mark_lost)
        };

        let event = match event {
            Event::Reply {
                claim,
                number,
                reply,
            } => self
                .on_reply(locks, claim, number, reply)
                .map(|reply| Event::Reply {
                    claim,
                    number,
                    reply,
                }),
            Event::Granted(grant) => Some(self.on_pushed_grant(locks, grant)),
            // The displaced claim may be one whose grant this client has discarded.
            Event::Lost(id) => mark_lost(id).then_some(event),
            Event::Revoked(id) => {
                mark_lost(id);
                Some(event)
            }
            _ => Some(event),
        };

        if let Some(event) = event {
            self.events.send(event);
        }
    }

    fn on_pushed_grant(&self, locks: &Locks, grant: Grant) -> Event {
        let mut claims = self.claims.locked();
        let Some(claim) = claims.get_mut(grant.claim) else {
            return Event::Granted(grant);
        };

        let is_outdated = matches!(grant.bound, LeaseSpan::FromClaim(no) if claim.is_outdated(no));
        if is_outdated || locks.is_paused(&claim.resource) {
            claim.has_discarded_grant = claim.hold.is_none();
            return Event::AskAgain(grant.claim);
        }

        claim.on_pushed_grant(grant.token, locks.runtime.now());
        Event::Granted(grant)
    }

    /// Returns the reply for the driver, or `None` if that follows later.
    fn on_reply(
        &self,
        locks: &Arc<Locks>,
        id: ClaimId,
        number: ReqNo,
        reply: Reply,
    ) -> Option<Reply> {
        // A restore reads the holds under this mutex, and only while the server is paused. So each
        // grant is either among those holds, or is discarded here.
        let mut claims = self.claims.locked();
        let Some(claim) = claims.get_mut(id) else {
            return Some(reply);
        };
        let Some(pending) = claim.take_pending(number) else {
            return Some(reply);
        };

        match reply {
            Reply::Claim(result) => on_claim_reply(locks, claim, pending, result).map(Reply::Claim),
            Reply::Renew(Ok(reply)) => {
                on_renew_reply(locks, claim, pending, reply).map(|reply| Reply::Renew(Ok(reply)))
            }
            Reply::Release(Ok(reply)) if is_own_release(&pending.request) => {
                let reply = on_release_reply(locks, claim, pending, reply)?;
                Some(Reply::Release(Ok(reply)))
            }
            reply => Some(reply),
        }
    }

    /// Sends a request again, unless it is overdue or superseded. It then gets the reply `otherwise`.
    fn resend(&self, locks: &Arc<Locks>, mut request: Request, otherwise: Reply) {
        let _deferred = DeferEvents::new();
        let mut claims = self.claims.locked();
        let is_due = locks.runtime.now() < request.deadline;
        let claim = claims.get_mut(request.claim);
        let Some(claim) = claim.filter(|claim| is_due && claim.may_send(&request)) else {
            return self.reply(&request, otherwise);
        };

        // Each later request of the claim takes this mutex first, so none overtakes this one.
        record_send(locks, claim, &mut request, true);
        if let Some(reply) = locks.send(request.clone()) {
            locks.events.send(request.reply_event(reply));
        }
    }

    fn reply(&self, request: &Request, reply: Reply) {
        let add_context = |error: Error| error.with_engine(NAME).with_resource(&request.resource);
        let reply = map_error(reply, add_context);
        self.events.send(request.reply_event(reply));
    }
}

fn record_send(
    locks: &Locks,
    claim: &mut RestorableClaim,
    request: &mut Request,
    is_repeated: bool,
) {
    let progress = || {
        let run = locks.tracked_node(&request.resource)?.tracker.run()?;
        let counter = locks.counter_bounds(&request.resource).reached();
        Some(Progress { run, counter })
    };

    let is_renewal = matches!(request.operation, Operation::Renew { .. });
    let progress = is_renewal.then(progress).flatten();
    claim.on_send(request, is_repeated, progress);
}

fn on_claim_reply(
    locks: &Arc<Locks>,
    claim: &mut RestorableClaim,
    pending: Pending,
    result: Result<ClaimReply, Error>,
) -> Option<Result<ClaimReply, Error>> {
    match &result {
        Ok(ClaimReply::Granted(_)) if pending.is_outdated || locks.is_paused(&claim.resource) => {
            claim.has_discarded_grant = true;
        }
        // Its confirmation has failed, so the driver only releases it. If it comes from an old
        // primary, its restore would displace the holder on the new one.
        Ok(ClaimReply::Granted(grant)) if grant.bound == LeaseSpan::FromSend(Duration::ZERO) => {
            return Some(result);
        }
        Ok(ClaimReply::Granted(grant)) => {
            claim.on_grant(grant.token, locks.runtime.now());
            return Some(result);
        }
        Err(error) if is_pause(error) => claim.has_discarded_grant |= error.outcome_unknown(),
        _ => return Some(result),
    }

    // A pushed grant has overtaken this reply, so the driver needs no other.
    if claim.hold.is_some() {
        return Some(Err(pause_error().with_unknown_outcome()));
    }
    delay_claim(locks, claim, pending.request);
    None
}

/// Sends a claim request once its server's pause has ended, or fails it if that takes too long.
fn delay_claim(locks: &Arc<Locks>, claim: &mut RestorableClaim, request: Request) {
    let (sender, superseded) = oneshot::channel();
    claim.delay = Some(sender);
    let has_discarded_grant = claim.has_discarded_grant;

    let now = locks.runtime.now();
    let is_first = matches!(request.operation, Operation::Claim(options) if options.first);
    let delay = if is_first && claim.may_send(&request) {
        // The other half is for the reply.
        MAX_CLAIM_DELAY.min(request.deadline.since(now) / 2)
    } else {
        Duration::ZERO
    };

    let locks = Arc::clone(locks);
    locks.runtime.clone().spawn(async move {
        let server = locks.tracked_node(&request.resource);
        if let Some(TrackedNode { tracker, .. }) = &server {
            let settled = pin!(tracker.settle());
            let over = select(settled, superseded);
            locks.runtime.timeout_at(now + delay, over).await;
        }

        let paused = server.filter(|server| server.tracker.is_paused());
        let mut error = paused
            .as_ref()
            .map_or_else(pause_error, |server| server.tracker.error());
        if is_pause(&error) && locks.keeps_copies(&request.resource) {
            error = error.with_hint(EVICTION_HINT);
        }
        if has_discarded_grant {
            error = error.with_unknown_outcome();
        }

        let recovery = locks.recovery.get().expect("the gate has called this");
        let refusal = request.refuse(error);
        if paused.is_none() {
            return recovery.resend(&locks, request, refusal);
        }
        recovery.reply(&request, refusal);
        if has_discarded_grant {
            recovery.events.send(Event::AskAgain(request.claim));
        }
    });
}

fn on_renew_reply(
    locks: &Arc<Locks>,
    claim: &mut RestorableClaim,
    pending: Pending,
    reply: RenewReply,
) -> Option<RenewReply> {
    let now = locks.runtime.now();
    let RenewReply::Renewed(mut renewed) = reply else {
        if claim.is_live(now) && !pending.is_repeated {
            repeat_after_check(locks, pending.request, Reply::Renew(Ok(reply)));
            return None;
        }
        claim.mark_lost();
        return Some(reply);
    };

    claim.on_renewal(now, pending.progress);
    let want = pending.request.want;
    let is_downgrade =
        want.capacity() == claim.permits.capacity() && want.permits() < claim.permits.permits();
    if is_downgrade {
        claim.permits = want;
    }

    // The counter will not rise past tokens that this client did not know when it answered.
    if renewed.block.is_some() && (pending.is_outdated || locks.is_paused(&claim.resource)) {
        renewed.block = None;
    }
    Some(RenewReply::Renewed(renewed))
}

fn on_release_reply(
    locks: &Arc<Locks>,
    claim: &mut RestorableClaim,
    pending: Pending,
    reply: ReleaseReply,
) -> Option<ReleaseReply> {
    let is_released = reply == ReleaseReply::Released;
    if !is_released && claim.is_live(locks.runtime.now()) && !pending.is_repeated {
        repeat_after_check(locks, pending.request, Reply::Release(Ok(reply)));
        return None;
    }

    // The repeated release has only removed the revoked form that the restore wrote.
    let was_lost = claim.hold.take().is_some_and(|hold| hold.is_lost);
    if is_released && was_lost && pending.is_repeated {
        return Some(ReleaseReply::Absent);
    }
    Some(reply)
}

/// Handles a request that has found no lock, which may be the first sign of a flush.
fn repeat_after_check(locks: &Arc<Locks>, mut request: Request, first_reply: Reply) {
    let locks = Arc::clone(locks);
    locks.runtime.clone().spawn(async move {
        let may_be_restored = match locks.tracked_node(&request.resource) {
            Some(server) => {
                let checked = locks.check_recovery(&server).await;
                checked.err().is_none_or(|error| is_pause(&error))
            }
            None => false,
        };

        let recovery = locks.recovery.get().expect("the gate has called this");
        if may_be_restored {
            // The flush or the restore may have outlasted the request's own timeout.
            request.deadline = request.deadline.max(locks.runtime.now() + IO_TIMEOUT);
            recovery.resend(&locks, request, first_reply);
        } else {
            recovery.reply(&request, first_reply);
        }
    });
}
