//! The end of a random scenario: the faults stop, and the clients that survived them must work again.
//!
//! After the jobs of the fault phase have ended, a new client acquires each lock in the *recovery*
//! phase, which waits out the leases that were left behind. In the *calm* phase the clients then
//! compete again, and the checkers excuse nothing that happened before.
//!
//! A *job* is one acquire, with its work and release.

use crate::executor::{now, sleep, sleep_until};
use crate::history::{self, Attempt};
use crate::random::Random;
use crate::scenario::{Host, Job, LOCK_NAMES, LockKind, LockOptions, Phase, Scenario};
use crate::{aim, check, redis};
use std::time::Duration;

/// How many of the scenario's clients compete again in the calm phase, at most.
const MAX_CLIENTS: usize = 6;

/// How often the end of a phase is looked for.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Adds the jobs of the last two phases.
pub(crate) fn add_jobs(mut scenario: Scenario) -> Scenario {
    // The seed is scrambled, so that these choices are independent of the rest of the scenario.
    let random = &mut Random(scenario.seed.rotate_left(16) ^ 0xca1);
    let first = scenario.jobs[0];
    let LockOptions {
        ttl, is_durable, ..
    } = first.options;
    let heartbeat = scenario.store.heartbeat(ttl);
    let plain = Job {
        phase: Phase::Calm,
        lock: first.lock,
        options: LockOptions {
            ttl,
            is_durable,
            ..LockOptions::default()
        },
        ..Job::new(LockKind::Mutex, Duration::ZERO, Duration::from_millis(10))
    };

    // A new client takes the lock without waiting, and the old ones queue behind it.
    let work = random.pick(&[heartbeat * 2, ttl / 2, ttl * 11 / 10]);
    let holder = Job {
        timeout: Some(Duration::ZERO),
        work,
        ..plain
    };
    let waiters: Vec<Job> = (0..MAX_CLIENTS)
        .filter_map(|host| scenario.jobs.iter().find(|job| job.host == host))
        .map(|old| Job {
            host: old.host,
            kind: old.kind,
            start: random.up_to(work),
            ..plain
        })
        .collect();

    let used_locks =
        (0..LOCK_NAMES.len()).filter(|lock| scenario.jobs.iter().any(|job| job.uses(*lock)));
    let recovery: Vec<Job> = used_locks
        .map(|lock| Job {
            phase: Phase::Recovery,
            lock,
            ..plain
        })
        .collect();

    scenario.add_host(Host::default(), recovery.into_iter().chain([holder]));
    scenario.jobs.extend(waiters);
    scenario
}

/// Ends the faults, and calls `start` at the start of the recovery and the calm phase. A network
/// that is too slow for the scenario's TTLs becomes fast before them.
pub(crate) async fn run_phases(scenario: &Scenario, start: impl Fn(Phase)) {
    let speed_up = || history::with(|history| history.fast_since = Some(now()));

    // If requests time out even without a fault, the jobs may never end. So the network becomes
    // fast after a fixed time at the latest.
    if !check::is_fast_enough(scenario) {
        wait_for_jobs(Phase::Faults, end_of_slow_network(scenario)).await;
        speed_up();
    }
    wait_for_jobs(Phase::Faults, Duration::MAX).await;
    // On this network the jobs do end, but write conflicts can make requests time out. The calm
    // phase would have to excuse that, so it gets a fast network too.
    if check::is_fast_enough(scenario) && !check::has_time_for_conflicts(scenario) {
        speed_up();
    }

    aim::disarm_all();
    redis::disarm();
    sleep_until(history::with(|history| {
        check::end_of_faults(scenario, history)
    }))
    .await;
    start(Phase::Recovery);
    wait_for_jobs(Phase::Recovery, Duration::MAX).await;

    sleep(history::with(|history| {
        check::settling_time(scenario, history)
    }))
    .await;
    start(Phase::Calm);
}

/// Returns when to stop waiting for jobs on a network that is too slow, where they may never end.
pub(crate) fn end_of_slow_network(scenario: &Scenario) -> Duration {
    let jobs = scenario
        .jobs
        .iter()
        .filter(|job| job.phase == Phase::Faults);
    jobs.map(|job| job.start + job.options.ttl * 4)
        .max()
        .unwrap_or_default()
}

/// Waits until the jobs of `phase` have finished or crashed and no operator is busy, or until
/// `deadline`.
async fn wait_for_jobs(phase: Phase, deadline: Duration) {
    let is_over = || {
        history::with(|history| {
            let has_ended = |attempt: &Attempt| {
                attempt.finished.is_some() || history.crashes[attempt.job.host].is_some()
            };
            let mut attempts = history
                .attempts
                .iter()
                .filter(|attempt| attempt.job.phase == phase);
            attempts.all(has_ended) && history.busy_operators == 0
        })
    };

    while !is_over() && now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
}
