//! Derives the manual's formula for the outage that a holder survives.
//!
//! The tests of the CLI's `kill_rules` derive the rest of the page from this formula.

use super::*;
use std::format;

const PAGE: &str = include_str!("../../../../../docs/concepts/choosing-a-ttl.md");

#[test]
fn manual_has_the_outage_that_a_holder_survives() {
    let ttls = [5, 14, 30, 120].map(Duration::from_secs);
    let percent_left = |ttl: Duration| least_left_at_renewal(ttl).as_nanos() * 100 / ttl.as_nanos();

    let percent = ttls.map(percent_left).into_iter().min().unwrap();
    let retry_delay = ttls.map(longest_retry_delay).into_iter().max().unwrap();

    let reconnect_seconds = (connect_timeout() + retry_delay).as_millis().div_ceil(1000);
    let row = format!("| Library | 0.{percent} × TTL − {reconnect_seconds} s |");
    assert!(PAGE.contains(&row), "the page lacks {row}");
}

/// Reads the time of the slowest attempt to connect from the page. The engines define it, so the
/// Python client's `test_ttl_table.py` checks it on real stores.
fn connect_timeout() -> Duration {
    let (_, rest) = PAGE.split_once("fails only after [up to ").unwrap();
    let (seconds, _) = rest.split_once(" s").unwrap();
    Duration::from_secs(seconds.parse().unwrap())
}

/// Returns the least time that is left of a lease when its renewal is sent, despite the jitter.
fn least_left_at_renewal(ttl: Duration) -> Duration {
    let mut sim = TimedHolder::holding(HoldPolicy::with_ttl(ttl));
    let mut least = ttl;

    for _ in 0..1000 {
        sim.advance_to_wake();
        let renew = sim.request();
        least = least.min(sim.holder.deadline().unwrap().since(sim.now));

        let renewed = RenewReply::Renewed(Renewed {
            bound: LeaseSpan::FromSend(ttl),
            block: None,
            others_wait: true,
        });
        sim.handle(Input::Reply(renew.no, Reply::Renew(Ok(renewed))));
    }
    least
}

/// Fails every renewal until the hold is lost, and returns the longest time without a retry.
fn longest_retry_delay(ttl: Duration) -> Duration {
    let mut sim = TimedHolder::holding(HoldPolicy::with_ttl(ttl));
    sim.advance_to_wake();
    let mut failed_at = sim.now;
    let mut longest = Duration::ZERO;

    while sim.holder.deadline().is_some() {
        if let Some(renew) = sim.maybe_request() {
            failed_at = sim.now;
            sim.handle(Input::Reply(renew.no, Reply::Renew(Err(Fault::Down))));
        }
        sim.advance_to_wake();
        longest = longest.max(sim.now.since(failed_at));
    }
    longest
}
