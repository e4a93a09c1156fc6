//! The release that starts the cooldown of `min_hold`.

use super::*;

#[test]
fn release_starts_cooldown_for_rest_of_min_hold() {
    let mut sim = TimedHolder::holding(HoldPolicy {
        min_hold: TTL,
        ..HoldPolicy::with_ttl(TTL)
    });
    sim.advance(Duration::from_secs(1));
    sim.handle(Input::Release);
    assert_eq!(
        sim.request().verb,
        Verb::Release {
            keep: TTL - Duration::from_secs(1)
        }
    );
}

#[test]
fn cooldown_release_is_retried_until_deadline() {
    for (outage, result) in [
        (TTL / 2, Released::Released),
        (TTL, Released::Unknown(Fault::Down)),
    ] {
        let policy = HoldPolicy {
            min_hold: TTL * 100,
            ..HoldPolicy::with_ttl(TTL)
        };
        let mut sim = TimedHolder::holding(policy);
        let deadline = sim.holder.deadline().unwrap();
        let recovery = sim.now + outage;
        sim.handle(Input::Release);

        let reported = loop {
            let reply = if sim.now < recovery {
                Err(Fault::Down)
            } else {
                Ok(ReleaseReply::Released)
            };
            let release = sim.request();
            sim.handle(Input::Reply(release.no, Reply::Release(reply)));
            match sim.events().remove(0) {
                Event::RequestFailed(_) => sim.advance_to_wake(),
                event => break event,
            }
        };

        assert_eq!(reported, Event::Released(result));
        assert!((recovery.min(deadline)..=deadline).contains(&sim.now));
    }
}

#[test]
fn slowed_release_retries_rarely_until_its_lease_nearly_ends() {
    let ttl = Duration::from_mins(10);
    let mut sim = TimedHolder::holding(HoldPolicy {
        min_hold: ttl,
        ..HoldPolicy::with_ttl(ttl)
    });
    let deadline = sim.holder.deadline().unwrap();
    sim.handle(Input::Release);
    sim.holder.slow_release_retries(Duration::from_secs(20));

    let mut time_left = Vec::new();
    while sim.now < deadline {
        time_left.push(deadline.since(sim.now).as_secs());
        let release = sim.request();
        sim.handle(Input::Reply(release.no, Reply::Release(Err(Fault::Down))));
        sim.advance_to_wake();
    }

    assert!(time_left.len() < 100, "{time_left:?}");
    assert!(
        time_left.iter().filter(|left| **left < 8).count() >= 3,
        "{time_left:?}"
    );
}
