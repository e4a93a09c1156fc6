//! Fixed scenarios on Redis, most of them repeated with different fault times.

use crate::support::{
    CAMPAIGN, MS, SECOND, mutex, non_blocking, one_shot, run_checked, timed_scenario,
};
use leasehold_sim::{
    AcquireOutcome, AimedFault, Effect, Fault, FaultKind, Host, Job, LockKind, LockOptions,
    RequestKind, Scenario, StoreKind,
};
use std::time::Duration;

fn on_server(server: usize, fault: Fault) -> Fault {
    Fault { server, ..fault }
}

/// The fault hits each request of a claim, of its cancellation and of its release in turn.
#[test]
fn interrupted_request_leaves_no_hold_behind() {
    let cancelled = Job {
        timeout: Some(MS),
        cancels: true,
        ..mutex(0, 0)
    };
    let jobs = [mutex(0, 0), non_blocking(LockKind::Mutex, MS), cancelled];
    for (job, kind) in jobs
        .iter()
        .flat_map(|job| [FaultKind::Restart, FaultKind::Partition].map(|kind| (job, kind)))
    {
        for step in 0..12 {
            let mut scenario = Scenario {
                seed: step.into(),
                ..Scenario::new(StoreKind::Redis, MS * 10)
            };
            scenario.add_host(
                Host::default(),
                [
                    mutex(0, 0),
                    Job {
                        start: SECOND,
                        ..*job
                    },
                ],
            );
            scenario.add_host(one_shot(), [non_blocking(LockKind::Mutex, SECOND * 12)]);
            scenario
                .faults
                .push(Fault::new(kind, SECOND + MS * 3 * step, SECOND * 5));

            assert!(
                run_checked(&scenario).attempts[2].granted().is_some(),
                "{kind:?} at step {step}"
            );
        }
    }
}

/// An odd seed gives a server that can release without a script.
#[test]
fn release_hands_off_lock_despite_lock_delay() {
    let mut scenario = Scenario {
        seed: 1,
        ..Scenario::new(StoreKind::Redis, MS)
    };
    let options = LockOptions {
        lock_delay: SECOND,
        ..LockOptions::default()
    };
    scenario.add_host(
        one_shot(),
        [
            Job {
                options,
                ..mutex(0, 2)
            },
            mutex(1, 0),
        ],
    );

    let attempts = run_checked(&scenario).attempts;

    assert!(attempts[1].granted().unwrap() < attempts[0].released.unwrap() + MS * 10);
}

/// The release reaches the queue's server just after the first waiter got that server's vote.
#[test]
fn redlock_release_wakes_waiter_with_minority_of_votes() {
    let scenario = timed_scenario(33_313);
    assert_eq!(scenario.store, StoreKind::Redlock);

    run_checked(&scenario);
}

/// A slow client reaches the new primary, and a redirected write raises its token counter.
#[test]
fn failover_keeps_slow_clients_and_token_order() {
    for (seed, store) in [(18_884, StoreKind::Sentinel), (20_425, StoreKind::Cluster)] {
        let scenario = timed_scenario(seed);
        assert_eq!(scenario.store, store);

        run_checked(&scenario);
    }
}

#[test]
fn redlock_serves_waiters_whichever_server_dies() {
    for server in 0..3 {
        let mut scenario = Scenario::new(StoreKind::Redlock, MS * 5);
        (0..5).for_each(|at| {
            scenario.add_host(one_shot(), [mutex(at, if at == 0 { 10 } else { 0 })])
        });
        let restart = Fault::new(FaultKind::Restart, SECOND * 8, SECOND * 600);
        scenario.faults.push(on_server(server, restart));

        let history = run_checked(&scenario);

        assert!(
            history.end < SECOND * 13,
            "server {server}: {:?}",
            history.end
        );
    }
}

/// The holder has the votes of servers 0 and 1. Server 1 loses its data, and server 2 never voted.
#[test]
fn redlock_server_that_lost_its_data_is_quarantined() {
    for kind in [FaultKind::Flush, FaultKind::RestartEmpty] {
        let mut scenario = Scenario::new(StoreKind::Redlock, MS * 5);
        scenario.add_host(Host::default(), [mutex(0, 0), mutex(3, 60)]);
        scenario.add_host(Host::default(), [mutex(1, 0), mutex(7, 1)]);
        let outage = Fault {
            host: Some(0),
            ..Fault::new(FaultKind::Unreachable, SECOND * 2, SECOND * 60)
        };
        scenario.faults = vec![
            on_server(2, outage),
            on_server(1, Fault::new(kind, SECOND * 5, MS)),
        ];

        let history = run_checked(&scenario);

        let lost = history.attempts[1].loss.unwrap().0;
        let granted = history.attempts[3].granted();
        assert!(lost < granted.unwrap(), "{kind:?}");
    }
}

/// The flush hits each request with which the first client sets up the quorum in turn.
#[test]
fn redlock_server_flushed_during_setup_rejoins() {
    for step in 0..40 {
        let mut scenario = Scenario::new(StoreKind::Redlock, MS * 10);
        scenario.add_host(one_shot(), [mutex(0, 1), mutex(5, 1)]);
        scenario.faults.push(on_server(
            1,
            Fault::new(FaultKind::Flush, MS * 10 * step, MS),
        ));

        assert!(
            run_checked(&scenario).attempts[1].granted().is_some(),
            "step {step}"
        );
    }
}

#[test]
fn redlock_recovers_from_fast_rolling_restart() {
    let mut scenario = Scenario::new(StoreKind::Redlock, MS * 5);
    scenario.add_host(Host::default(), [mutex(0, 1), mutex(40, 1)]);
    let restart =
        |server: u32| Fault::new(FaultKind::RestartEmpty, SECOND * 10 * (server + 1), SECOND);
    scenario
        .faults
        .extend((0..3).map(|server| on_server(server as usize, restart(server))));

    assert!(run_checked(&scenario).attempts[1].granted().is_some());
}

#[test]
fn returning_redlock_server_votes_for_held_lock() {
    for kind in [FaultKind::Unreachable, FaultKind::RestartEmpty] {
        let mut scenario = Scenario::new(StoreKind::Redlock, MS * 5);
        scenario.add_host(one_shot(), [mutex(0, 300)]);
        scenario
            .faults
            .push(on_server(2, Fault::new(kind, SECOND, SECOND * 40)));
        scenario
            .faults
            .push(Fault::new(FaultKind::Restart, SECOND * 180, SECOND * 600));

        assert_eq!(run_checked(&scenario).attempts[0].loss, None, "{kind:?}");
    }
}

/// The replicas lag while the primary dies. The non-durable lock proves that writes are lost.
#[test]
fn only_durable_lock_survives_lossy_failover() {
    for (store, kind) in [
        (StoreKind::Sentinel, LockKind::Mutex),
        (StoreKind::Cluster, LockKind::Write),
    ] {
        for is_durable in [true, false] {
            let mut scenario = Scenario::new(store, MS * 5);
            scenario.has_recovery = false;
            let options = LockOptions {
                is_durable,
                ..LockOptions::default()
            };
            scenario.add_host(
                one_shot(),
                [Job {
                    kind,
                    options,
                    ..mutex(1, 60)
                }],
            );
            scenario.faults =
                on_every_shard(store, FaultKind::ReplicationLag, Duration::ZERO, SECOND * 2);
            let kills = on_every_shard(store, FaultKind::PrimaryKilled, SECOND * 2, SECOND);
            scenario.faults.extend(kills);

            let history = run_checked(&scenario);

            assert_eq!(history.attempts[0].loss.is_none(), is_durable, "{store:?}");
        }
    }
}

pub(super) fn on_every_shard(
    store: StoreKind,
    kind: FaultKind,
    from: Duration,
    length: Duration,
) -> Vec<Fault> {
    let shards = if store == StoreKind::Cluster { 3 } else { 1 };
    (0..shards)
        .map(|shard| on_server(shard, Fault::new(kind, from, length)))
        .collect()
}

/// The replica is promoted at each moment between the client's connect and its confirmation.
#[test]
fn new_primary_never_confirms_permit_of_old_primary() {
    for step in 0..60 {
        let mut scenario = Scenario {
            seed: step.into(),
            ..Scenario::new(StoreKind::Sentinel, MS * 10)
        };
        let options = LockOptions {
            is_durable: true,
            ..LockOptions::default()
        };
        scenario.add_host(
            one_shot(),
            [Job {
                kind: LockKind::Permits(1),
                options,
                ..mutex(0, 15)
            }],
        );
        scenario
            .faults
            .push(Fault::new(FaultKind::SplitBrain, MS * 5 * step, SECOND * 5));

        assert_eq!(run_checked(&scenario).attempts[0].loss, None);
    }
}

#[test]
fn handed_off_lock_survives_15_s_failover() {
    for store in [StoreKind::Sentinel, StoreKind::Cluster] {
        for second in 0..12 {
            let mut scenario = Scenario {
                seed: second.into(),
                ..Scenario::new(store, MS * 5)
            };
            scenario.add_host(one_shot(), [mutex(0, 5)]);
            scenario.add_host(one_shot(), [mutex(1, 60)]);
            let from = MS * 5200 + SECOND * second;
            scenario.faults = on_every_shard(store, FaultKind::PrimaryVanishes, from, SECOND * 15);

            assert_eq!(run_checked(&scenario).attempts[1].loss, None, "{store:?}");
        }
    }
}

#[test]
fn cluster_client_finds_new_primary_quickly() {
    for second in 1..12 {
        let mut scenario = Scenario::new(StoreKind::Cluster, MS * 5);
        let options = LockOptions {
            ttl: SECOND * 10,
            ..LockOptions::default()
        };
        scenario.add_host(
            one_shot(),
            [Job {
                options,
                ..mutex(0, 30)
            }],
        );
        scenario.faults = on_every_shard(
            scenario.store,
            FaultKind::PrimaryKilled,
            SECOND * second,
            SECOND * 2,
        );

        assert_eq!(
            run_checked(&scenario).attempts[0].loss,
            None,
            "failover at {second} s"
        );
    }
}

/// The old primary grants the lock, but has no replica left to confirm it.
#[test]
fn durable_waiter_finds_new_cluster_primary_quickly() {
    let mut scenario = Scenario::new(StoreKind::Cluster, MS);
    let options = LockOptions {
        is_durable: true,
        ..LockOptions::default()
    };
    scenario.add_host(
        Host::default(),
        [0, 1].map(|at| Job {
            options,
            ..mutex(at, 0)
        }),
    );
    scenario.faults = on_every_shard(scenario.store, FaultKind::SplitBrain, MS * 500, SECOND * 2);

    let granted = run_checked(&scenario).attempts[1].granted().unwrap();

    assert!(granted < SECOND * 6, "{granted:?}");
}

/// One server has lost its scripts, and may reply to the release after the two others.
#[test]
fn redlock_cooldown_ends_on_time_after_script_flush() {
    for seed in 0..24 {
        let mut scenario = Scenario {
            seed,
            ..Scenario::new(StoreKind::Redlock, MS)
        };
        let options = LockOptions {
            min_hold: SECOND * 5,
            ..LockOptions::default()
        };
        let host = Host {
            is_one_shot: seed % 2 == 0,
            ..Host::default()
        };
        scenario.add_host(
            host,
            [Job {
                options,
                ..mutex(0, 1)
            }],
        );
        scenario.add_host(Host::default(), [mutex(2, 0)]);
        scenario.faults.push(Fault::new(
            FaultKind::ForgetScripts,
            MS * 500,
            Duration::ZERO,
        ));

        let granted = run_checked(&scenario).attempts[1].granted().unwrap();

        assert!(granted < MS * 5200, "seed {seed}: {granted:?}");
    }
}

#[test]
fn exiting_redlock_client_releases_on_server_without_scripts() {
    for seed in 0..24 {
        let mut scenario = Scenario {
            seed,
            ..Scenario::new(StoreKind::Redlock, MS * 5)
        };
        for job in [
            mutex(0, 3),
            Job {
                lock: 1,
                ..mutex(1, 5)
            },
            mutex(12, 0),
        ] {
            scenario.add_host(one_shot(), [job]);
        }

        // The first client's exit reloads every script that the second one's needs, but the release.
        let effect = Effect::Fault(FaultKind::ForgetScripts, Duration::ZERO);
        let delay = scenario.round_trip * 2 / 3;
        scenario.aimed_faults.push(AimedFault {
            target: RequestKind::Release,
            nth: 1,
            delay,
            effect,
        });

        assert!(
            run_checked(&scenario).attempts[2].granted().is_some(),
            "seed {seed}"
        );
    }
}

/// The scripts are lost while the client waits, so its release of the gate must be sent twice.
#[test]
fn exiting_redlock_client_leaves_no_hold_of_the_gate() {
    for (server, seed) in (0..3).flat_map(|server| (0..8).map(move |seed| (server, seed))) {
        let mut scenario = Scenario {
            seed,
            ..Scenario::new(StoreKind::Redlock, MS * 60)
        };
        scenario.add_host(Host::default(), [mutex(1, 7), mutex(12, 20)]);
        scenario.add_host(one_shot(), [mutex(3, 0)]);
        scenario.add_host(Host::default(), [non_blocking(LockKind::Mutex, SECOND * 5)]);
        let flush = Fault::new(FaultKind::ForgetScripts, SECOND * 4, Duration::ZERO);
        scenario.faults.push(on_server(server, flush));

        run_checked(&scenario);
    }
}

/// The holder has two votes of three, so each later claim takes the third and withdraws it.
#[test]
fn withdrawn_redlock_votes_do_not_wake_the_first_waiter() {
    for server in 0..3 {
        let mut scenario = Scenario::new(StoreKind::Redlock, MS * 5);
        scenario.add_host(Host::default(), [mutex(0, 0), mutex(2, 30)]);
        scenario.add_host(Host::default(), [mutex(3, 0)]);
        let tries = (10..40).map(|step| non_blocking(LockKind::Mutex, MS * 500 * step));
        scenario.add_host(Host::default(), tries);
        let outage = Fault {
            host: Some(0),
            ..Fault::new(FaultKind::Unreachable, SECOND, SECOND * 60)
        };
        scenario.faults.push(on_server(server, outage));

        let waiter = &run_checked(&scenario).attempts[2];

        // It waits for 15 heartbeats, on three servers.
        assert!(waiter.requests < 15 * 3 * 3, "{}", waiter.requests);
    }
}

#[test]
fn seeds_that_failed_on_redlock_pass() {
    for seed in [15_680, 17_159] {
        let scenario = CAMPAIGN.scenario(seed);
        assert_eq!(scenario.store, StoreKind::Redlock);

        run_checked(&scenario);
    }
}

#[test]
fn reader_behind_mutex_does_not_poll() {
    let mut scenario = Scenario::new(StoreKind::Redis, MS);
    scenario.add_host(one_shot(), [mutex(0, 101)]);
    scenario.add_host(one_shot(), [Job::new(LockKind::Read, SECOND, MS)]);

    let reader = &run_checked(&scenario).attempts[1];

    assert!(
        reader.requests < 60,
        "{} requests in 50 heartbeats",
        reader.requests
    );
}

/// The timeout expires at each step between the claim and the renewal that starts the fixed lease.
#[test]
fn free_durable_lock_is_never_reported_as_busy() {
    for step in 1..40 {
        let mut scenario = Scenario::new(StoreKind::Sentinel, MS * 5);
        let options = LockOptions {
            is_durable: true,
            renews: false,
            ..LockOptions::default()
        };
        let job = |at| Job {
            options,
            ..Job::new(LockKind::Read, at, MS)
        };
        scenario.add_host(
            Host::default(),
            [
                job(MS),
                Job {
                    timeout: Some(MS * step),
                    ..job(SECOND)
                },
            ],
        );

        let answer = run_checked(&scenario).attempts[1].outcome.clone();

        assert!(
            !matches!(answer, Some((_, AcquireOutcome::Busy))),
            "at {step} ms"
        );
    }
}

#[test]
fn durable_waiter_reports_lag_and_blocks_no_other_client() {
    for kind in [LockKind::Mutex, LockKind::Write] {
        let mut scenario = Scenario::new(StoreKind::Sentinel, MS);
        let options = LockOptions {
            is_durable: true,
            ..LockOptions::default()
        };
        let durable = Job {
            kind,
            options,
            timeout: Some(SECOND * 10),
            ..mutex(0, 0)
        };
        scenario.add_host(
            Host::default(),
            [
                durable,
                Job {
                    timeout: None,
                    start: SECOND * 11,
                    ..durable
                },
            ],
        );
        scenario.add_host(
            Host::default(),
            (2..9).map(|at| non_blocking(kind, SECOND * at)),
        );
        scenario.faults.push(Fault::new(
            FaultKind::ReplicationLag,
            Duration::ZERO,
            SECOND * 15,
        ));

        let attempts = run_checked(&scenario).attempts;

        let Some((_, AcquireOutcome::Failed(error))) = &attempts[0].outcome else {
            panic!("{kind:?}: {:?}", attempts[0].outcome)
        };
        assert!(error.contains("replica"), "{kind:?}: {error}");
        assert!(
            attempts[1..]
                .iter()
                .all(|attempt| attempt.granted().is_some()),
            "{kind:?}"
        );
    }
}

/// A burst of arrivals causes conflicts, while the holder's own client has two waiters.
#[test]
fn renewal_does_not_wait_for_backoff_of_its_own_waiters() {
    let scenario = timed_scenario(9_254);
    assert_eq!(scenario.store, StoreKind::Sentinel);

    run_checked(&scenario);
}

/// After a flush, writers move from the queue of a mutex into a record, and their requests time out.
#[test]
fn claim_that_has_left_mutex_queue_does_not_return_to_it() {
    let scenario = CAMPAIGN.scenario(9_483);
    assert_eq!(
        (scenario.store, scenario.round_trip),
        (StoreKind::Redis, MS * 600)
    );

    run_checked(&scenario);
}
