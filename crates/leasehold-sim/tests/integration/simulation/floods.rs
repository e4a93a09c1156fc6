//! A flood of acquires on a store of finite capacity costs no lock and no throughput.

use crate::support::{MS, SECOND};
use leasehold_sim::{
    AcquireOutcome, AimedFault, Attempt, Control, Effect, Fault, FaultKind, History, Host, Job,
    LockKind, RequestKind, Scenario, StoreKind, run_overloaded,
};
use std::assert_matches;
use std::time::Duration;

const HELD_LOCKS: usize = 5;

const FLOOD_START: Duration = Duration::from_secs(5);

const FLOOD_SIZE: u32 = 600;

/// So many acquires at once overload no server.
const CALM_SIZE: u32 = 32;

/// The share of the calm throughput that a flood must reach.
const MIN_SHARE: f64 = 0.7;

/// Tasks that each acquire and release a free lock of their own.
#[derive(Clone, Copy, Debug)]
struct Flood {
    tasks: u32,
    /// The time between the starts of two tasks.
    interval: Duration,
    timeout: Duration,
    /// How many other clients share the tasks. With none, they run in the holder's client.
    other_clients: usize,
}

const BURST: Flood = Flood {
    tasks: FLOOD_SIZE,
    interval: Duration::ZERO,
    timeout: Duration::from_mins(5),
    other_clients: 0,
};

/// One client holds a few locks with the default options throughout the flood.
fn flood_scenario(store: StoreKind, flood: Flood) -> Scenario {
    let mut scenario = Scenario {
        service_time: service_time(store),
        serves_statements_singly: true,
        ..Scenario::new(store, MS)
    };
    let hold = Job::new(LockKind::Mutex, SECOND, SECOND * 60);
    scenario.add_host(
        Host::default(),
        (0..HELD_LOCKS).map(|lock| Job { lock, ..hold }),
    );
    for _ in 0..flood.other_clients {
        scenario.add_host(Host::default(), []);
    }

    for task in 0..flood.tasks {
        let index = task as usize;
        scenario.jobs.push(Job {
            host: index
                .checked_rem(flood.other_clients)
                .map_or(0, |other| other + 1),
            lock: HELD_LOCKS + index,
            timeout: Some(flood.timeout),
            ..Job::new(
                LockKind::Mutex,
                FLOOD_START + flood.interval * task,
                Duration::ZERO,
            )
        });
    }
    scenario
}

/// Gives each store a backlog of several request timeouts if it gets the whole flood at once.
fn service_time(store: StoreKind) -> Duration {
    match store {
        StoreKind::Cluster => MS * 40,
        StoreKind::Bucket | StoreKind::Kubernetes => MS * 24,
        _ => MS * 14,
    }
}

fn flood_attempts(history: &History) -> &[Attempt] {
    &history.attempts[HELD_LOCKS..]
}

fn count_grants(attempts: &[Attempt]) -> usize {
    attempts.iter().filter_map(Attempt::granted).count()
}

/// Grants per second, until the last task has finished.
fn throughput(history: &History) -> f64 {
    let attempts = flood_attempts(history);
    let end = attempts
        .iter()
        .map(|attempt| attempt.finished.unwrap_or(history.end))
        .max();
    count_grants(attempts) as f64 / (end.unwrap() - FLOOD_START).as_secs_f64()
}

fn judge(history: &History, calm_rate: f64) -> Result<(), String> {
    let holds = &history.attempts[..HELD_LOCKS];
    assert_eq!(count_grants(holds), HELD_LOCKS);

    let lost = holds.iter().filter(|hold| hold.loss.is_some()).count();
    let share = throughput(history) / calm_rate;
    let summary = format!("{lost} locks lost, and {share:.2} of {calm_rate:.0} grants per second");
    println!("{summary}");
    if lost > 0 || share < MIN_SHARE {
        return Err(summary);
    }
    Ok(())
}

fn assert_survives_floods(store: StoreKind) {
    let shards = if store == StoreKind::Cluster { 3 } else { 1 };
    let calm = Flood {
        tasks: CALM_SIZE * shards,
        ..BURST
    };
    let calm_rate = throughput(&run_overloaded(&flood_scenario(store, calm)));
    let steady = Flood {
        interval: SECOND.div_f64(calm_rate * 2.5),
        timeout: SECOND * 3,
        ..BURST
    };
    let others = Flood {
        tasks: FLOOD_SIZE * shards,
        other_clients: 4,
        ..steady
    };

    for flood in [BURST, steady, others] {
        let history = run_overloaded(&flood_scenario(store, flood));

        assert_eq!(judge(&history, calm_rate), Ok(()), "{flood:?}");
        assert_eq!(history.violations, [], "{flood:?}");
    }

    // A control wraps one engine, and so cannot have a fallback.
    if store != StoreKind::RedisFallback {
        let control = Scenario {
            control: Some(Control::NoWindow),
            ..flood_scenario(store, others)
        };
        assert!(judge(&run_overloaded(&control), calm_rate).is_err());
    }
}

macro_rules! flood_tests {
    ($($name:ident: $store:ident,)*) => {
        $(#[test]
        fn $name() {
            assert_survives_floods(StoreKind::$store);
        })*
    };
}

flood_tests! {
    redis_survives_floods: Redis,
    sentinel_survives_floods: Sentinel,
    cluster_survives_floods: Cluster,
    redlock_survives_floods: Redlock,
    database_survives_floods: Database,
    fallback_survives_floods: RedisFallback,
    etcd_survives_floods: Etcd,
    bucket_survives_floods: Bucket,
    kubernetes_survives_floods: Kubernetes,
}

#[test]
fn non_blocking_acquires_get_true_answers() {
    let flood = Flood {
        timeout: Duration::ZERO,
        ..BURST
    };
    let mut scenario = flood_scenario(StoreKind::Redis, flood);
    let last = *scenario.jobs.last().unwrap();
    scenario.jobs.push(Job {
        lock: 0,
        start: last.start + MS,
        ..last
    });

    let history = run_overloaded(&scenario);

    let (for_held_lock, others) = flood_attempts(&history).split_last().unwrap();
    assert_eq!(count_grants(others), others.len());
    assert_matches!(for_held_lock.outcome, Some((_, AcquireOutcome::Busy)));
}

#[test]
fn non_blocking_acquires_fail_soon_in_an_outage() {
    let flood = Flood {
        timeout: Duration::ZERO,
        ..BURST
    };
    let mut scenario = flood_scenario(StoreKind::Etcd, flood);
    scenario
        .faults
        .push(Fault::new(FaultKind::Partition, FLOOD_START, SECOND * 15));

    let history = run_overloaded(&scenario);

    for attempt in flood_attempts(&history) {
        let (at, outcome) = attempt.outcome.as_ref().unwrap();
        assert_matches!(outcome, AcquireOutcome::Failed(_));
        assert!(*at < FLOOD_START + SECOND * 5, "{at:?}");
    }
}

#[test]
fn repeated_claims_leave_room_for_renewals_and_heartbeats() {
    let mut scenario = flood_scenario(StoreKind::Redis, BURST);
    // The first of these waiters would lose its position to the second without its heartbeats.
    let waiter = |at| Job {
        timeout: Some(SECOND * 100),
        ..Job::new(LockKind::Mutex, at, MS)
    };
    let mut first = waiter(SECOND * 2);
    // With other options, it shares no claim with the holder in its client.
    first.options.ttl += SECOND;
    scenario.jobs.push(first);
    scenario.add_host(Host::default(), [waiter(SECOND * 3)]);
    scenario
        .faults
        .push(Fault::new(FaultKind::Restart, FLOOD_START, SECOND));

    let history = run_overloaded(&scenario);

    let attempts = &history.attempts;
    assert_eq!(count_grants(attempts), attempts.len());
    assert!(attempts.iter().all(|attempt| attempt.loss.is_none()));
    let [first, second] = attempts.last_chunk().unwrap();
    assert!(first.granted() < second.granted());
}

#[test]
fn short_pause_fails_no_acquire_of_a_burst() {
    let flood = Flood {
        timeout: SECOND * 4,
        ..BURST
    };
    let mut scenario = Scenario {
        service_time: Duration::ZERO,
        ..flood_scenario(StoreKind::Redis, flood)
    };
    scenario
        .faults
        .push(Fault::new(FaultKind::Partition, FLOOD_START, MS * 1500));

    let history = run_overloaded(&scenario);

    assert_eq!(count_grants(flood_attempts(&history)), FLOOD_SIZE as usize);
}

/// Runs a burst on a fast store, of which one server stops responding as the burst begins. Returns
/// how many locks were granted within a second, which is before any request has timed out.
fn prompt_grants_beside_dead_server(store: StoreKind) -> u32 {
    let flood = Flood {
        timeout: SECOND * 3,
        ..BURST
    };
    let mut scenario = Scenario {
        service_time: Duration::ZERO,
        ..flood_scenario(store, flood)
    };
    scenario
        .faults
        .push(Fault::new(FaultKind::Unreachable, FLOOD_START, SECOND * 10));

    let history = run_overloaded(&scenario);

    let grants = flood_attempts(&history).iter().filter_map(Attempt::granted);
    grants.filter(|at| *at < FLOOD_START + SECOND).count() as u32
}

#[test]
fn dead_shard_takes_no_slot_of_the_others() {
    let grants = prompt_grants_beside_dead_server(StoreKind::Cluster);

    let about_two_thirds = FLOOD_SIZE * 6 / 10..FLOOD_SIZE * 7 / 10;
    assert!(about_two_thirds.contains(&grants), "{grants}");
}

#[test]
fn dead_redlock_server_takes_no_slot() {
    assert_eq!(
        prompt_grants_beside_dead_server(StoreKind::Redlock),
        FLOOD_SIZE
    );
}

#[test]
fn urgent_acquires_pass_a_batch() {
    for store in [StoreKind::Redis, StoreKind::Database] {
        for batch_timeout in [None, Some(BURST.timeout)] {
            let mut scenario = flood_scenario(store, BURST);
            let batch_end = scenario.jobs.len();
            for job in &mut scenario.jobs {
                job.timeout = batch_timeout;
            }
            for (seconds, timeout) in (3..12).zip([0, 2, 5].into_iter().cycle()) {
                scenario.jobs.push(Job {
                    lock: scenario.jobs.len(),
                    timeout: Some(SECOND * timeout),
                    ..Job::new(LockKind::Mutex, FLOOD_START + SECOND * seconds, MS)
                });
            }

            let attempts = run_overloaded(&scenario).attempts;

            assert_eq!(count_grants(&attempts), attempts.len(), "{store:?}");
            for urgent in &attempts[batch_end..] {
                let wait = urgent.granted().unwrap() - urgent.job.start;
                assert!(wait < SECOND * 2, "{store:?}: {wait:?}");
            }
        }
    }
}

#[test]
fn urgent_acquires_do_not_starve_one_without_a_timeout() {
    let overload = Flood {
        tasks: FLOOD_SIZE * 2,
        interval: MS * 12,
        timeout: SECOND * 3,
        ..BURST
    };
    let mut scenario = flood_scenario(StoreKind::Redis, overload);
    let start = FLOOD_START + SECOND * 4;
    scenario.jobs.push(Job {
        lock: scenario.jobs.len(),
        ..Job::new(LockKind::Mutex, start, MS)
    });

    let history = run_overloaded(&scenario);

    let wait = history.attempts.last().unwrap().granted().unwrap() - start;
    assert!(wait < overload.timeout + SECOND, "{wait:?}");
}

#[test]
fn late_renewal_halves_the_first_wave_of_a_burst() {
    let round_trip = MS * 100;
    let burst_start = SECOND * 13;
    let first_wave = |renewal_delay| {
        let mut scenario = Scenario::new(StoreKind::Redis, round_trip);
        let hold = Job::new(LockKind::Mutex, Duration::ZERO, SECOND * 15);
        let burst = (1..100).map(|lock| Job {
            lock,
            ..Job::new(LockKind::Mutex, burst_start, MS)
        });
        scenario.add_host(Host::default(), burst.chain([hold]));
        scenario.aimed_faults.push(AimedFault {
            target: RequestKind::Renewal,
            nth: 1,
            delay: Duration::ZERO,
            effect: Effect::Fault(FaultKind::Partition, renewal_delay),
        });

        let history = run_overloaded(&scenario);
        let grants = history.attempts.iter().filter_map(Attempt::granted);
        let first_round_trip = burst_start..burst_start + round_trip * 3 / 2;
        grants.filter(|at| first_round_trip.contains(at)).count()
    };

    assert_eq!([first_wave(MS), first_wave(SECOND)], [64, 32]);
}
