//! Workloads in which more callers want one lock than it can serve, generated from a seed.

use crate::history::{AcquireOutcome, Attempt};
use crate::random::Random;
use crate::run_overloaded;
use crate::scenario::{Host, Job, LockKind, Scenario, StoreKind};
use std::collections::BTreeSet;
use std::time::Duration;

const START: Duration = Duration::from_secs(1);

/// Rates are measured after this part of a run.
const WARM_UP: Duration = Duration::from_secs(4);

/// How soon after the last call the arrival order must be back.
const RECOVERY_LIMIT: Duration = Duration::from_secs(10);

/// Longer than the default TTL.
const LONG_HOLD: Duration = Duration::from_secs(45);

/// The manual promises a rate under timeouts only if each client can write once in this time.
const WRITE_ROUND_LIMIT: Duration = Duration::from_millis(500);

/// The share of its rate that a lock keeps with more clients than that. The crowd of seed 15 keeps
/// 0.12, and 8 of its 60 clients starve.
const MIN_CROWD_SHARE: f64 = 0.08;

/// How many clients show the arrival order.
const ORDERED_CLIENTS: u32 = 5;

/// Clients whose workers call one lock in a loop, with default options.
#[derive(Clone, Copy, Debug)]
pub struct Overload {
    /// Seeds the run.
    pub seed: u64,
    /// The store.
    pub store: StoreKind,
    /// See [`Scenario::is_polled`].
    pub is_polled: bool,
    /// See [`Scenario::round_trip`].
    pub round_trip: Duration,
    /// See [`Scenario::commit_latency`].
    pub commit_latency: Duration,
    /// With [`LockKind::Read`], every third call writes.
    pub kind: LockKind,
    /// The permits of a semaphore.
    pub permits: u32,
    /// The number of clients.
    pub clients: u32,
    /// The workers of each client.
    pub workers: u32,
    /// The mean length of a hold.
    pub work: Duration,
    /// How long a call waits.
    pub timeout: Duration,
    /// See [`Job::cancels`].
    pub cancels: bool,
    /// True if another client holds the whole lock throughout.
    pub has_long_hold: bool,
}

/// The results of one run.
#[derive(Clone, Copy, Debug)]
pub struct OverloadFigures {
    /// Holds per second.
    pub rate: f64,
    /// The share of the calls that got an error.
    pub errors: f64,
    /// How many holders lost their lock.
    pub losses: usize,
    /// How many clients got no grant after the warm-up.
    pub starved_clients: u32,
    /// True if all calls after the overload were served, in arrival order.
    pub regains_order: bool,
    /// The requests of all clients.
    pub requests: u64,
    /// See [`History::digest`](crate::History::digest).
    pub digest: u64,
}

/// What a run must reach, unless a long hold blocks the lock.
struct Limits {
    min_rate: f64,
    max_starved_clients: u32,
}

impl Overload {
    /// Draws a workload.
    pub fn generate(seed: u64) -> Overload {
        use StoreKind::{Database, Etcd, Redis};
        let random = &mut Random(seed);
        let millis = Duration::from_millis;

        let store = random.pick(&[Database, Database, Database, Etcd, Redis]);
        let round_trip = millis(random.pick(&[1, 4, 10, 20]));
        let commit_latency = match store {
            Database => millis(random.pick(&[0, 1, 5, 20])),
            _ => Duration::ZERO,
        };
        let (clients, workers) =
            random.pick(&[(5, 16), (8, 4), (16, 1), (20, 4), (40, 1), (60, 1)]);

        // A shorter timeout leaves no time for a hand-off.
        let write_time = round_trip + commit_latency;
        let timeout = millis(random.pick(&[100, 300, 1000])).max(write_time * 15);

        Overload {
            seed,
            store,
            is_polled: store == Database && random.percent(35),
            round_trip,
            commit_latency,
            kind: random.pick(&[
                LockKind::Mutex,
                LockKind::Mutex,
                LockKind::Permits(1),
                LockKind::Read,
            ]),
            permits: random.pick(&[2, 5]),
            clients,
            workers,
            work: millis(random.pick(&[20, 50, 100])),
            timeout,
            cancels: random.percent(25),
            has_long_hold: random.percent(15),
        }
    }

    /// Runs the workload with and without its timeouts, and returns the promises that it breaks.
    ///
    /// # Panics
    /// If a run violates a safety guarantee.
    pub fn check(self) -> Vec<String> {
        self.check_with(|_| {})
    }

    /// Like [`Overload::check`], but a negative control first adds a defect to both scenarios.
    pub fn check_with(self, add_defect: impl Fn(&mut Scenario)) -> Vec<String> {
        let [patient, impatient] = [None, Some(self.timeout)].map(|timeout| {
            let mut scenario = self.scenario(timeout);
            add_defect(&mut scenario);
            self.run(&scenario)
        });
        println!("{self:?}\n  patient: {patient:?}\n  impatient: {impatient:?}");

        let mut broken = Vec::new();
        for (callers, figures, limits) in [
            ("patient", patient, self.patient_limits()),
            ("impatient", impatient, self.impatient_limits(patient.rate)),
        ] {
            let is_fair = figures.starved_clients <= limits.max_starved_clients;
            let is_busy = figures.rate >= limits.min_rate;
            let promises = [
                (figures.losses == 0, "a holder lost its lock"),
                (figures.errors <= 0.01, "too many errors"),
                (self.has_long_hold || is_fair, "a client starved"),
                (self.has_long_hold || is_busy, "the lock is idle"),
                (figures.regains_order, "the arrival order is not back"),
            ];
            for (is_kept, problem) in promises {
                if !is_kept {
                    broken.push(format!("{problem} with {callers} callers"));
                }
            }
        }
        broken
    }

    /// True if there are too many clients for the manual's promise of half of the rate.
    pub fn is_crowded(self) -> bool {
        self.write_time() * self.clients > WRITE_ROUND_LIMIT
    }

    fn patient_limits(self) -> Limits {
        Limits {
            min_rate: self.nominal_rate() / 2.0,
            max_starved_clients: 0,
        }
    }

    fn impatient_limits(self, patient_rate: f64) -> Limits {
        if self.is_crowded() {
            return Limits {
                min_rate: patient_rate * MIN_CROWD_SHARE,
                max_starved_clients: self.clients / 3,
            };
        }
        Limits {
            min_rate: patient_rate / 2.0,
            max_starved_clients: 0,
        }
    }

    /// The holds per second of one holder at a time. Where the writes of several holders conflict,
    /// as on etcd, a semaphore can be that slow too.
    fn nominal_rate(self) -> f64 {
        1.0 / self.turn().as_secs_f64()
    }

    fn run(self, scenario: &Scenario) -> OverloadFigures {
        let history = run_overloaded(scenario);
        assert_eq!(history.violations, [], "{self:?}");

        let calls: Vec<&Attempt> = history
            .attempts
            .iter()
            .filter(|call| call.started.is_some())
            .collect();
        let count =
            |is_counted: fn(&Attempt) -> bool| calls.iter().filter(|call| is_counted(call)).count();
        let errors =
            count(|call| matches!(call.outcome, None | Some((_, AcquireOutcome::Failed(_)))));

        let measured = START + WARM_UP..self.end();
        let winners: Vec<usize> = calls
            .iter()
            .filter(|call| call.granted().is_some_and(|at| measured.contains(&at)))
            .map(|call| call.job.host)
            .collect();
        let later_grants: Vec<Duration> = calls
            .iter()
            .filter(|call| call.job.start > self.end())
            .filter_map(|call| call.granted())
            .collect();

        OverloadFigures {
            rate: winners.len() as f64 / (measured.end - measured.start).as_secs_f64(),
            errors: errors as f64 / calls.len() as f64,
            losses: count(|call| call.loss.is_some()),
            starved_clients: self.clients - BTreeSet::from_iter(winners).len() as u32,
            regains_order: later_grants.len() == ORDERED_CLIENTS as usize
                && later_grants.is_sorted(),
            requests: history.requests.iter().sum(),
            digest: history.digest(),
        }
    }

    fn scenario(self, timeout: Option<Duration>) -> Scenario {
        let random = &mut Random(self.seed);
        let mut scenario = Scenario {
            seed: self.seed,
            is_polled: self.is_polled,
            commit_latency: self.commit_latency,
            isolates_commits: true,
            permits: self.permits,
            ..Scenario::new(self.store, self.round_trip)
        };

        for _ in 0..self.clients {
            let jobs = (0..self.workers).flat_map(|_| self.worker(random, timeout));
            scenario.add_host(Host::default(), jobs);
        }
        if self.has_long_hold {
            let hold = Job::new(self.exclusive_kind(), Duration::ZERO, LONG_HOLD);
            scenario.add_host(Host::default(), [hold]);
        }
        scenario.jobs.extend(self.ordered_calls(timeout));
        scenario
    }

    fn worker(self, random: &mut Random, timeout: Option<Duration>) -> Vec<Job> {
        // The workers arrive as often as the manual allows.
        let ramp = self.write_time() * 2 * self.clients * self.workers;
        let start = START + random.up_to(ramp.max(self.timeout));

        // That is enough for a worker that always times out, or that gets many times its share.
        let share = self.end().div_duration_f64(self.work) * f64::from(self.permits)
            / f64::from(self.clients * self.workers);
        let rounds = self
            .end()
            .div_duration_f64(timeout.unwrap_or(Duration::MAX))
            + share * 4.0;

        let call = |round| {
            let is_write = self.kind == LockKind::Read && random.percent(33);
            let kind = if is_write { LockKind::Write } else { self.kind };
            Job {
                follows_previous: round > 0,
                latest_start: self.end(),
                timeout,
                cancels: self.cancels,
                ..Job::new(kind, start, self.work / 2 + random.up_to(self.work))
            }
        };
        (0..=rounds as u32).map(call).collect()
    }

    /// The first of these calls holds the lock until the others have arrived.
    fn ordered_calls(self, timeout: Option<Duration>) -> impl Iterator<Item = Job> {
        let spacing = self.write_time() * 3;
        let mut first_start = self.end() + RECOVERY_LIMIT;
        if timeout.is_none() {
            // Each patient worker still waits for its last turn.
            first_start += self.turn() * 2 * self.clients * self.workers;
        }

        // The calls need time for their hand-offs. But above 1.5 times the workers' timeout, a client
        // would queue them even during an overload.
        let timeout = timeout.map(|timeout| timeout.mul_f64(1.45));

        (0..ORDERED_CLIENTS).map(move |client| {
            let start = first_start + spacing * client;
            let work = if client == 0 {
                spacing * (ORDERED_CLIENTS - 1) + self.write_time()
            } else {
                Duration::ZERO
            };
            Job {
                host: client as usize,
                timeout,
                cancels: self.cancels,
                ..Job::new(self.exclusive_kind(), start, work)
            }
        })
    }

    /// When the last call starts. By then, each client could have had 15 turns, and many backoffs.
    fn end(self) -> Duration {
        if self.has_long_hold {
            return LONG_HOLD;
        }
        START + WARM_UP + (self.turn() * 15 * self.clients).max(Duration::from_secs(40))
    }

    /// A hold, and three writes: to join the queue, to confirm the grant and to release.
    fn turn(self) -> Duration {
        self.work + self.write_time() * 3
    }

    fn write_time(self) -> Duration {
        self.round_trip + self.commit_latency
    }

    fn exclusive_kind(self) -> LockKind {
        match self.kind {
            LockKind::Permits(_) => LockKind::Permits(self.permits),
            LockKind::Read => LockKind::Write,
            kind => kind,
        }
    }
}
