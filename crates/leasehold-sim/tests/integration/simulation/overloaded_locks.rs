//! A semaphore or read-write lock whose waiters time out stays busy, and starves no client.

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
fn permits_stay_busy_while_waiters_time_out() {
    let [_, mut scenario, _] = stores();
    scenario.round_trip = MS * 20;
    add_requests(&mut scenario, 4, MS * 5, START..SECOND * 6);
    let patient = Job {
        timeout: Some(SECOND * 2),
        ..request(SECOND * 4)
    };
    scenario.jobs.extend([patient; 15]);

    let attempts = run(&scenario);

    // With two idle round trips between two holders, 35 calls fit into a second.
    let grants = grants_in(&attempts, SECOND * 5..SECOND * 6);
    assert!(grants >= 28, "{grants}");
    for attempt in &attempts {
        let (ended, outcome) = attempt.outcome.as_ref().unwrap();
        match outcome {
            AcquireOutcome::Granted => assert!(attempt.is_release_confirmed),
            AcquireOutcome::Busy => assert!(
                *ended <= attempt.started.unwrap() + SECOND + MS * 5,
                "{attempt:?}"
            ),
            _ => panic!("{attempt:?}"),
        }
    }
}

#[test]
fn each_kind_stays_busy_whether_waiters_time_out_or_cancel() {
    let kinds = [
        (LockKind::Permits(1), 50),
        (LockKind::Write, 10),
        (LockKind::Downgrade, 8),
    ];

    for (kind, min_grants) in kinds {
        for cancels in [false, true] {
            let [_, mut scenario, _] = stores();
            scenario.round_trip = MS * 20;
            add_requests(&mut scenario, 2, MS * 10, START..SECOND * 8);
            for job in &mut scenario.jobs {
                job.kind = kind;
                job.cancels = cancels;
            }

            let grants = grants_in(&run(&scenario), SECOND * 6..SECOND * 8);

            assert!(grants >= min_grants, "{kind:?}, {cancels}: {grants}");
        }
    }
}

#[test]
fn one_long_wait_does_not_starve_patient_clients() {
    let [_, mut scenario, _] = stores();
    scenario.round_trip = MS * 20;
    add_requests(&mut scenario, 1, MS * 10, START..SECOND * 14);
    for job in &mut scenario.jobs {
        job.timeout = Some(SECOND / 2);
        job.cancels = true;
    }
    scenario.jobs.extend([
        Job::new(LockKind::Permits(PERMITS), SECOND * 3, SECOND * 3),
        Job::new(LockKind::Permits(1), SECOND * 4, CALL),
    ]);
    add_requests(&mut scenario, 1, SECOND / 4, SECOND * 11..SECOND * 13);

    let mut attempts = run(&scenario);

    attempts.retain(|attempt| attempt.job.host == 1);
    assert_eq!(grants_in(&attempts, SECOND * 11..SECOND * 14), 8);
}

#[test]
fn neither_readers_nor_writers_starve() {
    let [_, mut scenario, _] = stores();
    scenario.round_trip = MS * 20;
    add_requests(&mut scenario, 3, MS * 10, START..SECOND * 14);
    for (job, number) in scenario.jobs.iter_mut().zip(0..) {
        job.kind = if number * 37 % 100 < 30 {
            LockKind::Write
        } else {
            LockKind::Read
        };
    }

    let (readers, writers): (Vec<_>, Vec<_>) = run(&scenario)
        .into_iter()
        .partition(|attempt| attempt.job.kind == LockKind::Read);

    let [reads, writes] =
        [readers, writers].map(|attempts| grants_in(&attempts, SECOND * 8..SECOND * 14));
    // About 43 turns fit into this period.
    assert!(reads.min(writes) >= 15, "{reads} and {writes}");
}

#[test]
fn permits_stay_busy_in_a_store_without_notifications() {
    let [_, _, mut scenario] = stores();
    add_requests(&mut scenario, 4, MS * 5, START..SECOND * 6);

    let grants = grants_in(&run(&scenario), SECOND * 5..SECOND * 6);

    assert!(grants >= 25, "{grants}");
}

#[test]
fn busy_client_gets_its_turns_beside_quiet_ones() {
    let [_, mut scenario, _] = stores();
    scenario.round_trip = MS * 20;
    // Over so few seconds, the shares vary much with the seed.
    scenario.seed = 1;
    add_requests(&mut scenario, 1, MS * 7, START..SECOND * 16);
    add_requests(&mut scenario, 6, MS * 17, START..SECOND * 16);
    // Calls of equal length would let every claim wait for the same number of rounds.
    for (job, number) in scenario.jobs.iter_mut().zip(0..) {
        job.work = CALL / 2 + MS * (number * 37 % 100);
    }

    let (busy, quiet): (Vec<_>, Vec<_>) = run(&scenario)
        .into_iter()
        .partition(|attempt| attempt.job.host == 0);

    let [busy, quiet] = [busy, quiet].map(|attempts| grants_in(&attempts, SECOND * 8..SECOND * 16));
    // Each of the seven clients backs off by itself, so the busy one gets about a seventh.
    assert!(busy * 12 > quiet && quiet * 5 > busy, "{busy} and {quiet}");
}

#[test]
fn timeouts_that_waste_no_grants_keep_arrival_order() {
    let [_, mut scenario, _] = stores();
    add_requests(&mut scenario, 1, MS * 80, START..SECOND * 8);
    add_requests(&mut scenario, 6, MS * 80, START + MS * 40..SECOND * 8);
    for job in &mut scenario.jobs {
        job.work = CALL * 5;
    }

    let mut attempts = run(&scenario);

    attempts.retain(|attempt| attempt.granted().is_some());
    attempts.sort_by_key(Attempt::granted);
    assert!((60..100).contains(&attempts.len()));
    assert!(attempts.is_sorted_by_key(|attempt| attempt.started));
}

#[test]
fn client_recovers_from_a_burst_beside_a_long_queue() {
    let [_, mut scenario, _] = stores();
    add_requests(&mut scenario, 1, MS * 100, START..SECOND * 11);
    scenario
        .jobs
        .extend((0..150).map(|number| request(SECOND * 2 + MS * number)));

    // Twenty workers without a timeout keep the queue half a second long.
    let worker = (0..20).map(|round| Job {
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
        starts.len() > 20 && starts.iter().all(|start| *start < SECOND * 8),
        "{starts:?}"
    );
}

#[test]
#[ignore = "run by `cargo xtask test --long`"]
fn overloaded_lock_survives_each_kind_of_fault() {
    use FaultKind::{Crash, DelayReplies, DelayRequests, Duplicate, LoseReplies, Partition, Pause};

    let [redis, database, _] = stores();

    for mut scenario in [redis, database] {
        scenario.round_trip = MS * 20;
        add_requests(&mut scenario, 2, MS * 10, START..SECOND * 14);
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

            let grants = grants_in(&run(&scenario), SECOND * 13..SECOND * 14);

            assert!(grants >= 25, "{kind:?}: {grants}");
        }
    }
}
