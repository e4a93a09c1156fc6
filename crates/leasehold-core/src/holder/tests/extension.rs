//! The waiter that is next in line extends its queue entry.

use super::*;
use std::assert_matches;

const MAX_AGE: Duration = Duration::from_millis(200);

/// Queues the claim, and then reports it as next in line.
fn next_in_line(mut sim: TimedHolder) -> TimedHolder {
    let first = sim.request();
    sim.claim_reply(first.no, ClaimReply::Queued(blocker(60_000)));
    sim.advance(Duration::from_millis(100));
    sim.events();
    sim.holder.extend_entry(sim.now);
    sim
}

fn push_grant(sim: &mut TimedHolder, request: ReqNo) {
    sim.handle(Input::Granted(
        sim.make_grant(LeaseSpan::FromClaim(request)),
    ));
}

#[test]
fn only_a_recent_extension_replaces_the_renewal() {
    for (age, is_recent) in [(MAX_AGE, true), (MAX_AGE + Duration::from_nanos(1), false)] {
        let mut sim = next_in_line(TimedHolder::waiting());
        let extension = sim.request();
        let deadline = Timing::default().deadline(sim.now, TTL);
        assert_eq!(sim.holder.terms_of(extension.no).entry_ttl, TTL);

        sim.advance(age);
        push_grant(&mut sim, extension.no);

        assert_eq!(sim.holder.deadline(), Some(deadline));
        assert_eq!(sim.events() == [Event::Granted(token(7))], is_recent);
        assert_eq!(sim.maybe_request().is_none(), is_recent);
    }
}

#[test]
fn grant_that_names_another_request_has_a_short_lease() {
    for named in [ReqNo(1), ReqNo(3)] {
        let mut sim = next_in_line(TimedHolder::waiting());
        let extension = sim.request();
        sim.handle(Input::Reply(
            extension.no,
            Reply::Claim(Err(Fault::Timeout)),
        ));
        sim.advance_to_wake();
        sim.request();
        sim.events();

        push_grant(&mut sim, named);

        assert!(sim.holder.deadline().unwrap() < sim.now + HEARTBEAT_INTERVAL * 3);
        assert_eq!(sim.events(), []);
        assert_matches!(sim.request().verb, Verb::Renew { .. });
    }
}

#[test]
fn extension_that_follows_the_grant_serves_as_its_renewal() {
    let mut sim = next_in_line(TimedHolder::waiting());
    let extension = sim.request();

    push_grant(&mut sim, ReqNo(1));
    assert_eq!(sim.events(), []);
    assert_eq!(sim.maybe_request(), None);

    sim.grant(extension.no, LeaseSpan::FromSend(TTL));
    assert_eq!(sim.events(), [Event::Granted(token(7))]);
}

#[test]
fn entry_is_extended_once() {
    let mut sim = next_in_line(TimedHolder::waiting());
    let extension = sim.request();
    sim.claim_reply(extension.no, ClaimReply::Queued(blocker(60_000)));

    sim.holder.extend_entry(sim.now);

    assert_eq!(sim.maybe_request(), None);
}

#[test]
fn local_hand_off_uses_the_spare_tokens_of_the_grant() {
    let mut sim = next_in_line(TimedHolder::waiting());
    let extension = sim.request();
    let grant = sim.make_grant(LeaseSpan::FromClaim(extension.no));

    sim.handle(Input::Granted(Grant { spare: 1, ..grant }));
    sim.handle(Input::HandOn);

    assert_eq!(sim.events(), [7, 8].map(|n| Event::Granted(token(n))));
}

/// Each policy comes with its `full_ttl`.
fn policies_that_renew_first() -> [(HoldPolicy, bool); 3] {
    let plain = HoldPolicy::with_ttl(TTL);
    let fixed = HoldPolicy {
        renew: Renewal::Off,
        ..plain
    };
    let durable = HoldPolicy {
        durability: crate::Durability::Replicas(1),
        ..plain
    };
    [(plain, true), (fixed, false), (durable, false)]
}

#[test]
fn claim_that_needs_a_renewal_sends_no_extension() {
    for (policy, full_ttl) in policies_that_renew_first() {
        let waiter = TimedHolder::new(Wait::Until(Instant::FAR), policy, full_ttl);

        assert_eq!(next_in_line(waiter).maybe_request(), None);
    }
}

/// Queues a claim that may renew later, and pushes its grant after `wait`.
fn grant_after(wait: Duration, policy: HoldPolicy, full_ttl: bool) -> TimedHolder {
    let mut sim = TimedHolder::new(Wait::Until(Instant::FAR), policy, full_ttl);
    sim.holder.params.may_renew_later = true;
    let first = sim.request();
    sim.claim_reply(first.no, ClaimReply::Queued(blocker(60_000)));
    sim.advance(wait);
    sim.events();

    push_grant(&mut sim, first.no);
    sim
}

#[test]
fn only_a_brief_wait_lets_work_start_before_the_renewal() {
    let default_ttl = HoldPolicy::default().ttl;
    let cases = [
        (default_ttl, 999, true),
        (default_ttl, 1000, false),
        (TTL, 499, true),
        (TTL, 500, false),
    ];

    for (ttl, wait_ms, is_brief) in cases {
        let wait = Duration::from_millis(wait_ms);
        let mut sim = grant_after(wait, HoldPolicy::with_ttl(ttl), false);

        assert_eq!(sim.events() == [Event::Granted(token(7))], is_brief);
        assert!(sim.holder.deadline().unwrap() < sim.now + ttl * 3 / 4);
        assert_matches!(sim.request().verb, Verb::Renew { .. });
    }
}

#[test]
fn claim_that_needs_a_renewal_never_renews_later() {
    for (policy, full_ttl) in policies_that_renew_first() {
        let mut sim = grant_after(Duration::from_millis(10), policy, full_ttl);

        assert_eq!(sim.events(), []);
    }
}
