//! Once a burst is over, a call that a plain queue would serve is served.

use crate::support::{MS, SECOND};
use leasehold_sim::{
    Attempt, Fault, FaultKind, Host, Job, LockKind, Scenario, StoreKind, run_overloaded,
};
use std::time::Duration;

const PERMIT: LockKind = LockKind::Permits(1);

fn request(kind: LockKind, start: Duration, work: Duration) -> Job {
    Job {
        timeout: Some(SECOND * 3),
        ..Job::new(kind, start, work)
    }
}

/// These requests time out a millisecond apart, so the grants that reach them are wasted.
fn burst(kind: LockKind) -> impl Iterator<Item = Job> {
    (0..150).map(move |number| request(kind, SECOND + MS * number, MS * 100))
}

fn assert_served_after(start: Duration, scenario: &Scenario) {
    let history = run_overloaded(scenario);
    assert_eq!(history.violations, []);

    let has_failed = |attempt: &&Attempt| attempt.started.is_some() && attempt.granted().is_none();
    let failed = history.attempts.iter().filter(has_failed);
    let last = failed.map(|attempt| attempt.job.start).max();
    assert!(last.expect("the burst is too large") < start, "{last:?}");
}

#[test]
fn requests_are_served_beside_jobs_right_after_a_burst() {
    let mut scenario = Scenario::new(StoreKind::Redis, MS * 4);
    let calm = (10..16).map(|number| request(PERMIT, MS * 500 * number, MS * 100));
    scenario.add_host(Host::default(), burst(PERMIT).chain(calm));
    let job = |round| Job {
        follows_previous: round % 30 > 0,
        latest_start: SECOND * 11,
        ..Job::new(PERMIT, Duration::ZERO, MS * 150)
    };
    scenario.add_host(Host::default(), (0..10 * 30).map(job));

    assert_served_after(SECOND * 5, &scenario);
}

/// After the burst and two slow holds, twenty quick ones arrive together.
fn slow_spell(kind: LockKind) -> Scenario {
    let mut scenario = Scenario::new(StoreKind::Redis, MS * 2);
    let slow = request(kind, MS * 4200, MS * 300);
    let quick = (0..20).map(|number| request(kind, MS * (4300 + number), MS));
    scenario.add_host(Host::default(), burst(kind).chain([slow; 2]).chain(quick));

    // With options of its own, each waiter for a mutex has its own claim, as in a fair lock.
    for (job, number) in scenario.jobs.iter_mut().zip(0..) {
        job.options.ttl += MS * number;
    }
    scenario
}

#[test]
fn no_waiter_times_out_at_an_idle_lock_after_a_slow_spell() {
    for kind in [LockKind::Write, PERMIT, LockKind::Mutex] {
        assert_served_after(SECOND * 4, &slow_spell(kind));
    }
}

#[test]
fn slow_login_does_not_keep_waiters_from_an_idle_mutex() {
    let mut scenario = slow_spell(LockKind::Mutex);
    let first = request(LockKind::Mutex, Duration::ZERO, MS);
    scenario.jobs.insert(0, first);

    // While it connects, the process runs for only one millisecond in forty.
    scenario.faults.extend((0..22).map(|number| Fault {
        host: Some(0),
        ..Fault::new(FaultKind::Pause, MS * (1 + 40 * number), MS * 39)
    }));

    assert_served_after(SECOND * 4, &scenario);
}
