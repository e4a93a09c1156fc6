//! Waiters that poll a database while their queue stands still.

use crate::support::{MS, SECOND, mutex, run_checked};
use leasehold_sim::{History, Host, Job, LockKind, Scenario, StoreKind};
use std::time::Duration;

/// Host 0 holds the lock for `hold`, and each further host has these jobs.
fn run_behind_holder(hold: Duration, hosts: &[&[Job]]) -> History {
    let mut scenario = Scenario {
        is_polled: true,
        ..Scenario::new(StoreKind::Database, MS)
    };
    let holder = Job::new(LockKind::Mutex, Duration::ZERO, hold);
    scenario.add_host(Host::default(), [holder]);
    for jobs in hosts {
        scenario.add_host(Host::default(), jobs.iter().copied());
    }
    run_checked(&scenario)
}

fn waiter(at: Duration, timeout: Option<Duration>) -> Job {
    Job {
        timeout,
        ..Job::new(LockKind::Mutex, at, MS)
    }
}

/// How long after the first holder's release the last job got the lock.
fn delay_of_last_grant(history: &History) -> Duration {
    let grants = history.attempts.iter().map(|attempt| attempt.granted());
    let last = grants.map(|at| at.expect("each job gets the lock")).max();
    last.unwrap() - history.attempts[0].released.unwrap()
}

#[test]
fn standby_polls_twice_a_second() {
    let requests_after =
        |seconds| run_behind_holder(SECOND * seconds, &[&[mutex(1, 0)]]).requests[1];

    let in_a_minute = requests_after(90) - requests_after(30);

    // Every two seconds, it also sends a heartbeat.
    assert!((120..=185).contains(&in_a_minute), "{in_a_minute}");
}

#[test]
fn delay_of_a_grant_is_a_twentieth_of_the_wait() {
    for wait in [MS * 100, SECOND, SECOND * 5, SECOND * 60] {
        let history = run_behind_holder(SECOND + wait, &[&[waiter(SECOND, None)]]);

        let limit = (wait / 20).clamp(MS * 10, MS * 500) + MS * 15;
        assert!(delay_of_last_grant(&history) < limit, "{wait:?}");
    }
}

#[test]
fn queue_is_quick_again_once_it_moves() {
    let jobs: Vec<[Job; 1]> = (0..6)
        .map(|host| [waiter(SECOND + MS * 70 * host, None)])
        .collect();
    let hosts: Vec<&[Job]> = jobs.iter().map(|jobs| &jobs[..]).collect();

    for offset in 0..5 {
        let history = run_behind_holder(SECOND * 30 + MS * 100 * offset, &hosts);

        let delay = delay_of_last_grant(&history);
        assert!(delay < MS * 700, "{delay:?}");
    }
}

#[test]
fn release_shortly_before_the_timeout_is_noticed() {
    for early_ms in (30..600).step_by(70) {
        let hold = SECOND * 21 - MS * early_ms;
        let patient = waiter(SECOND, None);
        let alone = [waiter(SECOND, Some(SECOND * 20))];
        // The second task joins a claim that already polls slowly.
        let shared = [patient, waiter(SECOND * 21 - MS * 650, Some(MS * 650))];

        for jobs in [&alone[..], &shared[..]] {
            let history = run_behind_holder(hold, &[jobs]);

            let last = history.attempts.last().unwrap();
            assert!(last.granted().is_some(), "{early_ms} ms before: {last:?}");
        }
    }
}
