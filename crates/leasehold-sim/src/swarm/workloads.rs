//! The options and habits that a scenario's clients may have.
//!
//! A *habit* is a pattern of use that random jobs rarely produce, such as cancelling an acquire
//! just as it succeeds. Each one adds or changes jobs, in the percentage of scenarios that is listed
//! beside it. A *model* is an existing job from which the new ones take their host, lock and TTL.
//!
//! A *host* is one client, and a *job* is one
//! acquire with its work and release. Most jobs use lock 0 or 1, so `1 - lock` is the other lock.

use crate::random::Random;
use crate::scenario::{Host, Job, JobEnd, LockKind, LockOptions, Scenario};
use crate::stores::MAX_TTL;
use std::time::Duration;

type Habit = fn(&mut Random, &mut Scenario);

pub(super) fn specialize(random: &mut Random, scenario: &mut Scenario) {
    choose_options(random, scenario);
    scenario.keeps_handles = random.percent(70);

    let habits: [(u64, Habit); 4] = [
        (45, add_second_lock),
        (25, add_cancellations),
        (15, add_changing_options),
        (10, abandon_without_waiters),
    ];
    for (percent, add) in habits {
        if random.percent(percent) {
            add(random, scenario);
        }
    }
}

/// Switches each feature on or off for all jobs, or leaves it as it is.
fn choose_options(random: &mut Random, scenario: &mut Scenario) {
    let features: [fn(&mut Job, bool); 6] = [
        |job, is_on| job.options.min_hold = job.options.ttl / 2 * u32::from(is_on),
        |job, is_on| job.options.lock_delay = job.options.ttl / 3 * u32::from(is_on),
        |job, is_on| job.options.max_hold = is_on.then_some(job.options.ttl / 4),
        |job, is_on| job.options.renews = !is_on,
        |job, is_on| job.cancels = is_on && job.timeout.is_some_and(|timeout| !timeout.is_zero()),
        |job, is_on| job.end = if is_on { JobEnd::Drop } else { JobEnd::Release },
    ];

    // The cooldowns of many jobs would make a scenario very long.
    let is_small = scenario.jobs.len() < 12;
    for switch in features {
        if random.percent(25) {
            let is_on = is_small && random.percent(35);
            scenario.jobs.iter_mut().for_each(|job| switch(job, is_on));
        }
    }

    if scenario.store.has_replicas() && random.percent(30) {
        scenario
            .jobs
            .iter_mut()
            .for_each(|job| job.options.is_durable = true);
    }

    // Faults can be *aimed* at a request, such as the first renewal. The first job usually gets its
    // lock, so let it work long enough to renew, or let it detach.
    let first = first_job(&mut scenario.jobs);
    let ttl = first.options.ttl;
    let can_detach = !matches!(first.kind, LockKind::Set | LockKind::Downgrade)
        && !scenario.store.has_fallback();
    if random.percent(50) {
        first.work = first.work.max(ttl / 2 + random.up_to(ttl));
    } else if can_detach && random.percent(30) {
        first.end = JobEnd::Detach(random.up_to(ttl));
    }
}

/// The first holder's client also takes another lock again and again.
pub(super) fn add_second_lock(random: &mut Random, scenario: &mut Scenario) {
    let first = *first_job(&mut scenario.jobs);
    let job = Job {
        lock: 1 - first.lock,
        ..short_job(scenario, first)
    };
    let period = first.options.ttl / random.pick(&[4, 8]);

    let job = Job {
        timeout: Some(period),
        ..job
    };
    scenario.jobs.extend((0..10).map(|number| Job {
        start: job.start + period * number,
        ..job
    }));
}

/// One client takes several locks at the same instant, so its requests leave in batches. Another
/// one wants the same locks a moment later.
pub(super) fn add_burst(random: &mut Random, scenario: &mut Scenario) {
    let first = *first_job(&mut scenario.jobs);
    let job = Job {
        timeout: Some(first.options.ttl / 4),
        ..short_job(scenario, first)
    };
    let locks = 0..random.between(3, 6) as usize;
    scenario
        .jobs
        .extend(locks.clone().map(|lock| Job { lock, ..job }));

    let start = job.start + random.up_to(scenario.round_trip * 4);
    scenario.add_host(
        Host::default(),
        locks.map(|lock| Job { lock, start, ..job }),
    );

    if random.percent(50) {
        scenario.batch_interruption = Some(random.up_to(scenario.round_trip * 8 + job.work * 2));
    }
}

/// A connected client gives up acquires in their first round trips, or just as they succeed.
fn add_cancellations(random: &mut Random, scenario: &mut Scenario) {
    let model = random.pick(&scenario.jobs);
    let job = Job {
        kind: random.pick(&[model.kind, LockKind::Mutex]),
        ..short_job(scenario, model)
    };

    let min_hold = random.pick(&[Duration::ZERO, model.options.ttl / 2]);
    let options = LockOptions {
        min_hold,
        ..job.options
    };

    for _ in 0..4 {
        let job = Job {
            options,
            start: random.up_to(model.options.ttl * 2),
            ..job
        };
        let timeout = Some(random.up_to(scenario.round_trip * 2) + Duration::from_micros(1));

        let early = Job {
            timeout,
            cancels: true,
            ..job
        };
        scenario.jobs.push(random.pick(&[
            early,
            early,
            Job {
                cancels_when_woken: true,
                ..job
            },
        ]));
    }
}

/// One client takes one mutex through handles that differ in a single option.
fn add_changing_options(random: &mut Random, scenario: &mut Scenario) {
    let model = random.pick(&scenario.jobs);
    let plain = short_job(scenario, model);
    let ttl = plain.options.ttl;

    let options = random.pick(&[
        LockOptions {
            min_hold: ttl / 2,
            ..plain.options
        },
        LockOptions {
            lock_delay: ttl / 3,
            ..plain.options
        },
        LockOptions {
            renews: false,
            ..plain.options
        },
    ]);
    let work = if options.renews { plain.work } else { ttl / 2 };

    let changed = Job {
        start: plain.start + ttl / 8,
        options,
        work,
        ..plain
    };
    scenario.jobs.extend([
        plain,
        changed,
        Job {
            start: plain.start + ttl / 4,
            ..plain
        },
    ]);
}

/// Makes all acquires non-blocking and crashes the first holder, so that no queue keeps its record
/// alive. Meanwhile, a new client keeps taking the other lock.
fn abandon_without_waiters(_: &mut Random, scenario: &mut Scenario) {
    for job in &mut scenario.jobs {
        *job = Job {
            timeout: Some(Duration::ZERO),
            cancels: false,
            cancels_when_woken: false,
            ..*job
        };
    }

    let first = first_job(&mut scenario.jobs);
    first.end = JobEnd::Crash;
    first.options.lock_delay = first.options.ttl.min(MAX_TTL / 3);

    let first = *first;
    let job = Job {
        lock: 1 - first.lock,
        ..short_job(scenario, first)
    };
    let starts = (3..8).map(|number| first.start + first.work + first.options.ttl / 4 * number);
    scenario.add_host(
        scenario.hosts[first.host],
        starts.map(|start| Job { start, ..job }),
    );
}

/// Returns a brief hold of the model's lock as a mutex, and keeps the model's client connected.
fn short_job(scenario: &mut Scenario, model: Job) -> Job {
    scenario.hosts[model.host].is_one_shot = false;

    let LockOptions {
        ttl, is_durable, ..
    } = model.options;
    Job {
        host: model.host,
        lock: model.lock,
        options: LockOptions {
            ttl,
            is_durable,
            ..LockOptions::default()
        },
        ..Job::new(LockKind::Mutex, model.start, Duration::from_millis(10))
    }
}

pub(super) fn first_job(jobs: &mut [Job]) -> &mut Job {
    jobs.iter_mut()
        .min_by_key(|job| job.start)
        .expect("a scenario has jobs")
}
