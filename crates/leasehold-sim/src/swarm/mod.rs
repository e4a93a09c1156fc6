//! Swarm testing: gives a scenario a random subset of the faults and options, and aims its faults.
//!
//! With everything enabled, one fault hides another: a holder that has crashed cannot be fooled by
//! a late reply. A scenario in which a few kinds of fault occur several times finds rarer bugs.
//!
//! A *job* is one acquire. An *aimed* fault starts
//! at the n-th request of a kind, such as the second renewal, instead of at a fixed time.

mod workloads;

use crate::check;
use crate::fault::{AimedFault, Effect, Fault, FaultKind, RequestKind};
use crate::random::Random;
use crate::scenario::{Host, JobEnd, Scenario, StoreKind};
use std::time::Duration;

/// Enables one to four kinds of fault in a scenario, and aims them at requests. A quarter of the
/// scenarios stay as they are, so that some have all kinds, and some have no fault.
pub(crate) fn specialize(mut scenario: Scenario) -> Scenario {
    // The seed is scrambled, so that these choices are independent of the rest of the scenario.
    let random = &mut Random(scenario.seed.rotate_left(32) ^ 0x5a5a);
    scenario.run_id_suffix = format!("{:x}", scenario.seed);
    if random.percent(25) {
        return scenario;
    }

    // A network that is too slow for the TTLs is a fault too, and hides most others.
    if !check::has_time_for_conflicts(&scenario) && random.percent(70) {
        scenario.round_trip = scenario.fast_round_trip();
        scenario.commit_latency = scenario.commit_latency.min(scenario.round_trip / 5);
    }

    workloads::specialize(random, &mut scenario);

    let possible = possible_faults(&scenario);
    let enabled: Vec<_> = (0..random.between(1, 4))
        .map(|_| random.pick(&possible))
        .collect();

    // Each fault of a disabled kind is replaced by an aimed one, whose request may never come.
    let removed = scenario
        .faults
        .extract_if(.., |fault| !enabled.contains(&fault.kind))
        .count();
    for _ in 0..removed.max(random.between(1, 3) as usize) {
        let kind = random.pick(&enabled);
        add_aimed_fault(random, &mut scenario, kind);
    }

    if random.percent(if has_detach(&scenario) { 50 } else { 10 }) {
        add_aimed_revocation(random, &mut scenario);
    }
    if scenario.store == StoreKind::Sentinel && random.percent(50) {
        let length = scenario.jobs[0].options.ttl * 4;
        scenario
            .faults
            .push(Fault::new(FaultKind::StaleSentinel, Duration::ZERO, length));
    }
    if random.percent(35) {
        add_divergence(random, &mut scenario);
    }

    let can_batch = matches!(
        scenario.store,
        StoreKind::Redis | StoreKind::Sentinel | StoreKind::RedisFallback
    );
    if can_batch && random.percent(40) {
        workloads::add_burst(random, &mut scenario);
    }
    scenario
}

/// Makes the servers disagree from an early grant on, so that later requests meet the difference.
fn add_divergence(random: &mut Random, scenario: &mut Scenario) {
    let can_fail_over = scenario.store.has_replicas() && !migrates(scenario);
    let first = workloads::first_job(&mut scenario.jobs);
    let ttl = first.options.ttl;
    let at_grant = |nth, delay, effect| AimedFault {
        target: RequestKind::Grant,
        nth,
        delay,
        effect,
    };

    if scenario.store == StoreKind::Redlock {
        // One server misses the grant, and the others then miss a renewal or the release.
        let length = random.pick(&[ttl / 20, ttl / 4]);
        first.work = first.work.max(ttl);
        scenario.aimed_faults.push(at_grant(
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
        let failover = Effect::OnAllShards(FaultKind::SplitBrain, scenario.round_trip * 8);

        workloads::add_second_lock(random, scenario);
        scenario.aimed_faults.extend([
            at_grant(
                nth,
                Duration::ZERO,
                Effect::OnAllShards(FaultKind::ReplicationLag, lag),
            ),
            at_grant(nth, lag, failover),
        ]);
    }
}

fn migrates(scenario: &Scenario) -> bool {
    let is_migration =
        |aimed: &AimedFault| matches!(aimed.effect, Effect::Fault(FaultKind::MigrateSlot, _));
    scenario
        .faults
        .iter()
        .any(|fault| fault.kind == FaultKind::MigrateSlot)
        || scenario.aimed_faults.iter().any(is_migration)
}

/// Returns the faults that the scenario's store can have. A kind that is listed twice is twice as
/// likely.
fn possible_faults(scenario: &Scenario) -> Vec<FaultKind> {
    use FaultKind::{Crash, DeadConnections, DelayReplies, DelayRequests, DeleteRecord, Duplicate};
    use FaultKind::{Flush, ForgetScripts, LoseReplies, MigrateSlot, Partition, Pause};
    use FaultKind::{PrimaryKilled, PrimaryVanishes, ReplicationLag, Restart, RestartEmpty};
    use FaultKind::{SplitBrain, Throttle, Unavailable, Unreachable};

    let of_store: &[FaultKind] = match scenario.store {
        // A failover during a migration can lose keys that replicas have confirmed.
        StoreKind::Cluster if migrates(scenario) => {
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
fn add_aimed_fault(random: &mut Random, scenario: &mut Scenario, kind: FaultKind) {
    use FaultKind::{Crash, DeadConnections, DelayReplies, DelayRequests, DeleteRecord, Duplicate};
    use FaultKind::{Flush, ForgetScripts, LoseReplies, Throttle, Unavailable, Unreachable};

    let ttl = random.pick(&scenario.jobs).options.ttl;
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
        _ if is_message_fault && random.percent(75) => {
            scenario.round_trip * random.pick(&[1, 1, 4])
        }
        Unreachable | FaultKind::Restart if scenario.store.has_fallback() => {
            random.up_to(Duration::from_mins(2))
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
    let effect = match (kind, scenario.store) {
        (Unreachable, StoreKind::Redlock) => {
            let rolling = Effect::RollingPartition(length / 2);
            random.pick(&[plain, Effect::CutOffFromMajority(length), rolling, rolling])
        }
        (Unreachable, _) => random.pick(&[plain, plain, Effect::CutOffFromDatabase(length)]),
        _ if kind.is_failover() => on_servers(kind, length),
        _ => plain,
    };

    let mut fault = aim(random, scenario, effect);
    if is_message_fault && random.percent(60) {
        fault.delay = Duration::ZERO;
    }

    // Let the replicas lag from the request until the failover, which then loses the writes
    // between.
    if kind.is_failover() && random.percent(70) {
        fault.delay = random.pick(&[fault.delay, ttl / 4]);
        let effect = on_servers(FaultKind::ReplicationLag, fault.delay);
        scenario.aimed_faults.push(AimedFault {
            delay: Duration::ZERO,
            effect,
            ..fault
        });
    }
    scenario.aimed_faults.push(fault);
}

fn add_aimed_revocation(random: &mut Random, scenario: &mut Scenario) {
    let mut fault = aim(random, scenario, Effect::Revoke(scenario.hosts.len()));
    if has_detach(scenario) {
        // While the hold is being detached, or afterwards.
        let delay = random.pick(&[fault.delay, scenario.round_trip * 8]);
        fault = AimedFault {
            target: RequestKind::Detach,
            nth: 1,
            delay,
            ..fault
        };
    }

    scenario.add_host(
        Host {
            is_one_shot: true,
            ..Host::default()
        },
        [],
    );
    scenario.aimed_faults.push(fault);
}

/// Chooses the request that triggers `effect`, and the delay after it.
fn aim(random: &mut Random, scenario: &Scenario, effect: Effect) -> AimedFault {
    use RequestKind::{Confirmation, Detach, Grant, Release, Renewal, Withdrawal};

    let rare = if has_detach(scenario) {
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
        scenario.round_trip * 2 / 3,
        random.up_to(scenario.round_trip * 4),
    ];
    AimedFault {
        target,
        nth,
        delay: random.pick(&delays),
        effect,
    }
}

fn has_detach(scenario: &Scenario) -> bool {
    scenario
        .jobs
        .iter()
        .any(|job| matches!(job.end, JobEnd::Detach(_)))
}
