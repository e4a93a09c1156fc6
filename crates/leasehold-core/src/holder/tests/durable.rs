//! Durable locks reach a task only with a confirmed lease.

use super::*;
use std::assert_matches;

const CONFIRMED: Confirmation = Confirmation::OnlineReplica;

fn waiter(ttl: Duration) -> TimedHolder {
    let start = Start {
        confirmation: CONFIRMED,
        ..params(Wait::Until(Instant::FAR), HoldPolicy::with_ttl(ttl), false)
    };
    let now = Instant::from_nanos(1_000_000_000_000);
    let holder = Holder::new(start, now);
    TimedHolder { now, holder }
}

fn holder() -> TimedHolder {
    let mut sim = waiter(TTL);
    let claim = sim.request();
    sim.grant(claim.no, LeaseSpan::FromSend(TTL));
    assert_eq!(sim.events(), [Event::Granted(token(7))]);
    sim
}

fn with_pushed_grant(ttl: Duration) -> TimedHolder {
    let mut sim = waiter(ttl);
    let claim = sim.request();
    assert_eq!(claim.confirmation, CONFIRMED);
    sim.claim_reply(claim.no, ClaimReply::Queued(blocker(60_000)));
    sim.events();

    let grant = sim.make_grant(LeaseSpan::FromClaim(claim.no));
    sim.handle(Input::Granted(grant));
    sim
}

/// A holder whose confirmed grant came with spare tokens.
fn with_spare_tokens() -> TimedHolder {
    let mut sim = waiter(TTL);
    let claim = sim.request();
    let grant = Grant {
        spare: 2,
        ..sim.make_grant(LeaseSpan::FromSend(TTL))
    };
    sim.claim_reply(claim.no, ClaimReply::Granted(grant));
    sim.events();
    sim
}

#[test]
fn pushed_grant_needs_confirmed_renewal_with_any_ttl() {
    for ttl in [HoldPolicy::MIN_TTL, TTL] {
        let mut sim = with_pushed_grant(ttl);
        assert_eq!(sim.events(), []);

        let renewal = sim.request();
        sim.reply_renewed(renewal.no, None, false);

        assert_eq!(renewal.confirmation, CONFIRMED);
        assert_eq!(sim.events(), [Event::Granted(token(7))]);
    }
}

#[test]
fn grant_that_cannot_be_confirmed_is_released() {
    let mut sim = with_pushed_grant(TTL);

    for _ in 0..2 {
        sim.advance_to_wake();
        let renewal = sim.request();
        sim.handle(Input::Reply(renewal.no, Reply::Renew(Err(Fault::Down))));
    }

    assert!(sim.events().contains(&Event::Failed(Failed::GrantTooLate)));
    assert_matches!(sim.request().verb, Verb::Release { .. });
}

#[test]
fn running_holder_neither_waits_nor_reserves_tokens() {
    let mut sim = holder();

    sim.handle(Input::Refresh);
    let renewal = sim.request();

    assert_eq!(renewal.confirmation, Confirmation::None);
    assert_matches!(renewal.verb, Verb::Renew { tokens: 0, .. });
}

#[test]
fn hand_off_of_confirmed_lease_is_immediate() {
    let mut sim = with_spare_tokens();

    sim.handle(Input::HandOn);

    assert_eq!(sim.events(), [Event::Granted(token(8))]);
}

#[test]
fn hand_off_of_unconfirmed_lease_needs_confirmed_renewal() {
    let mut sim = with_spare_tokens();
    sim.advance_to_wake();
    let unconfirmed = sim.request();
    sim.reply_renewed(unconfirmed.no, None, false);
    sim.advance_to_wake();
    let in_flight = sim.request();
    sim.events();

    sim.handle(Input::HandOn);
    sim.reply_renewed(in_flight.no, None, false);
    assert_eq!(sim.events(), []);

    let renewal = sim.request();
    sim.reply_renewed(renewal.no, None, false);

    assert_eq!(renewal.confirmation, CONFIRMED);
    assert_eq!(sim.events(), [Event::Granted(token(8))]);
}

#[test]
fn restored_hold_outlasts_a_hung_replica() {
    let mut sim = holder();
    sim.handle(Input::Restored);
    assert_eq!(sim.request().confirmation, CONFIRMED);

    // The request times out, and its backoff ends.
    sim.advance_to_wake();
    sim.advance_to_wake();

    assert_eq!(sim.request().confirmation, Confirmation::None);
}

#[test]
fn only_a_request_that_awaits_its_replica_gets_more_time() {
    let mut sim = holder();
    sim.handle(Input::Detach);
    let renewal = sim.request();
    assert_eq!(sim.holder.poll_wake(), Some(renewal.io_deadline));

    sim.handle(Input::Confirming);

    assert_eq!(sim.holder.poll_wake(), renewal.extended_deadline);
    assert!(renewal.extended_deadline > Some(renewal.io_deadline));
}

#[test]
fn detach_is_confirmed() {
    let mut sim = holder();

    sim.handle(Input::Detach);

    assert_eq!(sim.request().confirmation, CONFIRMED);
}
