//! Extends a basic scenario: Redis and its faults, operators, bursts of tasks and rarer options.
//!
//! This is the second step of `Campaign::scenario`, after `generate`. Each extension applies to a
//! random share of the scenarios. A value that is listed twice in a `pick` is twice as likely.
//!
//! A *host* is one client, and a *job* is one
//! acquire with its work and release. An *intervention* is an operator's force-release or resize.

use crate::fault::{Fault, FaultKind};
use crate::random::Random;
use crate::redis;
use crate::scenario::{
    Comeback, Host, Job, JobEnd, LOCK_NAMES, LockKind, LockOptions, OperatorAction, Scenario,
    StoreKind,
};
use std::time::Duration;

/// Extends a basic scenario. Uses a separate random sequence, so that the basic scenario stays the same.
pub fn vary(mut scenario: Scenario) -> Scenario {
    use StoreKind::{Cluster, Redis, RedisFallback, Redlock, Sentinel};
    let random = &mut Random(!scenario.seed);
    if random.percent(56) {
        let store = random.pick(&[
            Redis,
            Redis,
            Redis,
            Redlock,
            Redlock,
            Sentinel,
            Sentinel,
            Cluster,
            Cluster,
            RedisFallback,
        ]);
        move_to_redis(random, &mut scenario, store);
    }
    if random.percent(15) {
        add_burst(random, &mut scenario);
    }
    if random.percent(50) {
        vary_jobs(random, &mut scenario);
    }
    if random.percent(20) {
        let job = random.pick(&scenario.jobs);
        let host = random.percent(50).then_some(job.host);
        scenario.faults.push(Fault {
            host,
            ..fault_during_job(random, &scenario, FaultKind::Partition)
        });
    }
    for _ in 0..random.pick(&[0, 0, 0, 0, 1, 1, 2]) {
        add_intervention(random, &mut scenario);
    }
    if (scenario.faults.is_empty() || scenario.store == Cluster) && random.percent(25) {
        scenario.faults.clear();
        add_outage_after_hand_off(random, &mut scenario);
    }
    scenario
}

/// Switches the scenario to a Redis store: removes the faults and kinds of locks that this store does
/// not have, and adds faults of its servers.
fn move_to_redis(random: &mut Random, scenario: &mut Scenario, store: StoreKind) {
    use FaultKind::{Duplicate, Throttle, Unavailable};
    scenario.store = store;
    scenario
        .hosts
        .iter_mut()
        .for_each(|host| host.gateway_offset_s = 0);
    scenario
        .faults
        .retain(|fault| !matches!(fault.kind, Duplicate | Throttle | Unavailable));
    let is_durable = store.has_replicas() && random.percent(40);
    scenario.has_auto_replicas = scenario.seed.is_multiple_of(3);
    scenario.has_recovery = !scenario.seed.is_multiple_of(7);
    if scenario.seed.is_multiple_of(2) {
        scenario.comeback = Comeback::Replacement;
    }
    for job in &mut scenario.jobs {
        job.options.is_durable = is_durable;
        if store == StoreKind::Redlock && !job.kind.is_mutex() {
            job.kind = LockKind::Mutex;
        }
    }
    let kinds = server_faults(random, store, is_durable);
    for _ in 0..random.pick(&[0, 1, 1, 1, 2, 3]) {
        let kind = random.pick(kinds);
        let fault = fault_during_job(random, scenario, kind);
        let is_failover = matches!(kind, FaultKind::PrimaryKilled | FaultKind::PrimaryVanishes);
        // Replicas that lag just before a failover make it lose writes.
        if is_failover && random.percent(50) {
            let from = fault
                .from
                .saturating_sub(random.up_to(Duration::from_secs(3)));
            let lag = Fault {
                kind: FaultKind::ReplicationLag,
                from,
                until: fault.from,
                ..fault
            };
            scenario.faults.push(lag);
        }
        let host = (kind == FaultKind::Unreachable && random.percent(50))
            .then(|| random.pick(&scenario.jobs).host);
        scenario.faults.push(Fault { host, ..fault });
    }
}

fn server_faults(random: &mut Random, store: StoreKind, is_durable: bool) -> &'static [FaultKind] {
    use FaultKind::{Flush, ForgetScripts, MigrateSlot, PrimaryKilled, PrimaryVanishes};
    use FaultKind::{ReplicationLag, Restart, RestartEmpty, SplitBrain, Unreachable};
    match store {
        // A failover during a migration can lose keys that replicas have confirmed.
        StoreKind::Cluster if random.percent(35) => &[
            MigrateSlot,
            MigrateSlot,
            MigrateSlot,
            ForgetScripts,
            Restart,
        ],
        // Replicas do not protect a durable lock from a flush.
        StoreKind::Cluster if !is_durable && random.percent(20) => &[Flush, Flush, ForgetScripts],
        StoreKind::Sentinel | StoreKind::Cluster => &[
            PrimaryKilled,
            PrimaryVanishes,
            PrimaryVanishes,
            SplitBrain,
            SplitBrain,
            ReplicationLag,
            Restart,
            Unreachable,
        ],
        _ => &[
            Flush,
            Flush,
            ForgetScripts,
            Restart,
            RestartEmpty,
            Unreachable,
        ],
    }
}

/// Returns a fault that starts while a job connects, works or finishes. Its length is often just
/// under what a holder survives.
fn fault_during_job(random: &mut Random, scenario: &Scenario, kind: FaultKind) -> Fault {
    // The first job does not wait, so the time of its hand-off is known.
    let first = scenario.jobs.iter().min_by_key(|job| job.start).copied();
    let job = match first {
        Some(first) if random.percent(50) => first,
        _ => random.pick(&scenario.jobs),
    };
    let ttl = job.options.ttl;
    let request_time = scenario.round_trip * 30;
    // While the job acquires, while it releases, soon after the hand-off, or at any time.
    let offsets = [
        random.up_to(request_time),
        job.work + random.up_to(request_time),
        job.work + request_time + random.up_to(ttl / 20),
        random.up_to(ttl * 2),
    ];
    let lengths = [
        random.up_to(ttl / 10),
        ttl / 2 + random.up_to(ttl / 10),
        random.up_to(ttl * 2),
    ];
    let length = match kind {
        FaultKind::Flush | FaultKind::ForgetScripts => Duration::ZERO,
        _ => random.pick(&lengths),
    };
    let server = match scenario.store {
        StoreKind::Cluster if kind == FaultKind::MigrateSlot || random.percent(70) => {
            redis::initial_shard(LOCK_NAMES[0])
        }
        store => random.between(1, redis::shard_count(store) as u64) as usize - 1,
    };
    Fault {
        server,
        ..Fault::new(kind, job.start + random.pick(&offsets), length)
    }
}

/// Adds a client that waits behind the first job, and must survive an outage soon after its grant.
fn add_outage_after_hand_off(random: &mut Random, scenario: &mut Scenario) {
    let Some(first) = scenario.jobs.iter().min_by_key(|job| job.start).copied() else {
        return;
    };
    let ttl = Duration::from_secs(random.pick(&[10, 30]));
    let request_time = scenario.round_trip * 30;
    let options = LockOptions {
        ttl,
        is_durable: first.options.is_durable,
        ..LockOptions::default()
    };
    let job = Job::new(LockKind::Mutex, first.start + request_time, ttl * 2);
    let job = Job {
        lock: first.lock,
        options,
        ..job
    };
    scenario.add_host(Host::default(), [job]);
    let kind = if scenario.store.has_replicas() {
        FaultKind::PrimaryKilled
    } else {
        FaultKind::Partition
    };
    let server = if scenario.store == StoreKind::Cluster {
        redis::initial_shard(LOCK_NAMES[first.lock])
    } else {
        0
    };
    let from = job.start + first.work + random.up_to(ttl / 10);
    scenario.faults.push(Fault {
        server,
        ..Fault::new(kind, from, ttl / 4 + random.up_to(ttl / 4))
    });
}

/// Adds many tasks of one client that request a mutex at about the same time.
fn add_burst(random: &mut Random, scenario: &mut Scenario) {
    let first = random.pick(&scenario.jobs);
    let work = random.pick(&[Duration::from_millis(20), first.options.ttl / 20]);
    let job = Job::new(LockKind::Mutex, first.start, work);
    let job = Job {
        host: first.host,
        lock: first.lock,
        options: first.options,
        ..job
    };
    scenario.hosts[job.host].is_one_shot = false;
    let tasks = if job.options.min_hold.is_zero() {
        random.between(3, 20) as u32
    } else {
        2
    };
    scenario.jobs.extend((0..tasks).map(|number| Job {
        start: job.start + work / 8 * number,
        ..job
    }));
}

fn vary_jobs(random: &mut Random, scenario: &mut Scenario) {
    // Cooldowns and detached holds of many jobs would make a scenario very long.
    let is_small = scenario.jobs.len() < 12;
    let has_min_hold = random.percent(15) && is_small;
    let has_lock_delay = random.percent(30);
    let has_max_hold = random.percent(25);
    for job in &mut scenario.jobs {
        let ttl = job.options.ttl;
        if has_min_hold {
            job.options.min_hold = ttl * 5 / 4;
        }
        if has_lock_delay {
            job.options.lock_delay = ttl / 3;
        }
        if has_max_hold {
            job.options.max_hold = Some(ttl / 4);
        }
        let can_detach = job.kind != LockKind::Set
            && job.kind != LockKind::Downgrade
            && !scenario.store.has_fallback();
        if can_detach && is_small && random.percent(15) {
            let delays = [random.up_to(ttl), ttl + random.up_to(ttl / 3)];
            job.end = JobEnd::Detach(random.pick(&delays));
            job.options.lock_delay = ttl / 3;
        }
        if random.percent(10) {
            let timeouts = [random.up_to(scenario.round_trip * 3), random.up_to(ttl)];
            job.timeout = Some(random.pick(&timeouts) + Duration::from_micros(1));
            job.cancels = true;
        }
    }
}

fn add_intervention(random: &mut Random, scenario: &mut Scenario) {
    let job = random.pick(&scenario.jobs);
    let action = match job.kind {
        LockKind::Permits(_) if random.percent(60) => {
            OperatorAction::Resize(random.between(2, 6) as u32)
        }
        _ => OperatorAction::Revoke,
    };
    scenario.add_operator(job.start + random.up_to(job.work), action);
}
