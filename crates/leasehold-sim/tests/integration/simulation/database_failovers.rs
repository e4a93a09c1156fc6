//! A database fails over to a standby that lacks its last commits.

use crate::support::{MS, SECOND, mutex, non_blocking, one_shot, run_checked};
use leasehold_sim::{
    AcquireOutcome, Control, Fault, FaultKind, Guarantee, History, Host, Job, JobEnd, LockKind,
    Scenario, Size, StoreKind, Timeline, generate, run, run_overloaded,
};
use std::ops::Range;
use std::time::Duration;

const DEATHS: [FaultKind; 2] = [FaultKind::PrimaryKilled, FaultKind::PrimaryVanishes];

/// The standby receives nothing from `lag_start` on, and is promoted at the end of `outage`.
fn fail_over(
    scenario: &mut Scenario,
    death: FaultKind,
    lag_start: Duration,
    outage: Range<Duration>,
) {
    let lag = outage.start + MS - lag_start;
    scenario.faults.extend([
        Fault::new(FaultKind::ReplicationLag, lag_start, lag),
        Fault::new(death, outage.start, outage.end - outage.start),
    ]);
}

/// Both kinds of database, with both kinds of death.
fn databases() -> impl Iterator<Item = (Scenario, FaultKind)> {
    [false, true].into_iter().flat_map(|is_polled| {
        let scenario = Scenario {
            is_polled,
            ..Scenario::new(StoreKind::Database, MS * 2)
        };
        DEATHS.map(|death| (scenario.clone(), death))
    })
}

/// A holder whose grant is lost, with a rival that waits already, or comes right after the failover.
fn with_rivals(kind: LockKind) -> impl Iterator<Item = Scenario> {
    databases().flat_map(move |(mut scenario, death)| {
        scenario.add_host(Host::default(), [Job::new(kind, SECOND * 3, SECOND * 25)]);
        fail_over(&mut scenario, death, SECOND * 2, SECOND * 4..MS * 4100);

        [(Host::default(), MS * 3500), (one_shot(), MS * 4101)].map(|(host, start)| {
            let mut scenario = scenario.clone();
            scenario.add_host(host, [Job::new(LockKind::Mutex, start, SECOND)]);
            scenario
        })
    })
}

fn assert_all_are_served(scenario: &Scenario) -> History {
    let history = run_checked(scenario);

    let mut attempts = history.attempts.iter();
    let is_served = attempts.all(|job| job.granted().is_some() && job.loss.is_none());
    assert!(is_served, "{}", Timeline(scenario, &history));
    history
}

#[test]
fn holder_keeps_its_lock_and_rival_waits() {
    for kind in [LockKind::Mutex, LockKind::Permits(1), LockKind::Read] {
        for scenario in with_rivals(kind) {
            let attempts = assert_all_are_served(&scenario).attempts;

            assert!(attempts[0].released < attempts[1].granted(), "{scenario:?}");
        }
    }
}

#[test]
fn failover_gives_two_holders_without_recovery() {
    // A waiter behind a silent primary may notice it only after the holder has.
    let has_new_rival = |scenario: &Scenario| scenario.hosts[1].is_one_shot;
    for scenario in with_rivals(LockKind::Mutex).filter(has_new_rival) {
        let history = run(&Scenario {
            control: Some(Control::NoRecovery),
            ..scenario.clone()
        });

        let mut violations = history.violations.iter();
        let has_overlap = violations.any(|violation| violation.guarantee == Guarantee::Exclusion);
        assert!(has_overlap, "{}", Timeline(&scenario, &history));
    }
}

#[test]
fn failover_at_any_step_of_a_hand_off_costs_no_lock() {
    for (database, death) in databases() {
        for kind in [LockKind::Mutex, LockKind::Write, LockKind::Permits(1)] {
            for step in 0..10 {
                let mut scenario = Scenario {
                    seed: step.into(),
                    round_trip: MS * 10,
                    ..database.clone()
                };
                scenario.add_host(Host::default(), [Job::new(kind, SECOND, MS * 60)]);
                for start in [1020, 1040] {
                    scenario.add_host(Host::default(), [Job::new(kind, MS * start, SECOND * 8)]);
                }
                let at = MS * (1080 + 9 * step);
                fail_over(&mut scenario, death, at - MS * 40, at..at + MS * 50);

                assert_all_are_served(&scenario);
            }
        }
    }
}

#[test]
fn holders_keep_their_locks_through_a_second_failover() {
    for (database, death) in databases() {
        for delay in [20, 500, 1100, 2200, 4900, 6000].map(|ms| MS * ms) {
            let mut scenario = database.clone();
            let permit = Job::new(LockKind::Permits(1), SECOND * 3, SECOND * 25);
            scenario.add_host(Host::default(), [permit]);
            scenario.add_host(Host::default(), [permit]);
            scenario.add_host(one_shot(), [mutex(5, 1)]);

            let second = SECOND * 5 + delay;
            fail_over(&mut scenario, death, SECOND * 2, SECOND * 4..SECOND * 5);
            fail_over(&mut scenario, death, MS * 5001, second..second + MS * 100);

            assert_all_are_served(&scenario);
        }
    }
}

#[test]
fn short_lease_is_renewed_during_the_pause() {
    for (mut scenario, death) in databases().filter(|(_, death)| *death == DEATHS[0]) {
        let mut job = mutex(3, 12);
        job.options.ttl = SECOND * 2;
        scenario.add_host(Host::default(), [job]);
        scenario.add_host(one_shot(), [mutex(4, 1)]);
        fail_over(&mut scenario, death, SECOND * 2, MS * 3500..MS * 3600);

        assert_all_are_served(&scenario);
    }
}

#[test]
fn late_holder_is_notified_before_its_next_renewal() {
    for (mut scenario, death) in databases() {
        scenario.add_host(Host::default(), [mutex(3, 25)]);
        scenario.add_host(one_shot(), [mutex(5, 0)]);
        fail_over(&mut scenario, death, SECOND * 2, SECOND * 4..MS * 4100);
        scenario.faults.push(Fault {
            host: Some(0),
            ..Fault::new(FaultKind::Pause, MS * 3900, SECOND * 7)
        });

        let history = run_checked(&scenario);

        let lost_at = history.attempts[0].loss.map(|(at, _)| at);
        let is_prompt = lost_at.is_some_and(|at| at < SECOND * 13);
        assert!(is_prompt, "{}", Timeline(&scenario, &history));
    }
}

#[test]
fn restores_of_many_locks_extend_the_pause() {
    const LOCKS: usize = 600;

    // A read and a write for each lock take longer than the first 5 s.
    let mut scenario = Scenario {
        service_time: MS * 5,
        serves_statements_singly: true,
        ..Scenario::new(StoreKind::Database, MS * 2)
    };
    // This server is too slow for so many renewals or releases.
    let mut hold = Job {
        end: JobEnd::Crash,
        ..mutex(1, 40)
    };
    hold.options.ttl = SECOND * 120;
    hold.options.renews = false;
    scenario.add_host(Host::default(), (0..LOCKS).map(|lock| Job { lock, ..hold }));
    scenario.jobs[1].work = SECOND * 25;
    scenario.jobs[1].end = JobEnd::Release;

    // Its lock has the last name in the order of the restores.
    let rival = Job {
        lock: 1,
        ..mutex(8, 0)
    };
    scenario.add_host(one_shot(), [rival]);
    let outage = SECOND * 7..MS * 7100;
    fail_over(&mut scenario, FaultKind::PrimaryKilled, MS * 500, outage);

    let history = run_overloaded(&scenario);

    let attempts = &history.attempts;
    assert_eq!(history.violations.first().map(|it| &it.details), None);
    assert!(attempts.iter().all(|attempt| attempt.loss.is_none()));
    assert!(attempts[1].released < attempts[LOCKS].granted());
}

#[test]
fn later_pause_is_unavailable_and_never_busy() {
    let mut scenario = Scenario::new(StoreKind::Database, MS * 2);
    let timed = Job {
        timeout: Some(MS * 700),
        ..mutex(6, 0)
    };
    let attempt = non_blocking(LockKind::Mutex, SECOND * 6);
    scenario.add_host(Host::default(), [mutex(0, 12), timed]);
    scenario.add_host(
        Host::default(),
        [non_blocking(LockKind::Mutex, SECOND), attempt],
    );
    let outage = SECOND * 4..MS * 4010;
    fail_over(&mut scenario, FaultKind::PrimaryKilled, SECOND * 3, outage);
    scenario.jobs[1].lock = 1;

    let attempts = run_checked(&scenario).attempts;

    for attempt in [&attempts[1], &attempts[3]] {
        let outcome = &attempt.outcome;
        let is_unavailable = matches!(outcome, Some((_, AcquireOutcome::Failed(_))));
        assert!(is_unavailable, "{outcome:?}");
    }
}

/// Generated workloads with one or two failovers, each of which loses the claim of a job.
fn generated(seeds: Range<u64>) -> impl Iterator<Item = Scenario> {
    let scenarios = seeds.map(|seed| generate(seed, Size::Small));
    let on_databases = scenarios.filter(|scenario| scenario.store == StoreKind::Database);

    on_databases.map(|mut scenario| {
        let seed = scenario.seed as usize;
        scenario.is_polled = seed.is_multiple_of(3);

        let mut free_from = Duration::ZERO;
        for number in 0..=seed % 2 {
            let job = scenario.jobs[(seed / 2 + number) % scenario.jobs.len()];
            let lag_start = job.start.max(free_from);
            let at = lag_start + scenario.round_trip * (seed % 11) as u32 + job.work / 4;
            free_from = at + MS * [10, 700, 3200][seed / 3 % 3];
            fail_over(
                &mut scenario,
                DEATHS[seed / 4 % 2],
                lag_start,
                at..free_from,
            );
            free_from += MS;
        }
        scenario
    })
}

fn assert_safe(seeds: Range<u64>) {
    for scenario in generated(seeds) {
        let history = run_overloaded(&scenario);

        let timeline = Timeline(&scenario, &history);
        assert!(
            history.violations.is_empty(),
            "seed {}: {timeline}",
            scenario.seed
        );
    }
}

#[test]
fn generated_workloads_stay_exclusive() {
    assert_safe(0..200);
}

#[test]
#[ignore = "run by `cargo xtask test --long`"]
fn more_generated_workloads_stay_exclusive() {
    assert_safe(200..6000);
}

#[test]
fn generated_workloads_overlap_without_recovery() {
    let has_overlap = |scenario| {
        let control = Some(Control::NoRecovery);
        let violations = run_overloaded(&Scenario {
            control,
            ..scenario
        })
        .violations;
        (violations.iter()).any(|violation| violation.guarantee == Guarantee::Exclusion)
    };

    assert!(generated(0..2000).any(has_overlap));
}
