//! Applies the pending requests for a lock to its record by the core's rules, in a single write.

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
    /// Applies requests for one lock in order and in one write, as many as that write has tokens
    /// for. Returns their replies, or none if `max_attempts` attempts did not succeed.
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
                // It is this claim's turn in the foreign queue. Its record replaces the hold that
                // the other engine has granted, unless an operator has revoked that hold first.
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
                // The cached record may be outdated.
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
                        // If this fails, the waiters' own requests make the remaining grants.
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
                // A contended record has changed again in the meantime.
                known = self.load(name).await?;
            }
        }
        Ok(Vec::new())
    }

    async fn read(&self, requests: &[Request]) -> Result<Known, Error> {
        let (name, sent) = (&requests[0].resource, self.world.now());
        let follows_unanswered = requests.iter().any(|request| {
            matches!(request.operation, Operation::Release(_))
                && self.claims.open().get(&request.claim).is_some_and(|open| open.unanswered)
        });
        if follows_unanswered {
            // The claim may still be in flight on a lost connection. A write is ordered after it,
            // whereas a read would miss it.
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

    /// Caches only records with several permits, whose claims write often. The holder of a mutex
    /// caches its record as an [`UncontendedHold`](super::uncontended::UncontendedHold).
    fn note(&self, name: &ResourceName, record: &Record, known: Known) {
        if record.capacity > 1 && !record.is_idle() {
            self.claims.locks().note(name, known);
        }
    }

    /// Returns the replies while a client of another engine holds the lock. Waiting claims join
    /// that engine's queue, if it has one.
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
                // The claim is in no queue, and polls until that hold ends.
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
            // Set before the claim is sent, so that a release always follows it to that queue.
            open.is_queued = true;
        }
        if let Some(reply) = self.in_other_queue(request).await? {
            return Ok(reply);
        }
        if let Some(open) = self.claims.open().get_mut(&request.claim) {
            open.is_blocked = true;
        }
        // The lock was released in the meantime, so the claim retries soon.
        let soon = Blocker { lease_left: Some(Duration::ZERO), ..blocker };
        Ok(Reply::Claim(Ok(ClaimReply::Queued(soon))))
    }

    /// Returns the replies, once the record that they describe is stored as `version`.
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
                    // If this fails, the waiters' own requests make the remaining grants.
                    let _ = self.settle(name).await;
                    return Ok(reply);
                }
                Write::Appended(other) | Write::Conflict(other) => stored = other,
            }
        }
    }

    /// Makes the grants for which a single write had too few tokens.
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

    /// Returns the text of a record that is to replace `stored`.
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
        // Times count from the read, so that no time is lost between it and the write. A lease from
        // then on is long enough: its request was sent earlier, or it includes the slack.
        let (version, time_base) = (stored.version, Some(stored.now));
        let valid_for = Change::ALWAYS;
        self.store.swap(name, Change { version, time_base, valid_for, text, notifications }).await
    }
}

/// The result of applying requests to a record.
#[derive(Default)]
struct Applied {
    record: Record,
    /// The replies to a prefix of the requests.
    replies: Vec<RecordReply>,
    /// The grants to other claims.
    grants: Vec<Grant>,
    revoked: Vec<ClaimId>,
    /// The waiters that must repeat their request: see [`Record::to_ask_again`].
    to_ask_again: Vec<ClaimId>,
    /// Claims that expect a different number of permits, each with the number in use.
    disagreed: Vec<(ClaimId, u32)>,
    /// True if the tokens of another write would allow more grants.
    has_more: bool,
}

impl Applied {
    /// `admits` returns whether a waiting claim may join the queue or refresh its entry.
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

    /// A claim that is about to get a reply needs no notification of its grant.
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

/// The store's clock may be ahead of the cached time by up to `slack`, so the lease, the queue
/// entry and the cooldown are extended by that much.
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

/// Replies to a waiting claim without changing the record. `None` if the claim need not wait.
fn reply_without_write(
    record: &Record,
    now: Instant,
    request: &Request,
    claim: &RecordRequest,
) -> Option<ClaimReply> {
    let outcome = record.clone().execute(now, claim, &mut Tokens::of_next_write());
    let RecordReply::Claim(ClaimReply::Queued(blocker)) = outcome.reply else { return None };
    // A queued claim must not get `Busy`, or it would not withdraw when it is cancelled.
    let is_queued = has_place(record, now, request);
    Some(if is_queued { ClaimReply::Queued(blocker) } else { ClaimReply::Busy(blocker) })
}

/// Converts a reply, and resolves its tokens against `base`, the version of the write.
pub(super) fn told(reply: RecordReply, request: &Request, write: u64) -> Result<Reply, Error> {
    let too_large = || Error::config("the store's versions are too large for a token").maybe_done();
    let mut reply = reply.resolve(write).ok_or_else(too_large)?;
    let bound = match &mut reply {
        RecordReply::Claim(ClaimReply::Granted(grant)) => Some(&mut grant.bound),
        RecordReply::Renew(RenewReply::Renewed(renewed)) => Some(&mut renewed.bound),
        _ => None,
    };
    // The holder gets only the TTL that it requested, even if the stored lease was padded.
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
