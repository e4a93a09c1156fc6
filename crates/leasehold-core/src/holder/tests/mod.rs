//! The holder's behaviour in virtual time, and its invariants under random inputs.

mod cooldown;
mod extension;
mod hand_off;
mod overdue;

use super::*;
use crate::policy::Renewal;
use proptest::prelude::*;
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
        timing,
        wait,
        full_ttl,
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

use crate::request::{Block, LeaseSpan, Renewed};

fn blocker(ms: u64) -> Blocker {
    Blocker {
        by: None,
        lease_left: Some(Duration::from_millis(ms)),
    }
}

#[test]
fn deadline_counts_from_send_not_from_reply() {
    let mut sim = TimedHolder::waiting();
    let claim = sim.request();
    let sent_at = sim.now;
    sim.advance(Duration::from_millis(900));
    sim.grant(claim.no, LeaseSpan::FromSend(TTL));
    assert_eq!(
        sim.holder.deadline(),
        Some(Timing::default().deadline(sent_at, TTL))
    );
}

#[test]
fn pushed_grant_counts_from_request_it_names() {
    let mut sim = TimedHolder::waiting();
    let first = sim.request();
    let sent_at = sim.now;
    sim.claim_reply(first.no, ClaimReply::Queued(blocker(60_000)));
    sim.advance_to_wake();
    let second = sim.request();
    assert!(second.no > first.no);
    // The second request has no reply yet, and the pushed grant names the first.
    sim.handle(Input::Granted(
        sim.make_grant(LeaseSpan::FromClaim(first.no)),
    ));
    assert_eq!(
        sim.holder.deadline(),
        Some(Timing::default().deadline(sent_at, HEARTBEAT_INTERVAL * 3))
    );
}

#[test]
fn pushed_grant_for_unknown_request_is_ignored() {
    let mut sim = TimedHolder::waiting();
    let claim = sim.request();
    sim.claim_reply(claim.no, ClaimReply::Queued(blocker(60_000)));
    sim.events();
    sim.handle(Input::Granted(
        sim.make_grant(LeaseSpan::FromClaim(ReqNo(99))),
    ));
    assert_eq!(sim.events(), []);
    assert!(
        matches!(sim.request().verb, Verb::Claim(_)),
        "the claim is sent again"
    );
}

#[test]
fn expired_grant_is_released_and_never_reported() {
    let mut sim = TimedHolder::waiting();
    let claim = sim.request();
    sim.handle(Input::Reply(
        claim.no,
        Reply::Claim(Ok(ClaimReply::Queued(blocker(60_000)))),
    ));
    sim.events();
    sim.now = sim.now + HEARTBEAT_INTERVAL * 3;
    sim.handle(Input::Granted(
        sim.make_grant(LeaseSpan::FromClaim(claim.no)),
    ));
    assert_eq!(sim.events(), [Event::Failed(Failed::GrantTooLate)]);
    assert!(matches!(sim.request().verb, Verb::Release { .. }));
}

#[test]
fn revoked_grant_is_released_and_never_reported() {
    let mut sim = TimedHolder::waiting();
    let claim = sim.request();
    sim.handle(Input::Revoked);
    sim.grant(claim.no, LeaseSpan::FromSend(TTL));
    assert_eq!(sim.events(), [Event::Failed(Failed::GrantTooLate)]);
    assert_eq!(
        sim.request().verb,
        Verb::Release {
            keep: Duration::ZERO
        }
    );
}

#[test]
fn revoked_waiter_queues_again_and_can_be_granted() {
    let mut sim = TimedHolder::waiting();
    let claim = sim.request();
    sim.handle(Input::Revoked);
    sim.claim_reply(claim.no, ClaimReply::Queued(blocker(60_000)));
    sim.advance(HEARTBEAT_INTERVAL + HEARTBEAT_INTERVAL / 2);
    let again = sim.request();
    sim.grant(again.no, LeaseSpan::FromSend(TTL));
    assert!(sim.events().contains(&Event::Granted(token(7))));
}

#[test]
fn waiter_retries_at_heartbeat_or_holder_expiry() {
    let mut sim = TimedHolder::waiting();
    let claim = sim.request();
    let sent_at = sim.now;
    sim.claim_reply(claim.no, ClaimReply::Queued(blocker(60_000)));

    let heartbeat_at = sim.holder.poll_wake().unwrap();
    assert!(
        heartbeat_at >= sent_at + HEARTBEAT_INTERVAL
            && heartbeat_at <= sent_at + HEARTBEAT_INTERVAL / 10 * 11
    );

    sim.advance_to_wake();
    let claim = sim.request();
    sim.claim_reply(claim.no, ClaimReply::Queued(blocker(100)));
    assert_eq!(
        sim.holder.poll_wake().unwrap().since(sim.now),
        Duration::from_millis(102)
    );
}

#[test]
fn waiter_never_retries_in_hot_loop() {
    let mut sim = TimedHolder::waiting();
    for _ in 0..50 {
        let Some(claim) = sim.maybe_request() else {
            sim.advance_to_wake();
            continue;
        };
        let sent_at = sim.now;
        sim.claim_reply(claim.no, ClaimReply::Queued(blocker(0)));
        assert!(sim.holder.poll_wake().unwrap() >= sent_at + Duration::from_millis(10));
    }
}

#[test]
fn first_request_waits_for_initial_delay() {
    let now = Instant::from_nanos(1_000_000_000_000);
    let delayed = Start {
        pause: HEARTBEAT_INTERVAL,
        ..params(
            Wait::Until(now + HEARTBEAT_INTERVAL * 2),
            HoldPolicy::with_ttl(TTL),
            false,
        )
    };

    let mut sim = TimedHolder {
        now,
        holder: Holder::new(delayed, now),
    };
    assert_eq!(sim.maybe_request(), None);
    assert_eq!(sim.holder.poll_wake(), Some(now + HEARTBEAT_INTERVAL));

    sim.advance(HEARTBEAT_INTERVAL);
    assert!(matches!(sim.request().verb, Verb::Claim(_)));
}

#[test]
fn try_acquire_sends_once_and_does_not_queue() {
    let mut sim = TimedHolder::new(Wait::Once, HoldPolicy::default(), false);
    let claim = sim.request();
    assert!(matches!(
        claim.verb,
        Verb::Claim(ClaimOptions { wait: false, .. })
    ));
    sim.claim_reply(claim.no, ClaimReply::Busy(blocker(5)));
    assert_eq!(
        sim.events(),
        [Event::Failed(Failed::Held(blocker(5))), Event::Done]
    );
    assert_eq!(sim.maybe_request(), None);
}

#[test]
fn try_acquire_timeout_fails_and_withdraws_claim() {
    let mut sim = TimedHolder::new(Wait::Once, HoldPolicy::with_ttl(TTL), false);
    sim.request();
    sim.advance(HEARTBEAT_INTERVAL);
    assert_eq!(sim.events(), [Event::Failed(Failed::Error(Fault::Timeout))]);
    assert!(matches!(sim.request().verb, Verb::Release { .. }));
}

#[test]
fn wait_timeout_reports_contention_or_store_error() {
    for (reply, reason) in [
        (Ok(ClaimReply::Queued(blocker(9))), Failed::Held(blocker(9))),
        (Err(Fault::Down), Failed::Error(Fault::Down)),
    ] {
        let end = Instant::from_nanos(1_000_000_000_000) + Duration::from_millis(8);
        let mut sim = TimedHolder::new(Wait::Until(end), HoldPolicy::with_ttl(TTL), false);
        let claim = sim.request();
        sim.handle(Input::Reply(claim.no, Reply::Claim(reply)));
        sim.events();
        sim.advance(Duration::from_millis(8));
        assert_eq!(sim.events()[0], Event::Failed(reason));
    }
}

#[test]
fn permanent_error_fails_at_once_without_release() {
    let mut sim = TimedHolder::waiting();
    let claim = sim.request();
    sim.handle(Input::Reply(claim.no, Reply::Claim(Err(Fault::Forbidden))));
    assert_eq!(
        sim.events(),
        [Event::Failed(Failed::Error(Fault::Forbidden)), Event::Done]
    );
}

#[test]
fn timed_out_claim_is_retried_and_late_reply_ignored() {
    let mut sim = TimedHolder::waiting();
    let first = sim.request();
    sim.advance(HEARTBEAT_INTERVAL);
    sim.advance_to_wake();
    let second = sim.request();
    assert!(second.no > first.no);
    sim.grant(first.no, LeaseSpan::FromSend(TTL));
    assert_eq!(sim.events(), [Event::RequestFailed(Fault::Timeout)]);
    sim.grant(second.no, LeaseSpan::FromSend(TTL));
    assert_eq!(sim.events(), [Event::Granted(token(7))]);
}

#[test]
fn cancel_before_first_request_sends_nothing() {
    let mut sim = TimedHolder::waiting();
    sim.handle(Input::Cancel);
    assert_eq!(sim.events(), [Event::Done]);
}

#[test]
fn cancel_waits_for_claim_in_flight_and_releases_it() {
    let mut sim = TimedHolder::waiting();
    let claim = sim.request();
    sim.handle(Input::Cancel);
    let release = sim.request();

    sim.handle(Input::Reply(
        release.no,
        Reply::Release(Ok(ReleaseReply::Absent)),
    ));
    assert_eq!(sim.events(), [], "the claim may still be granted");

    sim.grant(claim.no, LeaseSpan::FromSend(TTL));
    let again = sim.request();
    assert!(matches!(again.verb, Verb::Release { .. }));

    sim.handle(Input::Reply(
        again.no,
        Reply::Release(Ok(ReleaseReply::Released)),
    ));
    assert_eq!(sim.events(), [Event::Done]);
}

#[test]
fn claim_overtaken_by_its_release_is_released_again() {
    // Two threads may send the claim and its release, so they may reach the store in reverse order.
    // The claim's reply may arrive last, first or never.
    for arrival in ["last", "first", "never"] {
        let mut sim = TimedHolder::waiting();
        let claim = sim.request();
        sim.handle(Input::Cancel);
        let release = sim.request();
        if arrival == "first" {
            sim.claim_reply(claim.no, ClaimReply::Queued(blocker(60_000)));
        }
        sim.handle(Input::Reply(
            release.no,
            Reply::Release(Ok(ReleaseReply::Absent)),
        ));

        match arrival {
            "last" => sim.claim_reply(claim.no, ClaimReply::Queued(blocker(60_000))),
            "never" => sim.advance(HEARTBEAT_INTERVAL),
            _ => {}
        }
        assert_eq!(sim.events(), [], "{arrival}");

        let again = sim.request();
        assert_eq!(
            again.verb,
            Verb::Release {
                keep: Duration::ZERO
            },
            "{arrival}"
        );

        sim.handle(Input::Reply(
            again.no,
            Reply::Release(Ok(ReleaseReply::Released)),
        ));
        assert_eq!(sim.events(), [Event::Done], "{arrival}");
    }
}

#[test]
fn cancel_after_grant_starts_no_cooldown() {
    let policy = HoldPolicy {
        min_hold: TTL * 5,
        ..HoldPolicy::with_ttl(TTL)
    };
    let mut sim = TimedHolder::holding(policy);
    sim.handle(Input::Cancel);

    let release = sim.request();
    assert_eq!(
        release.verb,
        Verb::Release {
            keep: Duration::ZERO
        }
    );

    sim.handle(Input::Reply(
        release.no,
        Reply::Release(Ok(ReleaseReply::Released)),
    ));
    assert_eq!(
        sim.events(),
        [Event::Released(Released::Released), Event::Done]
    );
}

#[test]
fn renewal_delayed_past_max_hold_is_not_sent() {
    let policy = HoldPolicy {
        max_hold: Some(TTL / 2),
        ..HoldPolicy::with_ttl(TTL)
    };
    let mut sim = TimedHolder::holding(policy);
    let deadline = sim.holder.deadline();
    // The driver does not call the machine for a while, as when the process is stopped.
    sim.advance(TTL / 4 * 3);
    assert_eq!(sim.maybe_request(), None);
    assert_eq!(
        (sim.holder.deadline(), sim.events()),
        (deadline, Vec::new())
    );
    sim.advance_to_wake();
    assert_eq!(sim.events(), [Event::Lost(LossReason::Ended)]);
}

#[test]
fn renewal_at_third_of_ttl_extends_deadline() {
    let mut sim = TimedHolder::holding(HoldPolicy::with_ttl(TTL));
    let granted_at = sim.now;
    let first = sim.holder.deadline().unwrap();
    sim.advance_to_wake();
    assert!(sim.now.since(granted_at) <= TTL / 3 && sim.now.since(granted_at) >= TTL / 4);
    let renew = sim.request();
    sim.reply_renewed(renew.no, None, true);
    assert_eq!(sim.events(), [Event::Renewed]);
    assert!(sim.holder.deadline().unwrap() > first);
}

#[test]
fn unrenewed_hold_is_in_doubt_then_lost_for_good() {
    let mut sim = TimedHolder::holding(HoldPolicy::with_ttl(TTL));
    let deadline = sim.holder.deadline().unwrap();
    sim.advance_to_wake();
    let renew = sim.request();
    sim.now = deadline.before(TTL / 3);
    sim.handle(Input::Tick);
    assert!(sim.events().contains(&Event::InDoubt));
    sim.now = deadline;
    sim.reply_renewed(renew.no, None, true);
    assert_eq!(sim.events(), [Event::Lost(LossReason::Expired)]);
    assert_eq!(sim.holder.deadline(), None);
}

#[test]
fn successful_renewal_ends_doubt() {
    let mut sim = TimedHolder::holding(HoldPolicy::with_ttl(TTL));
    sim.now = sim.holder.deadline().unwrap().before(TTL / 4);
    sim.handle(Input::Tick);
    assert_eq!(sim.events(), [Event::InDoubt]);
    let renew = sim.request();
    sim.reply_renewed(renew.no, None, true);
    assert_eq!(sim.events(), [Event::Recovered, Event::Renewed]);
}

#[test]
fn grant_from_queue_is_renewed_before_it_is_reported() {
    let fixed = HoldPolicy {
        renew: Renewal::Off,
        ..HoldPolicy::with_ttl(TTL)
    };
    let renewed = HoldPolicy::with_ttl(TTL);

    for (policy, full_ttl) in [(fixed, false), (renewed, false), (renewed, true)] {
        let mut sim = TimedHolder::new(Wait::Until(Instant::FAR), policy, full_ttl);
        let claim = sim.request();
        sim.claim_reply(claim.no, ClaimReply::Queued(blocker(9_000)));
        sim.events();

        sim.handle(Input::Granted(
            sim.make_grant(LeaseSpan::FromClaim(claim.no)),
        ));
        assert_eq!(sim.events(), []);

        let renew = sim.request();
        sim.reply_renewed(renew.no, None, true);
        assert_eq!(sim.events(), [Event::Granted(token(7))]);
        assert_eq!(
            sim.holder.deadline(),
            Some(Timing::default().deadline(sim.now, TTL))
        );
    }
}

#[test]
fn late_claim_reply_does_not_postpone_first_renewal() {
    let mut sim = TimedHolder::waiting();
    let claim = sim.request();
    sim.handle(Input::Granted(
        sim.make_grant(LeaseSpan::FromClaim(claim.no)),
    ));
    let failed = sim.request();
    sim.handle(Input::Reply(failed.no, Reply::Renew(Err(Fault::Down))));
    sim.events();

    sim.grant(claim.no, LeaseSpan::FromSend(TTL));

    let renew = sim.request();
    sim.reply_renewed(renew.no, None, false);
    assert_eq!(sim.events(), [Event::Granted(token(7))]);
}

#[test]
fn loss_of_unreported_grant_fails_attempt() {
    let mut sim = TimedHolder::new(Wait::Until(Instant::FAR), HoldPolicy::with_ttl(TTL), true);
    let claim = sim.request();
    sim.claim_reply(claim.no, ClaimReply::Queued(blocker(9_000)));
    sim.events();
    sim.handle(Input::Granted(
        sim.make_grant(LeaseSpan::FromClaim(claim.no)),
    ));
    let renew = sim.request();
    sim.handle(Input::Reply(renew.no, Reply::Renew(Ok(RenewReply::Lost))));
    assert_eq!(sim.events(), [Event::Failed(Failed::GrantTooLate)]);
}

#[test]
fn fixed_lease_expires_without_renewal() {
    let mut sim = TimedHolder::holding(HoldPolicy {
        renew: Renewal::Off,
        ..HoldPolicy::with_ttl(TTL)
    });
    assert_eq!(sim.holder.poll_wake(), sim.holder.deadline());
    sim.advance_to_wake();
    assert_eq!(sim.events(), [Event::Lost(LossReason::Ended)]);
}

#[test]
fn no_renewal_is_sent_after_max_hold() {
    let max_hold = Some(TTL / 2);
    let mut sim = TimedHolder::holding(HoldPolicy {
        max_hold,
        ..HoldPolicy::with_ttl(TTL)
    });
    let granted_at = sim.now;
    let mut renewals = 0;

    while sim.holder.deadline().is_some() {
        sim.advance_to_wake();
        if let Some(renew) = sim.maybe_request() {
            renewals += 1;
            assert!(sim.now <= granted_at + TTL / 2);
            sim.reply_renewed(renew.no, None, true);
        }
    }

    assert_eq!(renewals, 1);
    assert_eq!(sim.events().last(), Some(&Event::Lost(LossReason::Ended)));
}

#[test]
fn release_result_reflects_reply_and_expiry() {
    let cases = [
        (false, ReleaseReply::Released, Released::Released),
        (false, ReleaseReply::Absent, Released::Gone),
        (
            false,
            ReleaseReply::Taken(blocker(1)),
            Released::Taken(blocker(1)),
        ),
        (true, ReleaseReply::Absent, Released::Expired),
        (
            true,
            ReleaseReply::Taken(blocker(1)),
            Released::Taken(blocker(1)),
        ),
    ];

    for (late, reply, expected) in cases {
        let mut sim = TimedHolder::holding(HoldPolicy {
            renew: Renewal::Off,
            ..HoldPolicy::with_ttl(TTL)
        });
        if late {
            sim.advance(TTL);
            sim.events();
        }
        sim.handle(Input::Release);
        let release = sim.request();
        sim.handle(Input::Reply(release.no, Reply::Release(Ok(reply))));
        assert_eq!(sim.events(), [Event::Released(expected), Event::Done]);
    }
}

#[test]
fn failed_release_is_reported_once_and_retried_for_ttl() {
    let mut sim = TimedHolder::holding(HoldPolicy::with_ttl(TTL));
    let released_at = sim.now;
    sim.handle(Input::Release);
    let mut releases = 0;
    let mut events = Vec::new();

    while !events.contains(&Event::Done) {
        releases += usize::from(sim.maybe_request().is_some());
        sim.advance_to_wake();
        events.extend(sim.events());
    }

    assert!(releases > 2);
    assert_eq!(
        events,
        [
            Event::Released(Released::Unknown(Fault::Timeout)),
            Event::Done
        ]
    );
    assert!(sim.now.since(released_at) > TTL);
}

#[test]
fn waiter_retries_at_once_after_reconnect() {
    let mut sim = TimedHolder::waiting();
    let claim = sim.request();
    sim.claim_reply(claim.no, ClaimReply::Queued(blocker(60_000)));
    assert_eq!(sim.maybe_request(), None);
    sim.handle(Input::AskAgain);
    assert!(matches!(sim.request().verb, Verb::Claim(_)));
}

#[test]
fn detach_marks_hold_and_sends_no_release() {
    let mut sim = TimedHolder::holding(HoldPolicy::with_ttl(TTL));
    sim.advance_to_wake();
    let plain = sim.request();
    sim.handle(Input::Detach);
    sim.reply_renewed(plain.no, None, true);

    let marked = sim.request();
    assert_eq!(
        marked.verb,
        Verb::Renew {
            detached: true,
            tokens: 0
        }
    );

    sim.reply_renewed(marked.no, None, true);
    assert_eq!(sim.events(), [Event::Renewed, Event::Detached, Event::Done]);

    sim.handle(Input::Release);
    assert_eq!(sim.maybe_request(), None);
}

/// A random action of the store or the caller.
#[derive(Clone, Debug)]
enum Step {
    Advance(u64),
    Reply(u8),
    DuplicateReply(u8),
    Push(u32),
    Input(u8),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        4 => (0u64..2_000).prop_map(Step::Advance),
        6 => any::<u8>().prop_map(Step::Reply),
        1 => any::<u8>().prop_map(Step::DuplicateReply),
        1 => (0u32..6).prop_map(Step::Push),
        2 => any::<u8>().prop_map(Step::Input),
    ];
    prop::collection::vec(step, 1..120)
}

fn random_reply(verb: Verb, roll: u8, grant: Grant, block: Option<Block>) -> Reply<Fault> {
    let fault = [Fault::Down, Fault::Timeout, Fault::Down, Fault::Forbidden]
        [usize::from(roll >> 6)]
    .clone();
    match (verb, roll % 5) {
        (Verb::Claim(_), 0) => Reply::Claim(Err(fault)),
        (Verb::Claim(_), 1) => Reply::Claim(Ok(ClaimReply::Busy(blocker(u64::from(roll))))),
        (Verb::Claim(_), 2) => Reply::Claim(Ok(ClaimReply::Queued(blocker(u64::from(roll))))),
        (Verb::Claim(_), 3) if roll > 240 => Reply::Claim(Ok(ClaimReply::Stale)),
        (Verb::Claim(_), _) => Reply::Claim(Ok(ClaimReply::Granted(grant))),
        (Verb::Renew { .. }, 0) => Reply::Renew(Err(fault)),
        (Verb::Renew { .. }, 1) if roll > 200 => Reply::Renew(Ok(RenewReply::Lost)),
        (Verb::Renew { .. }, _) => Reply::Renew(Ok(RenewReply::Renewed(Renewed {
            bound: grant.bound,
            block,
            others_wait: roll.is_multiple_of(2),
        }))),
        (Verb::Release { .. }, 0) => Reply::Release(Err(fault)),
        (Verb::Release { .. }, 1) => Reply::Release(Ok(ReleaseReply::Absent)),
        (Verb::Release { .. }, _) => Reply::Release(Ok(ReleaseReply::Released)),
    }
}

struct InvariantChecker {
    sim: TimedHolder,
    in_flight: Vec<Request>,
    completed: Vec<Request>,
    deadline: Option<Instant>,
    released: bool,
    /// True from a hand-off until the next grant.
    in_hand_off: bool,
    last_token: Option<Token>,
    /// The store's token counter.
    counter: u64,
    events: Vec<Event<Fault>>,
}

impl InvariantChecker {
    fn step(&mut self, step: Step) {
        match step {
            Step::Advance(ms) => self.sim.now = self.sim.now + Duration::from_millis(ms),
            Step::Reply(roll) if !self.in_flight.is_empty() => {
                let request = self
                    .in_flight
                    .remove(usize::from(roll) % self.in_flight.len());
                self.completed.push(request);
                self.deliver_reply(request, roll);
            }
            Step::DuplicateReply(roll) if !self.completed.is_empty() => {
                let request = self.completed[usize::from(roll) % self.completed.len()];
                self.deliver_reply(request, roll);
            }
            Step::Push(no) => {
                let grant = self.sim.make_grant(LeaseSpan::FromClaim(ReqNo(no)));
                self.sim.handle(Input::Granted(grant));
            }
            Step::Input(roll) => {
                let input = match roll % 16 {
                    0 => Input::Cancel,
                    1 => Input::Release,
                    2 => Input::Revoked,
                    3 => Input::Detach,
                    4..=8 => Input::AskAgain,
                    // Only the task that holds the lock can hand it off.
                    9..=12
                        if self.sim.holder.token().is_some() && self.sim.holder.is_shareable() =>
                    {
                        Input::HandOn
                    }
                    13 | 14 => Input::Refresh,
                    _ => Input::Tick,
                };
                self.in_hand_off |= matches!(input, Input::HandOn);
                self.sim.handle(input);
            }
            Step::Reply(_) | Step::DuplicateReply(_) => {}
        }
        self.poll_and_check();
    }

    fn deliver_reply(&mut self, request: Request, roll: u8) {
        let grant = self.sim.make_grant(LeaseSpan::FromSend(TTL));
        let block = self.reserve_tokens(request.verb, roll);
        self.sim.handle(Input::Reply(
            request.no,
            random_reply(request.verb, roll, grant, block),
        ));
    }

    /// The tokens for a renewal: sometimes none, and sometimes from a counter that was reset.
    fn reserve_tokens(&mut self, verb: Verb, roll: u8) -> Option<Block> {
        let Verb::Renew { tokens, .. } = verb else {
            return None;
        };
        if roll % 32 == 3 {
            self.counter = u64::from(roll);
        }
        let first = token(self.counter + 1);
        self.counter += u64::from(tokens);
        (tokens > 0 && roll % 16 != 4).then_some(Block {
            first,
            count: tokens,
        })
    }

    fn poll_and_check(&mut self) {
        self.sim.handle(Input::Tick);
        for event in self.sim.events() {
            assert!(
                !self.events.contains(&Event::Done),
                "event after Done: {event:?}"
            );
            if let Event::Granted(token) = event {
                let is_terminal = |earlier: &Event<Fault>| {
                    matches!(earlier, Event::Failed(_) | Event::Lost(_) | Event::Detached)
                };
                assert!(
                    !self.events.iter().any(is_terminal),
                    "grant after the claim ended"
                );
                assert!(!self.released, "grant after a release was sent");
                assert!(
                    self.last_token.is_none() || core::mem::take(&mut self.in_hand_off),
                    "each hold is reported once"
                );
                let last = self.last_token;
                assert!(
                    last < Some(token),
                    "tokens must increase: {last:?}, then {token}"
                );
                assert_eq!(self.sim.holder.token(), Some(token));
                self.last_token = Some(token);
            }
            self.events.push(event);
        }
        self.check_deadline();
        self.take_requests();
        if let Some(wake) = self.sim.holder.poll_wake() {
            assert!(!self.events.contains(&Event::Done));
            assert!(wake > self.sim.now, "no work is overdue");
        }
    }

    fn check_deadline(&mut self) {
        let deadline = self.sim.holder.deadline();
        if let (Some(before), Some(after)) = (self.deadline, deadline) {
            assert!(after >= before, "a deadline never moves back");
        }
        assert!(
            deadline.is_none_or(|deadline| deadline > self.sim.now),
            "a loss is reported in time"
        );
        self.deadline = deadline;
    }

    fn take_requests(&mut self) {
        let granted = self
            .events
            .iter()
            .any(|event| matches!(event, Event::Granted(_)));
        if let Some(request) = self.sim.maybe_request() {
            let same_verb = |pending: &Request| {
                core::mem::discriminant(&pending.verb) == core::mem::discriminant(&request.verb)
                    && self.sim.holder.is_awaiting(pending.no)
            };
            assert!(
                !self.in_flight.iter().any(same_verb),
                "one request in flight per verb"
            );
            match request.verb {
                Verb::Claim(_) => {
                    assert!(!granted && !self.released, "claim after grant or release")
                }
                Verb::Renew { .. } => assert!(!self.released, "no renewal after a release"),
                Verb::Release { .. } => self.released = true,
            }
            self.in_flight.push(request);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, ..ProptestConfig::default() })]

    #[test]
    fn invariants_hold_for_random_inputs(steps in steps(), once in any::<bool>(), full in any::<bool>(), fixed in any::<bool>()) {
        let wait = if once { Wait::Once } else { Wait::Until(Instant::from_nanos(1_030_000_000_000)) };
        let renew = if fixed { Renewal::Off } else { Renewal::Auto };
        let sim = TimedHolder::new(wait, HoldPolicy { renew, ..HoldPolicy::with_ttl(TTL) }, full);
        let mut checker = InvariantChecker {
            sim,
            in_flight: Vec::new(),
            completed: Vec::new(),
            deadline: None,
            released: false,
            in_hand_off: false,
            last_token: None,
            counter: 7,
            events: Vec::new(),
        };
        checker.poll_and_check();
        for step in steps {
            checker.step(step);
        }
        // The store stops replying and the caller cancels: the holder must finish by itself.
        checker.sim.handle(Input::Cancel);
        checker.poll_and_check();
        let mut rounds = 0;

        while let Some(wake) = checker.sim.holder.poll_wake() {
            checker.sim.now = checker.sim.now.max(wake);
            checker.poll_and_check();
            rounds += 1;
            prop_assert!(rounds < 1_000, "the holder finishes by itself");
        }

        prop_assert_eq!(checker.events.iter().filter(|event| **event == Event::Done).count(), 1);
    }
}
