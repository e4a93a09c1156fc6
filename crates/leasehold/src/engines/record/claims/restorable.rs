//! What each claim of this client would restore after a failover of its database.

use super::{Claims, WaiterEvent};
use crate::engine::{AdoptedHold, Operation, Reply, Request};
use leasehold_core::table::HoldState;
use leasehold_core::{
    ClaimId, ClaimReply, Grant, Instant, LeaseSpan, PermitRequest, ReleaseMode, RenewReply,
    ResourceName, Token,
};
use std::time::Duration;

/// What the requests and replies of one claim have shown.
#[derive(Clone, Copy, Debug)]
pub(super) struct Restorable {
    /// When its latest request reached the engine. The holder counts a lease from before that.
    requested_at: Instant,
    /// No queue entry of it, and so no grant from the queue, lasts longer.
    entry_end: Instant,
    lock_delay: Duration,
    is_releasing: bool,
    hold: Option<KnownHold>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct KnownHold {
    pub(crate) claim: ClaimId,
    pub(crate) token: Token,
    pub(crate) want: PermitRequest,
    /// By this client's clock, and no earlier than the holder's deadline.
    pub(crate) lease_end: Instant,
    pub(crate) lock_delay: Duration,
    /// `Revoked` once it is lost. It then still keeps others out, until its work has stopped.
    pub(crate) state: HoldState,
    /// The largest token that its tasks may have used.
    last_token: Token,
    /// The generation in which it was granted or last restored.
    generation: u64,
}

impl Restorable {
    /// Returns its hold, if that is not over and the server of this generation may lack it.
    fn unrestored(&self, generation: u64, now: Instant) -> Option<KnownHold> {
        self.hold
            .filter(|hold| hold.generation != generation && now < hold.lease_end + hold.lock_delay)
    }
}

impl Claims {
    pub(crate) fn note_request(&self, request: &Request) {
        if !self.recovery.is_enabled {
            return;
        }
        let mut claims = self.open();
        let Some(open) = claims.get_mut(&request.claim) else {
            return;
        };

        let now = self.runtime.now();
        let restorable = open.restorable.get_or_insert(Restorable {
            requested_at: now,
            entry_end: now,
            lock_delay: request.terms.lock_delay,
            is_releasing: false,
            hold: None,
        });
        match request.operation {
            Operation::Claim(_) => {
                restorable.requested_at = now;
                restorable.entry_end = restorable.entry_end.max(now + request.terms.entry_ttl);
            }
            Operation::Renew { .. } => restorable.requested_at = now,
            operation => restorable.is_releasing |= is_own_release(operation),
        }
    }

    pub(crate) fn note_reply(&self, request: &Request, reply: &Reply) {
        match reply {
            Reply::Claim(Ok(ClaimReply::Granted(grant))) => self.note_grant(grant),
            Reply::Renew(Ok(RenewReply::Lost)) => self.note_loss(request.claim),
            Reply::Renew(Ok(RenewReply::Renewed(renewed))) => {
                self.update(request.claim, |restorable| {
                    let Some(hold) = &mut restorable.hold else {
                        return;
                    };
                    let lease_end = restorable.requested_at + request.terms.ttl;
                    hold.lease_end = hold.lease_end.max(lease_end);

                    let spare = renewed.block.and_then(|it| it.first.after(it.count));
                    hold.last_token = hold.last_token.max(spare.unwrap_or(hold.token));

                    let is_downgrade = request.want.capacity() == hold.want.capacity()
                        && request.want.permits() < hold.want.permits();
                    if is_downgrade {
                        hold.want = request.want;
                    }
                });
            }
            Reply::Release(Ok(_)) if is_own_release(request.operation) => {
                self.update(request.claim, |restorable| restorable.hold = None);
            }
            _ => {}
        }
    }

    pub(super) fn note_grant(&self, grant: &Grant) {
        if !self.recovery.is_enabled {
            return;
        }
        let generation = self.recovery.generation();
        let mut claims = self.open();
        let Some(open) = claims.get_mut(&grant.claim) else {
            return;
        };
        let Some(restorable) = &mut open.restorable else {
            return;
        };

        let lease_end = match grant.bound {
            LeaseSpan::FromSend(ttl) => restorable.requested_at + ttl,
            // A grant from the queue lasts as long as its entry.
            _ => restorable.entry_end,
        };
        let hold = restorable.hold.get_or_insert(KnownHold {
            claim: grant.claim,
            token: grant.token,
            want: open.want,
            lease_end,
            lock_delay: restorable.lock_delay,
            state: HoldState::Live,
            last_token: grant.token,
            generation,
        });

        // A notification and a reply may report the same hold, in either order.
        let last_token = grant.token.after(grant.spare).unwrap_or(grant.token);
        hold.token = hold.token.max(grant.token);
        hold.last_token = hold.last_token.max(last_token);
        hold.lease_end = hold.lease_end.max(lease_end);
        self.recovery.needs_checks.notify_one();
    }

    pub(super) fn note_loss(&self, claim: ClaimId) {
        self.update(claim, |restorable| {
            if let Some(hold) = &mut restorable.hold {
                hold.state = HoldState::Revoked;
            }
        });
    }

    /// Records that the server of `generation` has a hold, in the state `state`.
    pub(crate) fn note_restore(&self, claim: ClaimId, generation: u64, state: HoldState) {
        self.update(claim, |restorable| {
            if let Some(hold) = &mut restorable.hold {
                hold.generation = generation;
                if state == HoldState::Revoked {
                    hold.state = state;
                }
            }
        });
        self.recovery.restored.notify_one();
    }

    /// See [`Engine::adopt`](crate::engine::Engine::adopt).
    pub(crate) fn adopt(&self, adopted: &AdoptedHold) {
        if !self.recovery.is_enabled {
            return;
        }
        let AdoptedHold { renewal, token, .. } = adopted;
        let claim = renewal.claim;

        let want = adopted.permits.unwrap_or(PermitRequest::MUTEX);
        self.register(claim, &renewal.resource, want);
        self.on_waiter_event(claim, WaiterEvent::Granted);
        self.note_request(renewal);
        self.note_grant(&Grant {
            claim,
            token: *token,
            spare: 0,
            bound: LeaseSpan::FromSend(renewal.terms.ttl),
        });
        self.update(claim, |restorable| {
            if let Some(hold) = &mut restorable.hold {
                hold.state = HoldState::Detached;
            }
        });
    }

    fn update(&self, claim: ClaimId, change: impl FnOnce(&mut Restorable)) {
        if self.recovery.is_enabled
            && let Some(open) = self.open().get_mut(&claim)
            && let Some(restorable) = &mut open.restorable
        {
            change(restorable);
        }
    }

    /// True if a claim has a hold that has neither expired nor been lost.
    pub(crate) fn has_live_hold(&self, claim: ClaimId) -> bool {
        let claims = self.open();
        let hold = claims.get(&claim).and_then(|open| open.restorable?.hold);
        hold.is_some_and(|it| it.state != HoldState::Revoked && self.runtime.now() < it.lease_end)
    }

    pub(crate) fn needs_restore(&self, claim: ClaimId) -> bool {
        let generation = self.recovery.generation();
        let restorable = self.open().get(&claim).and_then(|open| open.restorable);
        restorable.is_some_and(|it| it.unrestored(generation, self.runtime.now()).is_some())
    }

    /// Returns the holds of a lock that need a restore, in the order of their grants.
    ///
    /// The old server may have executed a release, and granted the lock again. So a hold that is
    /// being released is restored only in the write that releases it, as `requester`.
    pub(crate) fn holds_to_restore(
        &self,
        name: &ResourceName,
        requester: Option<ClaimId>,
    ) -> Vec<KnownHold> {
        let (generation, now) = (self.recovery.generation(), self.runtime.now());
        let claims = self.open();

        let to_restore = |claim| {
            let restorable = claims.get(&claim)?.restorable?;
            let hold = restorable.unrestored(generation, now);
            hold.filter(|_| !restorable.is_releasing || requester == Some(claim))
        };
        let mut holds: Vec<_> = self
            .locks()
            .claims_of(name)
            .filter_map(to_restore)
            .collect();
        holds.sort_by_key(|hold| hold.token);
        holds
    }

    /// Returns the locks that have such holds.
    pub(crate) fn locks_to_restore(&self) -> Vec<ResourceName> {
        let (generation, now) = (self.recovery.generation(), self.runtime.now());
        let is_due = |it: Restorable| !it.is_releasing && it.unrestored(generation, now).is_some();

        let mut names: Vec<_> = (self.open().values())
            .filter(|open| open.restorable.is_some_and(is_due))
            .map(|open| open.name.clone())
            .collect();
        names.sort();
        names.dedup();
        names
    }

    /// The largest token that a current hold of this client may have used.
    pub(crate) fn last_token(&self) -> Option<Token> {
        let claims = self.open();
        let holds = claims.values().filter_map(|open| open.restorable?.hold);
        holds.map(|hold| hold.last_token).max()
    }
}

fn is_own_release(operation: Operation) -> bool {
    matches!(operation, Operation::Release(ReleaseMode::Own { .. }))
}
