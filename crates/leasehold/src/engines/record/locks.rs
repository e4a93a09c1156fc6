//! Executes claims, renewals and releases.
//!
//! An uncontended mutex takes one round trip per request. All else goes through [`Locks::apply`].

use super::admission::RoundTrip;
use super::alone::Alone;
use super::apply::told;
use super::known::Known;
use super::store::{Change, Claims, RecordStore, Stored, Write, ZERO};
use super::text::{self, Clients};
use crate::engine::{Inspection, Operation, Reply, Request};
use crate::error::Error;
use crate::world::World;
use leasehold_core::table::{ClaimRequest, Outcome, Record, RecordReply, RenewRequest, Tokens};
use leasehold_core::{
    ClaimId, ClaimOptions, ClaimReply, Instant, ReleaseMode, ReleaseReply, RenewReply, ResourceName,
};
use std::borrow::Cow;
use std::slice::from_ref;
use std::time::Duration;

/// A record with more appended requests than this is compacted by rewriting it.
pub(super) const MOST_APPENDED: usize = 64;

/// After this many conflicts, requests are sent one by one. Each claim then appends its queue
/// entry, which cannot conflict.
const MOST_CONFLICTS: usize = 3;

/// The locks of one client in one store.
pub(super) struct Locks<S> {
    pub(super) store: S,
    pub(super) world: World,
    pub(super) claims: Claims,
    /// The line that describes this client in a record.
    pub(super) about: String,
    pub(super) round_trip: RoundTrip,
}

impl<S: RecordStore> Locks<S> {
    /// Executes requests for one lock in order. Returns the replies to a non-empty prefix of them.
    /// At most one call runs at a time for each name.
    pub(super) async fn execute(&self, requests: &[Request]) -> Vec<Reply> {
        let requests = match requests.iter().position(|request| self.is_queued(request)) {
            Some(0) => {
                match self.in_other_queue(&requests[0]).await {
                    Ok(None) => {}
                    done => return refused_or(done.map(Vec::from_iter), &requests[..1], S::NAME),
                }
                &requests[..1]
            }
            others => &requests[..others.unwrap_or(requests.len())],
        };
        let name = &requests[0].resource;
        let knows = self.claims.locks().knows(name, self.world.now());
        if knows || requests.len() > 1 {
            match self.apply(requests, None, MOST_CONFLICTS).await {
                Ok(replies) if replies.is_empty() => {}
                done => return refused_or(done, requests, S::NAME),
            }
        }
        let request = &requests[0];
        let done = match request.operation {
            Operation::Claim(ask) => self.claim(request, ask).await,
            Operation::Renew { detached, tokens } => {
                let Request { claim, want, terms, .. } = *request;
                let renewal = RenewRequest { claim, want, terms, detached, tokens };
                self.renew(request, renewal).await
            }
            Operation::Release(mode) => self.release(request, mode).await,
        };
        refused_or(done, from_ref(request), S::NAME)
    }

    /// Returns this client's line in the record of a lock, with the labels of its claims there.
    pub(super) fn about(&self, name: &ResourceName) -> Cow<'_, str> {
        let labelled = self.claims.events.labels().append_for_resource(name, &self.about);
        labelled.map_or(Cow::Borrowed(&self.about), Cow::Owned)
    }

    /// True if the claim of this request may wait in the queue of another engine.
    fn is_queued(&self, request: &Request) -> bool {
        !matches!(request.operation, Operation::Renew { .. })
            && self.claims.open().get(&request.claim).is_some_and(|open| open.is_queued)
    }

    /// See [`RecordStore::send_to_foreign_queue`].
    pub(super) async fn in_other_queue(&self, request: &Request) -> Result<Option<Reply>, Error> {
        let reply = self.store.in_other_queue(request).await?;
        if let Some(open) = self.claims.open().get_mut(&request.claim) {
            open.is_blocked = reply.is_some();
        }
        Ok(reply)
    }

    /// Applies one request, and retries after each conflict.
    async fn apply_one(
        &self,
        request: &Request,
        known: Option<(Stored, Instant)>,
    ) -> Result<Vec<Reply>, Error> {
        let known = known.map(|(stored, sent)| Known::told(stored, (sent, self.world.now())));
        self.apply(from_ref(request), known, usize::MAX).await
    }

    async fn claim(&self, request: &Request, ask: ClaimOptions) -> Result<Vec<Reply>, Error> {
        let Request { claim, want, terms, .. } = *request;
        let wish = ClaimRequest { claim, want, terms, ask };
        let now = self.world.now();
        let last = self
            .claims
            .open()
            .get_mut(&claim)
            .and_then(|open| open.requested.replace(now).filter(|_| !open.is_outside));
        // An idle waiter also appends its heartbeats, in one round trip. A waiter that polls for
        // its grant must not, since each appended request delays the writes of other clients.
        let is_idle = last.is_some_and(|last| now.since(last) * 2 > terms.place_margin);
        let may_append = terms.ttl <= S::APPENDS_UP_TO && !self.must_store_place(request, now);
        let appends = ask.first || (may_append && self.store.notifies() && ask.wait && is_idle);
        if !appends {
            return self.apply_one(request, None).await;
        }
        let (reply, write) = self.create(&request.resource, &wish).await?;
        let stored = match write {
            Write::Done(write) => {
                return Ok(vec![told(RecordReply::Claim(reply), request, write)?]);
            }
            Write::Conflict(stored) => return self.apply_one(request, Some((stored, now))).await,
            Write::Appended(stored) => stored,
        };
        self.round_trip.note(self.world.now().since(now));
        if let Some(open) = self.claims.open().get_mut(&claim).filter(|_| S::APPENDS_EXPIRE) {
            let first = if ask.first { Some((stored.token_base, now)) } else { open.first_append };
            open.first_append = first.filter(|(write, _)| *write == stored.token_base);
        }
        match self.appended(request, &wish, &stored) {
            Ok(Some(reply)) => Ok(vec![Reply::Claim(Ok(reply))]),
            Ok(None) => self.apply_one(request, Some((stored, now))).await,
            Err(error) => Err(error),
        }
        // The record has the waiter's queue entry even if the next step fails.
        .map_err(Error::maybe_done)
    }

    /// True once for a waiter whose first appended request expires soon. That request determines its
    /// position in the queue until a client writes the record.
    fn must_store_place(&self, request: &Request, now: Instant) -> bool {
        let is_old = |(_, sent): &mut (u64, Instant)| now.since(*sent) > request.terms.ttl * 2 / 3;
        let mut claims = self.claims.open();
        claims.get_mut(&request.claim).and_then(|open| open.first_append.take_if(is_old)).is_some()
    }

    /// Acquires a free lock in one round trip.
    async fn create(
        &self,
        name: &ResourceName,
        wish: &ClaimRequest,
    ) -> Result<(ClaimReply, Write), Error> {
        let mut record = Record::default();
        let Outcome { reply, .. } = record.claim(ZERO, wish, &mut Tokens::of_next_write());
        let about = self.about(name);
        let text = text::write(&record, ZERO, &Clients::of("", &about));
        let place = if wish.ask.wait {
            Record::place_line(wish) + if wish.ask.first { &about } else { "" }
        } else {
            String::new()
        };
        let sent = self.world.now();
        let write = self.store.create(name, &text, &place).await?;
        if let Write::Done(version) = write {
            self.remember(wish.claim, Alone::new(&text, version, (sent, wish.terms.ttl)));
        }
        Ok((reply, write))
    }

    /// Replies to a claim whose queue entry was just appended. `None` if another write is needed.
    fn appended(
        &self,
        request: &Request,
        wish: &ClaimRequest,
        stored: &Stored,
    ) -> Result<Option<ClaimReply>, Error> {
        let mut record = text::read(stored)?;
        let is_long =
            stored.text.lines().filter(|line| line.starts_with('+')).count() > MOST_APPENDED;
        // An entry beyond the queue limit is not refreshed, and expires.
        let is_admitted = self.admits(&record, stored.now, request);
        if is_long && is_admitted || !record.knows_waiter(wish.claim, wish.want) {
            return Ok(None);
        }
        let Outcome { reply, grants, .. } =
            record.claim(stored.now, wish, &mut Tokens::of_next_write());
        Ok(Some(reply).filter(|reply| matches!(reply, ClaimReply::Queued(_)) && grants.is_empty()))
    }

    async fn renew(&self, request: &Request, renewal: RenewRequest) -> Result<Vec<Reply>, Error> {
        let (name, claim, sent) = (&request.resource, request.claim, self.world.now());
        // Take it out of the cache: it is useless if the outcome of this write is unknown.
        let alone = self.claims.open().get_mut(&claim).and_then(|open| open.alone.take());
        let renewed = alone.as_ref().and_then(|alone| alone.renew(sent, &renewal));
        let (Some(Alone { version, ttl, .. }), Some((record, base, renewed))) = (&alone, renewed)
        else {
            return self.apply_one(request, None).await;
        };
        let text = text::write(&record, base, &Clients::of("", &self.about(name)));
        let (version, valid_for) = (*version, *ttl);
        let change =
            Change { version, time_base: None, valid_for, text: &text, notifications: &[] };
        match self.store.swap(name, change).await? {
            Write::Done(version) => {
                self.remember(claim, Alone::new(&text, version, (sent, renewal.terms.ttl)));
                let renewed = RecordReply::Renew(RenewReply::Renewed(renewed));
                Ok(vec![told(renewed, request, version)?])
            }
            Write::Appended(stored) | Write::Conflict(stored) => {
                self.apply_one(request, Some((stored, sent))).await
            }
        }
    }

    async fn release(&self, request: &Request, mode: ReleaseMode) -> Result<Vec<Reply>, Error> {
        let (claim, sent) = (request.claim, self.world.now());
        let open =
            self.claims.open().get_mut(&claim).map(|open| (open.alone.take(), open.unanswered));
        let alone = open.and_then(|(alone, unanswered)| alone.filter(|_| !unanswered));
        let (Some(Alone { version, .. }), ReleaseMode::Own { keep: Duration::ZERO }) =
            (alone, mode)
        else {
            return self.apply_one(request, None).await;
        };
        let (time_base, valid_for) = (None, Change::ALWAYS);
        let change = Change { version, time_base, valid_for, text: "", notifications: &[] };
        match self.store.swap(&request.resource, change).await? {
            Write::Done(_) => Ok(vec![Reply::Release(Ok(ReleaseReply::Released))]),
            Write::Appended(stored) | Write::Conflict(stored) => {
                self.apply_one(request, Some((stored, sent))).await
            }
        }
    }

    pub(super) fn inspect(&self, name: ResourceName, stored: &Stored) -> Result<Inspection, Error> {
        let likely = self.store.likely(&name, stored);
        text::inspect(name, likely.as_ref().unwrap_or(stored))
    }

    fn remember(&self, claim: ClaimId, alone: Option<Alone>) {
        if let Some(open) = self.claims.open().get_mut(&claim) {
            open.alone = alone;
        }
    }
}

/// Returns the replies, or else the error for each request.
fn refused_or(
    done: Result<Vec<Reply>, Error>,
    requests: &[Request],
    engine: &'static str,
) -> Vec<Reply> {
    done.unwrap_or_else(|error| {
        let error = error.after_connect().on(engine);
        requests.iter().map(|request| request.refuse(error.clone())).collect()
    })
}
