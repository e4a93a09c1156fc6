//! Swarm testing: gives a scene a random subset of the faults and options, and aims its faults.
//!
//! With everything enabled, one fault hides another: a holder that has crashed cannot be fooled by
//! a late reply. A scene in which a few kinds of fault occur several times finds rarer bugs.
//!
//! A *scene* describes one simulated run, and a *job* is one acquire in it. An *aimed* fault starts
//! at the n-th request of a kind, such as the second renewal, instead of at a fixed time.

mod workloads;

use crate::check;
use crate::fault::{AimedFault, Effect, Fault, FaultKind, RequestKind};
use crate::random::Random;
use crate::scene::{Host, JobEnd, Scene, StoreKind};
use std::time::Duration;

/// Enables one to four kinds of fault in a scene, and aims them at requests. A quarter of the
/// scenes stay as they are, so that some have all kinds, and some have no fault.
pub(crate) fn specialize(mut scene: Scene) -> Scene {
    // The seed is scrambled, so that these choices are independent of the rest of the scene.
    let random = &mut Random(scene.seed.rotate_left(32) ^ 0x5a5a);
    scene.run_id_suffix = format!("{:x}", scene.seed);
    if random.percent(25) {
        return scene;
    }

    // A network that is too slow for the TTLs is a fault too, and hides most others.
    if !check::has_time_for_conflicts(&scene) && random.percent(70) {
        scene.round_trip = scene.fast_round_trip();
        scene.commit_latency = scene.commit_latency.min(scene.round_trip / 5);
    }

    workloads::specialize(random, &mut scene);

    let possible = possible_faults(&scene);
    let enabled: Vec<_> = (0..random.between(1, 4))
        .map(|_| random.pick(&possible))
        .collect();

    // Each fault of a disabled kind is replaced by an aimed one, whose request may never come.
    let removed = scene
        .faults
        .extract_if(.., |fault| !enabled.contains(&fault.kind))
        .count();
    for _ in 0..removed.max(random.between(1, 3) as usize) {
        let kind = random.pick(&enabled);
        add_aimed_fault(random, &mut scene, kind);
    }

    if random.percent(if has_detach(&scene) { 50 } else { 10 }) {
        add_aimed_revocation(random, &mut scene);
    }
    if scene.store == StoreKind::Sentinel && random.percent(50) {
        let length = scene.jobs[0].options.ttl * 4;
        scene
            .faults
            .push(Fault::new(FaultKind::StaleSentinel, Duration::ZERO, length));
    }
    if random.percent(35) {
        add_divergence(random, &mut scene);
    }

    let can_batch = matches!(
        scene.store,
        StoreKind::Redis | StoreKind::Sentinel | StoreKind::RedisFallback
    );
    if can_batch && random.percent(40) {
        workloads::add_burst(random, &mut scene);
    }
    scene
}

/// Makes the servers disagree from an early grant on, so that later requests meet the difference.
fn add_divergence(random: &mut Random, scene: &mut Scene) {
    let can_fail_over = scene.store.has_replicas() && !migrates(scene);
    let first = workloads::first_job(&mut scene.jobs);
    let ttl = first.options.ttl;
    let at_grant = |nth, delay, effect| AimedFault {
        target: RequestKind::Grant,
        nth,
        delay,
        effect,
    };

    if scene.store == StoreKind::Redlock {
        // One server misses the grant, and the others then miss a renewal or the release.
        let length = random.pick(&[ttl / 20, ttl / 4]);
        first.work = first.work.max(ttl);
        scene.aimed_faults.push(at_grant(
            1,
            Duration::ZERO,
            Effect::RollingPartition(length),
        ));
    } else if can_fail_over {
        // The replicas miss a durable grant, or several plain ones, and then take over.
        let (nth, lag) = if first.options.is_durable {
            (1, Duration::ZERO)
        } else {
            (2, ttl / 4)
        };
        let failover = Effect::OnAllShards(FaultKind::SplitBrain, scene.round_trip * 8);

        workloads::add_second_lock(random, scene);
        scene.aimed_faults.extend([
            at_grant(
                nth,
                Duration::ZERO,
                Effect::OnAllShards(FaultKind::ReplicationLag, lag),
            ),
            at_grant(nth, lag, failover),
        ]);
    }
}

fn migrates(scene: &Scene) -> bool {
    let is_migration =
        |aimed: &AimedFault| matches!(aimed.effect, Effect::Fault(FaultKind::MigrateSlot, _));
    scene
        .faults
        .iter()
        .any(|fault| fault.kind == FaultKind::MigrateSlot)
        || scene.aimed_faults.iter().any(is_migration)
}

/// Returns the faults that the scene's store can have. A kind that is listed twice is twice as
/// likely.
fn possible_faults(scene: &Scene) -> Vec<FaultKind> {
    use FaultKind::{Crash, DeadConnections, DelayReplies, DelayRequests, DeleteRecord, Duplicate};
    use FaultKind::{Flush, ForgetScripts, LoseReplies, MigrateSlot, Partition, Pause};
    use FaultKind::{PrimaryKilled, PrimaryVanishes, ReplicationLag, Restart, RestartEmpty};
    use FaultKind::{SplitBrain, Throttle, Unavailable, Unreachable};

    let of_store: &[FaultKind] = match scene.store {
        // A failover during a migration can lose keys that replicas have confirmed.
        StoreKind::Cluster if migrates(scene) => {
            &[MigrateSlot, MigrateSlot, ForgetScripts, Restart]
        }
        StoreKind::Sentinel | StoreKind::Cluster => &[
            PrimaryKilled,
            PrimaryVanishes,
            SplitBrain,
            SplitBrain,
            ReplicationLag,
            Restart,
        ],
        StoreKind::Redis => &[
            Flush,
            ForgetScripts,
            RestartEmpty,
            DeleteRecord,
            DeadConnections,
        ],
        StoreKind::Redlock => &[
            Unreachable,
            Unreachable,
            Flush,
            ForgetScripts,
            Restart,
            RestartEmpty,
        ],
        StoreKind::RedisFallback => &[Unreachable, Unreachable, Restart, RestartEmpty],
        StoreKind::Fallback => &[Unreachable, Unreachable, Unreachable, DeadConnections],
        StoreKind::Database | StoreKind::Etcd => &[DeadConnections, DeleteRecord, Unavailable],
        _ => &[DeleteRecord, Duplicate, Throttle, Unavailable],
    };

    let everywhere = [
        LoseReplies,
        LoseReplies,
        DelayReplies,
        DelayRequests,
        Partition,
        Pause,
        Crash,
    ];
    [&everywhere, of_store, of_store].concat()
}

/// Adds a fault of this kind, of a suitable length, that starts at a random request.
fn add_aimed_fault(random: &mut Random, scene: &mut Scene, kind: FaultKind) {
    use FaultKind::{Crash, DeadConnections, DelayReplies, DelayRequests, DeleteRecord, Duplicate};
    use FaultKind::{Flush, ForgetScripts, LoseReplies, Throttle, Unavailable, Unreachable};

    let ttl = random.pick(&scene.jobs).options.ttl;
    // Brief, just under the outage that a holder must survive, or of any length up to two TTLs.
    let lengths = [
        random.up_to(ttl / 10),
        ttl / 2 + random.up_to(ttl / 10),
        random.up_to(ttl * 2),
    ];
    let is_message_fault = matches!(
        kind,
        DelayReplies | DelayRequests | Duplicate | LoseReplies | Throttle | Unavailable
    );
    let length = match kind {
        Crash | DeadConnections | DeleteRecord | Flush | ForgetScripts => Duration::ZERO,
        _ if is_message_fault && random.percent(75) => scene.round_trip * random.pick(&[1, 1, 4]),
        Unreachable | FaultKind::Restart if scene.store.has_fallback() => {
            random.up_to(Duration::from_secs(120))
        }
        _ => random.pick(&lengths),
    };

    // Only a split brain may hit all shards at once. The other failovers kill their primaries, and
    // a Cluster elects no replica if most of its primaries are dead.
    let is_everywhere = kind == FaultKind::SplitBrain && random.percent(70);
    let on_servers = if is_everywhere {
        Effect::OnAllShards
    } else {
        Effect::Fault
    };
    let plain = Effect::Fault(kind, length);
    let effect = match (kind, scene.store) {
        (Unreachable, StoreKind::Redlock) => {
            let rolling = Effect::RollingPartition(length / 2);
            random.pick(&[plain, Effect::CutOffFromMajority(length), rolling, rolling])
        }
        (Unreachable, _) => random.pick(&[plain, plain, Effect::CutOffFromDatabase(length)]),
        _ if kind.is_failover() => on_servers(kind, length),
        _ => plain,
    };

    let mut fault = aim(random, scene, effect);
    if is_message_fault && random.percent(60) {
        fault.delay = Duration::ZERO;
    }

    // Let the replicas lag from the request until the failover, which then loses the writes
    // between.
    if kind.is_failover() && random.percent(70) {
        fault.delay = random.pick(&[fault.delay, ttl / 4]);
        let effect = on_servers(FaultKind::ReplicationLag, fault.delay);
        scene.aimed_faults.push(AimedFault {
            delay: Duration::ZERO,
            effect,
            ..fault
        });
    }
    scene.aimed_faults.push(fault);
}

fn add_aimed_revocation(random: &mut Random, scene: &mut Scene) {
    let mut fault = aim(random, scene, Effect::Revoke(scene.hosts.len()));
    if has_detach(scene) {
        // While the hold is being detached, or afterwards.
        let delay = random.pick(&[fault.delay, scene.round_trip * 8]);
        fault = AimedFault {
            target: RequestKind::Detach,
            nth: 1,
            delay,
            ..fault
        };
    }

    scene.add_host(
        Host {
            is_one_shot: true,
            ..Host::default()
        },
        [],
    );
    scene.aimed_faults.push(fault);
}

/// Chooses the request that triggers `effect`, and the delay after it.
fn aim(random: &mut Random, scene: &Scene, effect: Effect) -> AimedFault {
    use RequestKind::{Confirmation, Detach, Grant, Release, Renewal, Withdrawal};

    let rare = if has_detach(scene) {
        Detach
    } else {
        Withdrawal
    };
    let target = random.pick(&[Grant, Grant, Confirmation, Renewal, Renewal, Release, rare]);
    let nth = if target == rare {
        1
    } else {
        random.pick(&[1, 1, 1, 2, 2, 3, 4])
    };

    // Before the request arrives, while its reply is on the way, or in one of the next round trips.
    let delays = [
        Duration::ZERO,
        scene.round_trip * 2 / 3,
        random.up_to(scene.round_trip * 4),
    ];
    AimedFault {
        target,
        nth,
        delay: random.pick(&delays),
        effect,
    }
}

fn has_detach(scene: &Scene) -> bool {
    scene
        .jobs
        .iter()
        .any(|job| matches!(job.end, JobEnd::Detach(_)))
}
