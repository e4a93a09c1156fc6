//! Generates the basic scenario of a seed: its clients, their jobs and the network faults.
//!
//! This is the first step of `Campaign::scenario`; `variations`, `swarm` and `calm` follow. A value
//! that is listed twice in a `pick` is twice as likely. Any change to the order of the random draws
//! gives each seed another scenario.
//!
//! A *job* is one acquire, with its work and release. A
//! *one-shot* host connects a new client for each job. A *gateway* is an HTTP proxy whose `Date`
//! header is wrong by its offset.

use crate::executor::HostClock;
use crate::fault::{Fault, FaultKind};
use crate::random::Random;
use crate::scenario::{Host, Job, JobEnd, LockKind, LockOptions, Scenario, StoreKind};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

/// How many clients a scenario has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// 2 to 6 clients.
    Small,
    /// 10 to 200 clients.
    Crowd,
}

/// Generates the basic scenario of a seed, which [`Campaign::scenario`](crate::Campaign::scenario) extends.
pub fn generate(seed: u64, size: Size) -> Scenario {
    use StoreKind::{Bucket, Database, Etcd, Fallback, Kubernetes};
    let random = &mut Random(seed);
    let store = match random.pick(&[Database, Fallback, Etcd, Etcd, Bucket, Bucket, Kubernetes]) {
        Bucket if random.percent(10) => StoreKind::BucketWithoutTimes,
        Kubernetes if random.percent(30) => StoreKind::OldKubernetes,
        store => store,
    };
    let round_trip = random.pick(&[200, 1_000, 5_000, 20_000, 60_000, 120_000, 250_000, 600_000]);
    let mut scenario = Scenario::new(store, Duration::from_micros(round_trip));
    scenario.seed = seed;
    scenario.handshake_rtts = random.between(0, 3) as u32;
    scenario.commit_latency = scenario.round_trip / 10 * (seed % 3) as u32;
    scenario.permits = random.between(2, 4) as u32;
    let workload = Workload::new(random, &scenario);
    let max_clients = if size == Size::Small {
        6
    } else {
        random.pick(&[20, 50, 200])
    };
    for _ in 0..random.between(if size == Size::Small { 2 } else { 10 }, max_clients) {
        let host = workload.random_host(random);
        let jobs = match size {
            Size::Small if random.percent(25) => workload.periodic_jobs(random),
            Size::Small => (0..random.between(1, 3))
                .map(|_| workload.random_job(random))
                .collect(),
            Size::Crowd => vec![workload.crowd_job(random)],
        };
        scenario.add_host(host, jobs);
    }
    for _ in 0..random.pick(&[0, 0, 0, 1, 2, 4]) {
        scenario
            .faults
            .push(random_fault(random, &scenario, workload.options.ttl));
    }
    scenario
}

/// The settings that all clients of a scenario share.
struct Workload {
    kinds: Vec<LockKind>,
    lock_count: u64,
    options: LockOptions,
    one_shot_percent: u64,
    gateway_offset_s: i64,
}

impl Workload {
    fn new(random: &mut Random, scenario: &Scenario) -> Workload {
        use LockKind::{Downgrade, Leader, Mutex, Permits, Read, Set, Write};
        let kinds: &[LockKind] = random.pick(&[
            &[Mutex][..],
            &[Mutex, Set, Leader],
            &[Read, Read, Write],
            &[Read, Read, Write, Downgrade, Mutex],
            &[Permits(1), Permits(1), Permits(2)],
            &[Permits(1), Permits(1), Permits(1), Read, Write],
            &[
                Mutex,
                Set,
                Leader,
                Permits(1),
                Permits(2),
                Read,
                Write,
                Downgrade,
            ],
        ]);
        let has_gateway = scenario.store.is_http() && random.percent(25);
        Workload {
            kinds: kinds.to_vec(),
            lock_count: random.pick(&[1, 1, 1, 2]),
            options: random_options(random),
            one_shot_percent: random.pick(&[0, 50, 100]),
            gateway_offset_s: if has_gateway {
                random.pick(&[-45, 5, 45, 600])
            } else {
                0
            },
        }
    }

    fn random_host(&self, random: &mut Random) -> Host {
        let clock = HostClock {
            uptime: SECOND + random.up_to(SECOND * 1_000_000),
            // Any two clocks stay within the 1 % that the guarantees assume.
            drift_ppm: random.pick(&[-4_900, -50, 0, 50, 4_900]),
            wall_offset_s: random.pick(&[0, 0, 0, -300, 2, 300]),
        };
        let gateway_offset_s = if random.percent(70) {
            self.gateway_offset_s
        } else {
            0
        };
        Host {
            clock,
            is_one_shot: random.percent(self.one_shot_percent),
            gateway_offset_s,
        }
    }

    fn random_job(&self, random: &mut Random) -> Job {
        let options = if random.percent(10) {
            random_options(random)
        } else {
            self.options
        };
        let ttl = self.options.ttl;
        let kind = random.pick(&self.kinds);
        let max_work = random.pick(&[SECOND / 100, ttl / 10, ttl / 2, ttl * 3 / 2]);
        let timeout = random.up_to(ttl);
        Job {
            lock: random.between(1, self.lock_count) as usize - 1,
            timeout: random.pick(&[None, None, None, Some(Duration::ZERO), Some(timeout)]),
            end: match random.between(0, 9) {
                0 | 1 => JobEnd::Crash,
                2 => JobEnd::Drop,
                _ => JobEnd::Release,
            },
            options,
            ..Job::new(kind, random.up_to(ttl), random.up_to(max_work))
        }
    }

    /// Short jobs at regular intervals, as from cron.
    fn periodic_jobs(&self, random: &mut Random) -> Vec<Job> {
        let first = self.random_job(random);
        let ttl = self.options.ttl;
        let period = ttl / random.pick(&[2, 4, 8]);
        let timeout = Some(random.pick(&[Duration::ZERO, Duration::ZERO, period / 4]));
        let nth_job = |number| Job {
            start: first.start + period * number,
            kind: random.pick(&self.kinds),
            work: SECOND / 100,
            end: JobEnd::Release,
            timeout,
            ..first
        };
        (0..16).map(nth_job).collect()
    }

    /// Most jobs of a crowd are short, so that its queue drains in minutes.
    fn crowd_job(&self, random: &mut Random) -> Job {
        let job = self.random_job(random);
        if random.percent(5) {
            return job;
        }
        let options = LockOptions {
            min_hold: Duration::ZERO,
            ..self.options
        };
        Job {
            work: random.up_to(SECOND),
            end: JobEnd::Release,
            options,
            ..job
        }
    }
}

fn random_options(random: &mut Random) -> LockOptions {
    if random.percent(55) {
        return LockOptions::default();
    }
    let ttl = SECOND * random.pick(&[1, 4, 10, 30, 60]);
    let mut maybe = |duration| {
        if random.percent(25) {
            duration
        } else {
            Duration::ZERO
        }
    };
    let min_hold = maybe(ttl / 2);
    let lock_delay = maybe(ttl / 3);
    LockOptions {
        ttl,
        min_hold,
        lock_delay,
        renews: random.percent(85),
        ..LockOptions::default()
    }
}

fn random_fault(random: &mut Random, scenario: &Scenario, ttl: Duration) -> Fault {
    use FaultKind::{Crash, DelayReplies, DelayRequests, Duplicate, LoseReplies, Partition, Pause};
    let mut kind = random.pick(&[
        Crash,
        DelayReplies,
        DelayRequests,
        Duplicate,
        LoseReplies,
        Partition,
        Pause,
        FaultKind::Throttle,
        FaultKind::Unavailable,
    ]);
    let mut max_length = ttl * 2;
    if scenario.store == StoreKind::Fallback && random.percent(60) {
        kind = FaultKind::Unreachable;
        max_length = SECOND * 120;
    }
    let host = random.between(1, scenario.hosts.len() as u64) as usize - 1;
    let host = (matches!(kind, Crash | Pause) || random.percent(50)).then_some(host);
    let from = random.up_to(ttl * 2);
    let until = if kind == Crash {
        from
    } else {
        from + random.up_to(max_length)
    };
    Fault {
        host,
        ..Fault::new(kind, from, until - from)
    }
}
