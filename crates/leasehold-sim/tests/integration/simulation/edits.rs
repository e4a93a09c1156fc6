//! Edits of shared locks take one round trip, survive faults, and starve no swap.

use super::workloads::{ROUND_TRIP, START, WORK, Workload, stores};
use crate::support::{MS, SECOND, non_blocking, run_checked};
use leasehold_sim::{
    Fault, FaultKind, History, Host, Job, JobEnd, LockKind, OperatorAction, Scenario,
    run_overloaded,
};
use std::time::Duration;

const CLIENTS: u32 = 32;

/// When the fleet is at full speed.
const RUSH: Duration = Duration::from_millis(1200);

/// Adds a client with one job, and returns the run in which that job is the last.
fn run_with(mut scenario: Scenario, host: Host, job: Job) -> History {
    scenario.add_host(host, [job]);
    let history = run_overloaded(&scenario);
    assert_eq!(history.violations, []);
    history
}

#[test]
fn free_permit_and_release_take_one_round_trip_each() {
    for store in stores() {
        for workload in [Workload::Readers, Workload::NonBlockingPermits] {
            let history = run_checked(&workload.on(store.clone(), 8, 4));

            for attempt in history
                .attempts
                .iter()
                .filter(|attempt| attempt.job.follows_previous)
            {
                let acquire = attempt.granted().unwrap() - attempt.started.unwrap();
                let release = attempt.finished.unwrap() - attempt.released.unwrap();
                assert!(acquire.max(release) < ROUND_TRIP * 3 / 2, "{attempt:?}");
            }
        }
    }
}

#[test]
fn writer_waits_only_for_the_readers_ahead_of_it() {
    for store in stores() {
        // Where waiters poll, each reader ahead of the writer leaves by a swap.
        let round_trips = if store.is_polled { 2 * CLIENTS } else { 5 };
        let scenario = Workload::Readers.on(store, CLIENTS, 12);

        let history = run_with(
            scenario,
            Host::default(),
            Job::new(LockKind::Write, RUSH, WORK),
        );

        let (writer, readers) = history.attempts.split_last().unwrap();
        let wait = writer.granted().unwrap() - writer.started.unwrap();
        assert!(wait < WORK + ROUND_TRIP * round_trips, "{wait:?}");

        let queued = writer.started.unwrap() + ROUND_TRIP * 4;
        let later = readers
            .iter()
            .filter(|reader| reader.started > Some(queued));
        assert!(later.map(|reader| reader.granted()).min().unwrap() > writer.released);
    }
}

/// An edit cannot change the permits of a line, so this renewal needs a swap.
#[test]
fn downgrade_admits_a_waiting_reader() {
    for mut scenario in stores() {
        let writer = Job::new(LockKind::Downgrade, START, SECOND * 2);
        scenario.add_host(Host::default(), [writer]);
        let reader = Job::new(LockKind::Read, RUSH, WORK);

        let attempts = run_with(scenario, Host::default(), reader).attempts;

        assert!(attempts[1].granted().unwrap() < attempts[0].released.unwrap());
    }
}

/// A rejected edit returns the last committed record, in which a release would not find its claim.
#[test]
fn release_removes_a_claim_that_is_still_being_committed() {
    let [_, mut scenario, _] = stores();
    scenario.commit_latency = MS * 100;
    scenario.isolates_commits = true;

    // A reader's cooldown keeps the record closed to edits.
    let mut reader = Job::new(LockKind::Read, START / 2, MS);
    reader.options.min_hold = SECOND * 2;
    scenario.add_host(Host::default(), [reader]);
    // This acquire is cancelled before it can repeat its request.
    let cancelled = Job {
        timeout: Some(ROUND_TRIP * 2),
        cancels: true,
        ..Job::new(LockKind::Read, START, WORK)
    };
    scenario.add_host(Host::default(), [cancelled]);
    let writer = non_blocking(LockKind::Write, SECOND * 20);

    // Only some seeds report the lost reply before the commit has ended.
    for seed in 0..8 {
        scenario.seed = seed;
        scenario.faults.clear();
        let started = run_overloaded(&scenario).attempts[1].started.unwrap();
        // The claim's first statement finds the reader, and its second one writes.
        scenario.faults.push(Fault {
            host: Some(1),
            is_certain: true,
            ..Fault::new(FaultKind::LoseReplies, started + ROUND_TRIP, ROUND_TRIP)
        });

        let attempts = run_with(scenario.clone(), Host::default(), writer).attempts;

        assert!(attempts[2].granted().is_some(), "seed {seed}");
    }
}

#[test]
fn requests_that_need_a_swap_get_their_turn() {
    let reader = Job::new(LockKind::Read, RUSH, WORK);
    let mut with_cooldown = reader;
    with_cooldown.options.min_hold = MS * 50;

    for store in stores() {
        for job in [
            with_cooldown,
            Job {
                end: JobEnd::Detach(MS),
                ..reader
            },
        ] {
            let scenario = Workload::Readers.on(store.clone(), CLIENTS, 12);

            let history = run_with(scenario, Host::default(), job);

            let attempt = history.attempts.last().unwrap();
            let detach = history
                .events
                .iter()
                .find(|event| event.text.ends_with("has detached"));
            let swapped = detach.map_or(attempt.finished.unwrap(), |event| event.at);
            let took = swapped - attempt.granted().unwrap() - WORK;
            assert!(
                attempt.is_release_confirmed && took < ROUND_TRIP * 10,
                "{took:?}"
            );
        }
    }
}

/// Edits cannot share a commit, so these locks would time out if they waited for each other.
#[test]
fn many_read_locks_are_renewed_and_released_in_batches() {
    let [_, databases @ ..] = stores();

    for mut scenario in databases {
        scenario.round_trip = MS * 100;
        for client in 0..4 {
            let start = SECOND * client;
            let job = Job::new(LockKind::Read, start, SECOND * 15 - start);
            scenario.add_host(Host::default(), (0..50).map(|lock| Job { lock, ..job }));
        }

        let attempts = run_overloaded(&scenario).attempts;

        assert!(attempts.iter().all(|attempt| attempt.is_release_confirmed));
    }
}

#[test]
fn operators_get_their_turn() {
    for store in stores() {
        for action in [OperatorAction::Resize(100), OperatorAction::Revoke] {
            let mut scenario = Workload::NonBlockingPermits.on(store.clone(), 16, 40);
            scenario.add_operator(RUSH, action);
            let long_hold = Job::new(LockKind::Permits(3), START / 2, SECOND * 2);

            let history = run_with(scenario, Host::default(), long_hold);

            let result = history
                .events
                .iter()
                .find(|event| event.text.ends_with("Ok(true)"));
            let done = Some(result.unwrap().at);
            let later = history
                .attempts
                .iter()
                .filter(|attempt| attempt.granted() > done);
            assert!(later.count() > history.attempts.len() / 4, "{result:?}");
        }
    }
}

#[test]
fn dead_holders_permits_return_to_a_busy_semaphore() {
    let mut dying = Job::new(LockKind::Permits(6), START / 2, MS);
    dying.end = JobEnd::Crash;
    dying.options.ttl = SECOND;

    for store in stores() {
        let history = run_with(
            Workload::FullSemaphore.on(store, 16, 10),
            Host::default(),
            dying,
        );

        let holders_at = |at| {
            let attempts = history.attempts.iter();
            attempts
                .filter(|attempt| attempt.granted() <= Some(at) && Some(at) < attempt.released)
                .count()
        };
        let expiry = dying.start + dying.options.ttl;
        assert!(
            (0..200)
                .map(|ms| holders_at(expiry + MS * ms))
                .any(|holders| holders > 2)
        );
    }
}

#[test]
#[ignore = "run by `cargo xtask test --long`"]
fn fault_at_each_step_violates_no_guarantee() {
    use FaultKind::{Crash, DelayReplies, DelayRequests, Duplicate, LoseReplies, Partition, Pause};

    for store in stores() {
        let mut scenario = Workload::FullSemaphore.on(store, 4, 3);
        for job in &mut scenario.jobs {
            job.options.ttl = SECOND * 2;
        }
        // From the second acquire of the first client, through its wait, to the end of its release.
        let victim = run_checked(&scenario).attempts.swap_remove(1);
        let steps = (0..).map(|step| victim.started.unwrap() + ROUND_TRIP / 2 * step);

        for from in steps.take_while(|from| Some(*from) < victim.finished) {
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
                    ..Fault::new(kind, from, SECOND * 3)
                }];
                run_checked(&scenario);
            }
        }
    }
}
