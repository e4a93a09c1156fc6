//! The state of this engine's own claims.

use crate::engine::Request;
use crate::engines::redis::transport::connection::Connection;
use leasehold_core::{ClaimId, Durability, Instant, ReqNo, ResourceName, Token};
use leasehold_wire::{Change, HoldState};
use rustc_hash::FxHashMap;
use smallvec::SmallVec;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// How long a resource counts as contended after a claim met another there.
const CONTENDED_FOR: Duration = Duration::from_secs(5);

/// How many contended resources are remembered; beyond that the old ones are forgotten.
const MOST_CONTENDED: usize = 4096;

/// Connections that carry requests of one claim.
pub(crate) type Connections = SmallVec<[Arc<Connection>; 1]>;

/// The claims of one engine that have not ended. Nothing here waits or sends.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    open: FxHashMap<ClaimId, OpenClaim>,
    contended: HashMap<ResourceName, Instant>,
    /// Claims that have ended and that the registry still names.
    gone: Vec<ClaimId>,
    changed: bool,
}

#[derive(Debug)]
struct OpenClaim {
    resource: ResourceName,
    /// The last request that was handed over.
    last: ReqNo,
    /// Each connection that carries an unanswered claim, as often as it does.
    carriers: Connections,
    since: Instant,
    /// `None` until the store has replied.
    state: Option<HoldState>,
    token: Option<Token>,
    /// How long its lease or place lives without another request.
    life: Duration,
    /// True once a claim request has left.
    sent: bool,
    /// Its last request, if a grant must be confirmed.
    durable: Option<Box<Request>>,
    /// The entry in the registry.
    written: Option<(HoldState, Option<Token>)>,
}

/// Changes to write to the registry.
#[derive(Debug)]
pub(crate) struct Delta {
    pub(crate) gone: Vec<ClaimId>,
    pub(crate) changes: Vec<Change>,
    /// How many entries there are once this is written.
    pub(crate) entries: usize,
    /// How long the longest lease or place lives; `None` if the client neither holds nor waits.
    pub(crate) life: Option<Duration>,
}

impl Claims {
    /// Notes a claim that is about to leave on `by`.
    pub(crate) fn claims(&mut self, request: &Request, by: &Arc<Connection>, now: Instant) {
        let open = self.enter(request, now);
        open.sent = true;
        open.carriers.push(Arc::clone(by));
    }

    /// Notes a claim that may leave later, by [`Claims::leaves`]. True if no server knows it yet.
    pub(crate) fn prepares(&mut self, request: &Request, now: Instant) -> bool {
        !self.enter(request, now).sent
    }

    /// Notes that a claim which was held back is about to leave on `by`. False if it must not, since
    /// a later request came first.
    pub(crate) fn leaves(&mut self, request: &Request, by: &Arc<Connection>) -> bool {
        let Some(open) = self.open.get_mut(&request.claim) else { return false };
        if open.last != request.number {
            return false;
        }
        open.sent = true;
        open.carriers.push(Arc::clone(by));
        true
    }

    fn enter(&mut self, request: &Request, now: Instant) -> &mut OpenClaim {
        let life = request.terms.ttl + request.terms.lock_delay;
        let open = self.open.entry(request.claim).or_insert_with(|| OpenClaim {
            resource: request.resource.clone(),
            last: request.number,
            carriers: Connections::new(),
            since: now,
            state: None,
            token: None,
            life,
            sent: false,
            durable: None,
            written: None,
        });
        open.last = request.number;
        if request.durability != Durability::Server {
            open.durable = Some(Box::new(request.clone()));
        }
        open
    }

    /// Does the same as [`Claims::stands`], also for a claim that is not recorded yet.
    pub(crate) fn lists(
        &mut self,
        request: &Request,
        state: HoldState,
        token: Option<Token>,
        now: Instant,
    ) -> bool {
        self.enter(request, now);
        self.stands(request.claim, state, token, now)
    }

    /// Notes a renewal or a release. Returns the connections that carry an unanswered claim.
    pub(crate) fn follows(&mut self, request: &Request) -> Connections {
        let Some(open) = self.open.get_mut(&request.claim) else { return Connections::new() };
        open.last = request.number;
        let mut once = Connections::new();
        for carrier in open.carriers.iter().filter(|carrier| !carrier.is_closed()) {
            if !once.iter().any(|other| Arc::ptr_eq(other, carrier)) {
                once.push(Arc::clone(carrier));
            }
        }
        once
    }

    /// True if no later request of the claim was handed over.
    pub(crate) fn is_last(&self, request: &Request) -> bool {
        // A claim that this engine did not make, such as an operator's target, has one request at a
        // time.
        self.open.get(&request.claim).is_none_or(|open| open.last == request.number)
    }

    /// Notes that a claim on `by` has got its reply, or will never get one.
    pub(crate) fn answered(&mut self, claim: ClaimId, by: &Arc<Connection>) {
        let Some(open) = self.open.get_mut(&claim) else { return };
        if let Some(at) = open.carriers.iter().position(|carrier| Arc::ptr_eq(carrier, by)) {
            open.carriers.swap_remove(at);
        }
    }

    /// The last request of a claim whose grant must be confirmed.
    pub(crate) fn durable(&self, claim: ClaimId) -> Option<Request> {
        Some(*self.open.get(&claim)?.durable.clone()?)
    }

    /// Notes that a claim leaves again, on another connection.
    pub(crate) fn moves(&mut self, claim: ClaimId, from: &Arc<Connection>, to: &Arc<Connection>) {
        self.answered(claim, from);
        if let Some(open) = self.open.get_mut(&claim) {
            open.carriers.push(Arc::clone(to));
        }
    }

    /// The claims on some resources that have not ended.
    pub(crate) fn ids(&self, of: impl Fn(&ResourceName) -> bool) -> Vec<ClaimId> {
        self.open.iter().filter(|(_, open)| of(&open.resource)).map(|(claim, _)| *claim).collect()
    }

    /// False for a claim of another client, and for one that this client has detached.
    pub(crate) fn is_open(&self, claim: ClaimId) -> bool {
        self.open.contains_key(&claim)
    }

    /// The resource of a claim that has not ended.
    pub(crate) fn resource(&self, claim: ClaimId) -> Option<ResourceName> {
        Some(self.open.get(&claim)?.resource.clone())
    }

    /// True if other claims may wait for `resource`.
    pub(crate) fn is_contended(&self, resource: &ResourceName, now: Instant) -> bool {
        !self.contended.is_empty()
            && self.contended.get(resource).is_some_and(|at| now.since(*at) < CONTENDED_FOR)
    }

    /// Notes whether another claim held or waited for `resource`.
    pub(crate) fn met(&mut self, resource: &ResourceName, contention: bool, now: Instant) {
        if !contention {
            if !self.contended.is_empty() {
                self.contended.remove(resource);
            }
            return;
        }
        if self.contended.len() >= MOST_CONTENDED {
            self.contended.retain(|_, at| now.since(*at) < CONTENDED_FOR);
        }
        if self.contended.len() < MOST_CONTENDED {
            self.contended.insert(resource.clone(), now);
        }
    }

    /// Records the state of a claim after a reply. True if the registry's writer must be woken.
    pub(crate) fn stands(
        &mut self,
        claim: ClaimId,
        state: HoldState,
        token: Option<Token>,
        now: Instant,
    ) -> bool {
        let Some(open) = self.open.get_mut(&claim) else { return false };
        if open.state != Some(state) {
            open.since = now;
        }
        (open.state, open.token) = (Some(state), token.or(open.token));
        open.written != Some((state, open.token)) && !std::mem::replace(&mut self.changed, true)
    }

    /// The entry that the registry must show at once, if it names an older token of this claim.
    pub(crate) fn outdated(&mut self, claim: ClaimId, now: Instant) -> Option<Change> {
        let open = self.open.get_mut(&claim)?;
        let (state, (_, Some(written))) = (open.state?, open.written?) else { return None };
        if Some(written) == open.token {
            return None;
        }
        open.written = Some((state, open.token));
        Some(Change {
            claim,
            age: now.since(open.since),
            state,
            token: open.token,
            resource: open.resource.clone(),
        })
    }

    /// How long the longest lease or place lives; `None` if the client neither holds nor waits.
    pub(crate) fn longest_life(&self) -> Option<Duration> {
        self.open.values().filter(|open| open.state.is_some()).map(|open| open.life).max()
    }

    /// Marks the registry's entry of this claim as one that outlives the client. It is not written
    /// again. Returns its token.
    pub(crate) fn outlives(&mut self, claim: ClaimId) -> Option<Token> {
        let open = self.open.get_mut(&claim)?;
        (open.state, open.written) = (None, None);
        open.token
    }

    /// Removes a claim that has ended. True if the registry's writer must be woken.
    pub(crate) fn ended(&mut self, claim: ClaimId) -> bool {
        let Some(open) = self.open.remove(&claim) else { return false };
        if open.written.is_none() {
            return false;
        }
        self.gone.push(claim);
        !std::mem::replace(&mut self.changed, true)
    }

    /// Takes the changed entries, or all of them, to write them.
    pub(crate) fn delta(&mut self, now: Instant, all: bool) -> Delta {
        self.changed = false;
        let mut changes = Vec::new();
        for (claim, open) in &mut self.open {
            let Some(state) = open.state else { continue };
            if !all && open.written == Some((state, open.token)) {
                continue;
            }
            open.written = Some((state, open.token));
            let (age, token, resource) = (now.since(open.since), open.token, open.resource.clone());
            changes.push(Change { claim: *claim, age, state, token, resource });
        }
        let life = self.longest_life();
        let entries = self.open.values().filter(|open| open.written.is_some()).count();
        Delta { gone: std::mem::take(&mut self.gone), changes, entries, life }
    }

    /// Takes back changes that could not be written, so that the next call returns them again.
    pub(crate) fn put_back(&mut self, delta: Delta) {
        self.gone.extend(delta.gone);
        for change in delta.changes {
            if let Some(open) = self.open.get_mut(&change.claim) {
                open.written = None;
            }
        }
        self.changed = true;
    }
}
