//! The record of one resource: its holders, its queue, and the effect of each operation.
//!
//! A claim, renewal or release has three steps: `expire` removes what has run out, the operation
//! changes the record, and `promote` grants the lock to the waiters that now fit.
//!
//! `mixed_kinds` has the rules for claims that disagree about the kind of lock.

use super::{
    ClaimRequest, ClaimView, HoldState, Outcome, RecordReply, RecordRequest, RenewRequest, Tokens,
    View,
};
use crate::claim::{ClaimId, PermitRequest, ReqNo};
use crate::request::{
    Blocker, ClaimReply, Grant, LeaseSpan, Operation, ReleaseMode, ReleaseReply, RenewReply,
    Renewed,
};
use crate::time::Instant;
use crate::token::Token;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::time::Duration;

/// The holders and the queue of one resource. [`Record::write`] encodes it as one value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Record {
    /// The total number of permits. Meaningful only while a claim holds or waits.
    pub capacity: u32,
    /// The holds, in the order of their grants.
    pub holds: Vec<HoldEntry>,
    /// The waiters, in arrival order.
    pub queue: Vec<QueueEntry>,
}

/// A hold in a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HoldEntry {
    /// The claim that holds.
    pub claim: ClaimId,
    /// How many permits it holds.
    pub permits: u32,
    /// The token of its last grant.
    pub token: Token,
    /// When it was first granted.
    pub since: Instant,
    /// When its lease expires.
    pub lease_end: Instant,
    /// How long the entry stays after its lease has expired.
    pub lock_delay: Duration,
    /// Its state.
    pub state: HoldState,
    /// How often the lease was extended or turned into a cooldown: see [`Record::leases`].
    pub changes: u32,
}

/// Identifies the lease of a holder or waiter. A lease whose expiry changes gets a new id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseId {
    /// The claim that owns the lease.
    pub claim: ClaimId,
    /// The token of its last grant, if it holds.
    pub token: Option<Token>,
    /// Changes whenever the expiry does.
    pub number: u32,
}

/// A waiter in a record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct QueueEntry {
    /// The claim that waits.
    pub claim: ClaimId,
    /// How many permits it will get out of the capacity in use.
    pub permits: u32,
    /// The claim's request, kept while another kind of lock is in use: a mutex, or as in
    /// [`PermitRequest::is_other_kind`]. If the entry lacks it, the claim's next request restores it.
    pub original_request: Option<PermitRequest>,
    /// The number of the claim's latest request.
    pub no: ReqNo,
    /// When the claim joined the queue.
    pub since: Instant,
    /// When the entry expires.
    pub end: Instant,
    /// The claim is granted only if the entry has at least this long left. Its grant expires when
    /// the entry would have, and the waiter needs time to renew it.
    pub margin: Duration,
    /// The lock delay that its hold will have.
    pub lock_delay: Duration,
}

impl Record {
    /// True if no claim holds or waits.
    pub fn is_idle(&self) -> bool {
        self.holds.is_empty() && self.queue.is_empty()
    }

    /// Returns each hold and queue entry as a lease, with its start and expiry. If a store has no
    /// clock, its client replaces these times: it measures each lease from when it first saw the
    /// `LeaseId`.
    pub fn leases(&mut self) -> impl Iterator<Item = (LeaseId, &mut Instant, &mut Instant)> {
        let holds = self.holds.iter_mut().map(|hold| {
            let id = LeaseId {
                claim: hold.claim,
                token: Some(hold.token),
                number: hold.changes,
            };
            (id, &mut hold.since, &mut hold.lease_end)
        });

        let entries = self.queue.iter_mut().map(|entry| {
            let id = LeaseId {
                claim: entry.claim,
                token: None,
                number: entry.no.0,
            };
            (id, &mut entry.since, &mut entry.end)
        });

        holds.chain(entries)
    }

    /// The clients that hold or wait.
    pub fn clients(&self) -> BTreeSet<u64> {
        let claims = self
            .holds
            .iter()
            .map(|hold| hold.claim)
            .chain(self.queue.iter().map(|entry| entry.claim));
        claims.map(ClaimId::client).collect()
    }

    /// Executes a request.
    pub fn execute(
        &mut self,
        now: Instant,
        request: &RecordRequest,
        tokens: &mut Tokens,
    ) -> Outcome<RecordReply> {
        let RecordRequest {
            claim,
            want,
            terms,
            operation,
        } = *request;

        match operation {
            Operation::Claim(ask) => {
                let claim_request = ClaimRequest {
                    claim,
                    want,
                    terms,
                    ask,
                };
                self.claim(now, &claim_request, tokens)
                    .map(RecordReply::Claim)
            }
            Operation::Renew {
                detached,
                tokens: count,
            } => {
                let renewal = RenewRequest {
                    claim,
                    want,
                    terms,
                    detached,
                    tokens: count,
                };
                self.renew(now, &renewal, tokens).map(RecordReply::Renew)
            }
            Operation::Release(mode) => self
                .release(now, (claim, mode), tokens)
                .map(RecordReply::Release),
        }
    }

    /// How many claims wait ahead of this one, or in total if it is not in the queue.
    pub fn waiters_before(&self, now: Instant, claim: ClaimId) -> usize {
        let waiting = self.queue.iter().filter(|entry| now < entry.end);
        waiting.take_while(|entry| entry.claim != claim).count()
    }

    /// How many permits the holders share; `None` for a mutex, or if no claim holds.
    pub fn permits(&self) -> Option<u32> {
        Some(self.capacity).filter(|capacity| *capacity > 1 && !self.holds.is_empty())
    }

    /// How many released holds are in cooldown.
    pub fn cooldowns(&self) -> usize {
        self.holds
            .iter()
            .filter(|hold| hold.state == HoldState::Cooldown)
            .count()
    }

    /// The waiter that must be notified to retry after this operation. A release with a cooldown
    /// keeps its permits, so no grant notifies a waiter. For the n-th hold in cooldown this is the
    /// n-th waiter, so that one waiter retries at the end of each cooldown.
    pub fn waiter_to_notify(&self, operation: Operation) -> Option<ClaimId> {
        let Operation::Release(ReleaseMode::Own { keep }) = operation else {
            return None;
        };

        if keep.is_zero() {
            return None;
        }
        let index = self.cooldowns().checked_sub(1)?;
        Some(self.queue.get(index)?.claim)
    }

    /// As [`Table::claim`](super::Table::claim).
    pub fn claim(
        &mut self,
        now: Instant,
        request: &ClaimRequest,
        tokens: &mut Tokens,
    ) -> Outcome<ClaimReply> {
        self.expire(now);

        // A delayed request must not revive a claim that was released or revoked.
        if self
            .holds
            .iter()
            .any(|hold| hold.claim == request.claim && hold.is_terminated())
        {
            return Outcome::new(ClaimReply::Stale, self.promote(now, tokens, &[]));
        }

        if let Some(hold) = self.live_hold(now, request.claim) {
            // It has no queue entry: the entry became the hold, and a live holder gets no new one.
            let grant = hold.grant_again(now, request, tokens);
            return Outcome::new(ClaimReply::Granted(grant), self.promote(now, tokens, &[]));
        }

        if self.is_idle() {
            self.capacity = request.want.capacity();
        }

        // Even a non-blocking claim joins the queue, so that it cannot overtake an eligible waiter.
        self.enqueue(now, request);
        let mut grants = self.promote(now, tokens, core::slice::from_ref(request));
        if let Some(index) = grants.iter().position(|grant| grant.claim == request.claim) {
            let grant = grants.remove(index);
            return Outcome::new(ClaimReply::Granted(grant), grants);
        }

        if request.ask.wait {
            return Outcome::new(ClaimReply::Queued(self.blocker(now)), grants);
        }

        self.queue.retain(|entry| entry.claim != request.claim);
        // The removed claim may have blocked smaller ones behind it.
        grants.extend(self.promote(now, tokens, &[]));
        Outcome::new(ClaimReply::Busy(self.blocker(now)), grants)
    }

    /// As [`Table::renew`](super::Table::renew).
    pub fn renew(
        &mut self,
        now: Instant,
        renewal: &RenewRequest,
        tokens: &mut Tokens,
    ) -> Outcome<RenewReply> {
        self.expire(now);

        let kept_permits = renewal.want.permits_of(self.capacity);

        // `None` if the claim does not hold. Otherwise it has the block of reserved tokens, if any.
        let reserved = match self.live_hold(now, renewal.claim) {
            Some(hold) if !hold.is_terminated() => {
                hold.extend_lease(now + renewal.terms.ttl, renewal.terms.lock_delay);
                hold.permits = hold.permits.min(kept_permits);
                if renewal.detached {
                    hold.state = HoldState::Detached;
                }
                Some(tokens.reserve(renewal.tokens))
            }
            _ => None,
        };

        let grants = self.promote(now, tokens, &[]);

        let renewed = |block| Renewed {
            bound: LeaseSpan::FromSend(renewal.terms.ttl),
            block,
            others_wait: !self.queue.is_empty(),
        };
        Outcome::new(
            reserved.map_or(RenewReply::Lost, |block| {
                RenewReply::Renewed(renewed(block))
            }),
            grants,
        )
    }

    /// As [`Table::release`](super::Table::release).
    pub fn release(
        &mut self,
        now: Instant,
        target: (ClaimId, ReleaseMode),
        tokens: &mut Tokens,
    ) -> Outcome<ReleaseReply> {
        let (claim, mode) = target;
        self.expire(now);

        let known = self.holds.iter().any(|hold| hold.claim == claim)
            || self.queue.iter().any(|entry| entry.claim == claim);

        self.queue.retain(|entry| entry.claim != claim);
        match mode {
            ReleaseMode::Own { keep } => self
                .holds
                .retain_mut(|hold| hold.claim != claim || hold.apply_release(now, keep)),
            ReleaseMode::Revoke => self
                .holds
                .iter_mut()
                .filter(|hold| hold.claim == claim)
                .for_each(HoldEntry::revoke),
            ReleaseMode::RevokeNow => self.holds.retain(|hold| hold.claim != claim),
        }
        let grants = self.promote(now, tokens, &[]);

        // The lock counts as taken only if one hold has all of its permits.
        let is_taken = self.holds.iter().any(|hold| hold.permits >= self.capacity);
        let reply = match (known, is_taken) {
            (true, _) => ReleaseReply::Released,
            (false, false) => ReleaseReply::Absent,
            (false, true) => ReleaseReply::Taken(self.blocker(now)),
        };

        let is_revoked = known && !matches!(mode, ReleaseMode::Own { .. });
        Outcome {
            reply,
            grants,
            revoked: if is_revoked {
                Vec::from([claim])
            } else {
                Vec::new()
            },
        }
    }

    /// As [`Table::resize`](super::Table::resize).
    pub fn resize(
        &mut self,
        now: Instant,
        capacity: u32,
        tokens: &mut Tokens,
    ) -> Outcome<Option<u32>> {
        self.expire(now);

        let before = self.capacity;
        // A mutex stays a mutex: clients that only know mutexes treat one permit as the whole lock.
        // A read-write lock is fixed too: all clients assume the same capacity.
        let is_fixed = |capacity: u32| capacity < 2 || capacity == PermitRequest::READERS;
        if self.is_idle() || is_fixed(before) || is_fixed(capacity) {
            return Outcome::new(None, self.promote(now, tokens, &[]));
        }

        // Exclusive claims get all of the new permits. The others keep their count, up to the new
        // capacity.
        let permits = self.holds.iter_mut().map(|hold| &mut hold.permits);
        for permits in permits.chain(self.queue.iter_mut().map(|entry| &mut entry.permits)) {
            *permits = PermitRequest::new(*permits, before)
                .map_or(capacity, |request| request.permits_of(capacity));
        }
        self.capacity = capacity;

        Outcome::new(Some(before), self.promote(now, tokens, &[]))
    }

    /// Ends every lease at `now`, as if it had expired.
    pub(super) fn expire_now(&mut self, now: Instant, tokens: &mut Tokens) -> Vec<Grant> {
        for hold in &mut self.holds {
            hold.lease_end = hold.lease_end.min(now);
        }
        self.settle(now, tokens)
    }

    /// Removes expired leases and entries, and grants to the longest prefix of the queue that fits.
    pub fn settle(&mut self, now: Instant, tokens: &mut Tokens) -> Vec<Grant> {
        self.expire(now);
        self.promote(now, tokens, &[])
    }

    /// The holders and waiters whose time has not expired.
    pub fn view(&self, now: Instant) -> View {
        let holders = self
            .holds
            .iter()
            .filter(|hold| now < hold.end())
            .map(|hold| hold.view(now));
        let waiters = self
            .queue
            .iter()
            .filter(|entry| now < entry.end)
            .map(|entry| entry.view(now));

        View {
            holders: holders.collect(),
            waiters: waiters.collect(),
        }
    }

    fn expire(&mut self, now: Instant) {
        self.holds.retain(|hold| now < hold.end());
        self.queue.retain(|entry| now < entry.end);
    }

    /// Appends the claim to the queue, or refreshes its entry.
    pub(super) fn enqueue(&mut self, now: Instant, request: &ClaimRequest) {
        let ClaimRequest {
            claim,
            want,
            terms,
            ask,
        } = *request;

        let new = QueueEntry {
            claim,
            permits: want.permits_of(self.capacity),
            original_request: self.must_keep_request(want).then_some(want),
            no: ask.no,
            since: now,
            end: now + terms.entry_ttl,
            margin: terms.heartbeat_interval,
            lock_delay: terms.lock_delay,
        };

        match self.queue.iter_mut().find(|entry| entry.claim == claim) {
            Some(entry) => entry.refresh(&new),
            None => self.queue.push(new),
        }
    }

    /// Grants to the longest prefix of the queue that fits. `callers` receive their grants in
    /// their replies, so they get the full TTL and need no margin.
    pub(super) fn promote(
        &mut self,
        now: Instant,
        tokens: &mut Tokens,
        callers: &[ClaimRequest],
    ) -> Vec<Grant> {
        let request_of =
            |entry: &QueueEntry| callers.iter().find(|request| request.claim == entry.claim);
        let is_eligible = |entry: &QueueEntry| {
            request_of(entry).is_some() || entry.end.since(now) >= entry.margin
        };
        self.adopt_next_capacity(is_eligible);

        let held = self
            .holds
            .iter()
            .fold(0u32, |sum, hold| sum.saturating_add(hold.permits));
        let mut free = self.capacity.saturating_sub(held);

        let mut grants = Vec::new();
        let mut index = 0;
        while free > 0 && index < self.queue.len() && !tokens.is_used_up() {
            let entry = &self.queue[index];
            if !is_eligible(entry) {
                index += 1;
                continue;
            }

            // Granting to smaller requests behind this one could starve it.
            if entry.permits > free {
                break;
            }

            let entry = self.queue.remove(index);
            free -= entry.permits;
            let (lease_end, bound) = match request_of(&entry) {
                Some(request) => (
                    now + request.terms.ttl,
                    LeaseSpan::FromSend(request.terms.ttl),
                ),
                // Safe: the entry was refreshed after that request was sent, so it expires no
                // sooner than `entry_ttl` after the send time.
                None => (entry.end, LeaseSpan::FromClaim(entry.no)),
            };

            let hold = entry.into_hold(now, lease_end, tokens.next());
            grants.push(Grant {
                claim: hold.claim,
                token: hold.token,
                spare: 0,
                bound,
            });
            self.holds.push(hold);
        }

        grants
    }

    /// The claim's hold, unless it expired. In its `lock_delay`, the owner is like any other claim.
    pub(super) fn live_hold(&mut self, now: Instant, claim: ClaimId) -> Option<&mut HoldEntry> {
        self.holds
            .iter_mut()
            .find(|hold| hold.claim == claim && now < hold.lease_end)
    }

    /// The hold that expires first, since that is when a waiter should retry.
    pub fn blocker(&self, now: Instant) -> Blocker {
        let next = self.holds.iter().min_by_key(|hold| hold.end());
        Blocker {
            by: next.map(|hold| hold.claim),
            lease_left: next.map(|hold| hold.end().since(now)),
            has_permits: next.is_some() && self.capacity > 1,
        }
    }
}

impl HoldEntry {
    fn end(&self) -> Instant {
        self.lease_end + self.lock_delay
    }

    /// True if no renewal or claim may revive it.
    fn is_terminated(&self) -> bool {
        matches!(self.state, HoldState::Cooldown | HoldState::Revoked)
    }

    pub(super) fn extend_lease(&mut self, lease_end: Instant, lock_delay: Duration) {
        self.lease_end = self.lease_end.max(lease_end);
        // Count a change even if the expiry stays the same. On a store without a clock, another
        // client may have measured an earlier expiry, and only a new `LeaseId` makes it start over.
        self.changes = self.changes.wrapping_add(1);
        self.lock_delay = self.lock_delay.max(lock_delay);
    }

    pub(super) fn grant_again(
        &mut self,
        now: Instant,
        request: &ClaimRequest,
        tokens: &mut Tokens,
    ) -> Grant {
        self.extend_lease(now + request.terms.ttl, request.terms.lock_delay);
        self.token = tokens.next();
        Grant {
            claim: self.claim,
            token: self.token,
            spare: 0,
            bound: LeaseSpan::FromSend(request.terms.ttl),
        }
    }

    /// Applies the holder's own release. Returns true if the entry stays, as a cooldown of length
    /// `keep`. `min_hold` does not apply to a lost or revoked lease.
    fn apply_release(&mut self, now: Instant, keep: Duration) -> bool {
        // A repeated release neither ends nor extends the cooldown.
        if self.state == HoldState::Cooldown {
            return true;
        }
        if keep.is_zero() || self.state == HoldState::Revoked || self.lease_end <= now {
            return false;
        }

        self.state = HoldState::Cooldown;
        self.lease_end = now + keep;
        self.lock_delay = Duration::ZERO;
        self.changes = self.changes.wrapping_add(1);
        true
    }

    fn revoke(&mut self) {
        if self.state != HoldState::Cooldown {
            self.state = HoldState::Revoked;
        }
    }

    fn view(&self, now: Instant) -> ClaimView {
        let in_delay = self.lease_end <= now && self.state != HoldState::Revoked;
        ClaimView {
            claim: self.claim,
            permits: self.permits,
            token: Some(self.token),
            since: now.since(self.since),
            left: self.end().since(now),
            state: if in_delay {
                HoldState::Cooldown
            } else {
                self.state
            },
        }
    }
}

impl QueueEntry {
    /// Applies a later request of the same claim.
    pub(super) fn refresh(&mut self, new: &QueueEntry) {
        // A grant names the entry's request number, and lasts for that request's `entry_ttl` from
        // its send time. So a later request may shorten the entry, which ends an extension. One
        // that was overtaken must lower neither the number nor the expiry.
        if new.no > self.no {
            self.no = new.no;
            self.end = new.end;
        } else {
            self.end = self.end.max(new.end);
        }
        self.margin = new.margin;
        self.lock_delay = new.lock_delay;
        // Restore the requested permits. If 2 of 5 were resized to 2 of 2, the entry looked
        // exclusive, and a resize back to 5 has given it all five.
        self.permits = new.permits;
        // Keep a mutex waiter's original request. Its heartbeat may arrive as an appended line of the record's
        // text, and such a line has none.
        self.original_request = new
            .original_request
            .or(self.original_request.filter(|asked| asked.capacity() == 1));
    }

    pub(super) fn into_hold(self, now: Instant, lease_end: Instant, token: Token) -> HoldEntry {
        let QueueEntry {
            claim,
            permits,
            lock_delay,
            ..
        } = self;
        HoldEntry {
            claim,
            permits,
            token,
            since: now,
            lease_end,
            lock_delay,
            state: HoldState::Live,
            changes: 0,
        }
    }

    fn view(&self, now: Instant) -> ClaimView {
        ClaimView {
            claim: self.claim,
            permits: self.permits,
            token: None,
            since: now.since(self.since),
            left: self.end.since(now),
            state: HoldState::Live,
        }
    }
}
