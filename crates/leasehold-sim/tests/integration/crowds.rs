//! Scenarios with hundreds of clients.

use leasehold_sim::{Campaign, CrowdFigures, Scenario, Size, StoreKind, run};
use std::time::Duration;

/// Every waiter is served, no holder loses its lock, and no hand-off takes over 10 s.
fn check_crowd(store: StoreKind, round_trip_ms: u64, waiters: u32, work_s: u64) -> CrowdFigures {
    let round_trip = Duration::from_millis(round_trip_ms);
    let work = Duration::from_secs(work_s);

    let history = run(&Scenario::crowd(store, round_trip, waiters, work));

    let figures = CrowdFigures::from_history(&history);
    assert_eq!(history.violations, [], "{figures:?}");
    assert_eq!(
        (figures.granted, figures.lost),
        (waiters as usize + 1, 0),
        "{figures:?}"
    );
    assert!(
        figures.longest_hand_off <= Duration::from_secs(10),
        "{figures:?}"
    );
    figures
}

#[test]
#[ignore = "run by `cargo xtask test --long`"]
fn bucket_at_250_ms_serves_200_waiters() {
    let figures = check_crowd(StoreKind::Bucket, 250, 200, 10);

    assert!(figures.conflicts <= 0.2, "{figures:?}");
}

#[test]
#[ignore = "run by `cargo xtask test --long`"]
fn kubernetes_at_20_ms_serves_1000_waiters() {
    let figures = check_crowd(StoreKind::Kubernetes, 20, 1000, 1);

    assert!(figures.conflicts <= 0.25, "{figures:?}");
}

#[test]
#[ignore = "run by `cargo xtask test --long`"]
fn one_client_keeps_thousands_of_locks_with_slow_commits() {
    for (round_trip, commit) in [(1, 25), (100, 2)] {
        let [round_trip, commit] = [round_trip, commit].map(Duration::from_millis);
        let scenario = Scenario::many_locks(3000, round_trip, commit);

        let history = run(&scenario);

        let figures = CrowdFigures::from_history(&history);
        assert_eq!(history.violations, []);
        assert_eq!((figures.granted, figures.lost), (scenario.jobs.len(), 0));
    }
}

/// Renewing all locks takes longer than the request timeout.
#[test]
#[ignore = "run by `cargo xtask test --long`"]
fn renewal_backlog_loses_no_lock() {
    let scenario = Scenario::many_locks(2000, Duration::from_millis(1), Duration::from_millis(400));

    let history = run(&scenario);

    let figures = CrowdFigures::from_history(&history);
    assert_eq!(history.violations, []);
    assert_eq!((figures.granted, figures.lost), (scenario.jobs.len(), 0));
    // The hand-offs of the contended lock do not wait for the commits of the renewals.
    assert!(
        figures.longest_hand_off <= Duration::from_secs(1),
        "{figures:?}"
    );
}

#[test]
#[ignore = "run by `cargo xtask test --long`"]
fn random_crowds_violate_no_guarantee() {
    let campaign = Campaign {
        size: Size::Crowd,
        control: None,
    };

    let failures = campaign.search(0..200).failures;

    if let Some((seed, violation)) = failures.first() {
        panic!(
            "{} scenarios failed\n{}",
            failures.len(),
            campaign.report(*seed, violation)
        );
    }
}
