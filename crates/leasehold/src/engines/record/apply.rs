//! Applies requests to a record by core's rules: all that wait for one lock leave in one write.

use super::admission::{has_place, waits};
use super::known::Known;
use super::locks::Locks;
use super::store::{Change, Notification, RecordStore, Stored, Write};
use super::text::{self, Clients};
use crate::engine::{Operation, Reply, Request};
use crate::error::Error;
use leasehold_core::table::{Outcome, Record, RecordReply, RecordRequest, Tokens};
use leasehold_core::{
    Blocker, ClaimId, ClaimReply, Grant, Instant, LeaseSpan, ReleaseMode, ReleaseReply, RenewReply,
    ResourceName,
};
use std::time::Duration;

impl<S: RecordStore> Locks<S> {
    /// Applies requests for one lock to its record, in their order and by one write: as many as that
    /// has tokens for. Returns their replies; none if other clients were faster so many times.
    pub(super) async fn apply(
        &self,
        requests: &[Request],
        known: Option<Known>,
        most_tries: usize,
    ) -> Result<Vec<Reply>, Error> {
        let name = &requests[0].resource;
        let mut known = match known {
            Some(known) => known,
            None => self.read(requests).await?,
        };
        let mut has_conflicted = false;
        for tries in 0..most_tries {
            if let Some(blocker) = known.stored.blocker {
                if blocker.by != Some(requests[0].claim) || tries > 2 {
                    return self.refuse_all(requests, blocker).await;
                }
                // The claim has its turn in the queue of the other engine. Its record replaces what
                // that engine has granted, unless an operator was faster.
                let now = known.stored.now;
                known.stored = Stored { now, time_base: now, ..Stored::absent() };
            }
            let before = text::read(&known.stored)?;
            if self.needs_sample(&before, &requests[0]) {
                known = self.load(name).await?;
                continue;
            }
            let applied = Applied::new(before.clone(), requests, &known, |record, request| {
                let gives_up = has_conflicted && self.is_out_of_time(request);
                self.admits(record, known.stored.now, request) && !gives_up
            });
            if applied.record == before {
                if known.slack.is_zero() {
                    let version = known.stored.version;
                    self.note(name, &before, known);
                    return Ok(self.finish(applied, requests, version));
                }
                // What this client remembers may be outdated.
                known = self.load(name).await?;
                continue;
            }
            let (text, sent) = (self.text(name, &applied.record, &known.stored), self.world.now());
            let mut notes = notifications(&applied.grants, &applied.revoked);
            notes.extend(applied.to_ask_again.iter().copied().map(Notification::ask_again));
            match self.write(name, &known.stored, &text, &notes).await? {
                Write::Done(version) => {
                    self.round_trip.note(self.world.now().since(sent));
                    if known.stored.version != 0 {
                        self.note(name, &applied.record, known.replaced(version, text));
                    }
                    if applied.has_more {
                        // After an error, the waiters' own requests do it.
                        let _ = self.settle(name).await;
                    }
                    return Ok(self.finish(applied, requests, version));
                }
                Write::Appended(stored) | Write::Conflict(stored) => {
                    known = Known::told(stored, (sent, self.world.now()));
                }
            }
            has_conflicted = true;
            if self.gives_way(requests, &before) {
                self.world.sleep(self.backoff(tries, &requests[0])).await;
                // It has changed again in the meantime, if the lock is in demand.
                known = self.load(name).await?;
            }
        }
        Ok(Vec::new())
    }

    /// The record as this client knows it, or as the store has it.
    async fn read(&self, requests: &[Request]) -> Result<Known, Error> {
        let (name, sent) = (&requests[0].resource, self.world.now());
        let follows_unanswered = requests.iter().any(|request| {
            matches!(request.operation, Operation::Release(_))
                && self.claims.open().get(&request.claim).is_some_and(|open| open.unanswered)
        });
        if follows_unanswered {
            // The claim may still be under way on a connection that was lost. A write comes after
            // it, and a read would miss it.
            let stored = match self.store.create(name, "", "").await? {
                Write::Done(_) => Stored::absent(),
                Write::Appended(stored) | Write::Conflict(stored) => stored,
            };
            return Ok(Known::told(stored, (sent, self.world.now())));
        }
        let recalled = self.claims.locks().recall(name, sent);
        match recalled {
            Some(known) => Ok(known),
            None => self.load(name).await,
        }
    }

    async fn load(&self, name: &ResourceName) -> Result<Known, Error> {
        let sent = self.world.now();
        let stored = self.store.load(name).await?;
        self.round_trip.note(self.world.now().since(sent));
        Ok(Known::told(stored, (sent, self.world.now())))
    }

    /// Remembers a record with several permits, since its claims write often. That of a mutex is
    /// known to its holder: see [`Alone`](super::alone::Alone).
    fn note(&self, name: &ResourceName, record: &Record, known: Known) {
        if record.capacity > 1 && !record.is_idle() {
            self.claims.locks().note(name, known);
        }
    }

    /// The replies while a client of another engine has the lock. Claims enter the queue there, if
    /// it has one.
    async fn refuse_all(
        &self,
        requests: &[Request],
        blocker: Blocker,
    ) -> Result<Vec<Reply>, Error> {
        let mut replies = Vec::with_capacity(requests.len());
        for request in requests {
            replies.push(match request.operation {
                Operation::Claim(ask) if ask.wait && S::HAS_OTHER_QUEUE => {
                    self.enter_other_queue(request, blocker).await?
                }
                // It has no place anywhere, and looks for the end of that hold.
                Operation::Claim(ask) if ask.wait => Reply::Claim(Ok(ClaimReply::Queued(blocker))),
                Operation::Claim(_) => Reply::Claim(Ok(ClaimReply::Busy(blocker))),
                Operation::Renew { .. } => Reply::Renew(Ok(RenewReply::Lost)),
                Operation::Release(_) => Reply::Release(Ok(ReleaseReply::Taken(blocker))),
            });
        }
        Ok(replies)
    }

    async fn enter_other_queue(&self, request: &Request, blocker: Blocker) -> Result<Reply, Error> {
        if let Some(open) = self.claims.open().get_mut(&request.claim) {
            // Before it leaves, so that a release always follows it there.
            open.is_queued = true;
        }
        if let Some(reply) = self.in_other_queue(request).await? {
            return Ok(reply);
        }
        if let Some(open) = self.claims.open().get_mut(&request.claim) {
            open.is_blocked = true;
        }
        // The lock was given back in the meantime, so the claim repeats its request soon.
        let soon = Blocker { lease_left: Some(Duration::ZERO), ..blocker };
        Ok(Reply::Claim(Ok(ClaimReply::Queued(soon))))
    }

    /// The replies, once the write with this number has brought what they say.
    fn finish(&self, applied: Applied, requests: &[Request], write: u64) -> Vec<Reply> {
        for (claim, in_use) in applied.disagreed {
            self.claims.events.capacity(claim, in_use);
        }
        let replies = applied.replies.into_iter().zip(requests);
        let answer = |(reply, request): (RecordReply, &Request)| {
            told(reply, request, write).unwrap_or_else(|error| request.refuse(error.on(S::NAME)))
        };
        replies.map(answer).collect()
    }

    /// Changes how many permits a lock has: see
    /// [`Table::resize`](leasehold_core::table::Table::resize).
    pub(super) async fn resize(
        &self,
        name: &ResourceName,
        permits: u32,
    ) -> Result<Option<u32>, Error> {
        let mut stored = self.store.load(name).await?;
        loop {
            let before = text::read(&stored)?;
            let mut record = before.clone();
            let Outcome { reply, grants, .. } =
                record.resize(stored.now, permits, &mut Tokens::of_next_write());
            if record == before {
                return Ok(reply);
            }
            let text = self.text(name, &record, &stored);
            match self.write(name, &stored, &text, &notifications(&grants, &[])).await? {
                Write::Done(_) => {
                    // After an error, the waiters' own requests do it.
                    let _ = self.settle(name).await;
                    return Ok(reply);
                }
                Write::Appended(other) | Write::Conflict(other) => stored = other,
            }
        }
    }

    /// Grants what one write had no tokens for.
    pub(super) async fn settle(&self, name: &ResourceName) -> Result<(), Error> {
        loop {
            let stored = self.store.load(name).await?;
            let mut record = text::read(&stored)?;
            let grants = record.settle(stored.now, &mut Tokens::of_next_write());
            if grants.is_empty() {
                return Ok(());
            }
            let text = self.text(name, &record, &stored);
            self.write(name, &stored, &text, &notifications(&grants, &[])).await?;
        }
    }

    /// The text of a record in the place of the one that was read.
    fn text(&self, name: &ResourceName, record: &Record, stored: &Stored) -> String {
        text::write(record, stored.now, &Clients::of(&stored.text, &self.about(name)))
    }

    /// Replaces the record that was read.
    pub(super) async fn write(
        &self,
        name: &ResourceName,
        stored: &Stored,
        text: &str,
        notifications: &[Notification],
    ) -> Result<Write, Error> {
        if stored.version == 0 {
            return self.store.create(name, text, "").await;
        }
        // The time of the read, so that no time is lost in between. A request was sent before, so a
        // lease from then on is long enough.
        let (version, time_base) = (stored.version, Some(stored.now));
        let valid_for = Change::ALWAYS;
        self.store.swap(name, Change { version, time_base, valid_for, text, notifications }).await
    }
}

/// What requests make of a record.
#[derive(Default)]
struct Applied {
    record: Record,
    /// To the first requests.
    replies: Vec<RecordReply>,
    /// To other claims.
    grants: Vec<Grant>,
    revoked: Vec<ClaimId>,
    /// See [`Record::to_ask_again`].
    to_ask_again: Vec<ClaimId>,
    /// Claims that expect another number of permits than the one in use.
    disagreed: Vec<(ClaimId, u32)>,
    /// True if more could be granted, with the tokens of another write.
    has_more: bool,
}

impl Applied {
    /// `admits` says whether a waiting claim may take or refresh a place.
    fn new(
        record: Record,
        requests: &[Request],
        known: &Known,
        admits: impl Fn(&Record, &Request) -> bool,
    ) -> Applied {
        let (now, mut tokens) = (known.stored.now, Tokens::of_next_write());
        let mut applied = Applied { record, ..Applied::default() };
        for request in requests {
            if tokens.is_used_up() {
                break;
            }
            let record = &mut applied.record;
            let later = record_request(request, known);
            if waits(request)
                && !admits(record, request)
                && let Some(reply) = reply_without_write(record, now, request, &later)
            {
                applied.replies.push(RecordReply::Claim(reply));
                continue;
            }
            let Outcome { reply, grants, revoked } = record.execute(now, &later, &mut tokens);
            if matches!(request.operation, Operation::Claim(ask) if ask.first) {
                let in_use = record.other_capacity(request.want);
                applied.disagreed.extend(in_use.map(|in_use| (request.claim, in_use)));
            }
            applied.to_ask_again.extend(record.to_ask_again(later.operation));
            applied.replies.push(reply);
            applied.grants.extend(grants);
            applied.revoked.extend(revoked);
        }
        if tokens.is_used_up() {
            let mut rest = applied.record.clone();
            applied.has_more = !rest.settle(now, &mut Tokens::of_next_write()).is_empty();
        }
        applied.tell_by_reply(requests);
        applied
    }

    /// A claim whose request is answered now needs no notification of its grant.
    fn tell_by_reply(&mut self, requests: &[Request]) {
        let replies = &mut self.replies;
        self.grants.retain(|grant| {
            let last = requests.iter().rposition(|request| request.claim == grant.claim);
            match last.and_then(|at| replies.get_mut(at)) {
                Some(RecordReply::Claim(reply @ ClaimReply::Queued(_))) => {
                    *reply = ClaimReply::Granted(*grant);
                    false
                }
                _ => true,
            }
        });
    }
}

/// A request for the record. The store's time may be later than it seems: what the request asks for
/// lasts so much longer there.
fn record_request(request: &Request, known: &Known) -> RecordRequest {
    let Request { claim, want, mut terms, mut operation, .. } = *request;
    let slack = known.slack;
    terms.ttl += slack;
    terms.place_life += slack;
    if let Operation::Release(ReleaseMode::Own { keep }) = &mut operation
        && !keep.is_zero()
    {
        *keep += slack;
    }
    RecordRequest { claim, want, terms, operation }
}

/// The reply to a waiting claim that leaves the record as it is. `None` if it need not wait.
fn reply_without_write(
    record: &Record,
    now: Instant,
    request: &Request,
    claim: &RecordRequest,
) -> Option<ClaimReply> {
    let outcome = record.clone().execute(now, claim, &mut Tokens::of_next_write());
    let RecordReply::Claim(ClaimReply::Queued(blocker)) = outcome.reply else { return None };
    // A claim that is told "busy" does not withdraw when it is cancelled.
    let is_queued = has_place(record, now, request);
    Some(if is_queued { ClaimReply::Queued(blocker) } else { ClaimReply::Busy(blocker) })
}

/// The reply to a request, by the write with this number.
pub(super) fn told(reply: RecordReply, request: &Request, write: u64) -> Result<Reply, Error> {
    let too_large = || Error::config("the store's numbers are too large for a token").maybe_done();
    let mut reply = reply.resolve(write).ok_or_else(too_large)?;
    let bound = match &mut reply {
        RecordReply::Claim(ClaimReply::Granted(grant)) => Some(&mut grant.bound),
        RecordReply::Renew(RenewReply::Renewed(renewed)) => Some(&mut renewed.bound),
        _ => None,
    };
    // The store keeps it for longer where its time was not known.
    if let Some(LeaseSpan::FromSend(span)) = bound {
        *span = request.terms.ttl;
    }
    Ok(reply.into())
}

fn notifications(grants: &[Grant], revoked: &[ClaimId]) -> Vec<Notification> {
    let place = |grant: &Grant| Tokens::place_in_write(grant.token).unwrap_or(0);
    let granted = grants.iter().filter_map(|grant| Notification::granted(grant, place(grant)));
    granted.chain(revoked.iter().map(|claim| Notification::revoked(*claim))).collect()
}
