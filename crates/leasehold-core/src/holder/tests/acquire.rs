//! From the first request to the grant: waiting, timeouts and cancellation.

use super::*;
use std::assert_matches;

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
    assert_matches!(
        sim.request().verb,
        Verb::Claim(_),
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
    assert_matches!(sim.request().verb, Verb::Release { .. });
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
    assert_matches!(sim.request().verb, Verb::Claim(_));
}

#[test]
fn try_acquire_sends_once_and_does_not_queue() {
    let mut sim = TimedHolder::new(Wait::Once, HoldPolicy::default(), false);
    let claim = sim.request();
    assert_matches!(claim.verb, Verb::Claim(ClaimOptions { wait: false, .. }));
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
    assert_matches!(sim.request().verb, Verb::Release { .. });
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
    assert_matches!(again.verb, Verb::Release { .. });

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
fn waiter_retries_at_once_after_reconnect() {
    let mut sim = TimedHolder::waiting();
    let claim = sim.request();
    sim.claim_reply(claim.no, ClaimReply::Queued(blocker(60_000)));
    assert_eq!(sim.maybe_request(), None);
    sim.handle(Input::AskAgain);
    assert_matches!(sim.request().verb, Verb::Claim(_));
}
