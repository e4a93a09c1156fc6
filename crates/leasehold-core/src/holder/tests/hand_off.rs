//! Hand-offs within a process, in virtual time.

use super::*;
use std::assert_matches;

#[test]
fn hand_off_is_immediate_with_spare_tokens() {
    let mut sim = TimedHolder::with_tokens(HoldPolicy::with_ttl(TTL), 2);
    let deadline = sim.holder.deadline();
    for next in [8, 9] {
        sim.advance(Duration::from_millis(10));
        sim.handle(Input::HandOn);
        assert_eq!(sim.events(), [Event::Granted(token(next))]);
        assert_eq!(
            (sim.holder.token(), sim.holder.deadline()),
            (Some(token(next)), deadline)
        );
        assert_eq!(sim.maybe_request(), None);
    }
}

#[test]
fn hand_off_without_token_waits_for_renewal() {
    let mut sim = TimedHolder::with_tokens(HoldPolicy::with_ttl(TTL), 0);
    sim.handle(Input::HandOn);
    assert_eq!(
        (sim.events(), sim.holder.token()),
        (Vec::new(), None),
        "no task holds yet"
    );

    let renew = sim.request();
    assert_eq!(
        renew.verb,
        Verb::Renew {
            detached: false,
            tokens: 32
        }
    );

    sim.advance(Duration::from_millis(5));
    assert_eq!(sim.events(), []);

    sim.reply_renewed(renew.no, Some((20, 16)), true);
    assert_eq!(sim.events(), [Event::Granted(token(20))]);
    assert_eq!(sim.spare_tokens(), 15);

    sim.handle(Input::HandOn);
    assert_eq!(sim.events(), [Event::Granted(token(21))]);
}

#[test]
fn earlier_renewal_without_tokens_triggers_another() {
    let mut sim = TimedHolder::with_tokens(HoldPolicy::with_ttl(TTL), 0);
    sim.advance_to_wake();

    let plain = sim.request();
    assert_eq!(
        plain.verb,
        Verb::Renew {
            detached: false,
            tokens: 0
        }
    );

    sim.handle(Input::HandOn);
    assert_eq!(sim.maybe_request(), None, "one at a time");

    sim.reply_renewed(plain.no, None, true);
    assert_eq!(sim.events(), []);

    let renew = sim.request();
    assert_eq!(
        renew.verb,
        Verb::Renew {
            detached: false,
            tokens: 16
        }
    );

    sim.reply_renewed(renew.no, Some((30, 16)), true);
    assert_eq!(sim.events(), [Event::Granted(token(30))]);
}

#[test]
fn token_blocks_grow_only_while_uncontended() {
    let mut sim = TimedHolder::with_tokens(HoldPolicy::with_ttl(TTL), 0);
    let blocks = [
        (32, false),
        (64, false),
        (128, false),
        (128, true),
        (16, true),
    ];

    for (next, (tokens, others_wait)) in (1_000..).zip(blocks) {
        sim.handle(Input::HandOn);
        let renew = sim.request();
        assert_eq!(
            renew.verb,
            Verb::Renew {
                detached: false,
                tokens
            }
        );
        // The store reserves only one token, so each hand-off needs a renewal.
        sim.reply_renewed(renew.no, Some((next, 1)), others_wait);
        assert_eq!(sim.events(), [Event::Granted(token(next))]);
    }
}

#[test]
fn low_tokens_or_stale_queue_info_need_refresh() {
    let mut sim = TimedHolder::waiting();
    let claim = sim.request();
    let grant = Grant {
        spare: 16,
        ..sim.make_grant(LeaseSpan::FromClaim(claim.no))
    };

    sim.handle(Input::Granted(grant));
    assert!(
        !sim.holder.needs_refresh(sim.now, 16),
        "granted from the queue, with tokens"
    );

    for _ in 0..9 {
        sim.handle(Input::HandOn);
    }
    assert!(sim.holder.needs_refresh(sim.now, 16), "few tokens");
    assert!(
        !sim.holder.needs_refresh(sim.now, 7),
        "enough for the rest of the tenure"
    );

    sim.events();
    sim.handle(Input::Refresh);
    let renew = sim.request();
    assert_eq!(
        renew.verb,
        Verb::Renew {
            detached: false,
            tokens: 16
        }
    );

    sim.reply_renewed(renew.no, Some((100, 16)), true);
    assert!(
        !sim.holder.needs_refresh(sim.now, 16),
        "the queue was just polled"
    );

    sim.advance(Duration::from_millis(26));
    assert!(
        sim.holder.needs_refresh(sim.now, 16),
        "the last poll is stale"
    );
}

#[test]
fn out_of_order_tokens_are_ignored() {
    let mut sim = TimedHolder::with_tokens(HoldPolicy::with_ttl(TTL), 16);
    for first in [1, 7, 8, 23] {
        sim.handle(Input::HandOn);
        sim.handle(Input::Refresh);
        sim.events();
        let renew = sim.request();
        let spare = sim.spare_tokens();
        sim.reply_renewed(renew.no, Some((first, 16)), true);
        assert_eq!(sim.spare_tokens(), spare, "a block from {first} on");
    }
    sim.handle(Input::HandOn);
    sim.handle(Input::Refresh);
    let renew = sim.request();
    sim.reply_renewed(renew.no, Some((24, 16)), true);
    assert_eq!(sim.spare_tokens(), 11 + 16);
}

#[test]
fn hand_off_fails_and_releases_if_store_has_no_token() {
    for block in [None, Some((1, 16)), Some((7, 16)), Some((8, 0))] {
        let mut sim = TimedHolder::with_tokens(HoldPolicy::with_ttl(TTL), 0);
        sim.handle(Input::HandOn);
        let renew = sim.request();

        sim.reply_renewed(renew.no, block, false);

        assert_eq!(
            sim.events(),
            [Event::Failed(Failed::GrantTooLate)],
            "{block:?}"
        );
        assert_matches!(
            sim.request().verb,
            Verb::Release {
                keep: Duration::ZERO
            }
        );
    }
}

#[test]
fn fixed_lease_hand_off_gets_new_token_and_full_ttl() {
    let mut sim = TimedHolder::holding(HoldPolicy {
        renew: Renewal::Off,
        ..HoldPolicy::with_ttl(TTL)
    });
    sim.handle(Input::Refresh);
    assert_eq!(
        sim.maybe_request(),
        None,
        "a refresh must not extend a fixed lease"
    );

    sim.advance(HEARTBEAT_INTERVAL);
    sim.handle(Input::HandOn);
    assert_eq!(sim.events(), []);

    let renew = sim.request();
    let sent_at = sim.now;
    assert_eq!(
        renew.verb,
        Verb::Renew {
            detached: false,
            tokens: 1
        }
    );

    sim.advance(HEARTBEAT_INTERVAL / 2);
    sim.reply_renewed(renew.no, Some((8, 1)), true);
    assert_eq!(sim.events(), [Event::Granted(token(8))]);
    assert_eq!(
        sim.holder.deadline(),
        Some(Timing::default().deadline(sent_at, TTL))
    );
    assert_eq!(sim.holder.poll_wake(), sim.holder.deadline(), "no renewal");
}

#[test]
fn full_ttl_ignores_renewal_sent_before_hand_off() {
    let mut sim = TimedHolder::new(Wait::Until(Instant::FAR), HoldPolicy::with_ttl(TTL), true);
    let claim = sim.request();
    sim.grant(claim.no, LeaseSpan::FromSend(TTL));
    sim.handle(Input::Refresh);
    sim.events();
    let early = sim.request();
    sim.advance(HEARTBEAT_INTERVAL / 2);
    sim.handle(Input::HandOn);

    sim.reply_renewed(early.no, Some((8, 1)), false);
    assert_eq!(sim.events(), [], "that renewal predates the hand-off");

    let renew = sim.request();
    let sent_at = sim.now;
    sim.reply_renewed(renew.no, None, false);
    assert_eq!(sim.events(), [Event::Granted(token(8))]);
    assert_eq!(
        sim.holder.deadline(),
        Some(Timing::default().deadline(sent_at, TTL))
    );
}

#[test]
fn hold_in_doubt_is_renewed_before_hand_off() {
    let mut sim = TimedHolder::with_tokens(HoldPolicy::with_ttl(TTL), 16);
    sim.now = sim.holder.deadline().unwrap().before(TTL / 4);
    sim.handle(Input::Tick);
    assert_eq!(sim.events(), [Event::InDoubt]);
    let renew = sim.request();
    sim.handle(Input::HandOn);
    assert_eq!(sim.events(), []);
    sim.reply_renewed(renew.no, None, true);
    assert_eq!(
        sim.events(),
        [Event::Granted(token(8))],
        "the next task was never in doubt"
    );
    assert!(sim.holder.deadline().unwrap().since(sim.now) > TTL / 4 * 3);
}

#[test]
fn hand_off_renewal_backs_off_and_fails_at_deadline() {
    let mut sim = TimedHolder::with_tokens(HoldPolicy::with_ttl(TTL), 0);
    let deadline = sim.holder.deadline().unwrap();
    sim.handle(Input::HandOn);
    let mut tries = 0;

    while sim.holder.is_shareable() {
        if let Some(renew) = sim.maybe_request() {
            tries += 1;
            sim.handle(Input::Reply(renew.no, Reply::Renew(Err(Fault::Down))));
        }
        sim.advance_to_wake();
    }
    assert!((3..40).contains(&tries), "{tries}");
    assert_eq!(sim.now, deadline);

    let events: Vec<_> = sim
        .events()
        .into_iter()
        .filter(|event| !matches!(event, Event::RenewalFailed(_)))
        .collect();
    assert_eq!(events, [Event::Failed(Failed::GrantTooLate)]);
}

/// Starts a hand-off that needs a renewal, with a lease that far outlasts a queue entry.
fn hand_off_with_long_lease(renew: Renewal) -> (TimedHolder, Duration) {
    let policy = HoldPolicy {
        renew,
        ..HoldPolicy::with_ttl(Duration::from_secs(30))
    };
    let mut sim = TimedHolder::holding(policy);
    sim.handle(Input::HandOn);
    (sim, policy.entry_ttl())
}

#[test]
fn unanswered_hand_off_releases_after_entry_ttl() {
    for renew in [Renewal::Auto, Renewal::Off] {
        let (mut sim, entry_ttl) = hand_off_with_long_lease(renew);
        let started_at = sim.now;

        while sim.holder.is_shareable() {
            sim.maybe_request();
            sim.advance_to_wake();
        }

        let blocked_for = sim.now.since(started_at);
        assert!(
            (entry_ttl..entry_ttl * 3 / 2).contains(&blocked_for),
            "{blocked_for:?}"
        );
        let failure = Event::Failed(Failed::GrantTooLate);
        assert_eq!(sim.events().last(), Some(&failure));
        assert_matches!(sim.request().verb, Verb::Release { .. });
    }
}

#[test]
fn hand_off_outlasts_an_outage_or_a_few_timeouts() {
    for (fault, entry_ttls) in [(Fault::Down, 3), (Fault::Timeout, 1)] {
        let (mut sim, entry_ttl) = hand_off_with_long_lease(Renewal::Auto);
        let outage_end = sim.now + entry_ttl * entry_ttls;

        while sim.now < outage_end {
            let renew = sim.request();
            sim.handle(Input::Reply(renew.no, Reply::Renew(Err(fault.clone()))));
            sim.advance_to_wake();
        }
        let renew = sim.request();
        sim.reply_renewed(renew.no, Some((20, 16)), true);

        assert_eq!(sim.events().last(), Some(&Event::Granted(token(20))));
    }
}

#[test]
fn renewal_for_hand_off_is_retried_past_max_hold() {
    let policy = HoldPolicy {
        max_hold: Some(TTL / 2),
        ..HoldPolicy::with_ttl(TTL)
    };
    let mut sim = TimedHolder::with_tokens(policy, 0);
    sim.handle(Input::HandOn);
    sim.request();

    // The request times out at `max_hold`, so the backoff ends after it.
    sim.advance(TTL / 2);
    sim.advance_to_wake();
    let retry = sim.request();
    sim.reply_renewed(retry.no, Some((20, 16)), true);

    assert_eq!(sim.events().last(), Some(&Event::Granted(token(20))));
}

#[test]
fn max_hold_restarts_at_hand_off() {
    let max_hold = HEARTBEAT_INTERVAL / 2 * 3;
    let mut sim = TimedHolder::with_tokens(
        HoldPolicy {
            max_hold: Some(max_hold),
            ..HoldPolicy::with_ttl(TTL)
        },
        16,
    );
    sim.advance_to_wake();
    let renew = sim.request();
    sim.reply_renewed(renew.no, None, true);

    sim.advance(HEARTBEAT_INTERVAL / 2 * 3);
    assert_eq!(
        (sim.maybe_request(), sim.events()),
        (None, Vec::from([Event::Renewed])),
        "the first task is past its max_hold"
    );

    sim.handle(Input::HandOn);
    let hand_off_at = sim.now;
    assert_eq!(sim.events(), [Event::Granted(token(8))]);

    let renew = sim.request();
    sim.reply_renewed(renew.no, None, true);

    while sim.holder.deadline().is_some() {
        sim.advance_to_wake();
        if let Some(renew) = sim.maybe_request() {
            assert!(sim.now <= hand_off_at + max_hold);
            sim.reply_renewed(renew.no, None, true);
        }
    }

    assert_eq!(
        sim.events(),
        [
            Event::Renewed,
            Event::Renewed,
            Event::Lost(LossReason::Ended)
        ]
    );
}

#[test]
fn min_hold_restarts_at_hand_off() {
    let mut sim = TimedHolder::with_tokens(
        HoldPolicy {
            min_hold: TTL,
            ..HoldPolicy::with_ttl(TTL)
        },
        16,
    );
    sim.advance(HEARTBEAT_INTERVAL);
    sim.handle(Input::HandOn);
    sim.advance(HEARTBEAT_INTERVAL / 4);

    sim.handle(Input::Release);

    assert_eq!(
        sim.request().verb,
        Verb::Release {
            keep: TTL - HEARTBEAT_INTERVAL / 4
        }
    );
}

#[test]
fn refresh_polls_queue_one_request_at_a_time() {
    let mut sim = TimedHolder::with_tokens(HoldPolicy::with_ttl(TTL), 16);
    assert_eq!(sim.holder.uncontended_at(), Some(sim.now));

    sim.handle(Input::Refresh);
    let renew = sim.request();
    let sent_at = sim.now;
    assert_eq!(
        renew.verb,
        Verb::Renew {
            detached: false,
            tokens: 0
        },
        "there are enough"
    );

    sim.handle(Input::Refresh);
    assert_eq!(sim.maybe_request(), None, "one at a time");

    sim.advance(HEARTBEAT_INTERVAL / 2);
    sim.reply_renewed(renew.no, None, false);
    assert_eq!(
        sim.holder.uncontended_at(),
        Some(sent_at),
        "counts from the send time"
    );

    sim.handle(Input::Refresh);
    let renew = sim.request();
    sim.reply_renewed(renew.no, None, true);
    assert_eq!(sim.holder.uncontended_at(), None);

    sim.handle(Input::Refresh);
    let renew = sim.request();
    sim.handle(Input::Reply(renew.no, Reply::Renew(Err(Fault::Down))));
    sim.handle(Input::Refresh);
    assert_eq!(
        sim.maybe_request(),
        None,
        "a refresh does not skip the backoff"
    );
}
