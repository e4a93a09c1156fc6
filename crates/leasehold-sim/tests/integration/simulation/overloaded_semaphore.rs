//! A semaphore whose waiters time out keeps its permits busy, and returns to arrival order.

use super::workloads::{START, stores};
use crate::support::{MS, SECOND};
use leasehold_sim::{
    AcquireOutcome, Attempt, Fault, FaultKind, Host, Job, LockKind, Scenario, run_overloaded,
};
use std::ops::Range;
use std::time::Duration;

const PERMITS: u32 = 5;
const CALL: Duration = Duration::from_millis(100);

/// Adds clients that together send a request with a timeout of a second at each `interval`.
fn add_requests(
    scenario: &mut Scenario,
    clients: u32,
    interval: Duration,
    period: Range<Duration>,
) {
    scenario.permits = PERMITS;

    for client in 0..clients {
        let starts = (0..).map(|round| period.start + interval * (round * clients + client));
        let jobs = starts.take_while(|start| *start < period.end).map(request);
        scenario.add_host(Host::default(), jobs);
    }
}

fn request(start: Duration) -> Job {
    Job {
        timeout: Some(SECOND),
        ..Job::new(LockKind::Permits(1), start, CALL)
    }
}

fn run(scenario: &Scenario) -> Vec<Attempt> {
    let history = run_overloaded(scenario);
    assert_eq!(history.violations, []);
    history.attempts
}

fn grants_in(attempts: &[Attempt], period: Range<Duration>) -> usize {
    let grants = attempts.iter().filter_map(Attempt::granted);
    grants.filter(|at| period.contains(at)).count()
}

/// A grant takes longer to arrive than the first waiter has left.
#[test]
fn permits_stay_busy_while_waiters_time_out_or_cancel() {
    let [_, mut scenario, _] = stores();
    scenario.round_trip = MS * 20;
    add_requests(&mut scenario, 4, MS * 5, START..SECOND * 5);

    for cancels in [false, true] {
        for job in &mut scenario.jobs {
            job.cancels = cancels;
        }

        let attempts = run(&scenario);

        // With two idle round trips between two holders, 35 calls fit into a second.
        let grants = grants_in(&attempts, SECOND * 4..SECOND * 5);
        assert!(grants >= 28, "{grants}");
        for attempt in &attempts {
            let (ended, outcome) = attempt.outcome.as_ref().unwrap();
            assert!(
                *ended <= attempt.started.unwrap() + SECOND + MS * 5,
                "{attempt:?}"
            );
            assert!(!matches!(outcome, AcquireOutcome::Failed(_)), "{attempt:?}");
        }
    }
}

#[test]
fn client_recovers_from_a_burst_beside_a_long_queue() {
    let [_, mut scenario, _] = stores();
    add_requests(&mut scenario, 1, MS * 100, START..SECOND * 9);
    scenario.jobs.extend((0..60).map(|_| request(SECOND * 2)));

    // Twenty workers without a timeout keep the queue half a second long.
    let worker = (0..15).map(|round| Job {
        follows_previous: round > 0,
        ..Job::new(LockKind::Permits(1), START, CALL)
    });
    scenario.add_host(Host::default(), (0..20).flat_map(|_| worker.clone()));

    let attempts = run(&scenario);

    let refused = attempts
        .iter()
        .filter(|attempt| attempt.granted().is_none());
    let starts: Vec<_> = refused.map(|attempt| attempt.job.start).collect();
    assert!(
        starts.len() > 20 && starts.iter().all(|start| *start < SECOND * 6),
        "{starts:?}"
    );
}

#[test]
#[ignore = "run by `cargo xtask test --long`"]
fn pool_survives_each_kind_of_fault() {
    use FaultKind::{Crash, DelayReplies, DelayRequests, Duplicate, LoseReplies, Partition, Pause};

    for mut scenario in stores() {
        add_requests(&mut scenario, 2, MS * 10, START..SECOND * 13);
        for job in &mut scenario.jobs {
            job.options.ttl = SECOND * 2;
        }

        for kind in [
            Crash,
            DelayReplies,
            DelayRequests,
            Duplicate,
            LoseReplies,
            Partition,
            Pause,
        ] {
            scenario.faults = vec![Fault {
                host: Some(0),
                is_certain: true,
                ..Fault::new(kind, SECOND * 5, SECOND * 3)
            }];

            let grants = grants_in(&run(&scenario), SECOND * 12..SECOND * 13);

            assert!(grants >= 30, "{kind:?}: {grants}");
        }
    }
}
