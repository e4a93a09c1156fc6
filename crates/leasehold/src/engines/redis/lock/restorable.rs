//! What each claim of this client would write back after a loss of data. `recovery` does that.

use super::unattended::Leaving;
use crate::engine::{AdoptedHold, EventSender, Operation, Request};
use crate::engines::redis::transport::recovery::Run;
use crate::runtime::Unpoisoned;
use leasehold_core::{
    ClaimId, Confirmation, Instant, PermitRequest, ReleaseMode, ReqNo, ResourceName, Token,
};
use leasehold_wire::recovery::{MIN_COUNTER, Restore, RestoreKind};
use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use std::collections::hash_map::Entry;
use std::sync::Mutex;
use std::time::Duration;
use tokio::sync::oneshot;

/// The state that a client with recoveries has for all its servers.
pub(crate) struct Recovery {
    /// Receives the engine's events once they have passed the gate.
    pub(super) events: EventSender,
    /// Locked before the claim table. Events must be deferred while it is locked.
    pub(super) claims: Mutex<RestorableClaims>,
}

impl Recovery {
    pub(crate) fn new(events: EventSender) -> Recovery {
        Recovery {
            events,
            claims: Mutex::default(),
        }
    }

    pub(crate) fn adopt(&self, mut hold: AdoptedHold, now: Instant) {
        let mut claim = RestorableClaim::new(&hold.renewal);
        claim.permits = hold.permits.unwrap_or(PermitRequest::MUTEX);

        // The store may have lost the token, and a low one would mark a discarded grant.
        hold.token = hold
            .token
            .max(Token::new(0, MIN_COUNTER).expect("it is in range"));
        claim.on_grant(hold.token, now);

        let id = hold.renewal.claim;
        claim.adopted = Some(Box::new(hold));
        self.claims.locked().0.insert(id, claim);
    }

    pub(crate) fn forget(&self, claim: ClaimId) {
        self.update_or_remove(claim, |claim| claim.is_forgotten = true);
    }

    /// Returns what a restore of the claim's hold would write.
    pub(super) fn hold_of(&self, id: ClaimId, in_record: bool, now: Instant) -> Option<Restore> {
        let mut claims = self.claims.locked();
        let claim = claims.get_mut(id).filter(|claim| claim.hold.is_some())?;
        claim.to_restore(id, in_record, now)
    }

    /// Restores the reservation or the cooldown that a request has left, until
    /// [`Recovery::stop_attending`], even if the driver forgets its claim.
    pub(super) fn attend(&self, leaving: &Leaving, now: Instant) {
        let request = &leaving.request;
        let mut claims = self.claims.locked();
        let claim = claims
            .0
            .entry(request.claim)
            .or_insert_with(|| RestorableClaim {
                is_forgotten: true,
                ..RestorableClaim::new(request)
            });
        claim.attendants += 1;

        let Some(hold) = leaving.hold.clone().or_else(|| foreign_mutex(leaving)) else {
            return;
        };
        claim.restored_in = None;
        match request.operation {
            _ if hold.kind == RestoreKind::Revoked => {}
            Operation::Release(ReleaseMode::Own { keep }) => {
                claim.own_cooldown = Some(Box::new((hold, now + keep)));
            }
            _ => claim.on_detach(request, &hold, now),
        }
    }

    /// True until the hold or the cooldown of a claim has ended.
    pub(super) fn has_time_left(&self, id: ClaimId, now: Instant) -> bool {
        let mut claims = self.claims.locked();
        let claim = claims.get_mut(id);
        claim.is_some_and(|claim| claim.to_restore(id, false, now).is_some())
    }

    pub(super) fn stop_attending(&self, claim: ClaimId) {
        // The count starts anew if the claim is adopted meanwhile.
        self.update_or_remove(claim, |claim| {
            claim.attendants = claim.attendants.saturating_sub(1);
        });
    }

    fn update_or_remove(&self, id: ClaimId, update: impl FnOnce(&mut RestorableClaim)) {
        let mut claims = self.claims.locked();
        if let Entry::Occupied(mut entry) = claims.0.entry(id) {
            let claim = entry.get_mut();
            update(claim);
            if claim.is_forgotten && claim.attendants == 0 {
                entry.remove();
            }
        }
    }
}

/// Describes the hold of another client's claim, as far as its request shows it. That is too little
/// for a line in a record.
fn foreign_mutex(leaving: &Leaving) -> Option<Restore> {
    let request = &leaving.request;
    (!leaving.is_in_record).then(|| Restore {
        resource: request.resource.clone(),
        claim: request.claim,
        kind: RestoreKind::Detached,
        // As in `adopt`, this stands for an unknown token.
        token: MIN_COUNTER,
        intact_at: 0,
        left: request.terms.ttl,
        lock_delay: request.terms.lock_delay,
        permits: None,
    })
}

#[derive(Default)]
pub(super) struct RestorableClaims(FxHashMap<ClaimId, RestorableClaim>);

pub(super) struct RestorableClaim {
    pub(super) resource: ResourceName,
    pub(super) permits: PermitRequest,
    ttl: Duration,
    lock_delay: Duration,
    /// The requests that have no reply yet.
    pending: SmallVec<Pending, 1>,
    /// The number of its latest claim request.
    latest_claim: ReqNo,
    /// Claim requests up to this number were sent before the latest pause.
    outdated_claim: ReqNo,
    is_released: bool,
    /// True if its latest claim request waits for a replica or the disk.
    needs_confirmation: bool,
    pub(super) hold: Option<Hold>,
    /// Set if it is detached, as when another client has acquired it.
    pub(super) adopted: Option<Box<AdoptedHold>>,
    /// The owner and the end of the cooldown behind which it waits.
    pub(super) cooldown: Option<(ClaimId, Instant)>,
    /// Its former hold, and the end of the cooldown that its release has left.
    own_cooldown: Option<Box<(Restore, Instant)>>,
    /// How many waits for a replica keep it in the table.
    attendants: u32,
    /// True if the driver has no such claim.
    is_forgotten: bool,
    /// True if the store may have a grant that this client has discarded.
    pub(super) has_discarded_grant: bool,
    /// The last recovery to which a restore of it was sent.
    pub(super) sent_in: Option<u64>,
    /// The recovery that needs nothing more from it.
    pub(super) restored_in: Option<u64>,
    /// Dropping this ends the wait of its claim request for a recovery.
    pub(super) delay: Option<oneshot::Sender<()>>,
}

#[derive(Clone, Copy)]
pub(super) struct Hold {
    token: Token,
    /// When its key expires. It counts from a reply, so it is after the holder's deadline.
    ends_at: Instant,
    /// See [`Restore::intact_at`].
    intact_at: Option<Progress>,
    /// A lost hold still keeps others out, until its work has stopped.
    pub(super) is_lost: bool,
    /// False from a pushed grant until the renewal that confirms it. No task has the lock yet, and
    /// the grant may come from an old primary, while the new one has a holder with a lower token.
    is_confirmed: bool,
}

pub(super) struct Pending {
    pub(super) request: Request,
    /// True if it was sent before the latest pause, so that its tokens may have been lost.
    pub(super) is_outdated: bool,
    /// True if the gate has sent it for a second time.
    pub(super) is_repeated: bool,
    /// For a renewal, how far the counter had come when it was sent.
    pub(super) progress: Option<Progress>,
}

/// A value that the token counter has reached on one run of a server.
#[derive(Clone, Copy)]
pub(super) struct Progress {
    pub(super) run: Run,
    pub(super) counter: u64,
}

impl RestorableClaims {
    /// Returns the claim of a request, and adds a new one. `None` if it is another client's.
    pub(super) fn claim_of(&mut self, request: &Request) -> Option<&mut RestorableClaim> {
        if !matches!(request.operation, Operation::Claim(_)) {
            return self.0.get_mut(&request.claim);
        }

        let claim = self.0.entry(request.claim);
        Some(claim.or_insert_with(|| RestorableClaim::new(request)))
    }

    pub(super) fn get_mut(&mut self, claim: ClaimId) -> Option<&mut RestorableClaim> {
        self.0.get_mut(&claim)
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = (ClaimId, &mut RestorableClaim)> {
        self.0.iter_mut().map(|(id, claim)| (*id, claim))
    }
}

impl RestorableClaim {
    fn new(request: &Request) -> RestorableClaim {
        RestorableClaim {
            resource: request.resource.clone(),
            permits: request.want,
            ttl: request.terms.ttl,
            lock_delay: request.terms.lock_delay,
            pending: SmallVec::new(),
            latest_claim: request.number,
            outdated_claim: ReqNo(0),
            is_released: false,
            needs_confirmation: false,
            hold: None,
            adopted: None,
            cooldown: None,
            own_cooldown: None,
            attendants: 0,
            is_forgotten: false,
            has_discarded_grant: false,
            sent_in: None,
            restored_in: None,
            delay: None,
        }
    }

    /// Records a request from the driver, which replaces a delayed claim request.
    pub(super) fn on_request(&mut self, request: &Request) {
        self.delay = None;

        if matches!(request.operation, Operation::Claim(_)) {
            self.latest_claim = request.number;
            self.needs_confirmation = request.confirmation != Confirmation::None;
        }
        if is_own_release(request) {
            self.is_released = true;
            self.cooldown = None;
        }
    }

    /// False if a later request has superseded this one. No claim may follow its own release.
    pub(super) fn may_send(&self, request: &Request) -> bool {
        match request.operation {
            Operation::Claim(_) => !self.is_released && self.latest_claim == request.number,
            Operation::Renew { .. } => !self.is_released,
            Operation::Release(_) => true,
        }
    }

    pub(super) fn on_send(
        &mut self,
        request: &mut Request,
        is_repeated: bool,
        progress: Option<Progress>,
    ) {
        // The driver's connection has the restore, which a release must not overtake.
        request.awaited &= self.sent_in.is_none();

        if matches!(request.operation, Operation::Claim(_)) {
            let previous = ReqNo(request.number.0.saturating_sub(1));
            self.outdated_claim = self.outdated_claim.min(previous);
            self.has_discarded_grant = false;
        }
        self.pending.push(Pending {
            request: request.clone(),
            is_outdated: false,
            is_repeated,
            progress,
        });
    }

    pub(super) fn take_pending(&mut self, number: ReqNo) -> Option<Pending> {
        let has_number = |pending: &Pending| pending.request.number == number;
        let index = self.pending.iter().position(has_number)?;
        Some(self.pending.remove(index))
    }

    /// Makes all requests so far outdated. A grant in reply to one is not among the restored holds.
    pub(super) fn outdate_requests(&mut self) {
        self.outdated_claim = self.latest_claim;
        for pending in &mut self.pending {
            pending.is_outdated = true;
        }
    }

    /// True if a grant from the queue that names this claim request may precede the latest pause.
    pub(super) fn is_outdated(&self, number: ReqNo) -> bool {
        number <= self.outdated_claim
    }

    pub(super) fn on_pushed_grant(&mut self, token: Token, now: Instant) {
        let was_confirmed = self.hold.is_some_and(|hold| hold.is_confirmed);
        self.on_grant(token, now);

        if let Some(hold) = &mut self.hold {
            hold.is_confirmed = was_confirmed || !self.needs_confirmation;
        }
    }

    pub(super) fn on_grant(&mut self, token: Token, now: Instant) {
        self.cooldown = None;
        self.restored_in = None;

        let hold = self.hold.get_or_insert(Hold {
            token,
            ends_at: now,
            intact_at: None,
            is_lost: false,
            is_confirmed: true,
        });
        hold.token = hold.token.max(token);
        self.on_renewal(now, None);
    }

    /// `progress` is that of the renewal's [`Pending`].
    pub(super) fn on_renewal(&mut self, now: Instant, progress: Option<Progress>) {
        if let Some(hold) = &mut self.hold {
            hold.ends_at = now + self.ttl + self.lock_delay;
            hold.intact_at = progress.or(hold.intact_at);
            hold.is_confirmed |= !hold.is_lost;
        }
    }

    /// Makes a restore write `hold` as detached, with the lease of the renewal `request`.
    fn on_detach(&mut self, request: &Request, hold: &Restore, now: Instant) {
        let Some(token) = Token::new(0, hold.token) else {
            return;
        };

        // A guard of this client may go on renewing it, with its own TTL.
        if self.is_forgotten {
            self.ttl = request.terms.ttl;
            self.on_grant(token, now);
        }
        self.adopted = Some(Box::new(AdoptedHold {
            renewal: request.clone(),
            token,
            permits: hold.permits,
        }));
    }

    /// Returns [`Restore::intact_at`] for data that the run `source` has written.
    pub(super) fn intact_at(&self, source: Option<Run>) -> u64 {
        let progress = self.hold.and_then(|hold| hold.intact_at);
        let on_source = progress.filter(|progress| Some(progress.run) == source);
        on_source.map_or(0, |progress| progress.counter)
    }

    /// Returns true if the claim has held its lock until now.
    pub(super) fn mark_lost(&mut self) -> bool {
        let hold = self.hold.as_mut();
        hold.is_some_and(|hold| !std::mem::replace(&mut hold.is_lost, true))
    }

    /// Gives up a pushed grant that awaits its confirmation. Returns true if there was one.
    pub(super) fn give_up_unconfirmed(&mut self) -> bool {
        self.hold.is_some_and(|hold| !hold.is_confirmed) && self.mark_lost()
    }

    /// True if a restore could keep its lock.
    pub(super) fn is_live(&self, now: Instant) -> bool {
        self.hold
            .is_some_and(|hold| !hold.is_lost && now + self.lock_delay < hold.ends_at)
    }

    /// True while its hold may or may not be released. A restore could then follow the release.
    pub(super) fn is_releasing(&self) -> bool {
        let mut requests = self.pending.iter().map(|pending| &pending.request);
        self.hold.is_some() && requests.any(is_own_release)
    }

    /// Returns what to write back for the claim `id`, if anything.
    pub(super) fn to_restore(&self, id: ClaimId, in_record: bool, now: Instant) -> Option<Restore> {
        if let Some((hold, ends_at)) = self.own_cooldown.as_deref() {
            return (now < *ends_at).then(|| Restore {
                kind: RestoreKind::Cooldown,
                left: ends_at.since(now),
                lock_delay: Duration::ZERO,
                ..hold.clone()
            });
        }

        let resource = self.resource.clone();
        let Some(hold) = self.hold else {
            let (owner, ends_at) = self.cooldown.filter(|(_, ends_at)| now < *ends_at)?;
            return Some(Restore {
                resource,
                claim: owner,
                kind: RestoreKind::Cooldown,
                token: 0,
                intact_at: 0,
                left: ends_at.since(now),
                lock_delay: Duration::ZERO,
                permits: None,
            });
        };

        // A renewal from before the loss may still have its reply on the way, and move the deadline.
        let left = if self.is_live(now) && !self.pending.is_empty() {
            self.ttl + self.lock_delay
        } else {
            hold.ends_at.since(now)
        };
        let kind = if hold.is_lost {
            RestoreKind::Revoked
        } else if self.adopted.is_some() {
            RestoreKind::Detached
        } else {
            RestoreKind::Live
        };

        let adopted = self.adopted.as_ref();
        let in_record = adopted.map_or(in_record, |hold| hold.permits.is_some());

        // With the lowest token, an unconfirmed grant takes the key from no holder.
        let token = if hold.is_confirmed {
            hold.token.counter()
        } else {
            MIN_COUNTER
        };

        (!left.is_zero()).then(|| Restore {
            resource,
            claim: id,
            kind,
            token,
            intact_at: 0,
            left,
            lock_delay: self.lock_delay,
            permits: in_record.then_some(self.permits),
        })
    }
}

pub(super) fn is_own_release(request: &Request) -> bool {
    matches!(
        request.operation,
        Operation::Release(ReleaseMode::Own { .. })
    )
}
