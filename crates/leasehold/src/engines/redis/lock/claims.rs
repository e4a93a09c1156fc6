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

/// How long a lock counts as contended after a claim found another claim on it.
const CONTENDED_FOR: Duration = Duration::from_secs(5);

/// How many contended locks are remembered. At this limit, expired entries are dropped.
const MOST_CONTENDED: usize = 4096;

pub(crate) type Connections = SmallVec<[Arc<Connection>; 1]>;

/// The open claims of one engine. No method blocks or sends.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    open: FxHashMap<ClaimId, OpenClaim>,
    contended: HashMap<ResourceName, Instant>,
    /// Finished claims that are still in the registry.
    gone: Vec<ClaimId>,
    changed: bool,
}

#[derive(Debug)]
struct OpenClaim {
    resource: ResourceName,
    /// The latest request that was passed to the engine.
    last: ReqNo,
    /// The connection of each claim request that has no reply yet. May contain duplicates.
    carriers: Connections,
    since: Instant,
    state: Option<HoldState>,
    token: Option<Token>,
    /// How long its lease or queue entry lives without another request.
    life: Duration,
    sent: bool,
    /// Its latest request, if a grant must be confirmed as durable.
    durable: Option<Box<Request>>,
    written: Option<(HoldState, Option<Token>)>,
}

#[derive(Debug)]
pub(crate) struct Delta {
    pub(crate) gone: Vec<ClaimId>,
    pub(crate) changes: Vec<Change>,
    /// The number of entries in the registry once this is written.
    pub(crate) entries: usize,
    /// See [`ClaimTable::max_lifetime`].
    pub(crate) life: Option<Duration>,
}

impl Claims {
    pub(crate) fn claims(&mut self, request: &Request, by: &Arc<Connection>, now: Instant) {
        let open = self.enter(request, now);
        open.sent = true;
        open.carriers.push(Arc::clone(by));
    }

    /// Records a claim request that may be sent later. True if no server knows the claim yet.
    pub(crate) fn prepares(&mut self, request: &Request, now: Instant) -> bool {
        !self.enter(request, now).sent
    }

    /// Records that a deferred claim request is about to be sent. Returns false if it must not be
    /// sent, because a later request has superseded it.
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

    /// Like [`ClaimTable::set_state`], but adds the claim if it is missing.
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

    /// Records a renewal or a release. Returns the connections with a claim request in flight.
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

    /// True if no later request of the claim was passed to the engine.
    pub(crate) fn is_last(&self, request: &Request) -> bool {
        // A claim made elsewhere, such as an operator's target, has one request at a time.
        self.open.get(&request.claim).is_none_or(|open| open.last == request.number)
    }

    /// Records that a claim request on `conn` has its reply, or will never get one.
    pub(crate) fn answered(&mut self, claim: ClaimId, by: &Arc<Connection>) {
        let Some(open) = self.open.get_mut(&claim) else { return };
        if let Some(at) = open.carriers.iter().position(|carrier| Arc::ptr_eq(carrier, by)) {
            open.carriers.swap_remove(at);
        }
    }

    pub(crate) fn durable(&self, claim: ClaimId) -> Option<Request> {
        Some(*self.open.get(&claim)?.durable.clone()?)
    }

    pub(crate) fn moves(&mut self, claim: ClaimId, from: &Arc<Connection>, to: &Arc<Connection>) {
        self.answered(claim, from);
        if let Some(open) = self.open.get_mut(&claim) {
            open.carriers.push(Arc::clone(to));
        }
    }

    pub(crate) fn ids(&self, of: impl Fn(&ResourceName) -> bool) -> Vec<ClaimId> {
        self.open.iter().filter(|(_, open)| of(&open.resource)).map(|(claim, _)| *claim).collect()
    }

    /// False for a claim of another client, and for one that this client has detached.
    pub(crate) fn is_open(&self, claim: ClaimId) -> bool {
        self.open.contains_key(&claim)
    }

    pub(crate) fn resource(&self, claim: ClaimId) -> Option<ResourceName> {
        Some(self.open.get(&claim)?.resource.clone())
    }

    pub(crate) fn is_contended(&self, resource: &ResourceName, now: Instant) -> bool {
        !self.contended.is_empty()
            && self.contended.get(resource).is_some_and(|at| now.since(*at) < CONTENDED_FOR)
    }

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

    /// Records a claim's state after a reply. Returns true if the registry writer must be woken.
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

    /// Returns the entry to write immediately if the registry has an older token of this claim.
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

    /// The longest lifetime of a lease or queue entry; `None` without holders and waiters.
    pub(crate) fn longest_life(&self) -> Option<Duration> {
        self.open.values().filter(|open| open.state.is_some()).map(|open| open.life).max()
    }

    /// Marks a claim's registry entry as outliving the client, so that the registry writer does not
    /// overwrite it. Returns the claim's token.
    pub(crate) fn outlives(&mut self, claim: ClaimId) -> Option<Token> {
        let open = self.open.get_mut(&claim)?;
        (open.state, open.written) = (None, None);
        open.token
    }

    /// Removes a finished claim. Returns true if the registry writer must be woken.
    pub(crate) fn ended(&mut self, claim: ClaimId) -> bool {
        let Some(open) = self.open.remove(&claim) else { return false };
        if open.written.is_none() {
            return false;
        }
        self.gone.push(claim);
        !std::mem::replace(&mut self.changed, true)
    }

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

    /// Restores changes that could not be written, so that the next delta contains them again.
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
