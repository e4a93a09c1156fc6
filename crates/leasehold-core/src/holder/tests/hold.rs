//! From the grant to the end of a hold: renewal, loss and release.

use super::*;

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

#[test]
fn hold_that_may_be_lost_is_renewed_at_once() {
    let mut sim = TimedHolder::holding(HoldPolicy::with_ttl(TTL));
    assert_eq!(sim.maybe_request(), None);

    sim.handle(Input::MayBeLost);

    assert!(sim.maybe_request().is_some());
}

#[test]
fn fixed_lease_that_may_be_lost_is_not_renewed() {
    let mut sim = TimedHolder::holding(HoldPolicy {
        renew: Renewal::Off,
        ..HoldPolicy::with_ttl(TTL)
    });

    sim.handle(Input::MayBeLost);

    assert_eq!(sim.maybe_request(), None);
}
