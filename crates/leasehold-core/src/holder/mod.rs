//! The life of a holder, from the first claim request to release or loss, as a pure state machine.
//!
//! ```text
//!            Granted                 release                 answered
//!  Asking ────────────▶ Held ─────────────────▶ Ending ────────────────▶ Done
//!    │ give up, cancel    │ deadline, store        ▲
//!    └────────────────────┼──────▶ (Ending)        │ release
//!                         └──────▶ Lost ───────────┘
//! ```
//!
//! The driver calls [`Holder::handle`] with each input. Then it calls [`Holder::poll_request`] and
//! [`Holder::poll_event`] until they return `None`. [`Holder::poll_wake`] returns the time of the
//! next [`Input::Tick`]. Each call passes the current time, which never goes back.
//!
//! Laws, for all inputs in any order:
//! - one request in flight per verb;
//! - after a release was requested, no claim and no renewal with the same id; after a grant was
//!   reported, no claim with it;
//! - a deadline never moves back, and a tick past it reports the loss before any other event;
//! - a grant from the queue is reported only after its first renewal;
//! - a grant that comes after a cancel, or past its own deadline, is released and never reported;
//! - a request that is not answered in time has an unknown outcome: it is repeated with the same id
//!   and a new number;
//! - `Done` is emitted exactly once, as the last event.

mod ask;
mod end;
mod hold;
mod parts;
#[cfg(test)]
mod tests;

use crate::claim::{ClaimId, ReqNo, Want};
use crate::lease::Timing;
use crate::policy::{Durability, HoldPolicy, Renewal};
use crate::request::{
    Blocker, ClaimOptions, ClaimReply, Grant, LeaseTerms, ReleaseReply, RenewReply,
};
use crate::time::Instant;
use crate::token::Token;
use alloc::collections::VecDeque;
use ask::Asking;
use core::fmt;
use core::time::Duration;
use end::Ending;
use hold::Hold;
use parts::{Call, Jitter, SentAsks};

/// The properties of an engine's error that a machine needs.
pub trait RequestError: Clone {
    /// True if a repeat cannot succeed: wrong permissions, configuration or versions.
    fn is_permanent(&self) -> bool;
    /// True if the store may have executed the request.
    fn outcome_unknown(&self) -> bool;
    /// The error of a request that was not answered in time.
    fn unanswered() -> Self;
}

/// How long a claim waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    /// It sends one request and never queues.
    Once,
    /// It queues until this instant; [`Instant::FAR`] for as long as it takes.
    Until(Instant),
}

/// The parameters of a new machine.
#[derive(Clone, Copy, Debug)]
pub struct Start {
    /// The id of this attempt, never used before.
    pub claim: ClaimId,
    /// The permits that it claims.
    pub want: Want,
    /// How it will hold.
    pub policy: HoldPolicy,
    /// How deadlines are computed.
    pub timing: Timing,
    /// How long it waits.
    pub wait: Wait,
    /// True if a hand-off inside the process is also reported only once the full TTL is in force.
    pub full_ttl: bool,
    /// How many spare tokens to request with the grant.
    pub spare: u32,
    /// The pause before its first request.
    pub pause: Duration,
    /// Seed of the jitter.
    pub seed: u64,
}

/// An input of a machine.
#[derive(Clone, Debug)]
pub enum Input<E> {
    /// The connection is back, or the resource may have changed: repeat a waiting claim or an
    /// overdue request at once.
    AskAgain,
    /// The caller does not want the grant any more.
    Cancel,
    /// The hold is to outlive its client: renew it once more, mark it, and leave it.
    Detach,
    /// A grant was pushed.
    Granted(Grant),
    /// The holding task hands the hold on to another task of the process. That task gets its own
    /// token and its own `max_hold`.
    HandOn,
    /// The hold is about to be handed on: renew it now, and learn whether other claims wait in the
    /// store.
    Refresh,
    /// The holder gives the hold back.
    Release,
    /// A request was answered. Unknown numbers are ignored.
    Reply(ReqNo, Reply<E>),
    /// An operator took the hold away.
    Revoked,
    /// Time has passed.
    Tick,
}

/// The answer to a request, by verb.
#[derive(Clone, Debug)]
pub enum Reply<E> {
    /// To [`Verb::Claim`].
    Claim(Result<ClaimReply, E>),
    /// To [`Verb::Release`].
    Release(Result<ReleaseReply, E>),
    /// To [`Verb::Renew`].
    Renew(Result<RenewReply, E>),
}

/// A request to the store. Its sending time is the time of the poll, which is before it leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Request {
    /// Its number, for the reply.
    pub no: ReqNo,
    /// The operation and its parameters.
    pub verb: Verb,
    /// When the machine stops waiting for the answer.
    pub io_deadline: Instant,
}

/// An operation on the store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Requests the lock.
    Claim(ClaimOptions),
    /// Releases the lock; it stays closed to all claims for `keep` more.
    Release {
        /// How long the lock stays closed.
        keep: Duration,
    },
    /// Renews the lease.
    Renew {
        /// True if the hold is to outlive its client.
        detached: bool,
        /// How many tokens to set aside, for hand-offs inside the process.
        tokens: u32,
    },
}

/// An event that a machine emits.
#[derive(Clone, Debug, PartialEq)]
pub enum Event<E> {
    /// The hold outlives its client from here on. `Done` follows.
    Detached,
    /// The last event: the claim is over, and the store needs no further request.
    Done,
    /// The claim will not be granted.
    Failed(Failed<E>),
    /// It holds, until the deadline of [`Holder::deadline`].
    Granted(Token),
    /// Less than a third of the lease is left and no renewal has come through; it may recover.
    InDoubt,
    /// The lease ended without a release. This is final.
    Lost(LostWhy),
    /// A renewal came through after doubt.
    Recovered,
    /// The result of the requested release.
    Released(Released<E>),
    /// A renewal came through.
    Renewed,
    /// A renewal did not come through; it is tried again until the deadline.
    RenewalFailed(E),
    /// A request for the lock, or a release that starts a cooldown, failed. It is retried.
    RequestFailed(E),
    /// Others hold; the claim waits.
    Waiting(Blocker),
}

/// Why a claim was not granted.
#[derive(Clone, Debug, PartialEq)]
pub enum Failed<E> {
    /// Others hold, and the wait is over.
    Held(Blocker),
    /// The grant came too late. Another attempt, with a fresh id, may succeed.
    GrantTooLate,
    /// The request failed.
    Error(E),
}

/// Why a lease ended without a release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum LostWhy {
    /// It was a fixed lease, or `max_hold` was reached, and it expired.
    Ended,
    /// No renewal came through before the deadline.
    Expired,
    /// An operator took it away.
    Revoked,
    /// The store says that the claim does not hold: its record was flushed, evicted, or lost in a
    /// failover.
    Store,
}

impl fmt::Display for LostWhy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            LostWhy::Ended => "the lease ran out, as its policy says",
            LostWhy::Expired => "no renewal came through before the deadline",
            LostWhy::Revoked => "an operator revoked it",
            LostWhy::Store => "the store no longer has it",
        })
    }
}

/// The result of a release.
#[derive(Clone, Debug, PartialEq)]
pub enum Released<E> {
    /// It had expired by our clock before, and the lock is free.
    Expired,
    /// It was in force by our clock, but the store did not have it: the store lost it, or a reply
    /// was lost.
    Gone,
    /// It was held, and is not any more.
    Released,
    /// Another holds.
    Taken(Blocker),
    /// The store did not answer. The release is repeated in the background.
    Unknown(E),
}

/// The state machine of one claim, from the first request to release or loss. The module's
/// documentation says how to drive it.
#[derive(Debug)]
pub struct Holder<E> {
    start: Start,
    phase: Phase<E>,
    calls: Calls,
    sent_asks: SentAsks,
    jitter: Jitter,
    events: VecDeque<Event<E>>,
    last_no: u32,
}

impl Start {
    /// True if a grant is reported only once the full TTL is in force: because the caller wants it,
    /// or because the lease is never renewed.
    fn needs_full_ttl(&self) -> bool {
        self.full_ttl || self.policy.renew == Renewal::Off
    }
}

#[derive(Debug)]
enum Phase<E> {
    Asking(Asking<E>),
    Held(Hold),
    /// The loss was reported. The machine waits until the task releases the lock.
    Lost {
        by_time: bool,
    },
    Ending(Ending),
    Done,
}

/// Requests in flight: one per verb at most.
#[derive(Debug, Default)]
struct Calls {
    claim: Option<Call>,
    renew: Option<Call>,
    release: Option<Call>,
}

impl<E: RequestError> Holder<E> {
    /// Creates a machine. It sends its first request after the pause.
    pub fn new(start: Start, now: Instant) -> Holder<E> {
        Holder {
            start,
            phase: Phase::Asking(Asking::new(now + start.pause)),
            calls: Calls::default(),
            sent_asks: SentAsks::default(),
            jitter: Jitter::new(start.seed),
            events: VecDeque::new(),
            last_no: 0,
        }
    }

    /// The id of this attempt.
    pub fn claim(&self) -> ClaimId {
        self.start.claim
    }

    /// Until when the holder may believe that it holds; `None` unless it holds.
    pub fn deadline(&self) -> Option<Instant> {
        match &self.phase {
            Phase::Held(hold) => Some(hold.deadline),
            _ => None,
        }
    }

    /// True while the answer to this request is still waited for.
    #[cfg(test)]
    fn awaits(&self, no: ReqNo) -> bool {
        let in_flight = [self.calls.claim, self.calls.renew, self.calls.release];
        in_flight.iter().flatten().any(|call| call.no == no)
    }

    /// True while a release or a withdrawal is under way.
    pub fn is_ending(&self) -> bool {
        matches!(self.phase, Phase::Ending(_))
    }

    /// The token of the hold; `None` unless a grant was told and is in force.
    #[cfg(test)]
    fn token(&self) -> Option<Token> {
        match &self.phase {
            Phase::Held(hold) if hold.told => Some(hold.token),
            _ => None,
        }
    }

    /// True if nothing more will come.
    pub(crate) fn is_done(&self) -> bool {
        matches!(self.phase, Phase::Done)
    }

    /// True while other tasks of the process may get the lock by this claim: it has no grant yet,
    /// or it holds and is not being detached.
    pub(crate) fn is_open(&self) -> bool {
        match &self.phase {
            Phase::Asking(_) => true,
            Phase::Held(hold) => !hold.detaching,
            Phase::Lost { .. } | Phase::Ending(_) | Phase::Done => false,
        }
    }

    /// True if the hold needs an early renewal for `hand_offs` hand-offs: it has too few spare
    /// tokens, or its last answer about waiting claims is old.
    pub(crate) fn needs_refresh(&self, now: Instant, hand_offs: u32) -> bool {
        matches!(&self.phase, Phase::Held(hold) if hold.needs_refresh(now, hand_offs))
    }

    /// The time of the last request whose reply said that no other claim waits. `None` without such
    /// a reply, or if a later reply said otherwise.
    pub(crate) fn alone_at(&self) -> Option<Instant> {
        match &self.phase {
            Phase::Held(hold) => hold.alone_at(),
            _ => None,
        }
    }

    /// Why there is no grant yet, by the store's last reply. `None` without a reply, or if the
    /// claim holds.
    pub(crate) fn obstacle(&self) -> Option<Failed<E>> {
        match &self.phase {
            Phase::Asking(asking) if asking.answered => Some(asking.obstacle()),
            Phase::Held(hold) => hold.obstacle(),
            _ => None,
        }
    }

    /// True if the claim holds, unless it found the lock free and still waits for the renewal that
    /// reports the grant.
    pub(crate) fn shows_contention(&self) -> bool {
        matches!(&self.phase, Phase::Held(hold) if hold.told || !hold.is_uncontended)
    }

    /// The terms for the store.
    pub fn terms(&self) -> LeaseTerms {
        let policy = &self.start.policy;
        LeaseTerms {
            ttl: policy.ttl,
            lock_delay: policy.lock_delay,
            place_life: policy.place_life(),
            place_margin: policy.beat(),
        }
    }

    /// Processes an input.
    pub fn handle(&mut self, now: Instant, input: Input<E>) {
        self.pass_time(now);
        match input {
            Input::AskAgain => self.ask_again(now),
            Input::Cancel => self.cancel(now),
            Input::Detach => self.detach(now),
            Input::Granted(grant) => self.pushed(now, grant),
            Input::HandOn => self.hand_on(now),
            Input::Refresh => self.refresh(now),
            Input::Release => self.release(now),
            Input::Reply(no, reply) => self.answered(now, no, reply),
            Input::Revoked => self.revoked(now),
            Input::Tick => {}
        }
    }

    /// The next request to send now, if any.
    pub fn poll_request(&mut self, now: Instant) -> Option<Request> {
        let verb = match &self.phase {
            Phase::Asking(asking) if self.calls.claim.is_none() && asking.next_ask <= now => {
                self.next_ask()
            }
            Phase::Held(hold)
                if self.calls.renew.is_none() && hold.next_renew.is_some_and(|at| at <= now) =>
            {
                self.next_renewal()?
            }
            Phase::Ending(ending)
                if self.calls.release.is_none()
                    && ending.next_release.is_some_and(|at| at <= now) =>
            {
                Verb::Release { keep: ending.keep }
            }
            _ => return None,
        };
        Some(self.stamp(now, verb))
    }

    /// The next event, if any.
    pub fn poll_event(&mut self) -> Option<Event<E>> {
        self.events.pop_front()
    }

    /// The time of the next [`Input::Tick`], if no other input comes before.
    pub fn poll_wake(&self) -> Option<Instant> {
        let in_flight = [self.calls.claim, self.calls.renew, self.calls.release];
        let io = in_flight.iter().flatten().map(|call| call.io_deadline).min();
        let own = match &self.phase {
            Phase::Asking(asking) => self.wake_of_asking(asking),
            Phase::Held(hold) => Some(hold.wake(self.calls.renew.is_some())),
            Phase::Ending(ending) => ending.wake(self.calls.release.is_some()),
            Phase::Lost { .. } | Phase::Done => None,
        };
        match (io, own) {
            (Some(io), Some(own)) => Some(io.min(own)),
            (one, other) => one.or(other),
        }
    }

    fn pass_time(&mut self, now: Instant) {
        // Law: past the deadline, the loss is reported before any other event.
        if let Phase::Held(hold) = &self.phase
            && now >= hold.deadline
        {
            let why = if hold.renewing() { LostWhy::Expired } else { LostWhy::Ended };
            self.lose(now, why);
        }
        self.expire_calls(now);
        match &mut self.phase {
            Phase::Asking(_) => self.give_up_in_time(now),
            Phase::Held(hold) => {
                hold.keep_max_hold(&self.start, now);
                if hold.falls_in_doubt(now) {
                    self.events.push_back(Event::InDoubt);
                }
            }
            Phase::Ending(ending) if now >= ending.horizon => self.finish(),
            Phase::Lost { .. } | Phase::Ending(_) | Phase::Done => {}
        }
    }

    fn expire_calls(&mut self, now: Instant) {
        let late =
            |call: Option<Call>| call.filter(|call| now >= call.io_deadline).map(|call| call.no);
        if let Some(no) = late(self.calls.claim) {
            self.answered(now, no, Reply::Claim(Err(E::unanswered())));
        }
        if let Some(no) = late(self.calls.renew) {
            self.answered(now, no, Reply::Renew(Err(E::unanswered())));
        }
        if let Some(no) = late(self.calls.release) {
            self.answered(now, no, Reply::Release(Err(E::unanswered())));
        }
    }

    fn answered(&mut self, now: Instant, no: ReqNo, reply: Reply<E>) {
        match reply {
            Reply::Claim(answer) => {
                if let Some(call) = Call::take(&mut self.calls.claim, no) {
                    self.claim_answered(now, call, answer);
                }
            }
            Reply::Renew(answer) => {
                if let Some(call) = Call::take(&mut self.calls.renew, no) {
                    self.renew_answered(now, call, answer);
                }
            }
            Reply::Release(answer) => {
                if Call::take(&mut self.calls.release, no).is_some() {
                    self.release_answered(now, answer);
                }
            }
        }
    }

    /// Numbers a request and writes down that it is in flight.
    // Safe: `now` is read before the request leaves, so every span counted from it began no earlier
    // in the store.
    fn stamp(&mut self, now: Instant, verb: Verb) -> Request {
        self.last_no += 1;
        let no = ReqNo(self.last_no);
        let verb = match verb {
            Verb::Claim(ask) => Verb::Claim(ClaimOptions { no, ..ask }),
            other => other,
        };
        let (detached, tokens) = match verb {
            Verb::Renew { detached, tokens } => (detached, tokens),
            Verb::Claim(_) | Verb::Release { .. } => (false, 0),
        };
        let call =
            Call { no, sent_at: now, io_deadline: now + self.patience(verb), detached, tokens };
        match verb {
            Verb::Claim(_) => {
                self.sent_asks.push(no, now);
                self.calls.claim = Some(call);
            }
            Verb::Renew { .. } => self.calls.renew = Some(call),
            Verb::Release { .. } => self.calls.release = Some(call),
        }
        Request { no, verb, io_deadline: call.io_deadline }
    }

    /// How long the machine waits for a reply: one heartbeat, and less for a release that only confirms
    /// a loss.
    fn patience(&self, verb: Verb) -> Duration {
        let beat = self.start.policy.beat();
        match (&self.phase, verb) {
            (Phase::Ending(ending), Verb::Release { .. }) if ending.expired => {
                beat.min(Duration::from_millis(250))
            }
            // The only attempt may have to open the connection for confirmations, on a distant server.
            (_, Verb::Claim(_))
                if self.start.wait == Wait::Once
                    && self.start.policy.durability != Durability::Server =>
            {
                (self.start.policy.ttl / 3).min(Duration::from_secs(5))
            }
            // A server may write to its disk once a second, and to that for other locks first.
            (_, Verb::Claim(_) | Verb::Renew { .. })
                if self.start.policy.durability == Durability::Fsync =>
            {
                (self.start.policy.ttl / 3).min(Duration::from_secs(3))
            }
            _ => beat,
        }
    }
}
