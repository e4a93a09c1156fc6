//! The holder's behaviour in virtual time. This file drives it, and the modules have the tests.

mod acquire;
mod cooldown;
mod durable;
mod extension;
mod hand_off;
mod hold;
mod invariants;
mod overdue;
mod ttl_advice;

use super::*;
use crate::policy::Renewal;
use crate::request::{Block, LeaseSpan, Renewed};
use std::vec::Vec;

#[derive(Clone, Debug, PartialEq)]
enum Fault {
    Down,
    Timeout,
    Forbidden,
}

impl RequestError for Fault {
    fn is_permanent(&self) -> bool {
        *self == Fault::Forbidden
    }

    fn outcome_unknown(&self) -> bool {
        *self == Fault::Timeout
    }

    fn unanswered() -> Fault {
        Fault::Timeout
    }
}

/// A holder with a virtual clock.
struct TimedHolder {
    now: Instant,
    holder: Holder<Fault>,
}

const TTL: Duration = Duration::from_secs(4);
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

fn token(n: u64) -> Token {
    Token::new(0, n).unwrap()
}

fn params(wait: Wait, policy: HoldPolicy, full_ttl: bool) -> Start {
    let claim = ClaimId::new(1, 2);
    let want = PermitRequest::MUTEX;
    let timing = Timing::default();
    Start {
        claim,
        want,
        policy,
        confirmation: Confirmation::None.overridden_by(policy.durability),
        timing,
        wait,
        full_ttl,
        may_renew_later: false,
        spare: 0,
        pause: Duration::ZERO,
        seed: 3,
    }
}

impl TimedHolder {
    fn new(wait: Wait, policy: HoldPolicy, full_ttl: bool) -> TimedHolder {
        let now = Instant::from_nanos(1_000_000_000_000);
        let holder_params = params(wait, policy, full_ttl);
        TimedHolder {
            now,
            holder: Holder::new(holder_params, now),
        }
    }

    fn waiting() -> TimedHolder {
        TimedHolder::new(Wait::Until(Instant::FAR), HoldPolicy::with_ttl(TTL), false)
    }

    /// A holder whose first request was granted a full lease.
    fn holding(policy: HoldPolicy) -> TimedHolder {
        let mut sim = TimedHolder::new(Wait::Until(Instant::FAR), policy, false);
        let claim = sim.request();
        sim.grant(claim.no, LeaseSpan::FromSend(policy.ttl));
        assert_eq!(sim.events(), [Event::Granted(token(7))]);
        sim
    }

    fn spare_tokens(&self) -> u32 {
        match &self.holder.phase {
            Phase::Held(hold) => hold.spare.count(),
            _ => 0,
        }
    }

    fn request(&mut self) -> Request {
        self.maybe_request().expect("a request is due")
    }

    fn maybe_request(&mut self) -> Option<Request> {
        let request = self.holder.poll_request(self.now);
        assert!(
            self.holder.poll_request(self.now).is_none(),
            "one request at a time"
        );
        request
    }

    fn events(&mut self) -> Vec<Event<Fault>> {
        core::iter::from_fn(|| self.holder.poll_event()).collect()
    }

    fn handle(&mut self, input: Input<Fault>) {
        self.holder.handle(self.now, input);
    }

    fn grant(&mut self, no: ReqNo, bound: LeaseSpan) {
        self.handle(Input::Reply(
            no,
            Reply::Claim(Ok(ClaimReply::Granted(self.make_grant(bound)))),
        ));
    }

    fn make_grant(&self, bound: LeaseSpan) -> Grant {
        Grant {
            claim: self.holder.claim(),
            token: token(7),
            spare: 0,
            bound,
        }
    }

    /// Delivers a renewal for the full TTL. `block` is the first token and the token count.
    fn reply_renewed(&mut self, no: ReqNo, block: Option<(u64, u32)>, others_wait: bool) {
        let block = block.map(|(first, count)| Block {
            first: token(first),
            count,
        });
        let renewed = Renewed {
            bound: LeaseSpan::FromSend(TTL),
            block,
            others_wait,
        };
        self.handle(Input::Reply(
            no,
            Reply::Renew(Ok(RenewReply::Renewed(renewed))),
        ));
    }

    /// A holder with a full lease and `count` spare tokens, starting at 8.
    fn with_tokens(policy: HoldPolicy, count: u32) -> TimedHolder {
        let mut sim = TimedHolder::holding(policy);
        sim.handle(Input::Refresh);
        let renew = sim.request();
        assert_eq!(
            renew.verb,
            Verb::Renew {
                detached: false,
                tokens: 16
            }
        );
        sim.reply_renewed(renew.no, Some((8, count)), false);
        assert_eq!(
            (sim.events(), sim.spare_tokens()),
            (Vec::from([Event::Renewed]), count)
        );
        sim
    }

    fn claim_reply(&mut self, no: ReqNo, reply: ClaimReply) {
        self.handle(Input::Reply(no, Reply::Claim(Ok(reply))));
    }

    fn advance(&mut self, duration: Duration) {
        self.now = self.now + duration;
        self.handle(Input::Tick);
    }

    fn advance_to_wake(&mut self) {
        self.now = self
            .holder
            .poll_wake()
            .expect("a timer is set")
            .max(self.now);
        self.handle(Input::Tick);
    }
}

fn blocker(ms: u64) -> Blocker {
    Blocker::mutex(None, Some(Duration::from_millis(ms)))
}
