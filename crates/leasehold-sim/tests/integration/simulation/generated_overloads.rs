//! Generated overloads: holders keep their locks, and the lock stays busy for all clients.

use leasehold_sim::Overload;
use std::time::Duration;

fn assert_promises(seeds: impl IntoIterator<Item = u64>) {
    let mut failures = Vec::new();
    for workload in seeds.into_iter().map(Overload::generate) {
        let broken = workload.check();
        if !broken.is_empty() {
            failures.push(format!("{workload:?}: {broken:#?}"));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// A polled semaphore, a mutex and a long hold, all with slow commits.
#[test]
fn overloaded_locks_keep_their_promises() {
    assert_promises([2, 22, 29]);
}

#[test]
#[ignore = "run by `cargo xtask test --long`"]
fn many_overloaded_locks_keep_their_promises() {
    assert_promises(0..30);
}

#[test]
fn checker_notices_a_timeout_that_allows_no_grant() {
    let workload = Overload::generate(22);
    let hopeless = Overload {
        clients: 5,
        timeout: Duration::from_millis(80),
        round_trip: Duration::from_millis(100),
        commit_latency: Duration::ZERO,
        ..workload
    };

    let broken = hopeless.check().join("\n");

    for problem in ["too many errors", "a client starved"] {
        assert!(
            broken.contains(&format!("{problem} with impatient")),
            "{broken}"
        );
    }
}
