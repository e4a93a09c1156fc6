//! Replies that arrive after their request has timed out.

use super::*;
use std::assert_matches;

/// Sends the first renewal, and lets it time out. Returns it with its send time.
fn overdue_renewal(sim: &mut TimedHolder) -> (Request, Instant) {
    sim.now = sim.holder.poll_wake().unwrap();
    let sent_at = sim.now;
    let renewal = sim.request();

    sim.now = renewal.io_deadline;
    sim.handle(Input::Tick);
    assert_eq!(sim.events(), [Event::RenewalFailed(Fault::Timeout)]);
    (renewal, sent_at)
}

fn patient_holder() -> TimedHolder {
    let mut sim = TimedHolder::holding(HoldPolicy::with_ttl(TTL));
    sim.holder.await_every_reply();
    sim
}

#[test]
fn late_renewal_counts_from_its_own_send_time() {
    let mut sim = TimedHolder::holding(HoldPolicy::with_ttl(TTL));
    let (first, sent_at) = overdue_renewal(&mut sim);
    sim.now = sim.now + Duration::from_millis(100);
    sim.request();

    sim.reply_renewed(first.no, None, true);

    let expected = Timing::default().deadline(sent_at, TTL);
    assert_eq!(sim.holder.deadline(), Some(expected));
    assert_eq!(sim.events(), [Event::Renewed]);
}

#[test]
fn late_renewal_does_not_revive_a_lost_hold() {
    let mut sim = patient_holder();
    let (renewal, _) = overdue_renewal(&mut sim);
    sim.now = sim.holder.deadline().unwrap();

    sim.reply_renewed(renewal.no, None, true);

    assert_eq!(sim.holder.deadline(), None);
    assert_eq!(sim.events(), [Event::Lost(LossReason::Expired)]);
}

#[test]
fn late_renewal_does_not_report_a_grant() {
    let mut sim = TimedHolder::waiting();
    let claim = sim.request();
    sim.grant(claim.no, LeaseSpan::FromClaim(claim.no));
    let renewal = sim.request();
    sim.now = renewal.io_deadline;

    sim.reply_renewed(renewal.no, None, true);

    assert_eq!(sim.events(), [Event::RenewalFailed(Fault::Timeout)]);
}

#[test]
fn overdue_renewal_is_repeated_only_after_its_reply() {
    let mut sim = patient_holder();
    let (renewal, _) = overdue_renewal(&mut sim);

    sim.now = sim.now + Duration::from_millis(200);
    sim.handle(Input::AskAgain);
    assert_eq!(sim.maybe_request(), None);
    assert!(sim.holder.poll_wake().unwrap() > sim.now);

    sim.handle(Input::Reply(renewal.no, Reply::Renew(Err(Fault::Down))));
    assert_matches!(sim.request().verb, Verb::Renew { .. });
}

#[test]
fn overdue_renewal_does_not_delay_the_release() {
    let mut sim = patient_holder();
    overdue_renewal(&mut sim);

    sim.handle(Input::Release);

    assert_matches!(sim.request().verb, Verb::Release { .. });
}

#[test]
fn late_release_is_not_repeated() {
    let mut sim = patient_holder();
    sim.handle(Input::Release);
    let release = sim.request();
    sim.now = release.io_deadline + Duration::from_millis(500);
    sim.handle(Input::Tick);
    sim.now = sim.now + Duration::from_millis(500);
    assert_eq!(sim.maybe_request(), None);

    let reply = Reply::Release(Ok(ReleaseReply::Released));
    sim.handle(Input::Reply(release.no, reply));

    let unknown = Event::Released(Released::Unknown(Fault::Timeout));
    assert_eq!(sim.events(), [unknown, Event::Done]);
}

#[test]
fn unanswered_claim_is_eventually_retried() {
    let mut sim = TimedHolder::waiting();
    sim.holder.await_every_reply();
    sim.now = sim.request().io_deadline;
    sim.handle(Input::Tick);

    let wake = sim.holder.poll_wake().unwrap();

    assert_eq!(wake, sim.now + HEARTBEAT_INTERVAL * MAX_OVERDUE_HEARTBEATS);
    sim.now = wake;
    assert_matches!(sim.request().verb, Verb::Claim(_));
}
