//! A hot lock in a database without notifications, whose waiters take their permits.

use crate::support::{CAMPAIGN, MS, SECOND, run_checked};
use leasehold_sim::{
    Fault, FaultKind, History, Host, Intervention, Job, LockKind, OperatorAction, Scenario,
    StoreKind, Timeline, run, run_overloaded, run_traced,
};
use std::ops::Range;
use std::time::Duration;

const ROUND_TRIP: Duration = Duration::from_millis(20);
const SHORT_WORK: Duration = Duration::from_millis(10);

const START: Duration = SECOND;

/// By this time, the clients have found the lock contended, and take turns at it.
const STEADY: Duration = Duration::from_millis(2500);

const PERMITS: u32 = 4;

/// Each client takes the lock until after `end`, and asks again as soon as it has released it.
fn turns(kind: LockKind, clients: u32, work: Duration, end: Duration) -> Scenario {
    let mut scenario = Scenario {
        is_polled: true,
        permits: PERMITS,
        ..Scenario::new(StoreKind::Database, ROUND_TRIP)
    };
    let holders = if kind == LockKind::Mutex { 1 } else { PERMITS };
    let shortest_round = (work + ROUND_TRIP * 3 / 2) * clients / holders;
    let rounds = (end - START).div_duration_f64(shortest_round).ceil() as u32;

    for client in 0..clients {
        let round = |number| Job {
            follows_previous: number > 0,
            ..Job::new(kind, START + MS * 3 * client, work)
        };
        scenario.add_host(Host::default(), (0..rounds).map(round));
    }
    scenario
}

fn hot_mutex(clients: u32, end: Duration) -> Scenario {
    turns(LockKind::Mutex, clients, SHORT_WORK, end)
}

fn hot_semaphore(end: Duration) -> Scenario {
    turns(LockKind::Permits(1), 10, MS * 100, end)
}

fn grant_times(history: &History) -> Vec<Duration> {
    let attempts = history.attempts.iter();
    let mut times: Vec<Duration> = attempts.filter_map(|attempt| attempt.granted()).collect();
    times.sort();
    times
}

/// The mean time for which a permit is idle between two holders.
fn idle_round_trips(scenario: &Scenario, permits: u32, end: Duration) -> f64 {
    let work = scenario.jobs[0].work;
    let grants = grant_times(&run_checked(scenario));
    let steady = grants.iter().filter(|at| (STEADY..end).contains(at));

    let cycle = (end - STEADY) * permits / steady.count() as u32;
    (cycle - work).div_duration_f64(ROUND_TRIP)
}

#[test]
fn mutex_is_idle_for_under_two_round_trips() {
    for clients in [2, 8] {
        let end = SECOND * 6;
        let idle = idle_round_trips(&hot_mutex(clients, end), 1, end);

        assert!(idle < 1.8, "{clients}: {idle}");
    }
}

#[test]
fn permit_is_idle_for_about_two_round_trips() {
    let end = SECOND * 6;
    let idle = idle_round_trips(&hot_semaphore(end), PERMITS, end);

    assert!(idle < 2.4, "{idle}");
}

#[test]
fn waiters_take_a_mutex_in_arrival_order() {
    let mut attempts = run_checked(&hot_mutex(8, SECOND * 5)).attempts;
    attempts.retain(|attempt| attempt.started > Some(STEADY) && attempt.granted().is_some());
    attempts.sort_by_key(|attempt| attempt.started);

    assert!(attempts.len() > 30, "{}", attempts.len());
    assert!(attempts.is_sorted_by_key(|attempt| attempt.granted()));
}

/// Swaps could serve only 25 waiters at this distance.
#[test]
fn distant_crowd_keeps_its_place_in_the_queue() {
    let attempts = run_checked(&hot_mutex(32, SECOND * 7)).attempts;

    let waits = attempts
        .iter()
        .map(|attempt| attempt.granted().unwrap() - attempt.started.unwrap());
    let longest = waits.max().unwrap();
    assert!(longest < SECOND * 2, "{longest:?}");
}

#[test]
fn dead_waiter_is_skipped_within_three_heartbeats() {
    for step in 0..4 {
        let mut scenario = hot_mutex(4, SECOND * 4);
        let history = run_checked(&scenario);
        let mut attempts = history.attempts.iter();
        let victim = attempts
            .find(|attempt| attempt.started > Some(STEADY))
            .unwrap();

        // The victim has queued by then, and its turn is still to come.
        let crash = victim.started.unwrap() + ROUND_TRIP + MS * 10 * step;
        scenario.faults.push(Fault {
            host: Some(victim.job.host),
            is_certain: true,
            ..Fault::new(FaultKind::Crash, crash, SECOND * 40)
        });
        let grants = grant_times(&run_checked(&scenario));

        let longest_gap = grants.windows(2).map(|pair| pair[1] - pair[0]).max();
        let expected = Some(SECOND * 3)..Some(SECOND * 5);
        assert!(expected.contains(&longest_gap), "{step}: {longest_gap:?}");
    }
}

#[test]
fn long_holder_keeps_its_permit_among_takes() {
    let mut scenario = hot_semaphore(SECOND * 5);
    let mut job = Job::new(LockKind::Permits(1), START / 2, SECOND * 5);
    job.options.ttl = SECOND * 3;
    scenario.add_host(Host::default(), [job]);

    let history = run_checked(&scenario);

    let holder = history.attempts.last().unwrap();
    assert!(holder.released.is_some() && holder.loss.is_none());
}

/// Each of these needs a swap, and so a round trip without an edit.
#[test]
fn takes_do_not_keep_other_kinds_of_claim_out() {
    let end = SECOND * 4;

    for (mut scenario, kind) in [
        (hot_mutex(4, end), LockKind::Read),
        (hot_semaphore(end), LockKind::Permits(3)),
        (hot_semaphore(end), LockKind::Mutex),
    ] {
        scenario.add_host(Host::default(), [Job::new(kind, STEADY, MS)]);

        let history = run_checked(&scenario);

        let granted = history.attempts.last().unwrap().granted().unwrap();
        assert!(granted < STEADY + SECOND * 3 / 2, "{kind:?}: {granted:?}");
    }
}

#[test]
fn operator_resizes_a_semaphore_among_takes() {
    let mut scenario = hot_semaphore(SECOND * 4);
    scenario.interventions.push(Intervention {
        host: scenario.hosts.len(),
        at: STEADY,
        lock: 0,
        action: OperatorAction::Resize(2),
    });
    scenario.add_host(Host::default(), []);

    let grants = grant_times(&run_checked(&scenario));

    let second = STEADY + SECOND / 2..STEADY + SECOND * 3 / 2;
    let rate = grants.iter().filter(|at| second.contains(at)).count();
    assert!((5..=20).contains(&rate), "{rate}");
}

#[test]
fn waiter_behind_a_long_hold_only_reads() {
    let mut scenario = Scenario {
        is_polled: true,
        ..Scenario::new(StoreKind::Database, ROUND_TRIP)
    };
    let holder = Job::new(LockKind::Mutex, START, SECOND * 10);
    scenario.add_host(Host::default(), [holder]);
    let waiter = Job::new(LockKind::Mutex, START + SECOND, MS);
    scenario.add_host(Host::default(), [waiter]);

    let has_takes = |scenario: &Scenario| {
        let events = run_traced(scenario).events;
        events.iter().any(|event| event.text.contains("Take"))
    };

    assert!(has_takes(&hot_mutex(3, STEADY)));
    assert!(!has_takes(&scenario));
}

#[test]
fn fault_during_a_take_violates_no_guarantee() {
    use FaultKind::{Crash, DelayReplies, DelayRequests, Duplicate, LoseReplies, Partition, Pause};
    let mut scenario = hot_mutex(3, SECOND * 2);
    for job in &mut scenario.jobs {
        job.options.ttl = SECOND * 7;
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
        // The steps cover one turn of each client.
        for step in 0..6 {
            let mut scenario = scenario.clone();
            scenario.faults.push(Fault {
                host: Some(1),
                is_certain: true,
                ..Fault::new(kind, MS * (1700 + 23 * step), SECOND * 8)
            });

            run_checked(&scenario);
        }
    }
}

/// The standby lacks the last takes and releases, and the holder's work outlasts the failover.
#[test]
fn failover_among_takes_keeps_the_lock_exclusive() {
    for step in 0..6 {
        let mut scenario = turns(LockKind::Mutex, 3, MS * 150, SECOND * 3);
        let death = SECOND * 2 + MS * 31 * step;
        scenario.faults.extend([
            Fault::new(FaultKind::ReplicationLag, death - MS * 200, MS * 201),
            Fault::new(FaultKind::PrimaryKilled, death, MS * 10),
        ]);

        let history = run_overloaded(&scenario);

        assert_eq!(history.violations, [], "{step}");
        let in_pause = death + MS * 100..death + SECOND * 4;
        let grants = grant_times(&history);
        assert!(!grants.iter().any(|at| in_pause.contains(at)), "{step}");
        assert!(grants.last() > Some(&in_pause.end), "{step}");
    }
}

fn assert_polled_seeds_pass(seeds: Range<u64>) {
    let scenarios = seeds.map(|seed| CAMPAIGN.scenario(seed));

    for mut scenario in scenarios.filter(|scenario| scenario.store == StoreKind::Database) {
        scenario.is_polled = true;

        let history = run(&scenario);

        let (seed, timeline) = (scenario.seed, Timeline(&scenario, &history));
        assert!(history.violations.is_empty(), "seed {seed}: {timeline}");
    }
}

#[test]
fn random_scenarios_violate_no_guarantee() {
    assert_polled_seeds_pass(0..100);
}

#[test]
#[ignore = "run by `cargo xtask test --long`"]
fn more_random_scenarios_violate_no_guarantee() {
    assert_polled_seeds_pass(100..3000);
}
