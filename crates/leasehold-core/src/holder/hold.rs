//! The held phase: the deadline, renewals, doubt and loss.

use super::end::Ending;
use super::parts::{Call, Jitter, SpareTokens};
use super::{Event, Failed, Holder, LostWhy, Phase, RequestError, Start, Verb};
use crate::policy::Renewal;
use crate::request::{Block, Grant, LeaseSpan, RenewReply, Renewed};
use crate::time::Instant;
use crate::token::Token;
use core::time::Duration;

/// How many tokens are reserved at once for hand-offs within the process.
const BLOCK: u32 = 16;

/// Blocks grow to this size while no other client waits and hand-offs outpace the store's replies.
/// Unused tokens become gaps, so blocks stay small while the tenure may end soon.
const LARGEST_BLOCK: u32 = 128;

/// How old `others_wait` may get before it is refreshed, so that it is rarely too old to use.
const STALE: Duration = Duration::from_millis(25);

/// A lease as the holder counts it: from the send time of the request that acquired it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Lease {
    pub(super) sent_at: Instant,
    pub(super) span: Duration,
}

#[derive(Debug)]
pub(super) struct Hold {
    pub(super) token: Token,
    /// True after a hand-off, until the next task has a token of its own.
    needs_token: bool,
    /// Tokens for hand-offs within the process.
    pub(super) spare: SpareTokens,
    /// The time as of which `others_wait` is known.
    news_at: Option<Instant>,
    /// True if other claims wait in the store, according to its last reply.
    others_wait: bool,
    refill: bool,
    block: u32,
    pub(super) deadline: Instant,
    /// When to send the next renewal, unless one is in flight; `None` once renewals have stopped.
    pub(super) next_renew: Option<Instant>,
    /// True once `Event::Granted` was emitted for the current task.
    pub(super) told: bool,
    /// True if no other claim or task has made this one wait.
    pub(super) is_uncontended: bool,
    pub(super) detaching: bool,
    pub(super) granted_at: Instant,
    /// Overrides the policy's `min_hold` for the current task.
    pub(super) keep_until: Option<Instant>,
    lease: Lease,
    in_doubt: bool,
    failures: u32,
}

impl Hold {
    /// True if a renewal is planned, so that reaching the deadline is a failure.
    pub(super) fn renewing(&self) -> bool {
        self.next_renew.is_some()
    }

    /// The error that prevents the grant from being reported, if any.
    pub(super) fn obstacle<E: RequestError>(&self) -> Option<Failed<E>> {
        (!self.told && self.failures > 0).then(|| Failed::Error(E::unanswered()))
    }

    pub(super) fn wake(&self, renewal_in_flight: bool) -> Instant {
        let renew = self.next_renew.filter(|_| !renewal_in_flight).unwrap_or(Instant::FAR);
        let doubt = if self.can_fall_in_doubt() { self.doubt_at() } else { Instant::FAR };
        self.deadline.min(renew).min(doubt)
    }

    /// True once per period of doubt: at the first call with less than a third of the lease left.
    pub(super) fn falls_in_doubt(&mut self, now: Instant) -> bool {
        let falls = self.can_fall_in_doubt() && now >= self.doubt_at();
        self.in_doubt |= falls;
        falls
    }

    pub(super) fn renew_if_overdue(&mut self, now: Instant) {
        if self.failures > 0 && self.next_renew.is_some() {
            self.next_renew = Some(now);
        }
    }

    /// Cancels a renewal that was planned within `max_hold`, but was not sent in time.
    pub(super) fn keep_max_hold(&mut self, start: &Start, now: Instant) {
        if self.told && !self.detaching {
            self.next_renew =
                self.next_renew.filter(|_| self.before_max_hold(start, now).is_some());
        }
    }

    pub(super) fn alone_at(&self) -> Option<Instant> {
        self.news_at.filter(|_| !self.others_wait)
    }

    /// True if the spare tokens may run out before a reply can arrive, or `others_wait` is stale.
    pub(super) fn needs_refresh(&self, now: Instant, hand_offs: u32) -> bool {
        let until_answered = self.block / 2;
        let tokens = if self.others_wait { until_answered.min(hand_offs) } else { until_answered };
        self.spare.count() < tokens || self.news_at.is_none_or(|at| now.since(at) > STALE)
    }

    fn take_token(&mut self) -> Option<Token> {
        let token = self.spare.take()?;
        self.token = token;
        Some(token)
    }

    fn can_fall_in_doubt(&self) -> bool {
        self.told && !self.in_doubt && self.renewing()
    }

    fn doubt_at(&self) -> Instant {
        self.deadline.before(self.lease.span / 3)
    }

    /// When to renew `lease`: after a third of it at the latest, and never past `max_hold`.
    fn renewal_after(&self, start: &Start, lease: Lease, jitter: &mut Jitter) -> Option<Instant> {
        if start.policy.renew == Renewal::Off {
            return None;
        }
        let interval = (lease.span / 3).min(start.policy.longest_renewal_interval);
        self.before_max_hold(start, lease.sent_at + jitter.shorten(interval))
    }

    fn before_max_hold(&self, start: &Start, at: Instant) -> Option<Instant> {
        let last =
            start.policy.max_hold.map_or(Instant::FAR, |max_hold| self.granted_at + max_hold);
        (at <= last).then_some(at)
    }
}

impl<E: RequestError> Holder<E> {
    /// A grant from the queue lasts only as long as the waiter's queue entry would have, so it is
    /// reported only after a renewal has extended it to the full TTL.
    pub(super) fn hold(&mut self, now: Instant, grant: Grant, lease: Lease) -> Hold {
        let is_from_queue = matches!(grant.bound, LeaseSpan::FromClaim(_));
        let is_short = self.start.needs_full_ttl() && lease.span < self.start.policy.ttl;
        let has_waited = matches!(self.obstacle(), Some(Failed::Held(_)));
        let mut hold = Hold {
            token: grant.token,
            needs_token: false,
            spare: SpareTokens::default(),
            // A claim that was granted from the queue is rarely the last one in it.
            news_at: is_from_queue.then_some(now),
            others_wait: true,
            // The first renewal also fetches tokens for the other waiting tasks.
            refill: is_from_queue && self.start.spare > grant.spare,
            block: BLOCK,
            deadline: self.start.timing.deadline(lease.sent_at, lease.span),
            next_renew: Some(now),
            told: !is_from_queue && !is_short,
            is_uncontended: !is_from_queue && !has_waited,
            detaching: false,
            granted_at: now,
            keep_until: None,
            lease,
            in_doubt: false,
            failures: 0,
        };
        if hold.told {
            hold.next_renew = hold.renewal_after(&self.start, lease, &mut self.jitter);
        }
        if let Some(first) = grant.token.after(1) {
            hold.spare.add(Block { first, count: grant.spare }, grant.token);
        }
        hold
    }

    pub(super) fn renew_answered(
        &mut self,
        now: Instant,
        call: Call,
        answer: Result<RenewReply, E>,
    ) {
        if !matches!(self.phase, Phase::Held(_)) {
            return;
        }
        match answer {
            Ok(RenewReply::Renewed(renewed)) => {
                if let Some(lease) = self.lease_of(renewed.bound, Some(call.sent_at)) {
                    self.take_news(call, renewed);
                    self.renewed(now, call, lease);
                }
            }
            Ok(RenewReply::Lost) => self.lose(now, LostWhy::Store),
            Err(error) => self.renewal_failed(now, error),
        }
    }

    fn take_news(&mut self, call: Call, renewed: Renewed) {
        let Phase::Held(hold) = &mut self.phase else { return };
        (hold.news_at, hold.others_wait) = (Some(call.sent_at), renewed.others_wait);
        if renewed.others_wait {
            hold.block = BLOCK;
        }
        if let Some(block) = renewed.block {
            hold.spare.add(block, hold.token);
        }
    }

    fn renewed(&mut self, now: Instant, call: Call, lease: Lease) {
        self.lengthen(lease);
        let Phase::Held(hold) = &mut self.phase else { return };
        if call.detached {
            self.events.push_back(Event::Detached);
            return self.finish();
        }
        if hold.told {
            self.events.push_back(Event::Renewed);
            return;
        }
        hold.needs_token = hold.needs_token && hold.take_token().is_none();
        let left_before = call.sent_at < hold.granted_at;
        let too_early = left_before && self.start.needs_full_ttl();
        if !hold.needs_token && !too_early {
            hold.told = true;
            self.events.push_back(Event::Granted(hold.token));
        } else if left_before || call.tokens == 0 {
            hold.next_renew = Some(now);
        } else {
            // The store reserved no token. A new claim gets one, or the reason why not.
            self.lose(now, LostWhy::Store);
        }
    }

    /// Passes the hold to another task of the process: immediately if there is a spare token and
    /// enough of the lease is left, otherwise after a renewal.
    pub(super) fn hand_on(&mut self, now: Instant) {
        let Phase::Held(hold) = &mut self.phase else { return };
        (hold.granted_at, hold.keep_until) = (now, None);
        (hold.in_doubt, hold.is_uncontended) = (false, false);
        hold.needs_token = hold.take_token().is_none();
        if hold.needs_token && !hold.others_wait {
            hold.block = (hold.block * 2).min(LARGEST_BLOCK);
        }
        hold.told = !hold.needs_token && !self.start.needs_full_ttl() && now < hold.doubt_at();
        if hold.told {
            let planned = hold
                .next_renew
                .or_else(|| hold.renewal_after(&self.start, hold.lease, &mut self.jitter));
            hold.next_renew = planned;
            self.events.push_back(Event::Granted(hold.token));
        } else {
            hold.next_renew = Some(now);
        }
    }

    /// Renews now to fetch tokens and update `others_wait`, unless renewals have stopped or fail.
    pub(super) fn refresh(&mut self, now: Instant) {
        let Phase::Held(hold) = &mut self.phase else { return };
        if hold.told && hold.renewing() && hold.failures == 0 {
            hold.refill = true;
            hold.next_renew = Some(now);
        }
    }

    pub(super) fn next_renewal(&mut self) -> Option<Verb> {
        let Phase::Held(hold) = &mut self.phase else { return None };
        let short = hold.needs_token
            || (core::mem::take(&mut hold.refill) && hold.spare.count() < hold.block);
        // If every hand-off needs a renewal anyway, each renewal fetches just one token.
        let tokens = if self.start.needs_full_ttl() { 1 } else { hold.block };
        Some(Verb::Renew { detached: hold.detaching, tokens: if short { tokens } else { 0 } })
    }

    /// Handles the reply to a claim request that a pushed grant has overtaken.
    pub(super) fn granted_again(&mut self, now: Instant, lease: Lease) {
        self.lengthen(lease);
        // Only a renewal reports the grant, so it must not be postponed.
        if let Phase::Held(hold) = &mut self.phase
            && !hold.told
        {
            hold.next_renew = Some(now);
        }
    }

    /// Extends the deadline, which never moves back, and plans the next renewal.
    fn lengthen(&mut self, lease: Lease) {
        let Phase::Held(hold) = &mut self.phase else { return };
        let deadline = self.start.timing.deadline(lease.sent_at, lease.span);
        if deadline > hold.deadline {
            hold.deadline = deadline;
            hold.lease = lease;
        }
        hold.failures = 0;
        let planned = hold.renewal_after(&self.start, lease, &mut self.jitter);
        // A renewal that was already in flight at the detach does not mark the hold as detached.
        hold.next_renew = if hold.detaching { Some(lease.sent_at) } else { planned };
        if core::mem::take(&mut hold.in_doubt) {
            self.events.push_back(Event::Recovered);
        }
    }

    fn renewal_failed(&mut self, now: Instant, error: E) {
        let Phase::Held(hold) = &mut self.phase else { return };
        let pause = self.jitter.backoff(hold.failures, self.start.policy.beat() / 2);
        hold.failures += 1;
        hold.next_renew = hold.before_max_hold(&self.start, now + pause);
        self.events.push_back(Event::RenewalFailed(error.clone()));
        if !hold.told && error.is_permanent() {
            self.events.push_back(Event::Failed(Failed::Error(error)));
            self.phase = Phase::Ending(Ending::quiet(&self.start, now));
        }
    }

    /// Ends the hold without a release. The loss is final, and is reported once.
    pub(super) fn lose(&mut self, now: Instant, why: LostWhy) {
        let Phase::Held(hold) = &self.phase else { return };
        if !hold.told {
            // No task knows of this grant yet, so none has lost a lock: only the attempt failed.
            self.events.push_back(Event::Failed(Failed::GrantTooLate));
            self.phase = Phase::Ending(Ending::quiet(&self.start, now));
            return;
        }
        self.events.push_back(Event::Lost(why));
        self.phase = Phase::Lost { by_time: matches!(why, LostWhy::Ended | LostWhy::Expired) };
    }

    pub(super) fn detach(&mut self, now: Instant) {
        if let Phase::Held(hold) = &mut self.phase {
            hold.detaching = true;
            hold.next_renew = Some(now);
        }
    }
}
