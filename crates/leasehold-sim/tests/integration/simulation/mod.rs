//! Small scenarios: random ones, and regression tests.

mod aimed;
mod auto_replicas;
mod bursts;
mod busy;
mod controls;
mod database_failovers;
mod deadlocks;
mod disconnected_waiters;
mod edits;
mod eviction;
mod floods;
mod generated_overloads;
mod hot_lock;
mod latency_changes;
mod long_queues;
mod long_waits;
mod overloaded_locks;
mod pacing;
mod planned_failover;
mod recoveries;
mod redis;
mod standbys;
mod takes;
mod workloads;

use crate::support::{
    CAMPAIGN, MS, SECOND, mutex, non_blocking, one_shot, run_checked, timed_scenario,
};
use leasehold_sim::{
    Campaign, Control, Fault, FaultKind, Host, Job, JobEnd, LockKind, LockOptions, Scenario,
    SearchResult, Size, StoreKind, Timeline, generate, run, run_traced,
};
use std::ops::Range;
use std::time::Duration;

const SEEDS: Range<u64> = 0..2000;

/// The default run simulates only these, and `--long` the others.
const FIRST_SEEDS: Range<u64> = 0..64;

#[test]
fn at_least_half_of_seeds_use_redis() {
    for seeds in [FIRST_SEEDS, SEEDS] {
        let scenarios = seeds.clone().map(|seed| CAMPAIGN.scenario(seed));
        let on_redis = scenarios
            .filter(|scenario| scenario.store.is_redis())
            .count();

        assert!(on_redis * 2 >= seeds.count(), "{on_redis}");
    }
}

#[test]
fn random_scenarios_have_batches_and_interrupt_them() {
    for text in ["its batch is interrupted", "release_batch"] {
        let scenarios = SEEDS.map(|seed| CAMPAIGN.scenario(seed));
        let mut bursts = scenarios.filter(|scenario| scenario.batch_interruption.is_some());

        assert!(
            bursts.any(|scenario| Timeline(&scenario, &run_traced(&scenario))
                .to_string()
                .contains(text)),
            "{text}"
        );
    }
}

#[test]
fn random_scenarios_violate_no_guarantee() {
    assert_seeds_pass(FIRST_SEEDS);
}

/// Simulates one scenario on each store that the first seeds leave out.
#[test]
fn rare_stores_violate_no_guarantee() {
    let mut stores: Vec<StoreKind> = FIRST_SEEDS
        .map(|seed| CAMPAIGN.scenario(seed).store)
        .collect();

    for seed in FIRST_SEEDS.end..SEEDS.end {
        let store = CAMPAIGN.scenario(seed).store;
        if !stores.contains(&store) {
            stores.push(store);
            assert_seeds_pass(seed..seed + 1);
        }
    }
}

/// In these, a grant is confirmed by a promoted replica whose recovery has lowered the counter.
#[test]
fn token_counts_while_a_recovery_is_open() {
    for seed in [141, 1031] {
        assert_seeds_pass(seed..seed + 1);
    }
}

#[test]
#[ignore = "run by `cargo xtask test --long`"]
fn more_random_scenarios_violate_no_guarantee() {
    assert_seeds_pass(FIRST_SEEDS.end..SEEDS.end);
}

fn assert_seeds_pass(seeds: Range<u64>) {
    let SearchResult {
        failures, waiting, ..
    } = CAMPAIGN.search(seeds);
    println!("{waiting}");

    if let Some((seed, violation)) = failures.first() {
        panic!(
            "{} scenarios failed\n{}",
            failures.len(),
            CAMPAIGN.report(*seed, violation)
        );
    }
}

/// A change to `generate.rs` gives these seeds other scenarios. The fixed scenarios below are stable.
#[test]
fn seeds_that_found_bugs_pass() {
    let seeds = [
        (
            0,
            "a dead reader never expired while short readers came and went",
        ),
        (17, "Kubernetes 1.24 had two holders"),
        (54, "the first client of a slow bucket never connected"),
        (79, "a gateway's clock gave two holders"),
        (82, "a missing Last-Modified gave two holders"),
        (149, "a semaphore lost its limit"),
        (
            254,
            "a waiter's unacknowledged requests made a record grow without bound",
        ),
        (
            300,
            "Redlock force-released a waiter while its votes were split",
        ),
        (
            1368,
            "an acquire did not wait for an in-flight read of the store's clock",
        ),
        (
            30009,
            "etcd granted a lock to a queue entry that outlived its record and its waiter",
        ),
        (
            46276,
            "the checker did not allow for a hand-off to a waiter that then gave up",
        ),
        (
            59061,
            "the checker did not allow for a set whose first lock used up the timeout",
        ),
        (
            93116,
            "a sweep that was cancelled kept an acquire from reading the store's clock",
        ),
        (5171, "a durable token was above the new primary's counter"),
    ];

    for (seed, bug) in seeds {
        assert_eq!(run(&generate(seed, Size::Small)).violations, [], "{bug}");
    }
}

#[test]
fn documented_delays_are_not_violations() {
    let seeds = [
        (
            34_653,
            StoreKind::Bucket,
            "a force-release hit the grant of a waiter that polls",
        ),
        (
            43_131,
            StoreKind::Cluster,
            "an idle client had not noticed a vanished primary",
        ),
    ];

    for (seed, store, delay) in seeds {
        let scenario = timed_scenario(seed);
        assert_eq!(
            (scenario.store, run(&scenario).violations),
            (store, vec![]),
            "{delay}"
        );
    }
}

#[test]
fn same_seed_gives_same_run() {
    assert_runs_repeat(8);
}

#[test]
#[ignore = "run by `cargo xtask test --long`"]
fn more_seeds_give_same_run() {
    assert_runs_repeat(30);
}

fn assert_runs_repeat(seeds: u64) {
    let digests = move || {
        (0..seeds)
            .map(|seed| run(&CAMPAIGN.scenario(seed)).digest())
            .collect::<Vec<_>>()
    };

    let first = digests();
    let second = std::thread::spawn(digests).join().unwrap();

    assert_eq!(first, second);
    assert!(first.windows(2).all(|pair| pair[0] != pair[1]));
}

#[test]
fn failure_report_has_seed_and_shrunk_timeline() {
    let campaign = Campaign {
        control: Some(Control::ForgottenRenewal),
        ..CAMPAIGN
    };
    let (seed, violation) = (0..)
        .filter(|seed| campaign.scenario(*seed).jobs.len() > 3)
        .find_map(|seed| {
            Some((
                seed,
                run(&campaign.scenario(seed))
                    .violations
                    .into_iter()
                    .next()?,
            ))
        })
        .unwrap();

    let report = campaign.report(seed, &violation);

    let command = format!("cargo xtask sim --seed {seed} --control forgotten-renewal\n");
    assert!(
        report.contains(&command) && report.contains("seconds | client"),
        "{report}"
    );
    assert!(
        report.contains("LOSES") && report.matches(" wants ").count() <= 2,
        "{report}"
    );
}

/// The record of the first job expires with its `min_hold`, while the second job waits.
#[test]
fn timed_out_waiter_is_not_granted_later_record() {
    let mut scenario = Scenario::new(StoreKind::Etcd, MS);
    let options = LockOptions {
        min_hold: SECOND * 5,
        ..LockOptions::default()
    };
    let job = |at| Job {
        options,
        timeout: Some(SECOND),
        ..Job::new(LockKind::Mutex, at, MS * 10)
    };
    scenario.add_host(
        one_shot(),
        [0, 5, 10, 20].map(|seconds| job(SECOND * seconds)),
    );

    let history = run_checked(&scenario);

    let granted: Vec<bool> = history
        .attempts
        .iter()
        .map(|attempt| attempt.granted().is_some())
        .collect();
    assert_eq!(granted, [true, false, true, true]);
}

/// The reply with the first grant is lost, and the retry arrives during that grant's `lock_delay`.
#[test]
fn permit_granted_twice_to_one_claim_is_kept() {
    let options = LockOptions {
        ttl: SECOND * 10,
        lock_delay: SECOND * 8,
        ..LockOptions::default()
    };
    let job = Job {
        options,
        ..Job::new(LockKind::Permits(1), SECOND, SECOND * 30)
    };
    let mut scenario = Scenario::new(StoreKind::Database, MS);
    scenario.add_host(
        Host::default(),
        [
            Job {
                lock: 1,
                ..non_blocking(LockKind::Mutex, MS)
            },
            job,
        ],
    );
    scenario
        .faults
        .push(Fault::new(FaultKind::LoseReplies, SECOND, MS * 100));
    scenario
        .faults
        .push(Fault::new(FaultKind::Partition, MS * 1100, SECOND * 10));
    let mut double_grants = 0;

    for seed in 0..8 {
        let history = run_traced(&Scenario {
            seed,
            ..scenario.clone()
        });

        assert_eq!(history.violations, [], "seed {seed}");
        let has_two_holds = history
            .events
            .iter()
            .any(|event| event.text.matches("\\nh ").count() == 2);
        double_grants += u32::from(has_two_holds && history.attempts[1].loss.is_none());
    }
    assert!(double_grants > 0);
}

#[test]
fn dead_reader_expires_despite_short_lived_readers() {
    use StoreKind::{Bucket, Database, Etcd, Kubernetes, OldKubernetes};
    for (store, bound) in [
        (Database, 30),
        (Etcd, 35),
        (Bucket, 33),
        (Kubernetes, 33),
        (OldKubernetes, 33),
    ] {
        let mut scenario = Scenario::new(store, MS * 20);
        let dead = Job {
            end: JobEnd::Crash,
            ..Job::new(LockKind::Read, Duration::ZERO, MS)
        };
        scenario.add_host(one_shot(), [dead]);
        for (kind, offset) in [(LockKind::Read, SECOND), (LockKind::Write, SECOND * 2)] {
            scenario.add_host(
                one_shot(),
                (1..30).map(|n| non_blocking(kind, offset + SECOND * 2 * n)),
            );
        }

        let history = run_checked(&scenario);

        let writers = history
            .attempts
            .iter()
            .filter(|attempt| attempt.job.kind == LockKind::Write);
        let first = writers.filter_map(|writer| writer.granted()).min().unwrap();
        let recovery = first - history.crashes[0].unwrap();
        // The writer tries every 2 s.
        assert!(
            (SECOND * 29..SECOND * (bound + 2)).contains(&recovery),
            "{store:?}: {recovery:?}"
        );
    }
}

/// The limit is four calls in 10 s. Each cooldown may last 3 s longer, and calls are 0.5 s apart.
#[test]
fn rate_limit_admits_nearly_its_full_rate() {
    for store in [StoreKind::Etcd, StoreKind::Bucket, StoreKind::Kubernetes] {
        let mut scenario = Scenario {
            permits: 4,
            ..Scenario::new(store, MS * 5)
        };
        let options = LockOptions {
            min_hold: SECOND * 10,
            ..LockOptions::default()
        };
        let call = |n| Job {
            options,
            ..non_blocking(LockKind::Permits(1), MS * 500 * n)
        };
        scenario.add_host(one_shot(), (0..140).map(call));

        let calls = run_checked(&scenario)
            .attempts
            .iter()
            .filter_map(|attempt| attempt.granted())
            .count();

        assert!(
            (21..=28).contains(&calls),
            "{store:?}: {calls} calls in 70 s"
        );
    }
}

#[test]
fn wrong_store_timestamps_never_expire_live_holder() {
    use StoreKind::{Bucket, BucketWithoutTimes, Kubernetes, OldKubernetes};
    for store in [Bucket, BucketWithoutTimes, Kubernetes, OldKubernetes] {
        for gateway_offset_s in [-45, 0, 45, 86_400] {
            let mut scenario = Scenario::new(store, MS * 20);
            scenario.add_host(
                one_shot(),
                [Job::new(LockKind::Mutex, Duration::ZERO, SECOND * 90)],
            );
            let tries = (1..12).map(|n| non_blocking(LockKind::Mutex, SECOND * 7 * n));
            scenario.add_host(
                Host {
                    gateway_offset_s,
                    ..one_shot()
                },
                tries,
            );

            let history = run_checked(&scenario);

            assert_eq!(
                history
                    .attempts
                    .iter()
                    .filter_map(|attempt| attempt.granted())
                    .count(),
                1
            );
        }
    }
}

#[test]
fn holder_keeps_lock_with_forty_waiters_on_slow_bucket() {
    let history = run_checked(&Scenario::crowd(StoreKind::Bucket, MS * 250, 40, SECOND));

    assert!(
        history
            .attempts
            .iter()
            .all(|attempt| attempt.granted().is_some() && attempt.loss.is_none())
    );
}

#[test]
fn queued_waiters_are_served_in_arrival_order() {
    for store in [StoreKind::Database, StoreKind::Etcd, StoreKind::Bucket] {
        let history = run_checked(&Scenario::crowd(store, MS * 10, 12, MS * 100));

        assert!(
            history
                .attempts
                .iter()
                .map(|attempt| attempt.granted().unwrap())
                .is_sorted(),
            "{store:?}"
        );
    }
}

/// The holder never writes the record, and the etcd lease of the first waiter's requests is short.
#[test]
fn etcd_keeps_the_order_of_waiters_behind_a_long_lease() {
    let with_ttl = |seconds, job| Job {
        options: LockOptions {
            ttl: SECOND * seconds,
            ..LockOptions::default()
        },
        ..job
    };
    let mut scenario = Scenario::new(StoreKind::Etcd, MS);
    scenario.add_host(Host::default(), [with_ttl(300, mutex(0, 60))]);
    scenario.add_host(Host::default(), [with_ttl(10, mutex(1, 1))]);
    scenario.add_host(Host::default(), [with_ttl(60, mutex(5, 1))]);

    let attempts = run_checked(&scenario).attempts;

    assert!(attempts[1].granted().unwrap() < attempts[2].granted().unwrap());
}

/// The partition ends at each moment of an attempt to reconnect.
#[test]
fn waiter_reconnects_soon_after_partition() {
    for store in [StoreKind::Database, StoreKind::Etcd] {
        for step in 0..24 {
            let mut scenario = Scenario {
                seed: step.into(),
                ..Scenario::new(store, MS)
            };
            let options = LockOptions {
                ttl: SECOND,
                ..LockOptions::default()
            };
            scenario.add_host(
                Host::default(),
                [Job {
                    options,
                    ..mutex(0, 3)
                }],
            );
            scenario.add_host(
                Host::default(),
                [Job {
                    options,
                    ..mutex(1, 0)
                }],
            );
            let cut = Fault::new(
                FaultKind::Partition,
                SECOND * 2,
                SECOND * 5 + MS * 700 * step,
            );
            scenario.faults.push(Fault {
                host: Some(1),
                ..cut
            });

            let delay = run_checked(&scenario).attempts[1].granted().unwrap() - cut.until;

            assert!(delay < MS * 1400, "{store:?} at step {step}: {delay:?}");
        }
    }
}

#[test]
fn holder_survives_partition_that_ends_while_it_reconnects() {
    for step in 0..24 {
        let mut scenario = Scenario {
            seed: step.into(),
            ..Scenario::new(StoreKind::Etcd, MS * 5)
        };
        let options = LockOptions {
            ttl: SECOND * 10,
            ..LockOptions::default()
        };
        scenario.add_host(
            Host::default(),
            [Job {
                options,
                ..mutex(0, 15)
            }],
        );
        scenario.faults.push(Fault::new(
            FaultKind::Partition,
            MS * 2900,
            SECOND * 3 + MS * 100 * step,
        ));

        assert_eq!(run_checked(&scenario).attempts[0].loss, None, "step {step}");
    }
}
