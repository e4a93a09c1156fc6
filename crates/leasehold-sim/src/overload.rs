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
    /// True if waiters were served in arrival order after the overload.
    pub regains_order: bool,
    /// The requests of all clients.
    pub requests: u64,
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
    pub fn check(self) -> Vec<String> {
        let patient = self.run(None);
        let impatient = self.run(Some(self.timeout));

        let mut broken = Vec::new();
        let is_crowded = self.write_time() * self.clients > WRITE_ROUND_LIMIT;
        for (callers, figures, may_idle) in [
            ("patient", patient, self.has_long_hold),
            ("impatient", impatient, self.has_long_hold || is_crowded),
        ] {
            let promises = [
                (figures.losses == 0, "a holder lost its lock"),
                (figures.errors <= 0.01, "too many errors"),
                (may_idle || figures.starved_clients == 0, "a client starved"),
                (
                    may_idle || figures.rate >= patient.rate / 2.0,
                    "the lock is idle",
                ),
                (figures.regains_order, "the arrival order is not back"),
            ];
            for (is_kept, problem) in promises {
                if !is_kept {
                    broken.push(format!("{problem} with {callers} callers: {figures:?}"));
                }
            }
        }
        broken
    }

    /// Runs the workload with this timeout.
    ///
    /// # Panics
    /// If the run violates a safety guarantee.
    pub fn run(self, timeout: Option<Duration>) -> OverloadFigures {
        let scenario = self.scenario(timeout);
        let history = run_overloaded(&scenario);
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
        let later_grants = calls
            .iter()
            .filter(|call| call.job.start > self.end())
            .filter_map(|call| call.granted());

        OverloadFigures {
            rate: winners.len() as f64 / (measured.end - measured.start).as_secs_f64(),
            errors: errors as f64 / calls.len() as f64,
            losses: count(|call| call.loss.is_some()),
            starved_clients: self.clients - BTreeSet::from_iter(winners).len() as u32,
            regains_order: later_grants.is_sorted(),
            requests: history.requests.iter().sum(),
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
        if timeout.is_some() {
            scenario.jobs.extend(self.ordered_calls());
        }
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
    fn ordered_calls(self) -> impl Iterator<Item = Job> {
        let spacing = self.write_time() * 3;

        (0..ORDERED_CLIENTS).map(move |client| {
            let start = self.end() + RECOVERY_LIMIT + spacing * client;
            let work = if client == 0 {
                spacing * ORDERED_CLIENTS
            } else {
                Duration::ZERO
            };
            Job {
                host: client as usize,
                timeout: Some(self.timeout),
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
        let turn = self.work + self.write_time() * 3;
        START + WARM_UP + (turn * 15 * self.clients).max(Duration::from_secs(40))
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
