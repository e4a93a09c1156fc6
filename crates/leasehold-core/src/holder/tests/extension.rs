//! The waiter that is next in line extends its queue entry.

use super::*;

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
        assert!(matches!(sim.request().verb, Verb::Renew { .. }));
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

#[test]
fn claim_that_needs_a_renewal_sends_no_extension() {
    let plain = HoldPolicy::with_ttl(TTL);
    let fixed = HoldPolicy {
        renew: Renewal::Off,
        ..plain
    };
    let durable = HoldPolicy {
        durability: crate::Durability::Replicas(1),
        ..plain
    };

    for (policy, full_ttl) in [(plain, true), (fixed, false), (durable, false)] {
        let waiter = TimedHolder::new(Wait::Until(Instant::FAR), policy, full_ttl);

        assert_eq!(next_in_line(waiter).maybe_request(), None);
    }
}
