//! A mutex that changes hands quickly, so that the next waiter extends its queue entry.

use crate::support::{MS, SECOND, run_checked};
use leasehold_sim::{
    Control, Fault, FaultKind, Host, Job, LockKind, LockOptions, Scenario, StoreKind, run,
    run_overloaded,
};
use std::time::Duration;

const ROUND_TRIP: Duration = Duration::from_millis(10);
const SHORT_WORK: Duration = Duration::from_millis(5);

/// All clients have queued by this time, shortly after which the first one releases the lock.
const OPENING: Duration = Duration::from_secs(3);

/// Client 1 is the first to release a grant from the queue. That grants to 2, and notifies 3.
const FIRST_TO_EXTEND: usize = 3;

/// A client that is granted the lock while it is hot.
const VICTIM: usize = 4;

/// One store of each engine whose waiters extend their entries.
const EXTENDING_STORES: [StoreKind; 3] = [StoreKind::Redis, StoreKind::Database, StoreKind::Etcd];

/// Each client takes the lock once, in the order of their indexes.
fn sale(store: StoreKind, clients: u32, work: Duration) -> Scenario {
    let mut scenario = Scenario::new(store, ROUND_TRIP);
    let opener = Job::new(LockKind::Mutex, SECOND / 2, OPENING - SECOND / 2);
    scenario.add_host(Host::default(), [opener]);

    for index in 1..clients {
        let start = SECOND + MS * 50 * index;
        scenario.add_host(Host::default(), [Job::new(LockKind::Mutex, start, work)]);
    }
    scenario
}

fn polled_sale(clients: u32, work: Duration) -> Scenario {
    Scenario {
        is_polled: true,
        ..sale(StoreKind::Database, clients, work)
    }
}

fn with_fault(mut scenario: Scenario, host: usize, kind: FaultKind, from: Duration) -> Scenario {
    scenario.faults.push(Fault {
        host: Some(host),
        is_certain: true,
        ..Fault::new(kind, from, SECOND * 40)
    });
    scenario
}

/// The victim is granted the lock long before its extension reaches the server.
pub fn delayed_extension() -> Scenario {
    let scenario = sale(StoreKind::Redis, 8, SHORT_WORK);
    with_fault(scenario, VICTIM, FaultKind::DelayRequests, OPENING)
}

/// The mean time between two holders once the lock is hot, in round trips. Also checks the order.
fn idle_round_trips(scenario: &Scenario) -> f64 {
    let attempts = run_checked(scenario).attempts;
    assert!(attempts.is_sorted_by_key(|attempt| attempt.granted()));

    let gaps: Vec<Duration> = attempts[FIRST_TO_EXTEND - 1..]
        .windows(2)
        .map(|pair| pair[1].granted().unwrap() - pair[0].released.unwrap())
        .collect();
    gaps.iter().sum::<Duration>().div_duration_f64(ROUND_TRIP) / gaps.len() as f64
}

/// How long after the crash of a waiter the client behind it gets the lock.
fn recovery_time(scenario: &Scenario, waiter: usize, crash: Duration) -> Duration {
    let scenario = with_fault(scenario.clone(), waiter, FaultKind::Crash, crash);
    let granted = run_checked(&scenario).attempts[waiter + 1]
        .granted()
        .unwrap();
    granted.saturating_sub(crash)
}

/// How long after its expiry a lease may be replaced.
fn detection_time(store: StoreKind) -> Duration {
    match store {
        // All waiters try to rewrite the record at once.
        StoreKind::Database => ROUND_TRIP * 12,
        // Without a clock, a waiter also counts from the heartbeat in which it first sees the lease.
        StoreKind::Etcd => ROUND_TRIP * 12 + MS * 2200,
        _ => ROUND_TRIP * 5,
    }
}

fn grant_time(scenario: &Scenario, client: usize) -> Duration {
    run_checked(scenario).attempts[client].granted().unwrap()
}

#[test]
fn hand_off_takes_one_round_trip() {
    for store in [StoreKind::Redis, StoreKind::Sentinel, StoreKind::Cluster] {
        for clients in [8, 32] {
            // Without work, about half of the extensions arrive after their grants.
            for work in [SHORT_WORK, Duration::ZERO] {
                let idle = idle_round_trips(&sale(store, clients, work));

                assert!(idle < 1.2, "{store:?}, {clients}, {work:?}: {idle}");
            }
        }
    }
}

#[test]
fn hand_off_on_postgres_takes_one_round_trip() {
    for clients in [8, 32] {
        let idle = idle_round_trips(&sale(StoreKind::Database, clients, SHORT_WORK));

        assert!(idle < 1.2, "{clients}: {idle}");
    }
}

/// Each client takes the lock 40 times, and asks again as soon as it has released it.
fn turns(store: StoreKind, clients: u32) -> Scenario {
    let mut scenario = Scenario::new(store, ROUND_TRIP);
    for client in 0..clients {
        let round = |number| Job {
            follows_previous: number > 0,
            ..Job::new(LockKind::Mutex, SECOND + MS * client, SHORT_WORK)
        };
        scenario.add_host(Host::default(), (0..40).map(round));
    }
    scenario
}

/// The median time between two holders, in round trips.
fn median_idle_round_trips(scenario: &Scenario) -> f64 {
    let mut attempts = run_checked(scenario).attempts;
    attempts.sort_by_key(|attempt| attempt.granted());

    let mut gaps: Vec<Duration> = attempts
        .windows(2)
        .map(|pair| pair[1].granted().unwrap() - pair[0].released.unwrap())
        .collect();
    gaps.sort();
    gaps[gaps.len() / 2].div_duration_f64(ROUND_TRIP)
}

#[test]
fn clients_in_a_loop_hand_off_in_one_round_trip() {
    for store in [StoreKind::Redis, StoreKind::Cluster, StoreKind::Database] {
        for clients in [2, 3, 8] {
            let idle = median_idle_round_trips(&turns(store, clients));

            assert!(idle < 1.2, "{store:?}, {clients}: {idle}");
        }
    }
}

/// A client passes the lock among its tasks, and must then let the other client have it.
#[test]
fn clients_with_many_tasks_need_few_writes() {
    let mut scenario = Scenario::new(StoreKind::Database, ROUND_TRIP);
    for client in 0..2 {
        // Eight tasks take the lock 20 times each.
        let round = |number| Job {
            follows_previous: number % 20 > 0,
            ..Job::new(LockKind::Mutex, SECOND + MS * client, SHORT_WORK)
        };
        scenario.add_host(Host::default(), (0..160).map(round));
    }

    let history = run(&scenario);

    assert_eq!(history.violations, []);
    let grants = history
        .attempts
        .iter()
        .filter_map(|attempt| attempt.granted());
    assert_eq!(grants.count(), 320);
    assert!(history.writes.total < 300, "{}", history.writes.total);
}

#[test]
fn other_grants_of_two_clients_are_still_renewed() {
    let with_options = |store, change: fn(&mut Job)| {
        let mut scenario = turns(store, 2);
        scenario.jobs.iter_mut().for_each(change);
        scenario
    };
    let slow: fn(&mut Job) = |job| job.work = MS * 300;
    let fixed: fn(&mut Job) = |job| job.options.renews = false;
    let durable: fn(&mut Job) = |job| job.options.is_durable = true;

    for scenario in [
        with_options(StoreKind::Redis, slow),
        with_options(StoreKind::Database, slow),
        with_options(StoreKind::Redis, fixed),
        with_options(StoreKind::Database, fixed),
        with_options(StoreKind::Sentinel, durable),
        turns(StoreKind::RedisFallback, 2),
        turns(StoreKind::Fallback, 2),
    ] {
        let idle = median_idle_round_trips(&scenario);

        assert!(idle > 1.8, "{:?}: {idle}", scenario.jobs[0]);
    }
}

/// Client 1 releases a hot lock that no client waits for. It queues again after `pause`, behind a
/// new holder, and dies there. Returns how long the waiter behind it then needs.
fn recovery_after_a_pause(store: StoreKind, pause: Duration) -> Duration {
    let mut scenario = sale(store, 2, SHORT_WORK);
    let released = run_checked(&scenario).attempts[1].finished.unwrap();
    let queued = released + pause;

    let holder = Job::new(LockKind::Mutex, released, pause + MS * 200);
    let waiter = Job::new(LockKind::Mutex, queued + MS * 50, SHORT_WORK);
    scenario.add_host(Host::default(), [holder]);
    scenario.jobs.push(Job {
        host: 1,
        ..Job::new(LockKind::Mutex, queued, SHORT_WORK)
    });
    scenario.add_host(Host::default(), [waiter]);

    let scenario = with_fault(scenario, 1, FaultKind::Crash, queued + MS * 100);
    grant_time(&scenario, 4) - queued
}

#[test]
fn only_a_prompt_next_claim_is_next_in_line() {
    for store in [StoreKind::Redis, StoreKind::Database] {
        let [prompt, late] = [MS * 150, MS * 400].map(|pause| recovery_after_a_pause(store, pause));

        assert!(prompt > SECOND * 29, "{store:?}: {prompt:?}");
        assert!(
            prompt < SECOND * 30 + detection_time(store),
            "{store:?}: {prompt:?}"
        );
        assert!(
            late < SECOND * 6 + detection_time(store),
            "{store:?}: {late:?}"
        );
    }
}

#[test]
fn fault_between_two_clients_violates_no_guarantee() {
    use FaultKind::{Crash, DelayReplies, DelayRequests, Duplicate, LoseReplies, Partition, Pause};

    for store in [StoreKind::Redis, StoreKind::Database] {
        let mut scenario = turns(store, 2);
        scenario.jobs.drain(46..);
        scenario.jobs.drain(6..40);
        let granted = grant_time(&scenario, 2);

        for kind in [
            Crash,
            DelayReplies,
            DelayRequests,
            Duplicate,
            LoseReplies,
            Partition,
            Pause,
        ] {
            for step in 0..6 {
                run_checked(&with_fault(
                    scenario.clone(),
                    0,
                    kind,
                    granted + ROUND_TRIP / 2 * step,
                ));
            }
        }
    }
}

#[test]
fn hand_off_in_a_record_takes_two_round_trips() {
    for store in [StoreKind::Database, StoreKind::Etcd] {
        for clients in [8, 32] {
            let idle = idle_round_trips(&sale(store, clients, SHORT_WORK));

            assert!(idle < 2.3, "{store:?}, {clients}: {idle}");
        }
    }
}

/// Each client comes only once, so none has met the lock before.
#[test]
fn polled_hand_off_takes_at_most_three_round_trips() {
    for clients in [8, 32] {
        let idle = idle_round_trips(&polled_sale(clients, SHORT_WORK));

        assert!(idle < 3.2, "{clients}: {idle}");
    }
}

/// A fixed lease is always renewed first, which takes a read and a swap.
#[test]
fn release_after_a_renewal_needs_no_read() {
    let mut scenario = sale(StoreKind::Database, 8, SHORT_WORK);
    for job in &mut scenario.jobs {
        job.options.renews = false;
    }

    let idle = idle_round_trips(&scenario);

    assert!((2.7..3.4).contains(&idle), "{idle}");
}

#[test]
fn other_grants_are_still_renewed() {
    let with_options = |change: fn(&mut LockOptions)| {
        let mut scenario = sale(StoreKind::Sentinel, 8, SHORT_WORK);
        for job in &mut scenario.jobs {
            change(&mut job.options);
        }
        scenario
    };

    for (name, scenario) in [
        ("slow", sale(StoreKind::Redis, 8, MS * 300)),
        ("fallback", sale(StoreKind::RedisFallback, 8, SHORT_WORK)),
        ("fixed", with_options(|options| options.renews = false)),
        ("durable", with_options(|options| options.is_durable = true)),
    ] {
        let idle = idle_round_trips(&scenario);

        assert!(idle > 1.8, "{name}: {idle}");
    }
}

#[test]
fn dead_waiter_blocks_for_a_ttl_only_once_it_is_next() {
    for store in EXTENDING_STORES {
        crash_waiter_at_each_step(store);
    }
}

fn crash_waiter_at_each_step(store: StoreKind) {
    let scenario = sale(store, 8, SHORT_WORK);
    let notified = grant_time(&scenario, VICTIM - 1);
    let mut longest_while_waiting = Duration::ZERO;

    // From before the message, through the extension and the grant, to after the release.
    for step in 0..30 {
        let crash = notified - ROUND_TRIP * 2 + MS * 2 * step;
        let is_next = crash + ROUND_TRIP / 2 > notified;
        let limit = if is_next { SECOND * 30 } else { SECOND * 6 };

        let recovery = recovery_time(&scenario, VICTIM, crash);

        assert!(
            recovery < limit + detection_time(store),
            "{store:?}, {step}: {recovery:?}"
        );
        if crash < notified + ROUND_TRIP {
            longest_while_waiting = longest_while_waiting.max(recovery);
        }
    }
    assert!(
        longest_while_waiting > SECOND * 29,
        "no crash followed an extension"
    );
}

#[test]
fn dead_next_waiter_of_slow_lock_blocks_for_three_heartbeats() {
    for store in EXTENDING_STORES {
        let scenario = sale(store, 8, MS * 300);
        let crash = grant_time(&scenario, VICTIM - 1) + MS * 100;

        let recovery = recovery_time(&scenario, VICTIM, crash);

        assert!(
            recovery < SECOND * 6 + detection_time(store),
            "{store:?}: {recovery:?}"
        );
    }
}

#[test]
fn fault_at_each_step_violates_no_guarantee() {
    for store in EXTENDING_STORES {
        inject_faults_at_each_step(sale(store, 6, SHORT_WORK));
    }
}

#[test]
#[ignore = "run by `cargo xtask test --long`"]
fn fault_in_polled_hand_off_violates_no_guarantee() {
    let mut scenario = polled_sale(6, SHORT_WORK);
    // A shorter TTL saves thousands of polls.
    for job in &mut scenario.jobs {
        job.options.ttl = SECOND * 4;
    }

    inject_faults_at_each_step(scenario);
}

fn inject_faults_at_each_step(mut scenario: Scenario) {
    use FaultKind::{Crash, DelayReplies, DelayRequests, Duplicate, LoseReplies, Partition, Pause};
    scenario.jobs[VICTIM].work = scenario.jobs[VICTIM].options.ttl * 7 / 6;
    let notified = grant_time(&scenario, VICTIM - 1);
    let granted = grant_time(&scenario, VICTIM);

    for kind in [
        Crash,
        DelayReplies,
        DelayRequests,
        Duplicate,
        LoseReplies,
        Partition,
        Pause,
    ] {
        for step in 0..8 {
            let from = notified - ROUND_TRIP + (granted - notified + ROUND_TRIP * 2) * step / 8;
            run_checked(&with_fault(scenario.clone(), VICTIM, kind, from));
        }
    }
}

#[test]
fn max_hold_ends_a_hold_that_began_without_renewal() {
    let mut scenario = sale(StoreKind::Redis, 6, SHORT_WORK);
    scenario.jobs[VICTIM].work = SECOND * 90;
    scenario.jobs[VICTIM].options.max_hold = Some(SECOND * 15);

    assert!(run_checked(&scenario).attempts[VICTIM].loss.is_some());
}

/// The victim extends its entry, and then its predecessor works for so long.
fn sale_that_cools_down(store: StoreKind, work: Duration) -> Scenario {
    let mut scenario = sale(store, 6, SHORT_WORK);
    scenario.jobs[VICTIM - 1].work = work;
    scenario
}

#[test]
fn extension_ends_with_the_next_heartbeat() {
    let crash = OPENING + SECOND * 3;

    for store in EXTENDING_STORES {
        let scenario = sale_that_cools_down(store, SECOND * 4);
        let recovery = recovery_time(&scenario, VICTIM, crash);

        assert!(
            recovery < SECOND * 6 + detection_time(store),
            "{store:?}: {recovery:?}"
        );
    }
}

/// Brief faults around the victim's extension, which make its next request follow at once or
/// overtake it. The grant comes while the extension is recent, or just after a heartbeat.
fn disturbed_extensions(store: StoreKind) -> Vec<Scenario> {
    use FaultKind::{DelayReplies, DelayRequests, LoseReplies};
    let mut scenarios = Vec::new();

    for work in [MS * 200, MS * 2200] {
        let scenario = sale_that_cools_down(store, work);
        let notified = grant_time(&scenario, VICTIM - 1);

        for kind in [LoseReplies, DelayRequests, DelayReplies] {
            for step in 0..4 {
                let from = notified - MS + MS * 2 * step;
                let mut scenario = with_fault(scenario.clone(), VICTIM, kind, from);
                scenario.faults[0].until = from + ROUND_TRIP;
                scenario.seed = step.into();
                scenarios.push(scenario);
            }
        }
    }
    scenarios
}

/// One of the disturbed extensions in which it matters which request a grant names.
pub fn extension_ended_just_before_grant() -> Scenario {
    let exposes_bug = |scenario: &Scenario| {
        let control = Some(Control::DeadlineFromOlderRequest);
        !run(&Scenario {
            control,
            ..scenario.clone()
        })
        .violations
        .is_empty()
    };
    let mut scenarios = EXTENDING_STORES.into_iter().flat_map(disturbed_extensions);
    scenarios.find(exposes_bug).unwrap()
}

#[test]
fn no_deadline_rests_on_an_extension_that_has_ended() {
    for scenario in EXTENDING_STORES.into_iter().flat_map(disturbed_extensions) {
        run_checked(&scenario);
    }
}

/// The record in which a waiter finds its grant is half a round trip old, which is more than a
/// deadline's allowance for drift.
#[test]
fn polled_grant_is_stored_with_its_full_lease() {
    let mut scenario = polled_sale(4, SHORT_WORK);
    scenario.round_trip = MS * 80;
    for job in &mut scenario.jobs {
        job.options.ttl = SECOND * 2;
    }

    let attempts = run_checked(&scenario).attempts;

    assert!(attempts.iter().all(|attempt| attempt.granted().is_some()));
}

/// The waiter counts its lease from after the pause, but has read the store's time before it. It is
/// the only waiter, since another one's write would make it read again.
#[test]
fn pause_during_a_poll_does_not_shorten_the_stored_lease() {
    let mut scenario = polled_sale(2, SHORT_WORK);
    scenario.jobs[1].options.ttl = SECOND * 5;
    let granted = grant_time(&scenario, 1);

    // After the shorter pause, the record is still recent enough to save a read.
    for pause in [MS * 200, MS * 1100] {
        for step in 1..=6 {
            let from = granted - ROUND_TRIP / 2 * step;
            let mut scenario = with_fault(scenario.clone(), 1, FaultKind::Pause, from);
            scenario.faults[0].until = from + pause;

            assert!(run_checked(&scenario).attempts[1].granted().is_some());
        }
    }
}

/// A reader can join the queue of a mutex only by a swap, which needs a round trip without writes.
#[test]
fn hand_offs_do_not_keep_a_reader_out() {
    let waits: Vec<Duration> = (0..5).map(wait_of_a_reader).collect();

    assert!(waits.iter().all(|wait| *wait < SECOND), "{waits:?}");
}

fn wait_of_a_reader(seed: u64) -> Duration {
    let mut scenario = Scenario::new(StoreKind::Database, ROUND_TRIP);
    scenario.seed = seed;
    for client in 0..4 {
        let round = |number| Job {
            follows_previous: number > 0,
            latest_start: SECOND * 3,
            ..Job::new(LockKind::Mutex, SECOND + MS * client, MS)
        };
        scenario.add_host(Host::default(), (0..60).map(round));
    }
    scenario.add_host(
        Host::default(),
        [Job::new(LockKind::Read, SECOND * 3 / 2, MS)],
    );

    let history = run_overloaded(&scenario);

    assert_eq!(history.violations, []);
    let reader = history.attempts.last().unwrap();
    reader.granted().unwrap() - reader.started.unwrap()
}
